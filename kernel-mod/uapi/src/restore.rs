//! Restoring a checkpoint: ioctls 0x78 and 0x79 of the device. Both require CAP_SYS_ADMIN.

use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use crate::number::iowr;

/// Restores the processes of a job that is registered with [`crate::proc::JOB_ARRIVING`], and
/// returns when they run or have been discarded. The module asks for the restore helper with
/// [`crate::proc::EV_RESTORE`]. If the caller is killed, the processes are discarded.
pub const RESTORE: u32 = iowr::<Restore>(0x78);

/// Only checks that this kernel and CPU can run the images. The job need not exist.
pub const ONLY_CHECK: u32 = 1;
/// The images are untrusted. Their credentials must be within those of [`Restore::user`], and all
/// files and kernel objects are created with these.
pub const CONFINED: u32 = 2;

/// `RESTORE`.
#[repr(C)]
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable, KnownLayout)]
pub struct Restore {
    /// The address of the manifests.
    pub manifests: u64,
    /// The address of the freeze images.
    pub freeze_images: u64,
    /// The address of an array of [`Extent`], ordered by process.
    pub extents: u64,
    /// The address of the user's supplementary GIDs.
    pub groups: u64,
    /// The user's capability bounding set.
    pub bounding: u64,
    /// The length of `manifests`.
    pub manifests_bytes: u32,
    /// The length of `freeze_images`.
    pub freeze_images_bytes: u32,
    /// The number of `extents`.
    pub extents_count: u32,
    /// The number of `groups`.
    pub groups_count: u32,
    /// The UID of the job's user.
    pub user: u32,
    /// That user's GID.
    pub group: u32,
    /// The job that the images must name.
    pub job: u32,
    /// The checkpoint file.
    pub fd: i32,
    /// [`ONLY_CHECK`] and [`CONFINED`].
    pub flags: u32,
    /// Out: 0, or the number of a `sched_migrate::Failure`.
    pub failure: u32,
}

/// As [`Extent::position`], stands for pages of zeros.
pub const ZEROS: u64 = u64::MAX;

/// Consecutive pages within one private mapping.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable, KnownLayout)]
pub struct Extent {
    /// The address of the first.
    pub address: u64,
    /// Where their content is in the checkpoint file.
    pub position: u64,
    /// How many there are.
    pub pages: u32,
    /// The index of the process in the images.
    pub member: u32,
}

/// Reports how far a [`RESTORE`] is. Fails with `ENOENT` if the job has none in progress.
pub const RESTORE_PROGRESS: u32 = iowr::<Progress>(0x79);

/// `RESTORE_PROGRESS`.
#[repr(C)]
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable, KnownLayout)]
pub struct Progress {
    /// In: job number.
    pub job: u32,
    /// Zero.
    pub reserved: u32,
    /// The bytes of memory that have been filled.
    pub filled_bytes: u64,
}
