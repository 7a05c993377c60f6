//! Makes the files of a job durable before its end releases the checkpoint that could redo them.

use crate::cluster::record::life::Event;
use crate::cluster::record::JobRecord;
use crate::host::{mounts, rights};
use crate::job::carried::Place;
use crate::job::logs::held_log;
use crate::job::Jobs;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::sync::{Arc, Weak};

/// The kernel does not report a write error to a descriptor that is opened after another one has
/// seen it. This is held from the sync until the record has the error, so no thread can miss both.
/// Each job has its own, because a sync can wait for a file server indefinitely.
fn sync_lock(job: u32) -> Arc<Mutex<()>> {
    static LOCKS: Mutex<BTreeMap<u32, Weak<Mutex<()>>>> = Mutex::new(BTreeMap::new());
    let mut all = LOCKS.lock();
    all.retain(|_, it| it.strong_count() > 0);
    let lock = all.get(&job).and_then(Weak::upgrade).unwrap_or_default();
    all.insert(job, Arc::downgrade(&lock));
    lock
}

/// Syncs what a run of this home has written. An error stays in its record, because a second
/// attempt would find clean pages and succeed.
pub(super) fn sync(jobs: &Jobs, record: &JobRecord) {
    let has_checkpoints = !record.checkpoints.is_unused();
    if !has_checkpoints && !record.has_copies() {
        return;
    }
    let log = (record.has_log && has_checkpoints).then(|| held_log::open(record.job).ok());
    let mut devices = HashSet::new();
    let mut directories = directories(jobs, record);
    directories.retain(|it| it.metadata().ok().is_none_or(|it| devices.insert(it.dev())));
    let lock = sync_lock(record.job);
    let _syncing = lock.lock();
    let synced = directories.iter().map(|it| nix::unistd::syncfs(it).map_err(io::Error::from));
    let results = synced.chain(log.flatten().map(|it| it.sync_data()));
    if let Some(error) = results.fold(None, |first, it| first.or(it.err())) {
        log::warn!("cannot sync the files of job {}: {error}", record.job);
        jobs.cluster.apply((record.job, record.restarts()), Event::SyncFailed(error.to_string()));
    }
}

/// A directory on each file system that may have results of the job.
fn directories(jobs: &Jobs, record: &JobRecord) -> Vec<File> {
    let own = Some(jobs.node.own());
    let (mut all, mut is_complete) = (Vec::new(), record.is_portable());
    for (index, carried) in record.carried.iter().enumerate() {
        let opened = match carried.copy_on {
            None if carried.node == own => {
                rights::open_directory(&record.account, carried.path()).ok()
            }
            holder if holder == own => File::open(Place::of(&jobs.node, record, index).copy()).ok(),
            _ => continue,
        };
        // It may have been renamed, or made unreadable.
        is_complete &= opened.is_some();
        all.extend(opened);
    }
    if !is_complete {
        all.extend(local_disks());
    }
    all
}

/// `sync` would report no errors, and would wait for every file server.
fn local_disks() -> Vec<File> {
    let is_disk = |it: &procfs::process::MountInfo| {
        it.mount_source.as_ref().is_some_and(|it| it.starts_with("/dev/"))
            && !it.fs_type.starts_with("fuse")
    };
    let open = |it: procfs::process::MountInfo| {
        let path = mounts::unescape(&it.mount_point.to_string_lossy());
        File::options().read(true).custom_flags(libc::O_DIRECTORY).open(path).ok()
    };
    mounts::table_of("self").into_iter().flatten().filter(is_disk).filter_map(open).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_that_hangs_holds_up_only_its_own_job() {
        let lock = sync_lock(910_001);
        let _syncing = lock.lock();
        assert!(sync_lock(910_001).is_locked() && !sync_lock(910_002).is_locked());
    }
}
