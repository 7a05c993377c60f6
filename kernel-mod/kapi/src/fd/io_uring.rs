//! Reads and restores idle io_uring instances.

pub use crate::raw::kpi_ring as Ring;
use crate::{
    errno::{Errno, Result},
    fd::file_ref::FileRef,
    raw,
    task::current::CurrentTask,
};

impl FileRef {
    /// The state of an io_uring instance. Its memory is copied too if `memory` has its length.
    /// `EBUSY` if requests are in flight, and `EOPNOTSUPP` if it has state that cannot be restored.
    pub fn ring(&self, memory: &mut [u8]) -> Result<Ring> {
        let (mut ring, at, len) = (Ring::default(), memory.as_mut_ptr(), memory.len());
        // SAFETY: a live file, a writable structure, and a buffer of that length.
        Errno::check(unsafe { raw::kpi_ring_get(self.as_raw(), &raw mut ring, at, len) })?;
        Ok(ring)
    }

    /// Gives a new instance these counters and this memory.
    pub fn set_ring(&self, sq_head: u32, cq_tail: u32, memory: &[u8]) -> Result {
        let (at, len) = (memory.as_ptr(), memory.len());
        // SAFETY: a live file, and a buffer of that length.
        Errno::check(unsafe { raw::kpi_ring_set(self.as_raw(), sq_head, cq_tail, at, len) })
            .map(drop)
    }
}

impl CurrentTask {
    /// Whether the thread has requests in flight, or has parked inside an io_uring system call.
    pub fn is_using_a_ring(&self) -> bool {
        // SAFETY: in a task's own context.
        unsafe { raw::kpi_ring_caller_is_busy() }
    }

    /// Maps a part of an instance at a free range. No other thread may change the mappings.
    pub fn map_ring(&self, ring: &FileRef, start: u64, len: u64, prot: u64, page: u64) -> Result {
        // SAFETY: a live file, in a task's own context.
        Errno::check(unsafe { raw::kpi_ring_map(ring.as_raw(), start, len, prot, page) }).map(drop)
    }
}
