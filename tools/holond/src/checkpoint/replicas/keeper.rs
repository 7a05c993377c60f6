//! Decides when a job's home takes a checkpoint or checks the copies, and removes garbage.

use super::state::{Timer, Work, SCRUB_TIME};
use super::{commit, disk, notes};
use crate::checkpoint::save;
use crate::checkpoint::Checkpoints;
use crate::cluster::failover::takeover;
use crate::cluster::record::checkpoints::{
    self, unsuitable_replica, Stored, Unprotected, COPIES, NODES_MIN,
};
use crate::cluster::record::{JobRecord, JobState};
use crate::host::tasks;
use crate::job::logs::held;
use crate::job_files::blocked::{Blocked, Cause};
use crate::job_files::{Audience, Progress};
use holon_api::rows::EventRow;
use holon_api::EventKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The most jobs that are attended to at a time.
const BUSY_MAX: usize = 4;
/// How often the holders are asked whether they still have their files.
const CHECK_TIME: Duration = Duration::from_secs(15);
/// The pause before a holder that cannot restore a checkpoint is asked again, as a multiple of the
/// time that its answer took.
const REFUSAL_FACTOR: u32 = 10;
/// The pause between two verifications of all blocks, as a multiple of the time that one takes.
const SCRUB_FACTOR: u32 = 200;
/// The pause after a failed checkpoint. It doubles with each failure, up to the job's interval.
const RETRY_TIME: Duration = Duration::from_secs(1);
/// The pause after a checkpoint that is too slow for its interval, and the least one for a tandem
/// job that has no output, as a multiple of the time that it took.
const REST_FACTOR: u32 = 3;
/// The longest pause after a slow checkpoint, in intervals.
const REST_INTERVALS_MAX: u32 = 10;
/// How often the log of a tandem job is checked for output. A packet ends the wait at once.
const POLL_TIME: Duration = Duration::from_millis(4);
/// The same if it has no address, so that no reply can be waiting. Each check preempts the job.
const LOG_POLL_TIME: Duration = Duration::from_millis(50);
/// After how much of such a pause the other nodes are told of the commit.
const ANNOUNCE_TIME: Duration = Duration::from_millis(100);

fn runs_here(it: &Checkpoints, record: &JobRecord) -> bool {
    record.home == it.node.own() && record.can_be_saved() && record.moving_to.is_none()
}

/// The record of a job that runs at this home, even if its command has exited.
pub(crate) fn running(it: &Checkpoints, job: u32) -> Result<JobRecord, Blocked> {
    let has_processes = |record: &JobRecord| {
        record.state() == JobState::Running
            || it.jobs.inits.get(job).is_some_and(|init| !init.is_empty())
    };
    let why = match it.cluster.job(job) {
        Some(record) if runs_here(it, &record) && has_processes(&record) => return Ok(record),
        Some(record) if record.moving_to.is_some() => "its home is moving".into(),
        Some(record) if record.state() == JobState::Finishing => "it is ending".into(),
        _ => format!("it is not running on {}", it.node.name()),
    };
    Err(Blocked::new(Cause::Job, why).fix(format!("see `clusterctl job show {job}`")))
}

fn open_nodes(it: &Checkpoints) -> Vec<u32> {
    let state = it.cluster.state();
    state.up.iter().copied().filter(|slot| !state.cordons.has(*slot)).collect()
}

