//! The state of security modules: ioctl 0x1e of the device.

use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use crate::number::iowr;

/// Takes and fills a [`Comparison`]. Fails with `ESRCH` if there is no such process.
pub const COMPARE: u32 = iowr::<Comparison>(0x1e);

/// Compares what security modules keep in the credentials of a process and of the calling thread.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct Comparison {
    /// The process, in the caller's PID namespace.
    pub pid: i32,
    /// Zero.
    pub reserved: u32,
    /// On return, a bit for each of the first 64 words that differs.
    pub words: u64,
}
