//! Named pipes that move with a job's home.

use super::Description;
use crate::bytes::Bytes;
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Reader, Writer};
use crate::limits::SHARED_LEN_MAX;
use crate::object::fs::{encode_path, path};

/// An end of a named pipe whose ends are all in the tree.
#[derive(Debug, PartialEq, Eq)]
pub struct Fifo {
    /// The path, from the job's root.
    pub path: Bytes,
    /// `O_*`.
    pub flags: u32,
    /// The data that has not been read. Only the pipe's first end in the image has it.
    pub unread: Bytes,
}

impl Description for Fifo {
    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        encode_path(&self.path, out)?;
        out.u32(self.flags)?;
        out.string(&self.unread, SHARED_LEN_MAX, Field::Content)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            path: path(reader)?,
            flags: reader.u32()?,
            unread: reader.string(SHARED_LEN_MAX, Field::Content)?,
        })
    }
}
