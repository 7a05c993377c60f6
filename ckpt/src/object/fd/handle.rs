//! Files that the target finds by the ID of an open file at the job's home.

use super::{position, Description};
use crate::error::{DecodeError, EncodeError};
use crate::id::FileId;
use crate::image::{Reader, Writer};

/// An open file of the home.
#[derive(Debug, PartialEq, Eq)]
pub struct Handle {
    /// The ID of that open file.
    pub file: FileId,
    /// `O_*`.
    pub flags: u32,
    /// The file position.
    pub position: u64,
}

impl Description for Handle {
    fn settings(&self) -> Option<(u32, Option<u64>)> {
        Some((self.flags, Some(self.position)))
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.u64(self.file.0)?;
        out.u32(self.flags)?;
        out.u64(self.position)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { file: FileId(reader.u64()?), flags: reader.u32()?, position: position(reader)? })
    }

    fn can_reuse(&self, earlier: &Self) -> bool {
        self.file == earlier.file
    }
}
