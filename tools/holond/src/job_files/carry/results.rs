//! Writes the private copies of ended jobs back, and removes those that are not needed.
//!
//! A copy goes to [`super::lost`] only when the job's record names another place for the directory.

use super::destination::{GetChanges, OpenDirectory, Purpose};
use super::feed::{Feed, Rejected};
use super::original::Original;
use super::{ancestor, locks, lost, replaced, shared};
use crate::cluster::record::carried::Carried;
use crate::cluster::record::group::Group;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::requests::UpdateJobs;
use crate::cluster::table::store;
use crate::cluster::Cluster;
use crate::host::tasks;
use crate::job::carried::{Place, DIR};
use crate::job_files::blocked::refusal;
use crate::job_files::copy::scan::Scan;
use crate::job_files::copy::walk::Tree;
use crate::job_files::{JobFiles, Progress};
use crate::rpc::{request, ACTION_TIME, QUERY_TIME};
use anyhow::{ensure, Context, Result};
use holon_api::rows::EventRow;
use holon_api::EventKind;
use holon_filetree::discard::{Confirmation, Receipt};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The pause after a failed write-back doubles from the first to the second.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(3600);

/// Makes the receiver's new copy of the directory with this index the current one. The receiver
/// changes the record, so that it has stored it before the sender removes the old copy.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct TakeResults(JobRecord, usize);
request!(TakeResults => ());

/// By job and run, when a write-back has failed, and the pause until the next one.
#[derive(Default)]
pub(super) struct Retries(Mutex<HashMap<(u32, u32), (Instant, Duration)>>);

/// Whether a job has ended, and is not waiting for a restart.
pub(super) fn has_ended(record: &JobRecord) -> bool {
    matches!(record.state(), JobState::Ended | JobState::Lost) && !record.is_unconfirmed()
}

/// The ended jobs of whose results this node has the only copy.
pub(crate) fn kept_results(cluster: &Cluster) -> Vec<u32> {
    let is_kept = |it: &&JobRecord| has_ended(it) && it.has_copy_on(cluster.node.own());
    cluster.state().jobs.all().filter(is_kept).map(|it| it.job).collect()
}

pub(super) fn register(handle: &Arc<JobFiles>) {
    handle.cluster.handlers.add(handle, |it, TakeResults(record, index), _| {
        let take = || {
            let is_open = it.carried.destinations.has(record.job);
            ensure!(is_open, "its holond was restarted during the copy");
            update(it, &record, index, |carried| carried.copy_on = Some(it.node.own()))
        };
        take().map_err(refusal)
    });
    let weak = Arc::downgrade(handle);
    let deliver = move |job| {
        let Some(it) = weak.upgrade() else { return false };
        let claim = it.carried.try_claim(job);
        claim.map(|_claim| attempt(&it, job)).is_some()
    };
    handle.jobs.deliver_results.get_or_init(|| Box::new(deliver));
}

/// This node's private copy.
pub(super) fn copy_tree(it: &JobFiles, record: &JobRecord, index: usize) -> Result<Tree> {
    let path = Place::of(&it.node, record, index).copy();
    let top = File::open(&path).with_context(|| format!("cannot open {}", path.display()))?;
    Ok(Tree::new(top, record.carried[index].path(), None).for_results())
}

/// Changes a directory in the record of this run, which has no processes any more, and waits until
/// the other nodes know.
pub(super) fn update(
    it: &JobFiles,
    record: &JobRecord,
    index: usize,
    change: impl FnOnce(&mut Carried),
) -> Result<()> {
    update_all(it, record, |all| all.get_mut(index).map_or((), change))
}

/// The same for all of its directories at once.
pub(super) fn update_all(
    it: &JobFiles,
    record: &JobRecord,
    change: impl FnOnce(&mut [Carried]),
) -> Result<()> {
    let changed = {
        let jobs = &mut it.cluster.state().jobs;
        let is_same = jobs.get(record.job).is_some_and(|now| now.restarts() == record.restarts());
        ensure!(is_same, "the job has been restored meanwhile");
        jobs.change(record.job, |now| change(&mut now.carried))
    };
    store::commit(&it.cluster).context("cannot write the job table")?;
    let request = UpdateJobs { records: changed.into_iter().collect() };
    for (slot, reply) in it.cluster.call_each(&it.cluster.all_up(), &request, QUERY_TIME) {
        it.cluster.state().behind.extend(reply.is_err().then_some(slot));
    }
    Ok(())
}

