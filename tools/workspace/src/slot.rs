//! The directory on the server that contains a workspace and its records.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use holon_filetree::discard::{self, Confirmation, Receipt};
use holon_filetree::names::as_path;
use rustix::fs::{flock, FlockOperation};
use rustix::io::Errno;

use crate::error::{Context, Error};
use crate::index::Index;
use crate::times;

/// Locked while a process uses the workspace. Its mtime is the last use.
pub(crate) const LOCK: &str = "lock";
/// A directory with a file for each job whose changes have not been fetched.
pub(crate) const HOLDS: &str = "jobs";
pub(crate) const INDEX: &str = "index";
/// The index while a push is under way, or after one was interrupted.
pub(crate) const OLD_INDEX: &str = "index.old";
/// Exists if the jobs that hold the workspace have ended, and were found to have changed it.
pub(crate) const CHANGED: &str = "changed";
const FILES: &str = "files";

/// A locked one.
pub(crate) struct Slot {
    pub(crate) dir: PathBuf,
    lock: File,
}

pub(crate) fn create(dir: &Path) -> Result<(), Error> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir).context("create", dir)
}

/// The directory in which the job runs.
pub(crate) fn files(dir: &Path, index: &Index) -> PathBuf {
    dir.join(FILES).join(as_path(&index.name))
}

/// The last index, even if a push has begun since.
pub(crate) fn last_index(dir: &Path) -> Option<Index> {
    Index::load(&dir.join(INDEX)).or_else(|_| Index::load(&dir.join(OLD_INDEX))).ok()
}

/// The hold is durable, because only it keeps the next push from overwriting the results.
pub(crate) fn add_hold(dir: &Path, job: &str) -> Result<(), Error> {
    let holds = dir.join(HOLDS);
    let add = || {
        fs::create_dir_all(&holds)?;
        fs::write(holds.join(job), "")?;
        discard::remove_own(dir.join(CHANGED))?;
        [&holds, dir].into_iter().try_for_each(|it| File::open(it)?.sync_all())
    };
    add().context("write to", &holds)
}

impl Slot {
    /// Returns `None` if another process has the lock, or has just removed the directory.
    pub(crate) fn lock(dir: PathBuf) -> Result<Option<Self>, Error> {
        let path = dir.join(LOCK);
        let lock = File::options().write(true).create(true).truncate(false).open(&path);
        let lock = lock.context("open", &path)?;
        match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => return Ok(None),
            locked => locked.context("lock", &path)?,
        }
        let exists = lock.metadata().context("examine", &path)?.nlink() > 0;
        Ok(exists.then_some(Self { dir, lock }))
    }

    /// Records a use, and returns the time of the file system, which may be that of an NFS server.
    pub(crate) fn touch(&self) -> Result<i64, Error> {
        let meta = self.lock.write_all_at(b"\n", 0).and_then(|()| self.lock.metadata());
        Ok(times::modified(&meta.context("write to", &self.dir)?))
    }

    /// Covers all in the workspace that the client has not withheld, unless a job holds it.
    pub(crate) fn receipt(&self) -> Option<Receipt> {
        holders(&self.dir).is_empty().then(|| Receipt::confirmed(&Unheld))
    }

    pub(crate) fn remove(self, receipt: &Receipt) -> io::Result<()> {
        // The holds go first, or a fetch would take the missing files for a job's deletions.
        discard::delete(&self.dir.join(HOLDS), receipt)?;
        for child in fs::read_dir(&self.dir)? {
            let child = child?;
            if child.file_name() != LOCK {
                discard::delete(&child.path(), receipt)?;
            }
        }
        discard::remove_own(self.dir.join(LOCK))?;
        fs::remove_dir(&self.dir)
    }

    /// Makes the files a workspace of their own, which is listed and freed like any other.
    pub(crate) fn set_aside(&self) -> Result<(), Error> {
        let dir = self.dir.with_extension(times::now().to_string());
        create(&dir)?;
        Self::lock(dir.clone())?.ok_or(Error::Busy)?.touch()?;
        let take = || {
            // Without it, nothing would tell that they are the only copy.
            fs::copy(self.dir.join(OLD_INDEX), dir.join(OLD_INDEX))?;
            File::open(dir.join(OLD_INDEX))?.sync_all()?;
            fs::rename(self.dir.join(FILES), dir.join(FILES))
        };
        take().context("write to", &dir)
    }
}

/// A hold ends only when the client has confirmed that the results are durable, or has given them
/// up, or when the job has changed nothing.
struct Unheld;
impl Confirmation for Unheld {}

pub(crate) fn holders(dir: &Path) -> Vec<String> {
    let holds = fs::read_dir(dir.join(HOLDS)).into_iter().flatten().flatten();
    let mut jobs: Vec<_> = holds.filter_map(|hold| hold.file_name().into_string().ok()).collect();
    jobs.sort_unstable();
    jobs
}

pub(crate) fn modified(path: &Path) -> Option<i64> {
    fs::metadata(path).ok().as_ref().map(times::modified)
}
