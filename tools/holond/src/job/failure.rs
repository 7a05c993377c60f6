//! What happens to jobs when a node fails or this node loses the quorum.
//!
//! When a home fails, the processes of its jobs on this node are killed at once, and
//! [`crate::cluster::takeover`] decides later whether to restart them. A node that is cut off from
//! a possible majority fences its own restartable jobs ([`fence_own`]) before that majority can
//! restart them.

use super::{end, start};
use crate::cluster::peers::FENCE_TIME;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::requests::UpdateJobs;
use crate::cluster::takeover;
use crate::host::{cgroup, systemd, tasks};
use crate::node::Node;
use holon_api::request::Restart;
use holon_api::time::now_rfc3339;
use holon_api::{ApiError, Code};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long the module's word about a lost body may come after the surrogate's end.
const WORD_TIME: Duration = Duration::from_secs(1);
const WORD_PAUSE: Duration = Duration::from_millis(20);

/// Ends runs of jobs here: all at once, then each is waited for.
pub(crate) fn end_all(node: &Arc<Node>, runs: &[(u32, u32)]) {
    for (job, upto) in runs {
        end::kill_all(&cgroup::instances_of(*job, *upto));
    }
    std::thread::scope(|scope| {
        for (job, upto) in runs {
            scope.spawn(|| end::forget_logged(node, *job, *upto));
        }
    });
}

/// Without a quorum the others may start our restartable jobs again: ends them here first, unless
/// the others are too few for that too.
pub(crate) fn fence_own(node: &Arc<Node>) {
    if !node.others_may_decide(None) {
        return;
    }
    let ours = node.state().jobs.alive_at(node.own());
    for record in ours.into_iter().filter(JobRecord::runs_again) {
        log::warn!("no quorum: stopping job {}, because other nodes may restart it", record.job);
        let node = node.clone();
        tasks::spawn(move || fence(&node, record.job, "this node lost the quorum"));
    }
}

/// Ends a restartable job of ours here, so that others may start it again.
pub(crate) fn fence(node: &Arc<Node>, job: u32, reason: &str) {
    end::over(node, job, JobState::Fenced, Some(reason.into()));
    if let Some(session) = node.sessions.of_job(job) {
        session.lose(node, reason.into());
    }
}

/// Whether a first process that ended with the status of a lost node was lost with one: the module
/// says so, soon. Otherwise the program itself has chosen this status.
pub(crate) fn was_lost(node: &Arc<Node>, job: u32, pid: u32) -> bool {
    let end = Instant::now() + node.time(WORD_TIME);
    while !node.state().lost.remove(&(job, pid)) {
        if Instant::now() > end {
            return false;
        }
        std::thread::sleep(WORD_PAUSE);
    }
    true
}

/// A first process was lost with the node that it ran on: runs it again if its job wants that.
pub(crate) fn run_again_here(node: &Arc<Node>, job: u32) -> bool {
    if node.job(job).is_none_or(|record| record.restart != Restart::Exec) {
        return false;
    }
    let Some(record) = node.state().jobs.command_starts(node.own(), job) else {
        return false;
    };
    node.broadcast(UpdateJobs { records: vec![record.clone()] });
    // A node that was merely cut off may still run it. It notices that as we do, and ends it.
    std::thread::sleep(node.time(FENCE_TIME));
    if !node.has_quorum() {
        log::warn!("no quorum: job {job} is not restarted");
        return false;
    }
    match start::respawn(node, &record) {
        Ok(()) => true,
        Err(error) => {
            log::warn!("cannot restart job {job}: {error}");
            false
        }
    }
}

/// This node is to be a job's new home.
pub(crate) fn taken_over(node: &Arc<Node>, mut record: JobRecord) -> Result<(), ApiError> {
    let job = record.job;
    let refuse =
        |why: String| ApiError::new(Code::Refused, format!("cannot restart job {job}"), why);
    if systemd::has_begun() {
        return Err(refuse("this node is shutting down".into()));
    }
    let before = match node.job(job).filter(|known| known.restarts + 1 == record.restarts) {
        Some(before) => before,
        None => return Err(refuse("this node has a record of a different run".into())),
    };
    if let Some(why) = record.account.stranger(&node.config.name(before.home), node.name()) {
        return Err(refuse(why));
    }
    if !takeover::is_gone(node, &before) {
        return Err(refuse("a majority has not confirmed that its home is down".into()));
    }
    end::forget(node, job, before.restarts).map_err(|error| refuse(format!("{error:#}")))?;
    record.taken_over = Some(now_rfc3339());
    if !node.state().jobs.merge(record.clone()) {
        return Err(refuse("this node has a newer record".into()));
    }
    if !takeover::is_accepted(node, &record) {
        let reason = "a majority did not accept its new home";
        end::over(node, job, JobState::Fenced, Some(reason.into()));
        return Err(refuse(reason.into()));
    }
    let Some(mut spec) = record.spec.as_deref().cloned() else {
        end::over(node, job, JobState::Lost, Some("its record contains no command".into()));
        return Ok(());
    };
    // The terminal and the client went down with the old home.
    spec.terminal = None;
    let result = start::start_record(node, &record, spec, None, Vec::new());
    if let Err(error) = &result {
        // A node that goes down starts nothing: another can.
        let state = if systemd::is_near() { JobState::Fenced } else { JobState::Lost };
        end::over(node, job, state, Some(error.to_string()));
    }
    result.map(drop)
}
