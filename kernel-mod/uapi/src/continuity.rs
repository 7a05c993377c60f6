//! Stubs and file identities of a job that runs on copies of its files: ioctls 0x90 to 0x93. All
//! require CAP_SYS_ADMIN, and last until the job is removed from this node.

use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use crate::number::iow;

/// Traps a job's uses of a directory entry. The job's processes then stay on this node. Fails with
/// `EOPNOTSUPP` if the file system revalidates its entries, as network file systems do. Several
/// jobs can have a [`TRAP_STUB`] or a [`TRAP_ABOVE_STUB`] on one entry.
pub const TRAP_ADD: u32 = iow::<TrapAdd>(0x90);

/// `TRAP_ADD`.
#[repr(C)]
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable, KnownLayout)]
pub struct TrapAdd {
    /// Job number.
    pub job: u32,
    /// The entry, which may be open with `O_PATH`.
    pub fd: i32,
    /// `TRAP_*`.
    pub kind: u32,
    /// The start of its path in the job, padded with zeros. It is only shown.
    pub path: [u8; 256],
}

/// A stub: every lookup is trapped.
pub const TRAP_STUB: u32 = 0;
/// A directory with a stub below it: renaming it is trapped.
pub const TRAP_ABOVE_STUB: u32 = 1;
/// A read-only directory whose original is writable: creating and removing entries is trapped. Its
/// stubs must have been added before.
pub const TRAP_WRITABLE: u32 = 2;
/// A read-only directory whose entries are unknown: opening it, and any missing name, is trapped.
pub const TRAP_UNLISTED: u32 = 3;
/// An entry of a tmpfs that is absent for the job: every lookup fails with `ENOENT`, and sets the
/// access times of the entry and of the file system's root. The job's processes may still leave.
pub const TRAP_ABSENT: u32 = 4;

/// Chooses whether the trapped calls of a job wait, or fail with `EREMOTE` as they do at first.
/// Fails with `ENOENT` if the job has no traps.
pub const TRAP_MODE: u32 = iow::<TrapMode>(0x91);

/// `TRAP_MODE`.
#[repr(C)]
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable, KnownLayout)]
pub struct TrapMode {
    /// Job number.
    pub job: u32,
    /// 1 to wait, 0 to fail.
    pub waits: u32,
}

/// Sets the aliases that `stat` applies for a job's programs. They are sorted by [`Alias::from`].
pub const ALIASES_SET: u32 = iow::<AliasList>(0x92);
/// Reads as many of a job's aliases as fit, and returns the number of all.
pub const ALIASES_GET: u32 = iow::<AliasList>(0x93);
/// The most aliases of one job.
pub const ALIASES_MAX: usize = 1 << 16;

/// `ALIASES_SET` and `ALIASES_GET`.
#[repr(C)]
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable, KnownLayout)]
pub struct AliasList {
    /// Job number.
    pub job: u32,
    /// The length of the array.
    pub count: u32,
    /// The address of an array of [`Alias`].
    pub aliases: u64,
}

/// Replaces one `[st_dev, st_ino]` by another. With inode number 0 it replaces the device number of
/// all files, before the other aliases apply.
#[repr(C)]
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable, KnownLayout)]
pub struct Alias {
    /// What is replaced.
    pub from: [u64; 2],
    /// What the program sees.
    pub to: [u64; 2],
}
