//! The POSIX locks of processes that are away from their home, or on the move.
//!
//! Such a lock has an owner that is derived from the job and the PID, so it is the same on every
//! node. Closing a descriptor releases it as usual. It is also released when the last [`LockRef`]
//! for its file is dropped, which covers the loss of a node. During a move the source and the
//! target both have one, so the lock survives whichever of them gives up.

use alloc::sync::Arc;

use kapi::{fd::file_ref::FileRef, Errno, Result};
use netproto::{GlobalPid, JobId};

use super::jobs::{self, Job};

/// A reference to the POSIX locks that one owner holds through one open file.
pub(crate) struct LockRef {
    job: Arc<Job>,
    file: FileRef,
    owner: u64,
}

/// The owner of a process's locks while it is not running at home. `None` on other nodes.
pub(crate) fn lock_owner(process: GlobalPid) -> Option<u64> {
    jobs::with(process.job, |job| job.lock_owner(process.pid.0))
}

impl LockRef {
    /// For the locks of `owner`, which is a process of this job.
    pub(crate) fn of_job(job: JobId, file: &FileRef, owner: u64) -> Result<Self> {
        Self::new(&jobs::with(job, Arc::clone).ok_or(Errno::ESRCH)?, file, owner)
    }

    pub(super) fn new(job: &Arc<Job>, file: &FileRef, owner: u64) -> Result<Self> {
        let (mut counts, key) = (job.lock_refs.lock(), (file.identity(), owner));
        let count = counts.get(key).map_or(1, |count| count + 1);
        counts.insert(key, count)?;
        Ok(Self { job: job.clone(), file: file.clone(), owner })
    }

    pub(crate) fn file(&self) -> &FileRef {
        &self.file
    }

    pub(crate) fn owner(&self) -> u64 {
        self.owner
    }
}

impl Drop for LockRef {
    fn drop(&mut self) {
        let (mut counts, key) = (self.job.lock_refs.lock(), (self.file.identity(), self.owner));
        match counts.get_mut(key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                counts.remove(key);
                drop(counts);
                self.file.release_locks(self.owner);
            }
        }
    }
}
