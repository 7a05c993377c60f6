//! Establishes that a run is over: after the loss of its home, after an interrupted move or claim,
//! and for a lost job, which may never have been fenced.

use super::lease::{self, eviction, Reach};
use super::takeover::Unclaimed;
use crate::cluster::agreement::{self, grants};
use crate::cluster::nodes::vitals;
use crate::cluster::record::life::Event;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::requests::{AbandonArrival, ForgetJob, GetJob, UpdateJobs};
use crate::cluster::table::merge;
use crate::cluster::Cluster;
use crate::rpc::{CallError, ACTION_TIME, QUERY_TIME};
use holon_api::{ApiError, Code};
use holon_cluster_state::stream::{may_follow, prevails};
use holon_cluster_state::{Position, JOB_NUMBER_MAX};
use std::sync::Arc;

/// Confirms that the run in this record is dead. Returns its latest record, whose checkpoint cannot
/// precede the last committed one.
pub(crate) fn confirm_gone(cluster: &Arc<Cluster>, record: &JobRecord) -> Option<JobRecord> {
    let JobRecord { job, home, .. } = *record;
    agreement::sync(cluster).inspect_err(|error| log::info!("job {job}: {error}")).ok()?;
    let grant = grants::of(cluster, record);
    let granted = grant.as_ref().and_then(|grant| grants::adopt(cluster, grant));
    let known = cluster.job(job).filter(|it| it.started == record.started)?;
    let run = |it: &JobRecord| (it.restarts(), it.home, it.moving_to);
    let (is_stopped, mut gone) = match known.state() {
        // The target of a move may have begun a run that only it knows of.
        _ if known.restarts() < record.restarts() => (false, record.clone()),
        JobState::Ended | JobState::Lost => return None,
        _ if run(&known) != run(record) => return None,
        state => (state == JobState::Fenced, known),
    };
    if !is_stopped {
        // The lease of a home that has not reached the log may come from former voters.
        let is_unrecorded = job > JOB_NUMBER_MAX && grant.is_none() && gone.runs_again();
        if is_unrecorded && cluster.node.config.node(home).is_some() {
            log::info!("job {job} was started without a quorum, and waits for its home");
            return None;
        }
        is_fenced(cluster, home, &gone).then_some(())?;
    }
    if let Some((grant, granted)) = grant.zip(granted) {
        if gone.is_service() && !grant.leads_to(&grants::position(&gone)) {
            // The record is that of a failed claim, which may have lost to an update or a stop.
            (gone.service, gone.spec) = (granted.service, granted.spec);
            (gone.account, gone.command) = (granted.account, granted.command);
            (gone.addresses, gone.resources) = (granted.addresses, granted.resources);
            (gone.limits, gone.login_uid) = (granted.limits, granted.login_uid);
            gone.reset_connections = granted.reset_connections;
        }
        gone.checkpoints.catch_up(granted.checkpoints);
    }
    Some(gone)
}

/// Whether a node's module has ended the runs of a job that it had before this call. A node that
/// has only lost its daemon keeps its lease, so a service is evicted from it.
fn is_fenced(cluster: &Arc<Cluster>, slot: u32, record: &JobRecord) -> bool {
    let is_evictable = record.is_service()
        && vitals::still_fails(cluster, slot)
        && !cluster.state().membership.changes_hands(slot);
    match is_evictable {
        true => eviction::evict(cluster, slot, record.job),
        false => lease::confirm_fenced(cluster, slot, Reach::of(record)),
    }
}

/// What the claim of the run `next` names as being over. Usually that is the record in the job
/// table. If that one stems from a failed claim, its end says nothing about the nodes in the grant.
pub(super) fn predecessor(cluster: &Arc<Cluster>, next: &JobRecord) -> Result<Position, Unclaimed> {
    let is_before = |it: &JobRecord| {
        // Since the caller has read it, the job may have ended, or a service been updated.
        let must_be_seen =
            it.is_service() || it.state() == JobState::Ended || it.has_exited_for_good();
        it.restarts() + u32::from(it.moving_to.is_some()) < next.restarts()
            && (!must_be_seen || it.revision() < next.revision())
    };
    let before = cluster.job(next.job).filter(is_before).ok_or(Unclaimed::Outdated)?;
    let basis = grants::basis(cluster, &before);
    let grant = grants::of(cluster, &before);
    // This comes after the grant has been read, because the claim can overlook no later one.
    if overlooks_output(cluster, &before, next) {
        return Err(Unclaimed::Outdated);
    }
    let Some(grant) = grant.filter(|it| !it.leads_to(&basis)) else { return Ok(basis) };
    if basis.precedes(&grant.at) {
        return Err(Unclaimed::Outdated);
    }
    let are_stopped =
        grant.holders().zip(grant.at.run..).all(|(slot, run)| match can_answer(cluster, slot) {
            true => has_stopped(cluster, slot, &before, run).unwrap_or(false),
            false => is_fenced(cluster, slot, &before),
        });
    are_stopped.then_some(grant.at).ok_or(Unclaimed::Contested)
}

