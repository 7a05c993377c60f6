//! Holds descriptors that are older than the writes of jobs, so that their syncs miss no error.
//!
//! Each job has its own for each file system, because the kernel reports an error once to each. A
//! descriptor prevents an unmount, so an ordinary job begins with those for `/` and for its user's
//! home, and gets further ones only while it has checkpoints, for the disks to which it writes.

pub(super) mod table;

use super::carried::{self, Place};
use super::stdio::fd_store;
use super::Jobs;
use crate::cluster::record::{JobRecord, JobState};
use crate::host::{rights, tasks};
use anyhow::Result;
use holon_filetree::discard::Witness;
use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use table::{mount_of, mounts, Device, Mount};

/// Gives descriptors to the selected jobs that already run here.
fn begin_late(jobs: &Jobs, selects: impl Fn(&JobRecord) -> bool) {
    let own = jobs.node.own();
    let is_here = |it: &&JobRecord| {
        it.home == own && it.state() == JobState::Running && it.moving_to.is_none() && selects(it)
    };
    let all: Vec<_> = jobs.cluster.state().jobs.all().filter(is_here).cloned().collect();
    for record in all {
        let mount = |index: usize| {
            carried::mount(&jobs.node, &record, index, record.carried[index].copy_on.is_some())
        };
        if record.uses_home_disk() {
            jobs.witnesses.begin(&record, None);
        } else if record.is_portable() {
            let mounts: Vec<_> = (0..record.carried.len()).map(mount).collect();
            jobs.witnesses.begin(&record, Some(&mounts));
        }
    }
}

/// Takes over the descriptors of an earlier daemon, which must precede the end of any of its jobs.
/// Release 0.3.0 has had none, and systemd drops them when the daemon is stopped.
pub(crate) fn adopt(jobs: &Arc<Jobs>) {
    jobs.witnesses.adopt(fd_store::take_witnesses());
    let jobs = jobs.clone();
    // An original may be on a file server.
    tasks::spawn(move || begin_late(&jobs, |_| true));
}

/// The disks on which the record of writes shows that a job has written.
fn written_disks(jobs: &Jobs, record: &JobRecord, all: &[Mount]) -> BTreeSet<Device> {
    let written = jobs.writes.written(record);
    let parents: BTreeSet<_> = written.iter().filter_map(|it| it.0.parent()).collect();
    let mounts = parents.into_iter().filter_map(|it| mount_of(all, it));
    mounts.filter(|it| it.is_disk).map(|it| it.device).collect()
}

/// Syncs all that a job may have written here. Only an error that can concern it is returned.
pub(crate) fn sync_all(jobs: &Jobs, record: &JobRecord) -> Result<()> {
    let (job, own, all) = (record.job, Some(jobs.node.own()), mounts());
    let is_begun = !jobs.witnesses.held(job).is_empty();
    let (mut is_complete, mut concerned) = (record.is_portable(), BTreeSet::new());
    for (index, carried) in record.carried.iter().enumerate() {
        let opened = match carried.copy_on {
            None if carried.node == own => {
                rights::open_directory(&record.account, carried.path()).ok()
            }
            holder if holder == own => File::open(Place::of(&jobs.node, record, index).copy()).ok(),
            _ => continue,
        };
        match opened {
            Some(file) => drop(concerned.insert(jobs.witnesses.hold(job, &all, file)?.0)),
            // It has been renamed, or made unreadable.
            None => is_complete &= is_begun,
        }
    }
    let mut witnesses = jobs.witnesses.held(job);
    if !is_complete {
        for mount in all.iter().filter(|it| it.is_disk) {
            if !witnesses.contains_key(&mount.device) {
                witnesses.extend(mount.open().map(|it| (mount.device, Witness::new(it).into())));
            }
        }
    }
    let is_concerned = |device: &Device| {
        let is_there = |it: &PathBuf| mount_of(&all, it).is_some_and(|it| it.device == *device);
        let is_spared = |mount: &Mount| {
            jobs.writes.all_written(record, &mount.point).is_some_and(|it| !it.iter().any(is_there))
        };
        !record.uses_home_disk()
            || concerned.contains(device)
            || !all.iter().filter(|it| it.device == *device).any(is_spared)
    };
    let sync = |(device, witness): (&Device, &Arc<Witness>)| {
        jobs.witnesses.sync_with(job, *device, witness).err().filter(|_| is_concerned(device))
    };
    // The files on the other disks are still worth a sync.
    witnesses.iter().map(sync).fold(None, Option::or).map_or(Ok(()), Err)
}

/// Drops the descriptors of a run that is no longer here. If it was lost, a restore compares its
/// files with a checkpoint, and only these descriptors are certain to report its write errors.
fn release(jobs: &Arc<Jobs>, record: JobRecord) {
    let job = record.job;
    if record.checkpoints.is_unused() || record.state() == JobState::Ended && !record.has_copies() {
        return jobs.witnesses.forget(job);
    }
    let Some(held) = jobs.witnesses.begin_release(job) else { return };
    let jobs = jobs.clone();
    // The disk may hang.
    tasks::spawn(move || {
        let sync = |(device, it): (&Device, &Arc<Witness>)| {
            jobs.witnesses.sync_with(job, *device, it).err()
        };
        let note = |error: anyhow::Error| {
            log::warn!("cannot sync the files of a lost run of job {job}: {error:#}");
            Place::at(&jobs.node, &record, "/".as_ref()).note_unsynced()
        };
        match held.iter().map(sync).fold(None, Option::or).map_or(Ok(()), note) {
            Ok(()) => jobs.witnesses.end_release(job),
            // The descriptors stay, and remember the failure.
            Err(error) => log::warn!("job {job}: {error:#}"),
        }
    });
}

/// Follows the jobs to further disks, and drops the descriptors of those that are gone.
pub(crate) fn tick(jobs: &Arc<Jobs>) {
    let (this, own) = (&jobs.witnesses, jobs.node.own());
    let numbers: BTreeSet<u32> = this.0.lock().keys().copied().collect();
    // A job that depends on its client has none until its first checkpoint.
    begin_late(jobs, |it| {
        it.uses_home_disk() && !it.checkpoints.is_unused() && !numbers.contains(&it.job)
    });
    let all = LazyCell::new(mounts);
    for job in numbers {
        let is_here = |it: &JobRecord| it.home == own || it.moving_to == Some(own);
        match jobs.cluster.job(job) {
            None => this.forget(job),
            Some(record) if !is_here(&record) || record.state().is_over() => release(jobs, record),
            Some(record) if record.uses_home_disk() && !record.checkpoints.is_unused() => {
                let held = this.held(job);
                let mut others = all.iter().filter(|it| it.is_disk).collect::<Vec<_>>();
                others.retain(|it| !held.contains_key(&it.device));
                let written = LazyCell::new(|| written_disks(jobs, &record, &all));
                others.retain(|it| written.contains(&it.device));
                for file in others.into_iter().filter_map(Mount::open) {
                    // The next tick tries again.
                    let _ = this.hold(job, &all, file);
                }
            }
            Some(_) => {}
        }
    }
    this.store();
}