/// The directories whose copies are here, unless other jobs have a share in them.
fn held(it: &JobFiles, record: &JobRecord) -> Vec<usize> {
    if !shared::others(it, record).is_empty() {
        return Vec::new();
    }
    let is_here = |index: &usize| record.carried[*index].copy_on == Some(it.node.own());
    (0..record.carried.len()).filter(is_here).collect()
}

/// The receiver has synced the last pass, and the record names it.
struct Delivered;
impl Confirmation for Delivered {}

/// Sends this node's copy, and records where the directory is then.
fn deliver(
    it: &JobFiles,
    (record, index): (&JobRecord, usize),
    to: u32,
    (purpose, is_asked): (Purpose, bool),
) -> Result<()> {
    let is_kept = purpose == Purpose::Keep;
    let request = OpenDirectory { record: record.clone(), index, purpose, is_asked };
    // While the feed is open, the receiver does not take a new copy for garbage.
    let mut feed = Feed::request(it, &request, copy_tree(it, record, index)?, to)?;
    feed.pass(Scan::COPY, Vec::new(), &|_| ())?;
    if is_kept {
        it.cluster.call(to, &TakeResults(record.clone(), index), ACTION_TIME)?;
    } else {
        // The results have arrived, even if their report does not.
        let changes = it.cluster.call(to, &GetChanges(record.clone(), index), ACTION_TIME);
        let changes = changes.ok().flatten();
        update(it, record, index, |it| {
            (it.copy_on, it.problem, it.changes) = (None, None, changes.or(it.changes.take()));
        })?;
    }
    let copy = Place::of(&it.node, record, index).copy();
    it.carried.copies.allow(copy, Receipt::confirmed(&Delivered));
    Ok(())
}

/// Moves the results that this node keeps for an ended job to the node in slot `to`.
pub(crate) fn hand_over_results(it: &JobFiles, job: u32, to: u32) -> Result<()> {
    let _claim = it.carried.claim(job);
    shared::cede_around(it, job, None);
    let Some(record) = it.cluster.job(job).filter(has_ended) else { return Ok(()) };
    held(it, &record)
        .into_iter()
        .try_for_each(|index| deliver(it, (&record, index), to, (Purpose::Keep, false)))
}

fn is_up(it: &JobFiles, slot: u32) -> bool {
    slot == it.node.own() || it.cluster.is_up(slot)
}

/// The copies of a job that can be written back now, each with the node of its original. Those of
/// a lost run wait for its user, who may have started the job again.
fn due(it: &JobFiles, record: &JobRecord) -> Vec<(usize, u32)> {
    let retry = it.carried.retries.0.lock().get(&(record.job, record.restarts())).copied();
    let is_due =
        !record.has_lost_copies() && retry.is_none_or(|(failed, pause)| failed.elapsed() >= pause);
    let all =
        held(it, record).into_iter().filter_map(|index| Some((index, record.carried[index].node?)));
    all.filter(|(_, node)| is_due && is_up(it, *node)).collect()
}

/// Waits until the results of ended jobs are in this node's directory `path`, and the locks that
/// were held for them are free. A job that is killed, as by `checkpoint --stop`, ends before its
/// write-back. The error names a job whose results have not arrived.
pub(super) fn wait_for(it: &JobFiles, path: &Path, progress: Progress<'_>) -> Result<()> {
    let pending = || {
        let overlaps = |it: &&Carried| it.path().starts_with(path) || path.starts_with(it.path());
        let holder = |job: &JobRecord| {
            let carried = job.awaited_on(it.node.own()).filter(overlaps);
            Some((job.job, carried.filter(|it| job.has_all_of(it)).find_map(|it| it.copy_on)?))
        };
        let is_past = |it: &&JobRecord| matches!(it.state(), JobState::Ended | JobState::Lost);
        it.cluster.state().jobs.all().filter(is_past).find_map(holder)
    };
    let changes = it.cluster.state().jobs.watch();
    let end = Instant::now() + it.node.time(ACTION_TIME);
    while let Some((job, holder)) = pending() {
        progress(format!("waiting for the results of job {job}"));
        let may_have_arrived = is_up(it, holder) && changes.recv_deadline(end).is_ok();
        ensure!(may_have_arrived, "the results of job {job} have not been written back yet");
    }
    locks::update_held(it);
    Ok(())
}

