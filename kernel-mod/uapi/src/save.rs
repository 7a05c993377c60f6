//! Taking a checkpoint: ioctls 0x70 to 0x76 of the device. All require CAP_SYS_ADMIN.
//!
//! A checkpoint belongs to the open file on which it was begun. Closing that file has the effect of
//! [`END`], so the job resumes if the caller dies.

use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use crate::{
    number::{io, iow, iowr},
    proc::Why,
};

/// Keeps the processes of the job with this number from leaving this node, its home, until
/// [`THAW`]. Fails with `EBUSY` if its home is moving, or if it is being saved.
pub const BEGIN: u32 = iow::<u32>(0x70);

/// Freezes the job without a time limit, and builds the images of a relocation, but with empty
/// pagemaps. After a refusal the job runs, and the call can be repeated.
pub const FREEZE: u32 = iowr::<Freeze>(0x71);

/// `FREEZE`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, FromBytes, IntoBytes, Immutable, KnownLayout)]
pub struct Freeze {
    /// The root of the job's process tree.
    pub pid: i32,
    /// The UID whose rights apply.
    pub requester: u32,
    /// `FREEZE_*`.
    pub flags: u32,
    /// Must be zero.
    pub reserved: u32,
    /// Out: the length of the manifests.
    pub manifests_len: u64,
    /// Out: the length of the freeze image.
    pub freeze_image_len: u64,
    /// Out: about how many bytes [`READ`] will return.
    pub memory_len: u64,
    /// Out: for how long the job has been frozen.
    pub frozen_ns: u64,
    /// Out: the refusal, if any.
    pub why: Why,
}

/// Writes the job's open NFS files back, and fails if that fails.
pub const FREEZE_WRITE_BACK: u32 = 1;

/// Copies the manifests and then the freeze image to a buffer. This works once.
pub const IMAGES: u32 = iow::<Buffer>(0x72);

/// A buffer of the caller.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, FromBytes, IntoBytes, Immutable, KnownLayout)]
pub struct Buffer {
    /// Its address.
    pub address: u64,
    /// Its size.
    pub len: u64,
}

/// Copies the next run of private pages, in the order of the manifests and by ascending address.
/// Returns the number of bytes, which is 0 at the end. Fails with `EIO` if a page is lost, and with
/// `ESRCH` if a process was killed in the freeze.
pub const READ: u32 = iowr::<Read>(0x73);

/// `READ`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, FromBytes, IntoBytes, Immutable, KnownLayout)]
pub struct Read {
    /// Has room for at least one page.
    pub buffer: Buffer,
    /// Out: the index of the process.
    pub member: u64,
    /// Out: the address of the run in that process.
    pub address: u64,
}

/// Takes a copy-on-write snapshot of the pages that have not been read, and lets the job resume.
/// Fails like [`READ`], or with `EOPNOTSUPP` if the rest has to be read in the freeze.
pub const THAW: u32 = io(0x74);

/// Discards the checkpoint, and lets the job resume if it is frozen.
pub const END: u32 = io(0x75);

/// Kills the frozen processes, which are going to be restored elsewhere. The job's address stays
/// silent on this node, so their peers do not see the connections end.
pub const LEAVE: u32 = io(0x76);
