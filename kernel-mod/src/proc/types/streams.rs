//! Tracks I/O on the files that a placed program shares with other processes. The program can be
//! restarted only if it has not used them: input that it consumed would be missing, and its output
//! would appear twice.

use alloc::vec::Vec;

use kapi::{fd::file_ref::FileRef, lock_class, task::binfmt::Strings, Mutex, Result};
use sched_migrate::policy::{
    compilers::{self, Words},
    names,
};

use super::process::Outline;
use crate::remote_fd::{export_file, ExportedFile, Traffic};

const STDERR: u32 = 2;

struct Stream {
    handed: ExportedFile,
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
pub(crate) struct Streams {
    all: Mutex<Vec<Stream>>,
    stderr_is_log: bool,
    /// The descriptors of a compiler's jobserver, whose use does not prevent a restart.
    jobserver: Option<[u32; 2]>,
}

impl Streams {
    /// For the program at `path`, with these arguments and this environment.
    #[inline(never)]
    pub(crate) fn new(path: &[u8], strings: &Strings) -> Result<Self> {
        let compiler = names::compiler(path);
        let reports = compiler.is_some_and(|it| it.reports_on_stderr(Words(strings.arguments())));
        Ok(Self {
            all: Mutex::new(lock_class!(c"holon-streams"), Vec::new())?,
            stderr_is_log: !reports,
            jobserver: compiler.and_then(|_| compilers::jobserver(Words(strings.environment()))),
        })
    }

    /// Starts tracking a file. Must be called before the program runs.
    pub(crate) fn watch(&self, file: &FileRef, outline: &Outline) -> Result {
        let numbers = || outline.fds.iter().filter(|fd| fd.file.identity() == file.identity());
        if self.jobserver.is_some_and(|pipe| numbers().all(|fd| pipe.contains(&fd.fd))) {
            return Ok(());
        }
        let is_log = self.stderr_is_log && numbers().any(|fd| fd.fd == STDERR);
        let handed = export_file(file)?;
        let mut all = self.all.lock();
        all.try_reserve(1)?;
        all.push(Stream { before: handed.traffic(), handed, is_log });
        Ok(())
    }

    pub(crate) fn may_be_used(&self) -> bool {
        self.all.lock().iter().any(Stream::may_be_used)
    }
}
