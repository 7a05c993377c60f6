//! Files and directories of `/proc` and `/sys`, which have another inode on each node.

use super::{position, Description};
use crate::bytes::Bytes;
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Reader, Writer};
use crate::object::creds::flag;
use crate::object::fs::{encode_path, path};

/// The most unread text that a file takes along.
pub const UNREAD_LEN_MAX: usize = 16 << 10;

/// In [`KernelFile::mode`]: the job's home lacks the file. Without a type in the mode, every home
/// does, which also keeps an older release from opening another file with the same path.
pub const ABSENT: u32 = 1 << 31;

/// An open file of `/proc` or `/sys`.
#[derive(Debug, PartialEq, Eq)]
pub struct KernelFile {
    /// The path, from the job's root.
    pub path: Bytes,
    /// `O_*`.
    pub flags: u32,
    /// The file's type and permissions, and [`ABSENT`].
    pub mode: u32,
    /// The file position.
    pub position: u64,
    /// The index of the next record that the kernel generates, and the text that precedes it.
    pub unread: Option<(u64, Bytes)>,
}

impl Description for KernelFile {
    fn settings(&self) -> Option<(u32, Option<u64>)> {
        Some((self.flags, Some(self.position)))
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        encode_path(&self.path, out)?;
        out.u32(self.flags)?;
        out.u32(self.mode)?;
        out.u64(self.position)?;
        out.u8(self.unread.is_some().into())?;
        let Some((index, text)) = &self.unread else { return Ok(()) };
        out.u64(*index)?;
        out.string(text, UNREAD_LEN_MAX, Field::Content)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            path: path(reader)?,
            flags: reader.u32()?,
            mode: reader.u32()?,
            position: position(reader)?,
            unread: match flag(reader)? {
                true => Some((reader.u64()?, reader.string(UNREAD_LEN_MAX, Field::Content)?)),
                false => None,
            },
        })
    }
}
