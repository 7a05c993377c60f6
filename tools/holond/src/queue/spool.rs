//! Stores the jobs of the queue, each in a file.
//!
//! `N.waiting` is durable before the user learns of N. Its rename to `N.started` is durable before
//! anything of the job exists, so no power cut can start it twice. The file is removed when the
//! history has the job's end.

use crate::cluster::table::store;
use crate::host::users::Account;
use holon_api::request::RunSpec;
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// Below the state directory.
const DIR: &str = "queue";
const WAITING: &str = "waiting";
const STARTED: &str = "started";

/// All that is needed to start a job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Submission {
    pub(super) job: u32,
    /// When it was accepted, RFC 3339.
    pub(super) submitted: String,
    pub(super) account: Account,
    /// Whether the user database had its user in the group `holon`, which it then has to keep.
    pub(super) was_member: bool,
    pub(super) spec: RunSpec,
}

/// A file that an earlier daemon has left.
pub(super) struct Stored {
    pub(super) job: u32,
    pub(super) is_started: bool,
    /// Its content and its length.
    pub(super) content: io::Result<(Submission, usize)>,
}

pub(super) struct Spool {
    pub(super) dir: PathBuf,
}

impl Spool {
    pub(super) fn new(state_dir: &Path) -> Self {
        Self { dir: state_dir.join(DIR) }
    }

    pub(super) fn path(&self, job: u32, is_started: bool) -> PathBuf {
        self.dir.join(format!("{job}.{}", if is_started { STARTED } else { WAITING }))
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&self.dir)?.sync_all()
    }

    /// Stores a file durably.
    pub(super) fn put(&self, name: &str, text: &[u8]) -> io::Result<()> {
        static CREATING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
        let creating = CREATING.lock();
        if !self.dir.exists() {
            DirBuilder::new().mode(0o700).create(&self.dir)?;
            File::open(self.dir.join(".."))?.sync_all()?;
        }
        drop(creating);
        store::put(&self.dir, name, text)
    }

    /// Adds a job. After an error, it is gone again as far as the disk allows.
    pub(super) fn add(&self, job: u32, text: &[u8]) -> io::Result<()> {
        self.put(&format!("{job}.{WAITING}"), text).inspect_err(|_| _ = self.remove(&[job]))
    }

    /// Reads a job that has not started. A start that was called off may have renamed its file.
    pub(super) fn read(&self, job: u32) -> io::Result<Submission> {
        let text = fs::read(self.path(job, false)).or_else(|_| fs::read(self.path(job, true)))?;
        Ok(serde_json::from_slice(&text)?)
    }

    /// Nothing of the job may be started unless this succeeds.
    pub(super) fn mark_started(&self, job: u32) -> io::Result<()> {
        let (waiting, started) = (self.path(job, false), self.path(job, true));
        if !started.exists() {
            fs::rename(&waiting, &started)?;
        }
        self.sync().inspect_err(|_| _ = fs::rename(&started, &waiting))
    }

    /// Takes the mark off a job of which nothing was started.
    pub(super) fn unmark(&self, job: u32) -> io::Result<()> {
        fs::rename(self.path(job, true), self.path(job, false)).and_then(|()| self.sync())
    }

    /// Removes jobs durably.
    pub(super) fn remove(&self, jobs: &[u32]) -> io::Result<()> {
        self.unlink(jobs).and_then(|()| self.sync())
    }

    /// Removes jobs that the history has, so that a power cut may bring their files back.
    pub(super) fn unlink(&self, jobs: &[u32]) -> io::Result<()> {
        let paths = jobs.iter().flat_map(|job| [false, true].map(|it| self.path(*job, it)));
        let errors = paths.filter_map(|path| fs::remove_file(path).err());
        // One failure must not keep the other files.
        let mut errors = Vec::from_iter(errors.filter(|it| it.kind() != ErrorKind::NotFound));
        errors.pop().map_or(Ok(()), Err)
    }

    /// The number of each job, and whether it has started.
    pub(super) fn list(&self) -> impl Iterator<Item = (u32, bool)> {
        let parse = |entry: fs::DirEntry| {
            let name = entry.file_name();
            let (job, kind) = name.to_str()?.split_once('.')?;
            [WAITING, STARTED].contains(&kind).then_some((job.parse().ok()?, kind == STARTED))
        };
        fs::read_dir(&self.dir).into_iter().flatten().flatten().filter_map(parse)
    }

    /// Reads all jobs, and removes the drafts of those that were never accepted.
    pub(super) fn load(&self) -> impl Iterator<Item = Stored> + '_ {
        for path in fs::read_dir(&self.dir).into_iter().flatten().flatten().map(|it| it.path()) {
            if path.extension().is_some_and(|it| it == "new") {
                let _ = fs::remove_file(path);
            }
        }
        // The previous daemon may have exited between a rename and its sync.
        let _ = self.sync();
        let all = Vec::from_iter(self.list());
        // A file system without atomic renames can keep both names.
        let is_stale = |it: &(u32, bool)| !it.1 && self.path(it.0, true).exists();
        all.into_iter().filter(move |it| !is_stale(it)).map(|(job, is_started)| {
            let text = fs::read(self.path(job, is_started));
            let content = text.and_then(|it| Ok((serde_json::from_slice(&it)?, it.len())));
            Stored { job, is_started, content }
        })
    }
}
