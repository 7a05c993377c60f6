//! Taking a checkpoint: ioctls 0x70 to 0x77 and 0x7a of the device. All require CAP_SYS_ADMIN.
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
    /// Out: the mark for [`RELEASE`] that covers the packets sent before the freeze.
    pub packets: u64,
    /// Out: the refusal, if any.
    pub why: Why,
}

/// Writes the job's open NFS files back, and fails if that fails.
pub const FREEZE_WRITE_BACK: u32 = 1;
/// Saves the connections that leave the job as reset, instead of refusing.
pub const FREEZE_RESET: u32 = 2;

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
    /// Out: 1 if the run was not copied, because it is unchanged; see [`TRACK`].
    pub is_unchanged: u64,
}

/// Takes a copy-on-write snapshot of the pages that have not been read, and lets the job resume.
/// Fails like [`READ`], or with `EOPNOTSUPP` if the rest has to be read in the freeze.
pub const THAW: u32 = io(0x74);

/// Discards the checkpoint, and lets the job resume if it is frozen.
pub const END: u32 = io(0x75);

/// Kills the frozen processes, which are going to be restored elsewhere. The job's address stays
/// silent on this node, so their peers do not see the connections end.
pub const LEAVE: u32 = io(0x76);

/// Like [`BEGIN`], but the snapshot is kept after it has been read. The call can then be repeated
/// on the same file, and [`READ`] reports which pages are as they were in the previous snapshot, at
/// the same address and index of a process.
pub const TRACK: u32 = iow::<u32>(0x77);

/// Sends packets that are held because of [`crate::proc::JOB_TANDEM`]. Returns 1 if others still
/// wait or, once all are released, if a connection has unacknowledged data. It works on any open
/// file, and does nothing unless the job's address is on this node.
pub const RELEASE: u32 = iow::<Release>(0x7a);

/// `RELEASE`.
#[repr(C)]
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable, KnownLayout)]
pub struct Release {
    /// The job's number.
    pub job: u32,
    /// For how long the call first waits if no packet is held. A signal ends that early.
    pub wait_us: u32,
    /// A [`Freeze::packets`]; 0 for no packet; or `u64::MAX` for all, including future ones.
    pub mark: u64,
}
