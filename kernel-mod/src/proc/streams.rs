//! Tracks I/O on the files that a placed program shares with other processes. The program can be
//! restarted only if it has not used them: input that it consumed would be missing, and its output
//! would appear twice.

use alloc::vec::Vec;

use kapi::{fileref::FileRef, lock_class, Mutex, Result};

use super::survey::Outline;
use crate::port::file::{hand_over, HandOver, Traffic};

const STDERR: u32 = 2;

struct Stream {
    handed: HandOver,
    before: Option<Traffic>,
    /// It is standard error, where repeated output is tolerated.
    is_log: bool,
}

impl Stream {
    /// Whether the program may have used the file. This is conservative, because the I/O of any
    /// process counts, and a file on another node has no counters.
    fn may_be_used(&self) -> bool {
        match (self.before, self.handed.traffic()) {
            (Some(before), Some(now)) => {
                now.reads != before.reads || now.writes != before.writes && !self.is_log
            }
            _ => !self.is_log,
        }
    }
}

/// The shared files of one placed program.
pub(crate) struct Streams(Mutex<Vec<Stream>>);

impl Streams {
    pub(super) fn new() -> Result<Self> {
        Ok(Self(Mutex::new(lock_class!(c"holon-streams"), Vec::new())?))
    }

    /// Starts tracking a file. Must be called before the program runs.
    pub(super) fn watch(&self, file: &FileRef, outline: &Outline) -> Result {
        let mut numbers = outline.fds.iter().filter(|fd| fd.file.identity() == file.identity());
        let is_log = numbers.any(|fd| fd.fd == STDERR);
        let handed = hand_over(file)?;
        let mut all = self.0.lock();
        all.try_reserve(1)?;
        all.push(Stream { before: handed.traffic(), handed, is_log });
        Ok(())
    }

    pub(super) fn may_be_used(&self) -> bool {
        self.0.lock().iter().any(Stream::may_be_used)
    }
}
