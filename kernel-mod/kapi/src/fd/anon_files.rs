//! The state of epoll instances, eventfds, timerfds, signalfds and pidfds.

use rust_alloc::string::String;

use crate::{
    alloc::zeroed_vec,
    errno::{Errno, Result},
    fd::file_ref::FileRef,
    raw,
    task::Task,
};

/// An entry of an epoll instance.
pub use crate::raw::kpi_epoll_entry as EpollEntry;

/// The sizes of the buffer for an `fdinfo`. The last holds an epoll instance with 10,000 entries.
const FDINFO_LENS: [usize; 4] = [256, 4 << 10, 128 << 10, 1 << 20];

impl FileRef {
    /// The lines of `/proc/PID/fdinfo` that are specific to this kind of anonymous file.
    pub fn fdinfo(&self) -> Result<String> {
        for len in FDINFO_LENS {
            let mut text = zeroed_vec(len)?;
            // SAFETY: a live file, and a buffer of that length.
            let written = unsafe { raw::kpi_file_fdinfo(self.as_raw(), text.as_mut_ptr(), len) };
            match Errno::check_len(written) {
                Err(Errno::EOVERFLOW) => continue,
                other => text.truncate(other?),
            }
            return String::from_utf8(text).map_err(|_| Errno::EPROTO);
        }
        Err(Errno::E2BIG)
    }

    /// Whether this epoll instance has such an entry for the file `watched`.
    pub fn has_epoll_entry(&self, watched: &Self, entry: &EpollEntry) -> bool {
        // SAFETY: live files and a readable structure.
        unsafe { raw::kpi_epoll_has(self.as_raw(), watched.as_raw(), entry) }
    }

    /// Gives the newest such entry another descriptor, and removes all but `events` from it. If
    /// that reorders the file's entries, `epoll_ctl` does not find them any more.
    pub fn amend_epoll_entry(
        &self,
        watched: &Self,
        added: &EpollEntry,
        fd: u32,
        events: u32,
    ) -> Result {
        // SAFETY: live files and a readable structure; the shim checks the entry's layout.
        unsafe { raw::kpi_epoll_amend(self.as_raw(), watched.as_raw(), added, fd, events) }
            .then_some(())
            .ok_or(Errno::EOPNOTSUPP)
    }

    /// The kernel timer of a timerfd that is not on an alarm clock. `EAGAIN` while it is changing,
    /// and `EOPNOTSUPP` if this kernel keeps it elsewhere.
    pub fn timer_state(&self) -> Result<raw::kpi_timerfd> {
        let mut state = raw::kpi_timerfd::default();
        // SAFETY: a live file, whose kind the shim checks, and a writable structure.
        Errno::check(unsafe { raw::kpi_timerfd_state(self.as_raw(), &raw mut state) })?;
        Ok(state)
    }

    /// Replaces the `settime flags` in a timerfd's `fdinfo`, which do not affect the timer. Returns
    /// false unless `clock` and `from` are found where the kernel is expected to keep them.
    pub fn swap_timer_flags(&self, clock: u32, from: u32, to: u32) -> bool {
        // SAFETY: a live file, whose kind and layout the shim checks.
        unsafe { raw::kpi_timerfd_swap_flags(self.as_raw(), clock, from, to) }
    }

    /// The PID that `viewer` knows a pidfd's process by. 0 if it has none, or has been reaped.
    pub fn pidfd_process(&self, viewer: &Task) -> u32 {
        // SAFETY: a live file and a live task.
        unsafe { raw::kpi_pidfd_process(self.as_raw(), viewer.as_raw()) }
    }

    /// Whether it is the pidfd of a process that has been reaped.
    pub fn is_reaped_pidfd(&self) -> bool {
        // SAFETY: a live file.
        unsafe { raw::kpi_pidfd_is_reaped(self.as_raw()) }
    }

    /// Opens such a pidfd again, as one that has had these flags. `EINVAL` for any other file.
    pub fn reopen_reaped_pidfd(&self, flags: u32) -> Result<Self> {
        const O_LARGEFILE: u32 = 0o100_000;
        let file = if self.is_reaped_pidfd() { self.reopen() } else { Err(Errno::EINVAL) }?;
        // Unlike `pidfd_open`, an open sets this flag.
        // SAFETY: a live file.
        unsafe { raw::kpi_file_flags_set(file.as_raw(), O_LARGEFILE, flags) };
        Ok(file)
    }

    /// The wait status of that process. In kernel threads only; `init` is a job's.
    pub fn pidfd_exit_status(&self, init: &Task) -> Result<u16> {
        // SAFETY: a live file, whose kind the shim checks, and a live task.
        Errno::check(unsafe { raw::kpi_pidfd_exit_status(self.as_raw(), init.as_raw()) })
            .map(|status| status as u16)
    }

    /// Whether its I/O signals still reach their owner once `root` is the surrogate of its tree.
    pub fn signals_follow(&self, root: &Task) -> bool {
        // SAFETY: a live file and a live task.
        unsafe { raw::kpi_file_signals_follow(self.as_raw(), root.as_raw()) }
    }

    /// Whether it is an inotify instance.
    pub fn is_inotify(&self) -> bool {
        // SAFETY: a live file.
        unsafe { raw::kpi_file_is_inotify(self.as_raw()) }
    }

    /// Reads an inotify instance without waiting. In kernel threads only; `init` is a job's.
    pub fn read_inotify(&self, init: &Task, to: &mut [u8]) -> Result<usize> {
        // SAFETY: a live file, a live task, and a buffer of that length.
        Errno::check_len(unsafe {
            raw::kpi_inotify_read(self.as_raw(), init.as_raw(), to.as_mut_ptr(), to.len())
        })
    }

    /// Whether any epoll instance has an entry for it. Entries do not count as references.
    pub fn is_polled(&self) -> bool {
        // SAFETY: a live file.
        unsafe { raw::kpi_file_is_polled(self.as_raw()) }
    }

    /// Whether a process in the PID namespace of `root`, but not in its tree, has the file open.
    pub fn is_open_outside(&self, root: &Task) -> bool {
        // SAFETY: a live file and a live task.
        unsafe { raw::kpi_file_is_open_outside(self.as_raw(), root.as_raw()) }
    }
}

impl Task {
    /// Whether its process waits for a signalfd, or has added one to an epoll instance.
    pub fn watches_signals(&self) -> bool {
        // SAFETY: a live task.
        unsafe { raw::kpi_task_watches_signals(self.as_raw()) }
    }
}
