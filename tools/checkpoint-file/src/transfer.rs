//! Moves a part of a checkpoint file to another machine, in chunks.
//!
//! Replicas, handovers, loans and ssh clients each have their own messages, which earlier releases
//! speak too. A caller therefore supplies the functions that send and receive one message.

use anyhow::{ensure, Result};
use lz4_flex::block as lz4;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// The parameters of a transfer.
#[derive(Clone, Copy)]
pub struct Pipeline {
    chunk_len: usize,
    /// The most messages that await their reply.
    window: usize,
    /// Whether each message is an LZ4 block.
    is_packed: bool,
}

impl Pipeline {
    /// Votes share the queue of these messages, so the window bounds their delay. Compressing a
    /// byte takes less CPU time than sending it.
    pub const BETWEEN_NODES: Self = Self { chunk_len: 512 << 10, window: 1, is_packed: true };

    /// Uncompressed chunks, of which `window` are in flight.
    pub const fn plain(chunk_len: usize, window: usize) -> Self {
        Self { chunk_len, window, is_packed: false }
    }

    /// Passes each chunk of a part of a file to `put`. `confirm` waits for the oldest reply.
    pub fn send<E: From<io::Error>>(
        self,
        file: &File,
        part: Range<u64>,
        mut put: impl FnMut(u64, &[u8]) -> Result<(), E>,
        mut confirm: impl FnMut() -> Result<(), E>,
    ) -> Result<(), E> {
        let (mut chunk, mut room) = (vec![0; self.first_len(&part)], Vec::new());
        let begin = |offset, len| {
            chunk.truncate(len);
            file.read_exact_at(&mut chunk, offset)?;
            put(offset, self.encode(&chunk, &mut room))
        };
        self.run(part, begin, |_, _| confirm())
    }

