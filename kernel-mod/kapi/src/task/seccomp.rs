//! Seccomp filters. `shim/linux/task/seccomp.c` explains how a restored process installs them.

use rust_alloc::vec::Vec;

use crate::{
    alloc::zeroed_vec,
    errno::{Errno, Result},
    raw,
    task::{current::CurrentTask, Task},
};

impl Task {
    /// The BPF program of a filter, and whether it logs. The newest has `age` 0. `EOPNOTSUPP` in
    /// strict mode, for a filter that has a listener or may deny `restart_syscall`, and if this
    /// kernel's filters cannot be read.
    pub fn seccomp_filter(&self, age: u32) -> Result<Option<(Vec<u8>, bool)>> {
        let mut logs = false;
        let mut read = |to: &mut [u8]| {
            // SAFETY: a live task, a buffer of that length, and a writable flag.
            Errno::check_len(unsafe {
                raw::kpi_seccomp_filter(
                    self.as_raw(),
                    age,
                    to.as_mut_ptr(),
                    to.len(),
                    &raw mut logs,
                )
            })
        };
        let mut program = zeroed_vec(read(&mut [])?)?;
        match read(&mut program)? {
            0 => Ok(None),
            len if len == program.len() => Ok(Some((program, logs))),
            _ => Err(Errno::EAGAIN),
        }
    }
}

impl CurrentTask {
    /// Maps a page that suspends the calling thread's filters whenever the restorer touches it.
    pub fn map_seccomp_page(&self) -> Result<u64> {
        // SAFETY: in a task's own context.
        Errno::check_len(unsafe { raw::kpi_seccomp_page_map() }).map(|at| at as u64)
    }

    /// Puts the calling thread's suspended filters into effect.
    pub fn resume_seccomp(&self) {
        // SAFETY: in a task's own context.
        unsafe { raw::kpi_seccomp_resume() }
    }

    /// Removes the calling thread's filters. If it had any, it stops being dumpable.
    pub fn leave_seccomp(&self) -> Result {
        // SAFETY: in a task's own context.
        Errno::check(unsafe { raw::kpi_seccomp_leave() }).map(drop)
    }
}
