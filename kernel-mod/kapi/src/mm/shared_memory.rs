//! Shared memory without a name that a job's home serves through holonfs.

use crate::{
    errno::{Errno, Result},
    fd::file_ref::FileRef,
    raw,
    task::Task,
};

impl FileRef {
    /// Whether it is anonymous shared memory, a memfd or a System V segment that holonfs can serve.
    pub fn is_lendable_memory(&self) -> bool {
        // SAFETY: a live file.
        unsafe { raw::kpi_shm_can_lend(self.as_raw()) }
    }

    /// Whether it is what `shmat` has mapped.
    pub fn is_attached_segment(&self) -> bool {
        // SAFETY: a live file.
        unsafe { raw::kpi_shm_is_attached(self.as_raw()) }
    }

    /// If it is such memory, makes it behave like an ordinary open file.
    pub fn prepare_for_lending(&self) {
        // SAFETY: a live file.
        unsafe { raw::kpi_shm_prepare(self.as_raw()) }
    }

    /// The number of mappings of its inode on this node.
    pub fn mappings(&self) -> u64 {
        // SAFETY: a live file.
        unsafe { raw::kpi_shm_mappings(self.as_raw()) }
    }

    /// The file through which a segment is served, and which keeps it attached. `user` maps it.
    pub fn lend_segment(&self, user: &Task) -> Result<Self> {
        let mut loan = core::ptr::null_mut();
        // SAFETY: a live file, a live task and a writable pointer.
        Errno::check(unsafe { raw::kpi_shm_lend(self.as_raw(), user.as_raw(), &raw mut loan) })?;
        // SAFETY: it comes with a reference.
        unsafe { Self::from_raw(loan) }.ok_or(Errno::EIO)
    }

    /// The inverse of [`Self::lend_segment`], if this is such a file.
    pub fn lent_segment(&self) -> Option<Self> {
        // SAFETY: a live file; the result is a reference.
        unsafe { Self::from_raw(raw::kpi_shm_attached_of(self.as_raw())) }
    }
}