    /// Like [`Self::send`], for bytes that belong at `position`. `put` waits for its own reply.
    pub fn send_bytes(
        self,
        position: u64,
        bytes: &[u8],
        mut put: impl FnMut(u64, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let mut room = Vec::new();
        let mut chunks = (position..).step_by(self.chunk_len).zip(bytes.chunks(self.chunk_len));
        chunks.try_for_each(|(offset, chunk)| put(offset, self.encode(chunk, &mut room)))
    }

    /// Fills a file with `len` uncompressed bytes. `ask` requests the chunk at an offset, and
    /// `take` later fills or replaces a buffer of its length.
    pub fn fetch(
        self,
        file: &File,
        len: u64,
        mut ask: impl FnMut(u64),
        mut take: impl FnMut(u64, &mut Vec<u8>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut chunk = vec![0; self.first_len(&(0..len))];
        let begin = |offset, _| {
            ask(offset);
            Ok(())
        };
        self.run(0..len, begin, |offset, len| {
            chunk.truncate(len);
            take(offset, &mut chunk)?;
            if chunk.len() != len {
                return Err(io::Error::other("its checkpoint does not have the announced length"));
            }
            file.write_all_at(&chunk, offset)
        })
    }

    /// Whether a part takes at most one message.
    pub fn is_one_chunk(self, part: Range<u64>) -> bool {
        part.end.saturating_sub(part.start) <= self.chunk_len as u64
    }

    /// Accepts the chunks of `part`, and of nothing else.
    pub fn receiver(self, part: Range<u64>) -> Receiver {
        Receiver { pipeline: self, rest: part }
    }

    /// Calls `begin` and later `finish` with the offset and the length of each chunk.
    fn run<E>(
        self,
        part: Range<u64>,
        mut begin: impl FnMut(u64, usize) -> Result<(), E>,
        mut finish: impl FnMut(u64, usize) -> Result<(), E>,
    ) -> Result<(), E> {
        let len = |offset| self.first_len(&(offset..part.end));
        let mut ahead = part.clone().step_by(self.chunk_len);
        ahead.by_ref().take(self.window).try_for_each(|next| begin(next, len(next)))?;
        part.clone().step_by(self.chunk_len).try_for_each(|offset| {
            finish(offset, len(offset))?;
            ahead.next().map_or(Ok(()), |next| begin(next, len(next)))
        })
    }

    fn first_len(self, part: &Range<u64>) -> usize {
        part.end.saturating_sub(part.start).min(self.chunk_len as u64) as usize
    }

    /// `room` is allocated once for all chunks.
    fn encode<'a>(self, chunk: &'a [u8], room: &'a mut Vec<u8>) -> &'a [u8] {
        if !self.is_packed {
            return chunk;
        }
        let len_max = lz4::get_maximum_output_size(chunk.len());
        if room.len() < len_max {
            *room = vec![0; len_max];
        }
        let len = lz4::compress_into(chunk, room).expect("room for any input");
        &room[..len]
    }
}

/// Lets a sender only append, so that it cannot change a checkpoint that has been checked.
pub struct Receiver {
    pipeline: Pipeline,
    rest: Range<u64>,
}

impl Receiver {
    /// Passes the data of a message to `write`, if it continues the file.
    pub fn append(
        &mut self,
        offset: u64,
        message: &[u8],
        write: impl FnOnce(&[u8]) -> Result<()>,
    ) -> Result<()> {
        let (position, len_max) = (self.rest.start, self.pipeline.first_len(&self.rest));
        ensure!(offset == position, "the file continues at byte {position}, not at {offset}");
        let unpacked = self.pipeline.is_packed.then(|| unpack(message, len_max)).transpose()?;
        let chunk = unpacked.as_deref().unwrap_or(message);
        ensure!(chunk.len() <= len_max, "a chunk of the file is too long");
        write(chunk).map(|()| self.rest.start += chunk.len() as u64)
    }

    /// Where the next chunk belongs.
    pub fn position(&self) -> u64 {
        self.rest.start
    }
}

/// Compresses data into an LZ4 block.
pub fn pack(bytes: &[u8]) -> Vec<u8> {
    let mut room = Vec::new();
    let len = Pipeline::BETWEEN_NODES.encode(bytes, &mut room).len();
    room.truncate(len);
    room
}

/// Reverses [`pack`], unless the data is longer than `len_max`.
pub fn unpack(packed: &[u8], len_max: usize) -> Result<Vec<u8>> {
    let mut bytes = vec![0; len_max];
    let len = lz4::decompress_into(packed, &mut bytes)?;
    bytes.truncate(len);
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    #[test]
    fn the_window_is_filled_but_not_exceeded() -> Result<()> {
        let (file, log) = (tempfile::tempfile()?, RefCell::new(Vec::new()));
        file.write_all_at(b"0123456789", 0)?;
        let note = |bytes: &[u8]| {
            log.borrow_mut().extend_from_slice(bytes);
            anyhow::Ok(())
        };
        Pipeline::plain(3, 2).send(&file, 2..10, |_, chunk| note(chunk), || note(b"!"))?;
        assert_eq!(*log.borrow(), b"234567!89!!");
        Ok(())
    }

    #[test]
    fn a_receiver_takes_only_the_next_chunk_of_its_part() {
        for pipeline in [Pipeline::plain(9, 1), Pipeline::BETWEEN_NODES] {
            let (mut receiver, mut all) = (pipeline.receiver(4..10), Vec::new());
            let accepts = |(offset, chunk): (u64, &str)| {
                let write = |it: &[u8]| Ok(io::Write::write_all(&mut all, it)?);
                let room = &mut Vec::new();
                receiver.append(offset, pipeline.encode(chunk.as_bytes(), room), write).is_ok()
            };
            let sent = [(0, "a"), (4, ""), (4, "bcd"), (4, "e"), (8, "f"), (7, "ghij"), (7, "klm")];
            assert_eq!(sent.map(accepts), [false, true, true, false, false, false, true]);
            assert_eq!((&*all, receiver.position()), (&b"bcdklm"[..], 10));
        }
    }

    #[test]
    fn a_fetched_chunk_must_have_its_length() -> Result<()> {
        let file = tempfile::tempfile()?;
        let fetch = |len| {
            let take = |_, chunk: &mut Vec<u8>| {
                *chunk = b"abc".into();
                Ok(())
            };
            Pipeline::plain(3, 2).fetch(&file, len, drop, take).is_ok()
        };
        assert_eq!([0, 5, 6].map(fetch), [true, false, true]);
        assert_eq!(io::read_to_string(&file)?, "abcabc");
        Ok(())
    }
}
