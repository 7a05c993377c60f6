//! Files that stay on their node, and are used through a proxy.

use super::Description;
use crate::error::{DecodeError, EncodeError};
use crate::id::{FileId, Slot};
use crate::image::{Reader, Writer};
use crate::object::subject::slot;

/// An open file of some node. The target asks that node for everything else about it.
#[derive(Debug, PartialEq, Eq)]
pub struct Remote {
    /// The node that has it.
    pub holder: Slot,
    /// Its ID there.
    pub file: FileId,
    /// `O_*`.
    pub flags: u32,
}

impl Description for Remote {
    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.u8(self.holder.get())?;
        out.u64(self.file.0)?;
        out.u32(self.flags)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { holder: slot(reader)?, file: FileId(reader.u64()?), flags: reader.u32()? })
    }

    fn can_reuse(&self, earlier: &Self) -> bool {
        self == earlier
    }
}
