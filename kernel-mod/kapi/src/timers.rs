//! Clocks, timers and processor time of a process.

use rust_alloc::vec::Vec;

use crate::{
    alloc::default_vec,
    errno::{Errno, Result},
    own::{Own, Times},
    raw,
    task::Task,
};

/// When a timer expires.
pub use crate::raw::kpi_setting as Setting;
/// A POSIX timer.
pub use crate::raw::kpi_timer as Timer;

impl Task {
    /// By how much one of its clocks is ahead of the node's.
    pub fn clock_offset(&self, clock: i32) -> i64 {
        // SAFETY: a live task.
        unsafe { raw::kpi_clock_offset(self.as_raw(), clock) }
    }

    /// Its POSIX timers, newest first.
    pub fn timers(&self) -> Result<Vec<Timer>> {
        // SAFETY: a live task; room for that many.
        let get = |all: &mut [Timer]| unsafe {
            raw::kpi_timers(self.as_raw(), all.as_mut_ptr(), all.len() as u32)
        };
        let mut all = default_vec(Errno::check_len(get(&mut []))?)?;
        Errno::check_len(get(&mut all)).map(|_| all)
    }

    /// Its interval timers, by `ITIMER_*`.
    pub fn interval_timers(&self) -> [Setting; 3] {
        let mut all = [Setting::default(); 3];
        // SAFETY: a live task; three entries.
        unsafe { raw::kpi_interval_timers(self.as_raw(), all.as_mut_ptr()) };
        all
    }

    /// Processor time of the process.
    pub fn times(&self) -> Times {
        let mut out = Times::default();
        // SAFETY: a live task; a writable structure.
        unsafe { raw::kpi_times_get(self.as_raw(), &raw mut out) };
        out
    }

    /// Processor time of the thread alone.
    pub fn thread_times(&self) -> Times {
        let mut out = Times::default();
        // SAFETY: a live task; a writable structure.
        unsafe { raw::kpi_thread_times_get(self.as_raw(), &raw mut out) };
        out
    }
}

impl Own {
    /// Sets the thread's processor time.
    pub fn set_thread_times(&self, user_ns: u64, system_ns: u64) {
        // SAFETY: own context.
        unsafe { raw::kpi_thread_times_set(user_ns, system_ns) }
    }

    /// Sets that of the process, when all of its threads have theirs.
    pub fn set_times(&self, times: &Times) {
        // SAFETY: own context; a whole structure.
        unsafe { raw::kpi_times_set(times) }
    }

    /// Gives timers what no system call can: their overruns, and to relative ones their expiry by
    /// the job's monotonic clock.
    pub fn finish_timers(&self, all: &mut [Timer]) {
        all.sort_unstable_by_key(|timer| timer.id);
        // SAFETY: own context, so many whole structures.
        unsafe { raw::kpi_timers_finish(all.as_ptr(), all.len()) }
    }
}
