//! Finds out whether a process is in a Landlock sandbox, which no interface of Linux reports.
//!
//! The sandbox is a pointer at a private offset in the credentials. A thread that enters a sandbox
//! of its own learns that offset, by asking the module how it now differs from the daemon.

use super::Device;
use crate::host::sys::{self, ioctl_record};
use anyhow::{anyhow, ensure, Context, Result};
use holon_uapi::security::{Comparison, COMPARE};
use nix::errno::Errno;
use std::os::fd::AsFd;
use std::sync::OnceLock;
use std::thread;

impl Device {
    /// Whether a process has a sandbox that the daemon lacks.
    pub(crate) fn is_sandboxed(&self, pid: i32) -> Result<bool> {
        static WORD: OnceLock<u64> = OnceLock::new();
        let words = self.security_differences(pid)?;
        if words == 0 {
            return Ok(false);
        }
        let word = match WORD.get() {
            Some(word) => *word,
            None => self.find_sandbox_word().map(|word| *WORD.get_or_init(|| word))?,
        };
        Ok(words & word != 0)
    }

    fn security_differences(&self, pid: i32) -> Result<u64> {
        let mut record = Comparison { pid, reserved: 0, words: 0 };
        ioctl_record(self.as_fd(), COMPARE, &mut record).context("cannot inspect the caller")?;
        Ok(record.words)
    }

    /// The bit that stands for the sandbox, or 0 on a kernel without Landlock.
    fn find_sandbox_word(&self) -> Result<u64> {
        let compare = || {
            match sys::enter_landlock_sandbox() {
                Err(Errno::ENOSYS | Errno::EOPNOTSUPP) => return Ok(0),
                entered => entered.context("cannot create a Landlock sandbox")?,
            }
            let words = self.security_differences(nix::unistd::getpid().as_raw())?;
            ensure!(words != 0, "the module does not recognize a Landlock sandbox");
            // The word after the pointer has only the options for logging.
            Ok(1 << words.trailing_zeros())
        };
        // A sandbox cannot be left, so this is no thread of the pool.
        thread::scope(|scope| {
            let thread = thread::Builder::new().spawn_scoped(scope, compare)?;
            thread.join().map_err(|_| anyhow!("the test of Landlock has panicked"))?
        })
    }
}
