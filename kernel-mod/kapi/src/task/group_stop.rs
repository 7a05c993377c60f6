//! Processes that a signal has stopped. `shim/linux/task/group_stop.c` explains how their threads
//! can run module code.

pub use crate::raw::{
    kpi_group_stop as GroupStop, KPI_STOP_BEGUN as BEGUN, KPI_STOP_CONTINUED as CONTINUED,
    KPI_STOP_NONE as NONE, KPI_STOP_NOTIFIED as NOTIFIED, KPI_STOP_REPORTED as REPORTED,
};
use crate::{
    errno::{Errno, Result},
    raw,
    task::{current::CurrentTask, Task},
};

impl Task {
    /// The stop of its process. A pending `SIGSTOP` counts as one that has begun.
    pub fn group_stop(&self) -> GroupStop {
        // SAFETY: a live task.
        unsafe { raw::kpi_group_stop_get(self.as_raw()) }
    }

    /// If the thread is stopped, has it run its task work and stop again.
    pub fn run_work_despite_stop(&self) -> Result {
        // SAFETY: a live task.
        Errno::check(unsafe { raw::kpi_group_stop_run_work(self.as_raw()) }).map(drop)
    }

    /// Lets the thread run, in user mode too, while its process still counts as stopped.
    pub fn suspend_stop(&self) {
        // SAFETY: a live task.
        unsafe { raw::kpi_group_stop_suspend(self.as_raw()) }
    }
}

impl CurrentTask {
    /// Undoes [`Task::suspend_stop`]. Returns whether the caller will stop before user mode.
    pub fn rejoin_stop(&self) -> bool {
        // SAFETY: in a task's own context.
        unsafe { raw::kpi_group_stop_rejoin() }
    }

    /// Ends a suspended stop of the caller's process without notifying its parent.
    pub fn take_group_stop(&self) -> GroupStop {
        // SAFETY: in a task's own context.
        unsafe { raw::kpi_group_stop_take() }
    }

    /// Stops the caller's process, whose other threads must be parked. A pending `SIGCONT` counts
    /// as having come afterwards.
    pub fn set_group_stop(&self, stop: GroupStop) {
        // SAFETY: in a task's own context.
        unsafe { raw::kpi_group_stop_set(stop) }
    }
}
