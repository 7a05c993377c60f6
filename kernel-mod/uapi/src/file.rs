//! The ioctls for remote files and holonfs, with the numbers 0x60 to 0x7f.

use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use crate::number::{iow, iowr};

/// Opens the file that a [`FileOpen`] names, for a restore helper. The descriptor refers to the
/// file itself on its holder, and to a proxy file on any other node.
pub const FILE_OPEN: u32 = iowr::<FileOpen>(0x60);
/// Makes the open file in a [`FileExport`] available to other nodes, until this descriptor of the
/// device is closed. For tests and tools.
pub const FILE_EXPORT: u32 = iowr::<FileExport>(0x61);
/// Exports the caller's root directory as that of the job in an [`FsServe`], until this descriptor
/// of the device is closed. For the job's init on its home.
pub const FS_SERVE: u32 = iow::<FsServe>(0x62);
/// The file system type with which other nodes mount an export. The source is `SLOT:JOB`.
pub const FS_TYPE: &str = "holonfs";

/// The argument of [`FS_SERVE`].
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct FsServe {
    /// The job's number.
    pub job: u32,
    /// Zero.
    pub reserved: u32,
}

/// The argument of [`FILE_OPEN`].
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct FileOpen {
    /// The node that holds the file.
    pub slot: u32,
    /// The access mode and status flags (`O_*`) of the proxy file. Other flags are ignored.
    pub flags: u32,
    /// The file's ID on its holder.
    pub file: u64,
    /// Out: the descriptor, close-on-exec clear.
    pub fd: i32,
    /// Zero.
    pub reserved: u32,
}

/// The argument of [`FILE_EXPORT`].
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct FileExport {
    /// The caller's descriptor.
    pub fd: i32,
    /// Out: the node that holds the file. For a proxy file, that is another node.
    pub slot: u32,
    /// Out: the file's ID on its holder.
    pub file: u64,
}