/// Writes back what is due. The caller has the job's claim, and the job has no processes.
fn attempt(it: &JobFiles, job: u32) {
    shared::cede_around(it, job, Some(job));
    let Some(record) = it.cluster.job(job) else { return };
    // The record has the error.
    let _ = write_back(it, &record, &due(it, &record), false);
}

/// Handles [`super::fetch::RetryWriteBack`].
pub(super) fn retry(it: &JobFiles, job: u32) -> Result<Option<String>> {
    let _claim = it.carried.claim(job);
    shared::cede_around(it, job, None);
    let record = it.cluster.job(job).context("the record of the job has expired")?;
    ensure!(has_ended(&record), "the job has not ended");
    let mut all = Vec::new();
    for index in held(it, &record) {
        let path = record.carried[index].path().display();
        let node = record.carried[index].node;
        let node = node.with_context(|| format!("no node has the original of {path}"))?;
        ensure!(is_up(it, node), "{}, which has {path}, is down", it.node.config.name(node));
        all.push((index, node));
    }
    write_back(it, &record, &all, true)?;
    let now = it.cluster.job(job).map(|it| it.carried).unwrap_or_default();
    let notes = all.iter().filter_map(|(index, _)| now.get(*index)?.changes_note());
    Ok(notes.reduce(|one, other| format!("{one}; {other}")))
}

/// Handles [`super::fetch::MeasureResults`].
pub(super) fn measure(it: &JobFiles, job: u32) -> Result<u64> {
    let record = it.cluster.job(job).context("the record of the job has expired")?;
    held(it, &record).into_iter().map(|index| copy_tree(it, &record, index)?.space()).sum()
}

/// `due` has the index of each directory, and the node of its original.
fn write_back(
    it: &JobFiles,
    record: &JobRecord,
    due: &[(usize, u32)],
    is_asked: bool,
) -> Result<()> {
    let (job, mut errors) = (record.job, Vec::new());
    let note = |kind: EventKind, node: u32, reason: Option<String>| {
        let (job, to) = (Some(job), Some(it.node.config.name(node)));
        it.node.note(EventRow { kind: kind.into(), job, to, reason, ..EventRow::default() });
    };
    for &(index, node) in due {
        let delivered = deliver(it, (record, index), node, (Purpose::WriteBack, is_asked));
        let Err(error) = delivered else { continue };
        let problem = Some(format!("{error:#}"));
        if record.carried[index].problem != problem {
            log::warn!("cannot write back the results of job {job}: {error:#}");
            // Every user can read events, so this names no file.
            note(EventKind::ResultsKept, node, Some(format!("see `clusterctl job show {job}`")));
            if let Err(error) = update(it, record, index, |carried| carried.problem = problem) {
                log::warn!("job {job}: {error:#}");
            }
        }
        errors.push(error);
    }
    if errors.is_empty() {
        due.iter().take(1).for_each(|(_, node)| note(EventKind::ResultsWritten, *node, None));
        return Ok(());
    }
    let is_conflict =
        |it: &anyhow::Error| it.downcast_ref().is_some_and(|it: &Rejected| it.is_conflict);
    let (mut retries, run) = (it.carried.retries.0.lock(), (job, record.restarts()));
    let pause = match retries.get(&run) {
        _ if errors.iter().all(is_conflict) => Duration::MAX,
        Some((_, pause)) => pause.saturating_mul(2).min(PAUSE_MAX),
        None => PAUSE_MIN,
    };
    retries.insert(run, (Instant::now(), pause));
    Err(errors.swap_remove(0))
}

