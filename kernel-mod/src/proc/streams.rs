//! Open files that a placed program shares with others. What it took from one is missing when it
//! runs again, and what it gave to one would be there twice.

use alloc::vec::Vec;

use kapi::{fileref::FileRef, lock_class, Mutex, Result};

use super::survey::Outline;
use crate::port::file::{hand_over, HandOver, Traffic};

const STDERR: u32 = 2;

struct Stream {
    handed: HandOver,
    before: Option<Traffic>,
    /// Standard error: a warning may be said twice.
    is_log: bool,
}

impl Stream {
    /// Who it was is not known; and of another node's file, nothing.
    fn may_be_used(&self) -> bool {
        match (self.before, self.handed.traffic()) {
            (Some(before), Some(now)) => {
                now.reads != before.reads || now.writes != before.writes && !self.is_log
            }
            _ => !self.is_log,
        }
    }
}

pub(crate) struct Streams(Mutex<Vec<Stream>>);

impl Streams {
    pub(super) fn new() -> Result<Self> {
        Ok(Self(Mutex::new(lock_class!(c"holon-streams"), Vec::new())?))
    }

    /// Before the program runs.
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