/// Starts the work that is due, beginning with what has waited longest. It does not block.
pub(crate) fn tick(it: &Arc<Checkpoints>) {
    let is_kept = |job: &&JobRecord| runs_here(it, job) && !job.checkpoints.is_unused();
    let jobs: Vec<_> = it.cluster.state().jobs.all().filter(is_kept).cloned().collect();
    // A daemon that has just started would take its peers for lost.
    if jobs.is_empty() || !it.cluster.is_synced() {
        return;
    }
    let (tandem, jobs): (Vec<_>, Vec<_>) = jobs.into_iter().partition(|it| it.checkpoints.tandem);
    let mut busy = it.replicas.busy();
    for record in tandem {
        busy.retain(|job| *job != record.job);
        start_tandem(it, record.job);
    }
    let open = open_nodes(it);
    let overdue = |job: &JobRecord, work: &mut Work| {
        work.follow(job);
        work.follow_nodes(&open);
        if work.failures == 0 && held::is_backlogged(job) {
            work.next_checkpoint = Timer::default();
        }
        own_interval(job).and(work.next_checkpoint.overdue()).max(work.next_check.overdue())
    };
    let mut due: Vec<_> = jobs
        .iter()
        .filter_map(|job| {
            Some((it.replicas.if_idle(job.job, |work| overdue(job, work))??, job.job))
        })
        .collect();
    due.sort_unstable();
    for (_, job) in due.into_iter().rev().take(BUSY_MAX.saturating_sub(busy.len())) {
        let (it, entry) = (it.clone(), it.replicas.entry(job));
        tasks::spawn(move || {
            entry.work(|work, progress| {
                check_if_due(&it, job, work);
                store_if_due(&it, job, work, progress);
            });
        });
    }
}

/// The interval of the checkpoints that the home takes. Those of a lent job come from its lender.
fn own_interval(record: &JobRecord) -> Option<Duration> {
    record.checkpoints.interval().filter(|_| record.lender().is_none())
}

/// Gives a tandem job a thread of its own for as long as it runs here.
pub(super) fn start_tandem(it: &Arc<Checkpoints>, job: u32) {
    let handle = it.clone();
    let run = move || {
        while let Ok(record) = running(&handle, job) {
            epoch(&handle, &record);
        }
        // This frees the snapshot.
        handle.replicas.entry(job).work(|work, _| work.chain = None);
        handle.replicas.in_tandem.lock().remove(&job);
    };
    let is_new = it.replicas.in_tandem.lock().insert(job);
    if is_new && !tasks::spawn(run) {
        it.replicas.in_tandem.lock().remove(&job);
    }
}

/// Stores a checkpoint of a tandem job, and returns when the next one is needed.
fn epoch(it: &Checkpoints, record: &JobRecord) {
    let job = record.job;
    let (next, failures) = it.replicas.entry(job).work(|work, progress| {
        work.follow(record);
        work.follow_nodes(&open_nodes(it));
        work.next_checkpoint = Timer::default();
        store_if_due(it, job, work, progress);
        check_if_due(it, job, work);
        (work.next_checkpoint, work.failures)
    });
    // Without output, nobody can observe how much a takeover would repeat.
    let may_rest = |now: JobRecord| failures > 1 || !held::is_waiting(&it.node, &now);
    let poll = it.node.time(if record.addresses.is_empty() { LOG_POLL_TIME } else { POLL_TIME });
    let mut announcement = Some(Timer::after(it.node.time(ANNOUNCE_TIME)));
    while !next.is_due() && running(it, job).is_ok_and(may_rest) {
        if announcement.take_if(|timer| timer.is_due()).is_some() {
            commit::announce(&it.cluster, running(it, job).ok());
        }
        match failures > 1 {
            true => std::thread::sleep(poll),
            false => held::wait_for_packet(&it.node, record, poll),
        }
    }
}

fn check_if_due(it: &Checkpoints, job: u32, work: &mut Work) {
    let Some(record) = running(it, job).ok().filter(|_| work.next_check.is_due()) else { return };
    // Replies must not wait for the verification. A job that stays busy soon begins a new file.
    let is_urgent = record.checkpoints.tandem && held::is_waiting(&it.node, &record);
    let (verify, began) = (work.next_scrub.is_due() && !is_urgent, Instant::now());
    if let Err(error) = commit::repair(it, &record, work, verify) {
        log::info!("cannot replace a copy of the checkpoint of job {job}: {error:#}");
    }
    warn_of_replica(it, job, work);
    let is_refused = it.cluster.job(job).is_some_and(|now| now.restore_obstacle().is_some());
    let rest = if is_refused { began.elapsed() * REFUSAL_FACTOR } else { Duration::ZERO };
    work.next_check = Timer::after(CHECK_TIME.max(rest));
    if verify {
        work.next_scrub = Timer::after(SCRUB_TIME.max(began.elapsed() * SCRUB_FACTOR));
    }
    let has_copy =
        |now: JobRecord| now.checkpoints.holders().iter().any(|slot| it.cluster.is_up(*slot));
    if work.failures == 0 && !it.cluster.job(job).is_some_and(has_copy) {
        work.next_checkpoint = Timer::default();
    }
}

