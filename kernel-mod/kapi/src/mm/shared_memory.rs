//! Anonymous shared memory, memfds and System V segments that a job's home serves through holonfs.

use core::sync::atomic::{AtomicU64, Ordering::SeqCst};

use crate::{
    errno::{Errno, Result},
    fd::file_ref::FileRef,
    raw,
    task::Task,
};

impl FileRef {
    /// Whether this is shared memory that holonfs can serve.
    pub fn is_lendable_memory(&self) -> bool {
        // SAFETY: `self` holds a reference to the file.
        unsafe { raw::kpi_shm_can_lend(self.as_raw()) }
    }

    /// Whether this is a file of tmpfs that could be mapped shared and writable, and that no seal
    /// can change in this respect.
    pub fn is_writable_memory(&self) -> bool {
        // SAFETY: `self` holds a reference to the file.
        unsafe { raw::kpi_shm_is_writable(self.as_raw()) }
    }

    /// Atomically replaces an aligned word of such a file, unless `update` returns `None`. Returns
    /// the previous value. `update` may be called several times.
    pub fn update_word(&self, offset: u64, update: impl Fn(u64) -> Option<u64>) -> Result<u64> {
        let mut word = core::ptr::null_mut();
        // SAFETY: the file is referenced, and the shim checks it and the offset.
        Errno::check(unsafe { raw::kpi_shm_word_lock(self.as_raw(), offset, &raw mut word) })?;
        // SAFETY: the word is aligned and its page is held. Its other users are outside Rust's
        // memory model, and any value is valid.
        let result = unsafe { AtomicU64::from_ptr(word) }.fetch_update(SeqCst, SeqCst, update);
        // SAFETY: locked above.
        unsafe { raw::kpi_shm_word_unlock(word, result.is_ok()) };
        let (Ok(old) | Err(old)) = result;
        Ok(old)
    }

    /// Whether this is a file that `shmat` created to map a System V segment.
    pub fn is_attached_segment(&self) -> bool {
        // SAFETY: `self` holds a reference to the file.
        unsafe { raw::kpi_shm_is_attached(self.as_raw()) }
    }

    /// Enables large offsets and fsnotify events, if this is a file of the kernel's internal tmpfs.
    pub fn prepare_for_lending(&self) {
        // SAFETY: `self` holds a reference to the file.
        unsafe { raw::kpi_shm_prepare(self.as_raw()) }
    }

    /// The number of VMAs on this node that map the file's inode.
    pub fn mappings(&self) -> u64 {
        // SAFETY: `self` holds a reference to the file.
        unsafe { raw::kpi_shm_mappings(self.as_raw()) }
    }

    /// Returns a file through which this segment can be served, and which keeps it attached. `user`
    /// is a task that maps the segment.
    pub fn lend_segment(&self, user: &Task) -> Result<Self> {
        let mut loan = core::ptr::null_mut();
        // SAFETY: the file and the task are referenced, and `loan` is valid for writes.
        Errno::check(unsafe { raw::kpi_shm_lend(self.as_raw(), user.as_raw(), &raw mut loan) })?;
        // SAFETY: on success, the shim returns a new file reference.
        unsafe { Self::from_raw(loan) }.ok_or(Errno::EIO)
    }

    /// If this file came from [`Self::lend_segment`], returns the file that `shmat` mapped.
    pub fn lent_segment(&self) -> Option<Self> {
        // SAFETY: `self` keeps the file alive, and the shim returns null or a new reference.
        unsafe { Self::from_raw(raw::kpi_shm_attached_of(self.as_raw())) }
    }
}
