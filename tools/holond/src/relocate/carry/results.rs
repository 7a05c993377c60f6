//! Writes the private copies of ended jobs back, and removes those that are not needed.
//!
//! A copy is removed only when the job's record names another place for the directory.

use super::destination::Purpose;
use super::feed::{Feed, Rejected};
use super::original::Original;
use super::{locks, lost, remove_logged, replaced};
use crate::cluster::carried::Carried;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::requests::UpdateJobs;
use crate::cluster::{store, Cluster};
use crate::host::tasks;
use crate::job::carried::{Place, DIR};
use crate::relocate::copy::scan::Scan;
use crate::relocate::copy::walk::Tree;
use crate::relocate::requests::refusal;
use crate::relocate::Relocator;
use crate::rpc::{request, ACTION_TIME, QUERY_TIME};
use anyhow::{Context, Result};
use holon_api::rows::EventRow;
use holon_api::EventKind;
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
    matches!(record.state, JobState::Ended | JobState::Lost)
}

/// The ended jobs of whose results this node has the only copy.
pub(crate) fn kept_results(cluster: &Cluster) -> Vec<u32> {
    let is_kept = |it: &&JobRecord| has_ended(it) && it.has_copy_on(cluster.node.own());
    cluster.state().jobs.all().filter(is_kept).map(|it| it.job).collect()
}

pub(super) fn register(relocator: &Arc<Relocator>) {
    relocator.cluster.handlers.add(relocator, |it, TakeResults(record, index), _| {
        let take = || {
            let is_open = it.carried.destinations.has(record.job);
            anyhow::ensure!(is_open, "its holond was restarted during the copy");
            update(it, &record, index, |carried| carried.copy_on = Some(it.node.own()))
        };
        take().map_err(refusal)
    });
    let it = relocator.clone();
    let deliver = move |job| it.carried.try_claim(job).map(|_claim| write_back(&it, job)).is_some();
    relocator.jobs.deliver_results.get_or_init(|| Box::new(deliver));
}

/// This node's private copy.
pub(super) fn copy_tree(it: &Relocator, record: &JobRecord, index: usize) -> Result<Tree> {
    let path = Place::of(&it.node, record, index).copy();
    let top = File::open(&path).with_context(|| format!("cannot open {}", path.display()))?;
    Ok(Tree::new(top, record.carried[index].path(), None).for_results())
}

/// Changes a directory in the record of this run, which has no processes any more, and waits until
/// the other nodes know.
pub(super) fn update(
    it: &Relocator,
    record: &JobRecord,
    index: usize,
    change: impl FnOnce(&mut Carried),
) -> Result<()> {
    let changed = {
        let jobs = &mut it.cluster.state().jobs;
        let is_same = jobs.get(record.job).is_some_and(|now| now.restarts == record.restarts);
        anyhow::ensure!(is_same, "the job has been restored meanwhile");
        jobs.change(record.job, |now| now.carried.get_mut(index).map_or((), change))
    };
    store::commit(&it.cluster).context("cannot write the job table")?;
    let request = UpdateJobs { records: changed.into_iter().collect() };
    for (slot, reply) in it.cluster.call_each(&it.cluster.all_up(), &request, QUERY_TIME) {
        it.cluster.state().behind.extend(reply.is_err().then_some(slot));
    }
    Ok(())
}

fn held(it: &Relocator, record: &JobRecord) -> Vec<usize> {
    let is_here = |index: &usize| record.carried[*index].copy_on == Some(it.node.own());
    (0..record.carried.len()).filter(is_here).collect()
}

/// Sends this node's copy, and records where the directory is then.
fn deliver(
    it: &Relocator,
    (record, index): (&JobRecord, usize),
    to: u32,
    purpose: Purpose,
) -> Result<()> {
    let is_kept = purpose == Purpose::Keep;
    // While the feed is open, the receiver does not take a new copy for garbage.
    let mut feed = Feed::open(it, (record, index), copy_tree(it, record, index)?, to, purpose)?;
    feed.pass(Scan::COPY, Vec::new(), &|_| ())?;
    match is_kept {
        true => Ok(it.cluster.call(to, &TakeResults(record.clone(), index), ACTION_TIME)?),
        false => update(it, record, index, |it| (it.copy_on, it.problem) = (None, None)),
    }
}

/// Moves the results that this node keeps for an ended job to the node in slot `to`.
pub(crate) fn hand_over_results(it: &Relocator, job: u32, to: u32) -> Result<()> {
    let _claim = it.carried.claim(job);
    let Some(record) = it.cluster.job(job).filter(has_ended) else { return Ok(()) };
    held(it, &record)
        .into_iter()
        .try_for_each(|index| deliver(it, (&record, index), to, Purpose::Keep))
}

fn is_up(it: &Relocator, slot: u32) -> bool {
    slot == it.node.own() || it.cluster.is_up(slot)
}

