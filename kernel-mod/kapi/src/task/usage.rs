//! Start time, CPU time and the other resource usage of threads and processes.

use crate::{
    raw,
    task::{current::CurrentTask, Task},
};

/// The resource usage of a process, and of the children that it has waited for.
pub use crate::raw::kpi_times as Times;
/// What `getrusage` and `/proc/PID/io` report.
pub use crate::raw::kpi_usage as Usage;

impl Task {
    /// The usage of this thread alone.
    pub fn thread_usage(&self) -> Usage {
        let mut out = Usage::default();
        // SAFETY: a live task; a writable structure.
        unsafe { raw::kpi_thread_usage_get(self.as_raw(), &raw mut out) };
        out
    }

    /// What the parent gets from `wait4`: the sum for the process and its children.
    pub fn total_usage(&self) -> Usage {
        let mut out = Usage::default();
        // SAFETY: a live task; a writable structure.
        unsafe { raw::kpi_total_usage_get(self.as_raw(), &raw mut out) };
        out
    }

    /// Makes the kernel report at least this CPU time for the process. The scheduler, CPU timers
    /// and the CPU time limit are not affected.
    pub fn show_cpu_time(&self, user_ns: u64, system_ns: u64) {
        // SAFETY: a live task.
        unsafe { raw::kpi_cpu_time_show(self.as_raw(), user_ns, system_ns) };
    }

    /// When the thread was created, by the boot clock of its job.
    pub fn started_ns(&self) -> u64 {
        // SAFETY: a live task.
        unsafe { raw::kpi_started_get(self.as_raw()) }
    }
}

impl CurrentTask {
    /// Sets the usage of the calling thread.
    pub fn set_thread_usage(&self, usage: &Usage) {
        // SAFETY: own context; an initialized structure.
        unsafe { raw::kpi_thread_usage_set(usage) }
    }

    /// Sets the usage of the process and the start time of the caller. Call this after all threads
    /// have set their own usage.
    pub fn set_times(&self, times: &Times) {
        // SAFETY: own context; an initialized structure.
        unsafe { raw::kpi_times_set(times) }
    }

    /// Sets what the parent will get from `wait4`, for a task that is about to exit.
    pub fn set_total_usage(&self, usage: &Usage) {
        // SAFETY: own context; an initialized structure.
        unsafe { raw::kpi_total_usage_set(usage) }
    }

    /// Sets when the calling thread was created, by the boot clock of its job.
    pub fn set_started(&self, started_ns: u64) {
        // SAFETY: own context.
        unsafe { raw::kpi_started_set(started_ns) }
    }
}
