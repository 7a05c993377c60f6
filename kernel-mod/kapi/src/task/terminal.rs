//! Controlling terminals and process groups. IDs are those of the task's own PID namespace.

pub use crate::raw::{kpi_group_members as GroupMembers, kpi_terminal as Terminal};
use crate::{
    errno::{Errno, Result},
    fd::file_ref::FileRef,
    raw,
    task::Task,
};

impl Task {
    /// Its controlling terminal on this node.
    pub fn terminal(&self) -> Option<Terminal> {
        let mut terminal = Terminal::default();
        // SAFETY: a live task and a writable structure.
        unsafe { raw::kpi_terminal_get(self.as_raw(), &raw mut terminal) }.then_some(terminal)
    }

    /// Whether `file` is an open file of that terminal.
    pub fn is_controlled_by(&self, file: &FileRef) -> bool {
        // SAFETY: a live task and a live file.
        unsafe { raw::kpi_terminal_is_file(self.as_raw(), file.as_raw()) }
    }

    /// Sets the foreground group of that terminal, with the errors of `tcsetpgrp`.
    pub fn set_foreground(&self, group: u32) -> Result {
        // SAFETY: a live task.
        Errno::check(unsafe { raw::kpi_terminal_set_foreground(self.as_raw(), group) }).map(drop)
    }

    /// The ID of its session.
    pub fn session(&self) -> u32 {
        // SAFETY: a live task.
        unsafe { raw::kpi_task_session(self.as_raw()) }
    }

    /// Where a process group has members, with regard to this task's tree and session.
    pub fn members_of_group(&self, group: u32) -> GroupMembers {
        // SAFETY: a live task.
        unsafe { raw::kpi_group_members_of(self.as_raw(), group) }
    }

    /// Whether no member of its group has a parent in another group of the same session.
    pub fn has_orphaned_group(&self) -> bool {
        // SAFETY: a live task.
        unsafe { raw::kpi_group_is_orphaned(self.as_raw()) }
    }

    /// Its real user ID.
    pub fn user(&self) -> u32 {
        // SAFETY: a live task.
        unsafe { raw::kpi_task_user(self.as_raw()) }
    }

    /// Signals the members of a process group that `user` may signal, as a terminal does. Unrelated
    /// trees share a session away from home, so being in the session is no permission there.
    pub fn signal_as_terminal(&self, group: u32, signal: u32, user: u32) {
        // SAFETY: a live task.
        unsafe { raw::kpi_group_signal_as_terminal(self.as_raw(), group, signal, user) }
    }
}

/// Whether the calling thread ignores or blocks a signal.
pub fn ignores(signal: u32) -> bool {
    // SAFETY: the shim checks the number.
    unsafe { raw::kpi_signal_is_ignored(signal) }
}

/// Whether this ioctl raises `SIGTTOU` in a background process.
pub fn is_change(ioctl: u32) -> bool {
    // SAFETY: no condition.
    unsafe { raw::kpi_ioctl_changes_terminal(ioctl) }
}

/// Waits, for at most a second, until the masters that other nodes have released are closed.
pub fn await_closes() {
    // SAFETY: no condition.
    unsafe { raw::kpi_terminal_await_closes() }
}

impl FileRef {
    /// Whether it is an open file of a terminal that has been hung up since.
    pub fn is_hung_up(&self) -> bool {
        // SAFETY: a live file.
        unsafe { raw::kpi_terminal_is_hung_up(self.as_raw()) }
    }
}
