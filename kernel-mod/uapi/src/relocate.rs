//! Moving a job's home: ioctls 0x5b, 0x5d and 0x6c of the device.
//!
//! A relocation is a migration of all processes of the job, requested with
//! [`crate::proc::CAUSE_RELOCATION`]. The target has registered the job with itself as the home and
//! with [`crate::proc::JOB_ARRIVING`]. The module freezes the tree before it prepares the target,
//! and reports [`crate::proc::PEV_FROZEN`], so that the daemon can copy the job's files.

use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use crate::number::{iow, iowr};

/// Performs one step of a relocation. Requires CAP_SYS_ADMIN.
pub const RELOCATE: u32 = iow::<Relocate>(0x5b);

/// `RELOCATE`.
#[repr(C)]
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable, KnownLayout)]
pub struct Relocate {
    /// Job number.
    pub job: u32,
    /// `STEP_*`.
    pub step: u32,
}

/// On the old home: no process of the job may leave this node, except by a relocation.
pub const STEP_BEGIN: u32 = 1;
/// On the old home: the files have been copied, so the frozen tree may be sent.
pub const STEP_PROCEED: u32 = 2;
/// On either home: ends the relocation, and returns an `END_*`. A tree that waits for
/// [`STEP_PROCEED`] is thawed.
pub const STEP_END: u32 = 3;

/// The job's processes are on this node, and may move again.
pub const END_HERE: u64 = 0;
/// The migration is still in progress; ask again.
pub const END_UNDECIDED: u64 = 1;
/// The migration has committed. This is reported until the job is removed from this node.
pub const END_LEFT: u64 = 2;

/// The terminal of a portable job, which is the first of the job's own devpts instance.
pub const TERMINAL_PATH: &str = "/dev/pts/0";

/// A file that has the sticky bit and this extended attribute represents a file of another node,
/// and images identify it as that file. The value has the inode number and the birth time in
/// nanoseconds, as two `u64`.
pub const IDENTITY_ATTRIBUTE: &str = "trusted.holon.identity";

/// Describes a system call of a displaced job that waits for the job's return. Fails with `ENOENT`
/// if no thread of the process waits. Requires CAP_SYS_ADMIN.
pub const WAITING_CALL: u32 = iowr::<WaitingCall>(0x5d);

/// `WAITING_CALL`.
#[repr(C)]
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable, KnownLayout)]
pub struct WaitingCall {
    /// In: job number.
    pub job: u32,
    /// In: the PID in the job.
    pub pid: u32,
    /// The number of the call.
    pub number: u32,
    /// The start of the path that it uses, padded with zeros.
    pub path: [u8; 256],
}

/// Gives an arriving job the copy of a file to which no path leads. The module keeps it until the
/// job's processes run. Requires CAP_SYS_ADMIN.
pub const PROVIDE_FILE: u32 = iow::<ProvideFile>(0x6c);

/// `PROVIDE_FILE`.
#[repr(C)]
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable, KnownLayout)]
pub struct ProvideFile {
    /// Job number.
    pub job: u32,
    /// `PROVIDE_*`.
    pub kind: u32,
    /// A descriptor or an address of the caller.
    pub source: u64,
    /// The inode number of the original. That of a System V segment is its ID.
    pub number: u64,
    /// The birth time of the original in nanoseconds, or 0.
    pub born_ns: u64,
}

/// A descriptor of a file that was created for the job, which may open it in any mode.
pub const PROVIDE_CREATED: u32 = 1;
/// A descriptor of a file that has another name, and whose permissions apply.
pub const PROVIDE_LINKED: u32 = 2;
/// The address of shared anonymous memory, or of an attached System V segment.
pub const PROVIDE_MAPPED: u32 = 3;