/// Whether a tandem job may have released output since the checkpoint of `next` was chosen.
fn overlooks_output(cluster: &Cluster, before: &JobRecord, next: &JobRecord) -> bool {
    let (granted, next) = (grants::tandem_checkpoints(cluster, before), &next.checkpoints);
    let is_outdated = granted.is_some_and(|granted| {
        let both = granted.last.as_ref().zip(next.last.as_ref());
        both.is_some_and(|(last, own)| prevails((granted.stream, last), (next.stream, own)))
    });
    is_outdated || !may_follow(next.stream, before.checkpoints.stream)
}

/// Has a node end its run number `run` of a job, if `record` supersedes it.
fn has_stopped(
    cluster: &Arc<Cluster>,
    slot: u32,
    record: &JobRecord,
    run: u32,
) -> Result<bool, CallError> {
    let job = record.job;
    cluster.call(slot, &UpdateJobs { records: vec![record.clone()] }, QUERY_TIME)?;
    let known = cluster.call(slot, &GetJob { job }, QUERY_TIME)?.record;
    let prevails =
        |it: &JobRecord| it.is_newer_than(record) || it.home == slot && !it.state().is_over();
    if let Some(known) = known.filter(prevails) {
        merge::take(cluster, vec![known]);
        return Ok(false);
    }
    let restarts = run.max(record.restarts());
    cluster.call(slot, &ForgetJob { job, restarts }, ACTION_TIME).map(|()| true)
}

/// Turns a job whose move to the slot `to` was interrupted into an ordinary fenced one, if neither
/// node can be running it.
pub(crate) fn close_move(cluster: &Arc<Cluster>, record: &JobRecord, to: u32) -> Option<()> {
    // The old home comes first, because it could otherwise still send the processes.
    let mut closed = confirm_gone(cluster, record)?;
    let (job, restarts) = (record.job, record.restarts() + 1);
    if !can_answer(cluster, to) {
        let mut arrived = JobRecord { home: to, ..closed.clone() };
        arrived.note(Event::Moved);
        closed.checkpoints = confirm_gone(cluster, &arrived)?.checkpoints;
    } else if let Some(later) =
        cluster.call(to, &AbandonArrival { job, restarts }, ACTION_TIME).ok()?
    {
        merge::take(cluster, vec![later]);
        return None;
    }
    // It may have been killed meanwhile.
    cluster.job(job).filter(|now| now == record)?;
    closed.note(Event::MoveClosed).then_some(())?;
    merge::take(cluster, vec![closed.clone()]);
    cluster.broadcast(UpdateJobs { records: vec![closed] });
    Some(())
}

/// Whether a node's daemon works, and no earlier machine in its slot may be running its jobs.
fn can_answer(cluster: &Cluster, slot: u32) -> bool {
    cluster.is_up(slot)
        && !vitals::has_failed(cluster, slot)
        && !cluster.state().membership.changes_hands(slot)
}

/// Fails unless no node can still be running a lost job.
pub(crate) fn require_stopped(cluster: &Arc<Cluster>, lost: &JobRecord) -> Result<(), ApiError> {
    if lost.checkpoints.fenced_run == Some(lost.restarts()) {
        return Ok(());
    }
    let (job, config) = (lost.job, &cluster.node.config);
    for (slot, restarts) in [lost.home].into_iter().chain(lost.moving_to).zip(lost.restarts()..) {
        if config.node(slot).is_none() && cluster.home_down_for(slot).is_some() {
            continue;
        }
        let name = config.name(slot);
        let unknown = |error: CallError| {
            let why = format!("{name} may still be running it: {error}");
            ApiError::new(Code::Refused, "", why).fix(format!(
                "bring {name} back or, if it is off for good, remove it from the cluster"
            ))
        };
        if !can_answer(cluster, slot) {
            return Err(unknown(CallError::Down));
        }
        let known = cluster.call(slot, &GetJob { job }, QUERY_TIME).map_err(unknown)?.record;
        let contradicts = |it: &JobRecord| {
            it.restarts() > lost.restarts() || it.home == slot && !it.state().is_over()
        };
        if let Some(known) = known.filter(contradicts) {
            merge::take(cluster, vec![known]);
            let why = format!("it has continued on {name}");
            let fix = format!("see `clusterctl job show {job}`");
            return Err(ApiError::new(Code::Refused, "", why).fix(fix));
        }
        cluster.call(slot, &ForgetJob { job, restarts }, ACTION_TIME).map_err(unknown)?;
    }
    Ok(())
}