/// The copies of a job that can be written back now, each with the node of its original.
fn due(it: &Relocator, record: &JobRecord) -> Vec<(usize, u32)> {
    let retry = it.carried.retries.0.lock().get(&(record.job, record.restarts)).copied();
    let is_due = retry.is_none_or(|(failed, pause)| failed.elapsed() >= pause);
    let all =
        held(it, record).into_iter().filter_map(|index| Some((index, record.carried[index].node?)));
    all.filter(|(_, node)| is_due && is_up(it, *node)).collect()
}

/// The caller has the job's claim, and the job has no processes.
fn write_back(it: &Relocator, job: u32) {
    let Some(record) = it.cluster.job(job) else { return };
    let (due, mut errors) = (due(it, &record), Vec::new());
    let note = |kind: EventKind, node: u32, reason: Option<String>| {
        let (job, to) = (Some(job), Some(it.node.config.name(node)));
        it.node.note(EventRow { kind: kind.into(), job, to, reason, ..EventRow::default() });
    };
    for &(index, node) in &due {
        let Err(error) = deliver(it, (&record, index), node, Purpose::WriteBack) else { continue };
        let problem = Some(format!("{error:#}"));
        if record.carried[index].problem != problem {
            log::warn!("cannot write back the results of job {job}: {error:#}");
            // Every user can read events, so this names no file.
            note(EventKind::ResultsKept, node, Some(format!("see `clusterctl job show {job}`")));
            if let Err(error) = update(it, &record, index, |carried| carried.problem = problem) {
                log::warn!("job {job}: {error:#}");
            }
        }
        errors.push(error);
    }
    if errors.is_empty() {
        return due.first().map_or((), |(_, node)| note(EventKind::ResultsWritten, *node, None));
    }
    let is_conflict =
        |it: &anyhow::Error| it.downcast_ref().is_some_and(|it: &Rejected| it.is_conflict);
    let (mut retries, run) = (it.carried.retries.0.lock(), (job, record.restarts));
    let pause = match retries.get(&run) {
        _ if errors.iter().all(is_conflict) => Duration::MAX,
        Some((_, pause)) => pause.saturating_mul(2).min(PAUSE_MAX),
        None => PAUSE_MIN,
    };
    retries.insert(run, (Instant::now(), pause));
}

/// Writes back what has waited for its node, and tidies up.
pub(crate) fn tick(it: &Arc<Relocator>) {
    it.carried.destinations.remove_abandoned(|slot| is_up(it, slot));
    let is_held = |job| it.cluster.job(job).is_some_and(|now| now.has_copy_on(it.node.own()));
    it.carried.retries.0.lock().retain(|(job, _), _| is_held(*job));
    for job in kept_results(&it.cluster) {
        if it.cluster.job(job).is_some_and(|record| !due(it, &record).is_empty()) {
            let it = it.clone();
            tasks::spawn(move || {
                let claim = it.carried.try_claim(job);
                if claim.is_some() && it.cluster.job(job).is_some_and(|now| has_ended(&now)) {
                    write_back(&it, job);
                }
            });
        }
    }
    for entry in fs::read_dir(it.node.state_dir.join(DIR)).into_iter().flatten().flatten() {
        let job = entry.file_name().to_str().and_then(|it| it.split_once('-')?.0.parse().ok());
        if let Some(claim) = job.and_then(|job| it.carried.try_claim(job)) {
            locks::update(it, claim.1);
            tidy(it, claim.1, &entry.path());
        }
    }
    locks::update_held(it);
    replaced::remove_expired(&it.node);
}

/// Brings `directory`, which has this node's places for a job, in line with the job's record.
fn tidy(it: &Relocator, job: u32, directory: &Path) {
    if it.carried.destinations.has(job) {
        return;
    }
    let is_same = |record: &JobRecord| Place::parent_of(&it.node, record) == directory;
    let record = it.cluster.job(job).filter(is_same);
    if lost::rescue(it, directory, record.as_ref()).is_err() {
        return;
    }
    let Some(record) = record else {
        // The job table may have been lost, and a copy may be the only one.
        let is_no_copy = |entry: fs::DirEntry| entry.path().extension().is_some();
        if fs::read_dir(directory).is_ok_and(|mut all| all.all(|it| it.is_ok_and(is_no_copy))) {
            remove_logged(directory);
        }
        return;
    };
    let own = Some(it.node.own());
    let is_changing = record.moving_to.is_some() || record.state == JobState::Starting;
    // The record must be on the disk, or an older one could name the copy again after a crash.
    if is_changing && !has_ended(&record) || !store::is_current(&it.cluster) {
        return;
    }
    // A lost job can still be restored from a checkpoint.
    let is_open = |it: &Carried| it.copy_on.is_some() || record.state != JobState::Ended;
    if !record.carried.iter().any(|it| it.copy_on == own || it.node == own && is_open(it)) {
        return remove_logged(directory);
    }
    for (index, carried) in record.carried.iter().enumerate() {
        let place = Place::of(&it.node, &record, index);
        if carried.copy_on != own {
            remove_logged(&place.copy());
        }
        let has_left = carried.copy_on.is_some() || record.state == JobState::Lost;
        if carried.node == own && has_left && !place.baseline().exists() {
            // This takes the baseline after a crash. The write-back reports an error that lasts.
            let _ = Original::open(&it.node, &record, index);
        }
    }
}
