//! Admission control: ioctls 0x4e, 0x4f and 0x6f of the device.

use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use crate::number::{ior, iow};

/// Sets an [`Admission`]. It applies until the module is unloaded, even if the caller exits.
/// Fails with `ENOTCONN` before `CONFIG`.
pub const ADMISSION_SET: u32 = iow::<Admission>(0x4e);
/// Fills an [`Admission`].
pub const ADMISSION_GET: u32 = ior::<Admission>(0x4f);
/// Sets which moves and placements may leave this node, and cancels the others unless their targets
/// commit them first. The argument points to a `DEPARTURES_*` value. Like an [`Admission`], it
/// outlasts the caller, and fails with `ENOTCONN` before `CONFIG`.
pub const DEPARTURES_SET: u32 = iow::<u32>(0x6f);

/// All may leave.
pub const DEPARTURES_OPEN: u32 = 0;
/// A process whose job has its home here leaves only with that home, or for its origin.
pub const DEPARTURES_EVACUATING: u32 = 1;
/// A process leaves only if it needs its home.
pub const DEPARTURES_CLOSED: u32 = 2;

/// The size of the cordon's reason, including the terminating NUL.
pub const WHY_LEN: usize = 112;

/// Which processes and pages a node accepts. Migrations in progress are not affected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct Admission {
    /// `ADMISSION_*`.
    pub flags: u32,
    /// The maximum number of processes from other nodes; 0 for no limit.
    pub bodies_max: u32,
    /// Zero.
    pub reserved: u64,
    /// The administrator's reason, padded with NUL bytes. The last byte must be NUL.
    pub why: [u8; WHY_LEN],
}
/// Only processes that return home are accepted, and no more memory is lent.
pub const ADMISSION_CORDONED: u32 = 1;
/// Pages held here are to leave; only along with [`ADMISSION_CORDONED`].
pub const ADMISSION_LEAVING: u32 = 2;
/// The node is shutting down. The exit of a killed body is not reported, so its origin treats it as
/// lost with the node. The same holds for a surrogate in another home's job, and its body's node.
/// [`ADMISSION_GET`] omits this flag. Clearing it ends the sessions with those nodes, so that they
/// learn of the loss.
pub const ADMISSION_ENDING: u32 = 4;
/// Only the processes of this node's own jobs and those that return are accepted, and pages held
/// here are to leave. Not together with [`ADMISSION_CORDONED`].
pub const ADMISSION_NO_GUESTS: u32 = 8;

const _: () = assert!(size_of::<Admission>() == 128);
