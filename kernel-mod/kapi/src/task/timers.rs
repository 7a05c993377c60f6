//! Clocks and timers of a process.

use rust_alloc::vec::Vec;

use crate::{
    alloc::default_vec,
    errno::{Errno, Result},
    raw,
    task::{current::CurrentTask, Task},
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
}

impl CurrentTask {
    /// Restores the overrun counts of timers, and the expiry of relative ones on the job's
    /// monotonic clock. No system call can set these.
    pub fn finish_timers(&self, all: &mut [Timer]) {
        // An insertion sort: the list comes newest first, and the sorts of `core` can overflow the
        // kernel's stack.
        all.reverse();
        for next in 1..all.len() {
            let at = all[..next].partition_point(|timer| timer.id <= all[next].id);
            all[at..=next].rotate_right(1);
        }
        // SAFETY: own context, and the length is that of the slice.
        unsafe { raw::kpi_timers_finish(all.as_ptr(), all.len()) }
    }
}