/// Logs an event when a job's replica has come to be on a node that does not suit it.
fn warn_of_replica(it: &Checkpoints, job: u32, work: &mut Work) {
    let now = {
        let state = it.cluster.state();
        let refused =
            |it: &JobRecord| it.restore_obstacle().map(|_| Unprotected::Unrestorable(job));
        let record = state.jobs.get(job);
        record.and_then(|job| unsuitable_replica(&state, &it.node.config, job).or(refused(job)))
    };
    if let Some(why) = now.as_ref().filter(|_| now != work.unsuitable_replica) {
        let (kind, reason) = (EventKind::JobUnprotected.into(), Some(why.to_string()));
        it.node.note(EventRow { kind, job: Some(job), reason, ..EventRow::default() });
    }
    work.unsuitable_replica = now;
}

fn store_if_due(it: &Checkpoints, job: u32, work: &mut Work, progress: Progress<'_>) {
    let Ok(record) = running(it, job) else { return };
    work.follow(&record);
    let interval = own_interval(&record).filter(|_| work.next_checkpoint.is_due());
    let Some(interval) = interval else { return };
    let Err(Blocked { error, .. }) = store_now(it, job, 0, false, work, progress) else { return };
    record_failure(it, job, &error.why);
    let pause = RETRY_TIME.saturating_mul(2u32.saturating_pow(work.failures));
    work.next_checkpoint = Timer::after(pause.min(interval));
    work.failures = work.failures.saturating_add(1);
    // A job that can never be saved must not fill the event log.
    if work.failures.is_power_of_two() && running(it, job).is_ok() {
        it.node.note(EventRow {
            kind: EventKind::CheckpointFailed.into(),
            job: Some(job),
            age_ms: record.checkpoints.last.map(|last| last.row(&it.node.config).age_ms),
            reason: Some(format!("attempt {}", work.failures)),
            object: Some(error.why),
            ..EventRow::default()
        });
    }
}

/// Lets all nodes report why a job with periodic checkpoints has got none.
fn record_failure(it: &Checkpoints, job: u32, why: &str) {
    // A home that is cut off must not outdate the record in which a majority gives the job up.
    if !it.cluster.has_quorum() && it.node.config.nodes.len() >= NODES_MIN {
        return;
    }
    if let Some(failing) = running(it, job).ok().and_then(|record| record.with_failure(why)) {
        it.cluster.change_job(job, |record| record.failing = Some(failing));
    }
}

/// Stores a checkpoint of a job of this home on behalf of the UID `requester`.
pub(super) fn store_now(
    it: &Checkpoints,
    job: u32,
    requester: u32,
    reset_connections: bool,
    work: &mut Work,
    progress: Progress<'_>,
) -> Result<Stored, Blocked> {
    let (record, began) = (running(it, job)?, Instant::now());
    work.follow(&record);
    let is_first = work.chain.is_none();
    let stored = commit::store(&it.cluster, &record, work, progress, |chain| {
        let options = save::Options {
            audience: Audience::Cluster,
            requester,
            stop: false,
            reset_connections,
        };
        save::take(it, job, &mut chain.writer, &mut chain.memo, options, progress)
    })?;
    // The first one is complete, and one without a replica may have waited for a node.
    let is_typical = !is_first && stored.holders.len() >= COPIES;
    let (pause, stretched_ms) = schedule(&record.checkpoints, began.elapsed(), is_typical);
    work.next_checkpoint = Timer::after(pause);
    if stretched_ms != record.checkpoints.stretched_ms {
        it.cluster.change_job(job, |record| record.checkpoints.stretched_ms = stretched_ms);
    }
    let has_recovered = std::mem::take(&mut work.failures) != 0;
    if record.failing.is_some() {
        it.cluster.change_job(job, |record| record.failing = None);
    }
    warn_of_replica(it, job, work);
    // A tandem job must not fill the event log.
    if record.checkpoints.tandem && !has_recovered && stored.holders == record.checkpoints.holders()
    {
        return Ok(stored);
    }
    let stretch = stretched_ms.map(|ms| format!("; interval stretched to {} s", ms / 1000));
    let replica = stored.holders.iter().find(|slot| **slot != it.node.own());
    it.node.note(EventRow {
        kind: EventKind::CheckpointStored.into(),
        job: Some(job),
        from: Some(it.node.name().into()),
        to: replica.map(|slot| it.node.config.name(*slot)),
        reason: Some(format!("checkpoint {}{}", stored.number, stretch.unwrap_or_default())),
        freeze_us: Some(stored.pause_us),
        total_us: Some(stored.total_us),
        new_bytes: Some(stored.new_bytes),
        ..EventRow::default()
    });
    Ok(stored)
}

