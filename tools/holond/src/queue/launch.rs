//! Starts a job that the planner has chosen, on the node that it has chosen.

use super::spool::Submission;
use super::tickets::{Phase, Reach, Ticket};
use super::{archive, Queue};
use crate::cluster::record::queued::Queued;
use crate::cluster::{agreement, condition};
use crate::home_move::automatic;
use crate::host::{rights, systemd, users};
use crate::job::lifecycle::start;
use crate::job::requests::Prepare;
use crate::rpc::QUERY_TIME;
use anyhow::{bail, ensure, Context, Result};
use holon_api::queue::{Wait, WaitReason};
use holon_api::request::Restart;
use holon_api::rows::EventRow;
use holon_api::{ApiError, Code, EventKind};
use std::ffi::OsString;
use std::fs;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The pause after a refusal. That after a failure doubles from the first to the second.
const RETRY_TIME: Duration = Duration::from_secs(2);
const RETRY_TIME_MAX: Duration = Duration::from_secs(300);
/// For this long after the daemon's start, a missing directory may not be mounted yet.
const MOUNT_TIME: Duration = Duration::from_secs(300);

/// Starts a job whose ticket is in the phase `Launching`.
pub(super) fn run(queue: &Arc<Queue>, ticket: &Ticket, node: u32) {
    let (job, is_away) = (ticket.job, node != queue.node.own());
    let submission = match prepare(queue, job) {
        Ok(submission) => submission,
        Err(why) => {
            return call_off(queue, ticket, WaitReason::Refused.because(format!("{why:#}")))
        }
    };
    let started = start(queue, submission, Some(node).filter(|_| is_away), ticket.reach);
    if started == Ok(false) {
        queue.spool.unmark(job).unwrap_or_else(|it| log::warn!("job {job}: {it}"));
        return call_off(queue, ticket, WaitReason::Cordoned.into());
    }
    note_result(queue, ticket, &started);
    if started.is_ok() && is_away && ticket.reach == Reach::Placed {
        queue.tickets().line(ticket.uid).experience.placed(job, queue.now_ms());
    }
    if started.is_ok() && is_away && ticket.reach == Reach::Whole {
        enter(queue, job, Phase::Moving);
        if let Err(why) = automatic::hand_over(&queue.cluster, job, node) {
            log::info!("job {job} stays here: {why}");
        }
    }
    enter(queue, job, Phase::Sent(Instant::now()));
}

fn enter(queue: &Queue, job: u32, phase: Phase) {
    if let Some(started) = queue.tickets().started.get_mut(&job) {
        started.phase = phase;
    }
    queue.launched.notify_all();
    queue.planner.ring();
    queue.archiver.ring();
}

/// Lets a job wait on, because nothing of it was started.
pub(super) fn call_off(queue: &Queue, ticket: &Ticket, wait: Wait) {
    let mut tickets = queue.tickets();
    tickets.put_back(ticket.job, queue.now_ms());
    let line = tickets.line(ticket.uid);
    (line.wait, line.rests_until) = (Some(wait), Some(Instant::now() + RETRY_TIME));
    queue.launched.notify_all();
}

/// Checks all that may be different later, and then marks the job as started.
fn prepare(queue: &Queue, job: u32) -> Result<Submission> {
    let (cluster, path) = (&queue.cluster, || queue.spool.path(job, false));
    let it = queue.spool.read(job).with_context(|| format!("cannot read {}", path().display()))?;
    let Submission { account, spec, .. } = &it;
    ensure!(!systemd::shutdown_has_begun(), "it is shutting down");
    if let Some(directory) = condition::full_directory(cluster) {
        bail!("the disk with {} is full", directory.display());
    }
    ensure!(account.is_of(account.uid), "the user {} is unknown", account.name);
    let has_right = !it.was_member || users::is_member(&account.name);
    ensure!(has_right, "{} is no longer in the group {}", account.name, users::GROUP);
    if spec.restart == Restart::Exec {
        ensure!(!cluster.others_may_decide(None), "a restartable job needs a quorum");
        // The home of a restartable job must have applied all announcements of new voters.
        if cluster.has_quorum() {
            agreement::sync(cluster).map_err(|error| anyhow::anyhow!(error.why))?;
        }
    }
    if queue.epoch.elapsed() < MOUNT_TIME {
        let cwd = OsString::from(spec.cwd.clone());
        let is_missing =
            || Ok(fs::metadata(&cwd).is_err_and(|it| it.kind() == ErrorKind::NotFound));
        ensure!(!rights::as_user(account, is_missing)?, "the job's directory is missing");
    }
    start::admit(&queue.jobs, spec.clone(), account).map_err(|it| anyhow::anyhow!(it.why))?;
    let marked = queue.spool.mark_started(job);
    marked.with_context(|| format!("cannot rename {}", path().display())).map(|()| it)
}

/// Returns false if the node has been cordoned meanwhile.
fn start(queue: &Queue, it: Submission, node: Option<u32>, reach: Reach) -> Result<bool, ApiError> {
    let (job, own) = (it.job, queue.node.own());
    let queued = Queued { on: own, submitted: it.submitted.clone(), not_started: None };
    let place = || node.filter(|_| reach == Reach::Placed).map_or((), |to| aim(queue, job, to));
    let result =
        start::start_queued(&queue.jobs, (job, queued), it.spec.clone(), &it.account, &place);
    if result != Ok(false) {
        queue.cluster.state().jobs.release(job);
    }
    let Err(error) = &result else { return result };
    // An early failure has left no record.
    if !queue.cluster.job(job).is_some_and(|record| record.was_submitted(own, &it.submitted)) {
        let record = archive::unstarted(queue, &it, error.code.status().into(), error.to_string());
        queue.jobs.history.add(&[record]).unwrap_or_else(|it| log::warn!("job {job}: {it}"));
    }
    let reason = Some(format!("status {}, because it could not be started", error.code.status()));
    let kind = EventKind::JobEnded.into();
    queue.node.note(EventRow { kind, job: Some(job), reason, ..EventRow::default() });
    result
}

/// Has the module place the command of a job. If that fails, the command starts at home.
fn aim(queue: &Queue, job: u32, to: u32) {
    let Some(device) = &queue.node.device else { return };
    let prepared =
        queue.cluster.call(to, &Prepare { job }, QUERY_TIME).map_err(|it| it.to_string());
    if let Err(why) = prepared.and_then(|()| device.start_set(job, to).map_err(|it| it.to_string()))
    {
        log::info!("job {job} cannot start on {}: {why}", queue.node.config.name(to));
    }
}

/// A fault of the home must not use up a whole sweep within seconds. A command that cannot be
/// executed is the job's own fault.
fn note_result(queue: &Queue, ticket: &Ticket, result: &Result<bool, ApiError>) {
    let mut tickets = queue.tickets();
    let line = tickets.line(ticket.uid);
    match result {
        Err(error) if !matches!(error.code, Code::RunNotFound | Code::RunNotExecutable) => {
            let pause = RETRY_TIME.saturating_mul(2_u32.saturating_pow(line.failures));
            line.failures += 1;
            line.rests_until = Some(Instant::now() + pause.min(RETRY_TIME_MAX));
            let advice = format!("see `clusterctl job show {}`", ticket.job);
            line.wait = Some(WaitReason::Failures.because(advice));
        }
        _ => line.failures = 0,
    }
}
