//! Other device and inode numbers in the results of `stat`.

use core::ptr::NonNull;

use rust_alloc::vec::Vec;

use crate::{
    errno::{Errno, Result},
    raw,
    task::Task,
};

/// Applies to the programs of one PID namespace while it exists, and keeps the probe on system
/// calls registered.
///
/// # Invariants
/// The pointer is from `kpi_aliases_new`, and is owned.
pub struct Aliases {
    raw: NonNull<raw::kpi_aliases>,
    table: Vec<u8>,
}

// SAFETY: the object is immutable, and its hash table has its own lock.
unsafe impl Send for Aliases {}
// SAFETY: as above.
unsafe impl Sync for Aliases {}

impl Aliases {
    /// For the namespace of `init`. `table` is a sorted array of the uapi's `Alias`.
    pub fn new(init: &Task, table: Vec<u8>) -> Result<Self> {
        // SAFETY: a live task, and a buffer of that length, which the shim copies.
        let raw = unsafe { raw::kpi_aliases_new(init.as_raw(), table.as_ptr(), table.len()) };
        Ok(Self { raw: NonNull::new(raw).ok_or(Errno::ENOMEM)?, table })
    }

    /// The table that it was created with.
    pub fn table(&self) -> &[u8] {
        &self.table
    }
}

impl Drop for Aliases {
    fn drop(&mut self) {
        // SAFETY: we own the object.
        unsafe { raw::kpi_aliases_free(self.raw.as_ptr()) }
    }
}
