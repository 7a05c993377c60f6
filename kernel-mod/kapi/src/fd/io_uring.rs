//! Reads and restores idle io_uring instances.

pub use crate::raw::kpi_ring as Ring;
use crate::{
    errno::{Errno, Result},
    fd::file_ref::FileRef,
    raw,
    task::{current::CurrentTask, Task},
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

    /// Gives a new instance the counters of `state` and this memory. If `state` has a polling
    /// thread and the instance has none, it keeps that thread's settings and asks for wake-ups.
    pub fn set_ring(&self, state: &Ring, memory: &[u8]) -> Result {
        let (at, len) = (memory.as_ptr(), memory.len());
        // SAFETY: a live file, a readable structure, and a buffer of that length.
        Errno::check(unsafe { raw::kpi_ring_set(self.as_raw(), state, at, len) }).map(drop)
    }

    /// Lets an instance that was created disabled take requests.
    pub fn enable_ring(&self) {
        // SAFETY: a live file.
        unsafe { raw::kpi_ring_enable(self.as_raw()) }
    }
}

impl Task {
    /// The first CPU that the polling thread of an instance may use, if it is in this process.
    pub fn poller_cpu(&self, ring: &FileRef) -> Option<u32> {
        // SAFETY: a live file and a live task.
        u32::try_from(unsafe { raw::kpi_ring_poller_cpu(ring.as_raw(), self.as_raw()) }).ok()
    }

    /// The index and the file identity of each instance that this thread has registered.
    pub fn registered_rings(&self) -> impl Iterator<Item = (u32, usize)> {
        let mut all = [0; raw::KPI_RINGS_REGISTERED_MAX as usize];
        // SAFETY: a live task, and an array of the length that the shim fills.
        unsafe { raw::kpi_rings_registered(self.as_raw(), all.as_mut_ptr()) };
        (0..).zip(all).filter(|it| it.1 != 0).map(|(index, file)| (index, file as usize))
    }
}

impl CurrentTask {
    /// Whether the thread has requests in flight, or has parked inside an io_uring system call.
    pub fn is_using_a_ring(&self) -> bool {
        // SAFETY: in a task's own context.
        unsafe { raw::kpi_ring_caller_is_busy() }
    }

    /// In a main thread, keeps io_uring's threads from taking a `SIGSTOP`. They still join a stop.
    pub fn block_stop_in_ring_threads(&self) {
        // SAFETY: in a task's own context.
        unsafe { raw::kpi_ring_threads_block_stop() }
    }

    /// Gives the polling thread of a disabled instance, if it has one, the credentials with which
    /// the caller accesses files, and this nice value.
    pub fn adopt_poller(&self, ring: &FileRef, nice: i32) -> Result {
        // SAFETY: a live file, in a task's own context.
        Errno::check(unsafe { raw::kpi_ring_adopt_poller(ring.as_raw(), nice) }).map(drop)
    }

    /// Makes a thread of this process the single issuer of a disabled instance, if that is to have
    /// one. `None` stands for a thread that has exited. Fails if its polling thread is gone.
    pub fn set_ring_issuer(&self, ring: &FileRef, thread: Option<u32>) -> Result {
        let thread = thread.unwrap_or(0);
        // SAFETY: a live file, in a task's own context.
        Errno::check(unsafe { raw::kpi_ring_set_issuer(ring.as_raw(), thread) }).map(drop)
    }

    /// Maps a part of an instance at a free range. No other thread may change the mappings.
    pub fn map_ring(&self, ring: &FileRef, start: u64, len: u64, prot: u64, page: u64) -> Result {
        // SAFETY: a live file, in a task's own context.
        Errno::check(unsafe { raw::kpi_ring_map(ring.as_raw(), start, len, prot, page) }).map(drop)
    }
}