/// The pause after a checkpoint that `took` so long, and the resulting interval in milliseconds if
/// that is longer than the user has asked for.
///
/// The interval is kept as long as the job runs undisturbed for half of it. Beyond that, the pause
/// grows with the cost, or the job would hardly advance. Readers of held output would wait longer
/// by as much, so such a job pauses for only half its interval.
fn schedule(
    of: &checkpoints::Checkpoints,
    took: Duration,
    is_typical: bool,
) -> (Duration, Option<u64>) {
    let interval = of.interval().unwrap_or_default();
    let (left, rest) = (interval.saturating_sub(took), took * REST_FACTOR);
    if of.tandem {
        return (left.max(rest), None);
    }
    if of.every_ms.is_none() || took <= left {
        return (left, None);
    }
    let pause = match is_typical && !of.hold_output {
        true => rest.min(interval * REST_INTERVALS_MAX),
        false => interval / 2,
    };
    let period = Duration::from_secs((took + pause).as_secs());
    (pause, (period > interval).then(|| period.as_secs() * 1000))
}

/// Removes the files that no job needs, and forgets the jobs that have left.
pub(crate) fn sweep(it: &Arc<Checkpoints>) {
    let mut jobs = takeover::due(&it.cluster);
    jobs.extend(it.cluster.state().jobs.alive_at(it.node.own()));
    it.replicas.retain(&jobs.iter().map(|record| record.job).collect::<Vec<_>>());
    notes::sweep(&it.cluster);
    // A node that has just started, or is cut off, may have missed that it holds a copy.
    let (is_informed, busy) = (it.cluster.is_synced(), it.replicas.busy());
    for (job, file, idle) in disk::list(&it.node) {
        let idle = if is_informed && !busy.contains(&job) { idle } else { Duration::ZERO };
        disk::collect(&it.cluster, job, file, idle);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_interval_that_cannot_be_kept_is_stretched() {
        let plain = checkpoints::Checkpoints { every_ms: Some(30_000), ..Default::default() };
        let after = |of: &checkpoints::Checkpoints, seconds, is_typical| {
            let (pause, stretched_ms) = schedule(of, Duration::from_secs(seconds), is_typical);
            (pause.as_secs(), stretched_ms.map(|ms| ms / 1000))
        };
        let pauses = [2, 15, 20, 200].map(|seconds| after(&plain, seconds, true));
        assert_eq!(pauses, [(28, None), (15, None), (60, Some(80)), (300, Some(500))]);
        assert_eq!(after(&plain, 20, false), (15, Some(35)));
        let held = checkpoints::Checkpoints { hold_output: true, ..plain };
        assert_eq!(after(&held, 20, true), (15, Some(35)));
        let tandem = checkpoints::Checkpoints { tandem: true, ..held };
        assert_eq!(after(&tandem, 20, true), (60, None));
        assert_eq!(after(&Default::default(), 20, true), (0, None));
    }
}
