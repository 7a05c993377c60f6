//! Files that the target opens by their path.

use super::{position, Description, CHANGEABLE_FLAGS};
use crate::bytes::Bytes;
use crate::error::{DecodeError, EncodeError};
use crate::image::{Reader, Writer};
use crate::object::fs::{encode_path, path, Inode};

/// In the image of a whole job, the position of a copied directory that has been read to its end.
pub const DIRECTORY_END: u64 = u64::MAX >> 1;

/// A regular file or a directory.
#[derive(Debug, PartialEq, Eq)]
pub struct Path {
    /// The path, from the job's root.
    pub path: Bytes,
    /// The file that the path must lead to.
    pub inode: Inode,
    /// `O_*`.
    pub flags: u32,
    /// The file position.
    pub position: u64,
    /// The file's type and permissions.
    pub mode: u32,
}

impl Description for Path {
    fn settings(&self) -> Option<(u32, Option<u64>)> {
        Some((self.flags, Some(self.position)))
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        encode_path(&self.path, out)?;
        self.inode.encode(out)?;
        out.u32(self.flags)?;
        out.u64(self.position)?;
        out.u32(self.mode)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            path: path(reader)?,
            inode: Inode::decode(reader)?,
            flags: reader.u32()?,
            position: position(reader)?,
            mode: reader.u32()?,
        })
    }

    fn can_reuse(&self, earlier: &Self) -> bool {
        self.path == earlier.path
            && self.inode.is_same(earlier.inode)
            && self.mode == earlier.mode
            && (self.flags ^ earlier.flags) & !CHANGEABLE_FLAGS == 0
    }
}

/// A stateless device, such as `/dev/null`.
#[derive(Debug, PartialEq, Eq)]
pub struct Device {
    /// The device's path.
    pub path: Bytes,
    /// `O_*`.
    pub flags: u32,
}

impl Description for Device {
    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        encode_path(&self.path, out)?;
        out.u32(self.flags)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { path: path(reader)?, flags: reader.u32()? })
    }

    fn can_reuse(&self, earlier: &Self) -> bool {
        self == earlier
    }
}
