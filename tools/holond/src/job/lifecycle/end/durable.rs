//! Makes the files of a job durable before its end releases the checkpoint that could redo them.

use crate::cluster::record::life::Event;
use crate::cluster::record::JobRecord;
use crate::job::carried::Place;
use crate::job::logs::held_log;
use crate::job::{witnesses, Jobs};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// This is held from a sync until the record has its error, so that no thread can miss both.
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
pub(crate) fn sync(jobs: &Jobs, record: &JobRecord) {
    let has_checkpoints = !record.checkpoints.is_unused();
    if !has_checkpoints && !record.has_copies() {
        return;
    }
    let log = (record.has_log && has_checkpoints).then(|| held_log::open(record.job).ok());
    let lock = sync_lock(record.job);
    let _syncing = lock.lock();
    let synced = witnesses::sync_all(jobs, record);
    let Err(error) = synced.and(log.flatten().map_or(Ok(()), |it| Ok(it.sync_data()?))) else {
        return;
    };
    log::warn!("cannot sync the files of job {}: {error:#}", record.job);
    jobs.cluster.apply((record.job, record.restarts()), Event::SyncFailed(format!("{error:#}")));
    // A restore would find the files that precede its checkpoint in order, and leave them.
    match Place::at(&jobs.node, record, "/".as_ref()).note_unsynced() {
        Ok(()) => jobs.witnesses.forget(record.job),
        Err(error) => log::warn!("job {}: {error:#}", record.job),
    }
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
