//! Traps on directory entries, which lead to [`crate::task::syscall_guard::Hook::trapped`].

use core::ptr::NonNull;

use crate::{
    errno::{Errno, Result},
    module::Unloading,
    raw,
    task::PidNs,
};

/// Which uses of an entry are trapped.
#[derive(Clone, Copy)]
#[repr(u32)]
pub enum Kind {
    /// All.
    Stub = raw::KPI_TRAP_STUB,
    /// Renaming it.
    AboveStub = raw::KPI_TRAP_ABOVE_STUB,
    /// Changes to a directory that fail because its mount is read-only.
    Writable = raw::KPI_TRAP_WRITABLE,
    /// Those, opening the directory, and lookups of names that it does not have.
    Unlisted = raw::KPI_TRAP_UNLISTED,
    /// All. They fail with `ENOENT` and set its access time, without a call of the hook.
    Absent = raw::KPI_TRAP_ABSENT,
}

/// The traps for the tasks of one PID namespace. A worker removes them after this is dropped.
///
/// # Invariants
/// The pointer is from `kpi_traps_new`, and is owned.
pub struct Traps(NonNull<raw::kpi_traps>);

// SAFETY: the shim serializes additions.
unsafe impl Send for Traps {}
// SAFETY: as above.
unsafe impl Sync for Traps {}

impl Traps {
    /// An empty set.
    pub fn new(ns: &PidNs) -> Result<Self> {
        // SAFETY: a live namespace, of which the shim takes a reference.
        NonNull::new(unsafe { raw::kpi_traps_new(ns.0.as_ptr()) }).map(Self).ok_or(Errno::ENOMEM)
    }

    /// Traps the entry behind one of the caller's descriptors. The hook is given `path`.
    pub fn add(&self, fd: i32, kind: Kind, path: &[u8; raw::KPI_TRAP_PATH_LEN as usize]) -> Result {
        // SAFETY: a live set, a valid kind, and a buffer of the length that the shim reads.
        Errno::check(unsafe { raw::kpi_traps_add(self.0.as_ptr(), fd, kind as u32, path.as_ptr()) })
            .map(drop)
    }
}

impl Drop for Traps {
    fn drop(&mut self) {
        // SAFETY: we own the set.
        unsafe { raw::kpi_traps_free(self.0.as_ptr()) }
    }
}

/// Waits until the traps of all dropped sets are removed.
pub fn flush(_token: &Unloading) {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_traps_flush() }
}