/// Writes back what has waited for its node, and tidies up.
pub(crate) fn tick(it: &Arc<JobFiles>) {
    it.carried.destinations.remove_abandoned(|slot| is_up(it, slot));
    replaced::upkeep(it);
    let is_current = |job, run| it.cluster.job(job).is_some_and(|now| now.restarts() == run);
    it.carried.conflicted.lock().retain(|(job, run, _)| is_current(*job, *run));
    let is_held = |job| it.cluster.job(job).is_some_and(|now| now.has_copy_on(it.node.own()));
    it.carried.retries.0.lock().retain(|(job, _), _| is_held(*job));
    for job in kept_results(&it.cluster) {
        if it.cluster.job(job).is_some_and(|record| !due(it, &record).is_empty()) {
            let it = it.clone();
            tasks::spawn(move || {
                let claim = it.carried.try_claim(job);
                if claim.is_some() && it.cluster.job(job).is_some_and(|now| has_ended(&now)) {
                    attempt(&it, job);
                }
            });
        }
    }
    for entry in fs::read_dir(it.node.state_dir.join(DIR)).into_iter().flatten().flatten() {
        entry.file_name().to_str().filter(|it| Group::is_id(it)).inspect(|id| shared::tidy(it, id));
        let job = entry.file_name().to_str().and_then(|it| it.split_once('-')?.0.parse().ok());
        job.into_iter().for_each(|job| forward_ancestors(it, job));
        if let Some(claim) = job.and_then(|job| it.carried.try_claim(job)) {
            locks::update(it, claim.1);
            // The next tick tries again.
            if let Err(error) = tidy(it, claim.1, &entry.path()) {
                log::debug!("job {}: {error:#}", claim.1);
            }
        }
    }
    locks::update_held(it);
}

/// Sends the ancestors that wait here to the nodes of their originals. This needs no claim, and
/// must not hold one while the receiver waits for its own.
fn forward_ancestors(it: &JobFiles, job: u32) {
    let Some(record) = it.cluster.job(job) else { return };
    for (index, carried) in record.carried.iter().enumerate().filter(|it| it.1.copy_on.is_some()) {
        let Some(node) = carried.node.filter(|node| is_up(it, *node)) else { continue };
        if let Err(error) = ancestor::forward(it, &record, index, node) {
            log::debug!("job {job}: {error:#}");
        }
    }
}

/// Brings `directory`, which has this node's places for a job, in line with the job's record.
fn tidy(it: &JobFiles, job: u32, directory: &Path) -> Result<()> {
    if it.carried.destinations.has(job) {
        return Ok(());
    }
    let is_same = |record: &JobRecord| Place::parent_of(&it.node, record) == directory;
    let Some(record) = it.cluster.job(job).filter(is_same) else {
        // The job table may have been lost, and another node may still have the record.
        let is_over = it.cluster.is_synced() && it.jobs.inits.get(job).is_none();
        return match is_over && store::is_current(&it.cluster) {
            true => lost::dispose_all(it, directory, &[]),
            false => Ok(()),
        };
    };
    let own = Some(it.node.own());
    let is_changing = record.moving_to.is_some() || record.state() == JobState::Starting;
    // The record must be on the disk, or an older one could name the copy again after a crash.
    if is_changing && !has_ended(&record) || !store::is_current(&it.cluster) {
        return Ok(());
    }
    // A lost job can still be restored from a checkpoint.
    let is_open = |it: &Carried| it.copy_on.is_some() || record.state() != JobState::Ended;
    let has_ancestor = |carried: &Carried| {
        carried.copy_on.is_some()
            && Place::at(&it.node, &record, carried.path()).ancestor().exists()
    };
    let is_needed =
        |it: &Carried| it.copy_on == own || it.node == own && is_open(it) || has_ancestor(it);
    let known = std::slice::from_ref(&record);
    let is_unsynced = Place::at(&it.node, &record, "/".as_ref()).unsynced().exists()
        && (record.state() != JobState::Ended || record.has_copies());
    if !is_unsynced && !record.carried.iter().any(is_needed) {
        return lost::dispose_all(it, directory, known);
    }
    let named = record.carried.iter().filter(|it| it.copy_on == own);
    let named = Vec::from_iter(named.map(|one| Place::at(&it.node, &record, one.path()).copy()));
    let disposed = lost::dispose(it, directory, known, |copy| named.iter().all(|it| it != copy));
    for (index, carried) in record.carried.iter().enumerate() {
        let place = Place::of(&it.node, &record, index);
        let is_unsettled = place.ancestor().exists() || !place.baseline().exists();
        if carried.node == own && carried.copy_on.is_some() && is_unsettled {
            // This takes the baseline after a crash. The write-back reports an error that lasts.
            let _ = Original::open(it, &record, index, false);
        }
    }
    disposed.and_then(|()| lost::follow_run(it, &record))
}
