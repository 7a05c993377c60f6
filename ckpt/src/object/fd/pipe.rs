//! Pipes whose ends are all in the tree.

use super::{Description, Earlier};
use crate::bytes::Bytes;
use crate::calls::{Program, Word::Is, CLOSE};
use crate::error::{DecodeError, EncodeError, Field};
use crate::freeze::Clocks;
use crate::image::{Reader, Writer};
use crate::limits::SHARED_LEN_MAX;

/// A pipe, and the first of its ends.
#[derive(Debug, PartialEq, Eq)]
pub struct Pipe {
    /// The `O_*` flags of this end.
    pub flags: u32,
    /// The capacity in bytes.
    pub size: u32,
    /// The owner, who may open it again through `/proc`.
    pub user: u32,
    /// The owner's group.
    pub group: u32,
    /// The permissions.
    pub mode: u32,
    /// The data that has not been read.
    pub unread: Bytes,
}

impl Description for Pipe {
    const IS_CREATED: bool = true;

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        let words = [self.flags, self.size, self.user, self.group, self.mode];
        words.into_iter().try_for_each(|word| out.u32(word))?;
        out.string(&self.unread, SHARED_LEN_MAX, Field::Content)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            flags: reader.u32()?,
            size: reader.u32()?,
            user: reader.u32()?,
            group: reader.u32()?,
            mode: reader.u32()?,
            unread: reader.string(SHARED_LEN_MAX, Field::Content)?,
        })
    }

    /// Leaves a read end, from which the module opens the ends that the tree had.
    fn create(&self, calls: &mut Program, fd: u32, _now: &Clocks) -> Result<(), EncodeError> {
        const PIPE: u64 = 22;
        const FCNTL: u64 = 72;
        const F_SETPIPE_SZ: u64 = 1031;
        let ends = calls.words(&[Is(0)])?;
        calls.call(PIPE, &[ends])?;
        calls.call(CLOSE, &[Is(u64::from(fd) + 1)])?;
        calls.call(FCNTL, &[Is(fd.into()), Is(F_SETPIPE_SZ), Is(self.size.into())])
    }
}

/// A further end of such a pipe.
#[derive(Debug, PartialEq, Eq)]
pub struct PipeEnd {
    /// The first end.
    pub of: Earlier,
    /// `O_*`.
    pub flags: u32,
}

impl Description for PipeEnd {
    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        self.of.encode(out)?;
        out.u32(self.flags)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { of: Earlier::decode(reader)?, flags: reader.u32()? })
    }
}
