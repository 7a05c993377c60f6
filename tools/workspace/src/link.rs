//! Numbers and byte strings in a stream of compressed frames.

use std::io::{Read, Write};

use lz4_flex::block as lz4;

use crate::error::{Error, Result};

/// Of a push, of the stored index, and of a pull with release 0.2.0.
pub(crate) const VERSION: u64 = 1;

/// The latest version of a pull. The client names it in its order, and the server chooses.
pub const PULL_VERSION: u64 = 2;

/// The most bytes in a frame, before compression.
const FRAME: usize = 256 << 10;

/// The connection for one transfer. Nothing is read beyond the end of the transfer. After an
/// error the caller must close the stream, because the peer may still be writing.
pub struct Link<'a> {
    input: &'a mut dyn Read,
    output: &'a mut dyn Write,
    progress: Option<&'a mut dyn FnMut(u64, u64)>,
    received: Vec<u8>,
    consumed: usize,
    unsent: Vec<u8>,
}

impl<'a> Link<'a> {
    /// Uses the two directions of a stream, which need no buffering.
    pub fn new(input: &'a mut dyn Read, output: &'a mut dyn Write) -> Self {
        Self {
            input,
            output,
            progress: None,
            received: Vec::new(),
            consumed: 0,
            unsent: Vec::new(),
        }
    }

    /// Calls `progress` after each block, with the bytes done and their total.
    pub fn with_progress(mut self, progress: &'a mut dyn FnMut(u64, u64)) -> Self {
        self.progress = Some(progress);
        self
    }

    pub(crate) fn show_progress(&mut self, done: u64, total: u64) {
        if let Some(progress) = &mut self.progress {
            progress(done, total.max(done));
        }
    }

    pub(crate) fn put_version(&mut self) -> Result<()> {
        self.put(VERSION)
    }

    pub(crate) fn check_version(&mut self) -> Result<()> {
        match self.get()? {
            VERSION => Ok(()),
            other => Err(Error::Version(other)),
        }
    }

    pub(crate) fn put(&mut self, number: u64) -> Result<()> {
        self.put_raw(&number.to_le_bytes())
    }

    pub(crate) fn get(&mut self) -> Result<u64> {
        let mut bytes = [0; 8];
        self.get_raw(&mut bytes)?;
        Ok(u64::from_le_bytes(bytes))
    }

    pub(crate) fn get_at_most(&mut self, limit: usize) -> Result<usize> {
        let number = usize::try_from(self.get()?).ok().filter(|number| *number <= limit);
        number.ok_or(Error::Malformed("an oversized length or count"))
    }

    pub(crate) fn put_bytes(&mut self, bytes: &[u8]) -> Result<()> {
        self.put(bytes.len() as u64)?;
        self.put_raw(bytes)
    }

    pub(crate) fn get_bytes(&mut self, limit: usize) -> Result<Vec<u8>> {
        let mut bytes = vec![0; self.get_at_most(limit)?];
        self.get_raw(&mut bytes)?;
        Ok(bytes)
    }

    pub(crate) fn put_raw(&mut self, bytes: &[u8]) -> Result<()> {
        if self.unsent.len() + bytes.len() > FRAME {
            self.flush()?;
        }
        self.unsent.extend_from_slice(bytes);
        Ok(())
    }

    /// Reads what one `put_raw` has written, which never spans frames.
    pub(crate) fn get_raw(&mut self, bytes: &mut [u8]) -> Result<()> {
        if self.consumed == self.received.len() && !bytes.is_empty() {
            self.read_frame()?;
        }
        let end = self.consumed + bytes.len();
        let Some(part) = self.received.get(self.consumed..end) else {
            return Err(Error::Malformed("a truncated frame"));
        };
        bytes.copy_from_slice(part);
        self.consumed = end;
        Ok(())
    }

    pub(crate) fn flush(&mut self) -> Result<()> {
        if self.unsent.is_empty() {
            return Ok(());
        }
        let mut frame = vec![0; 4 + lz4::get_maximum_output_size(self.unsent.len())];
        let len = lz4::compress_into(&self.unsent, &mut frame[4..]).expect("room for any input");
        frame[..4].copy_from_slice(&(len as u32).to_le_bytes());
        self.unsent.clear();
        self.output.write_all(&frame[..4 + len]).map_err(Error::Connection)?;
        self.output.flush().map_err(Error::Connection)
    }

    fn read_frame(&mut self) -> Result<()> {
        self.flush()?;
        let mut header = [0; 4];
        self.read_input(&mut header)?;
        let len = u32::from_le_bytes(header) as usize;
        if len > 2 * FRAME {
            return Err(Error::Malformed("an oversized frame"));
        }
        let mut packed = vec![0; len];
        self.read_input(&mut packed)?;
        let mut frame = vec![0; FRAME];
        let len = lz4::decompress_into(&packed, &mut frame);
        frame.truncate(len.map_err(|_| Error::Malformed("a damaged frame"))?);
        (self.received, self.consumed) = (frame, 0);
        Ok(())
    }

    fn read_input(&mut self, bytes: &mut [u8]) -> Result<()> {
        // The kind reads better than "failed to fill whole buffer".
        self.input.read_exact(bytes).map_err(|error| Error::Connection(error.kind().into()))
    }
}
