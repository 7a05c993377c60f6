//! Establishes that a run is over where the vote on its home does not prove that: after an
//! interrupted move of the home, and for a lost job, which may never have been fenced.

use super::record::{JobRecord, JobState};
use super::requests::{AbandonArrival, ForgetJob, GetJob, UpdateJobs};
use super::takeover::confirm_gone;
use super::{merge, Cluster};
use crate::rpc::{CallError, ACTION_TIME, QUERY_TIME};
use holon_api::{ApiError, Code};
use std::sync::Arc;

/// Exceeds the number of changes that the target of a move can have made to the record unnoticed.
const REVISION_LEAD: u32 = 1 << 16;

/// Turns a job whose move to the slot `to` was interrupted into an ordinary fenced one, if neither
/// node can be running it.
pub(crate) fn close_move(cluster: &Arc<Cluster>, record: &JobRecord, to: u32) -> Option<()> {
    // The old home comes first, because it could otherwise still send the processes.
    let mut closed = confirm_gone(cluster, record)?;
    let (job, restarts) = (record.job, record.restarts + 1);
    if !can_answer(cluster, to) {
        let arrived = JobRecord { home: to, restarts, ..closed.clone() };
        closed.checkpoints = confirm_gone(cluster, &arrived)?.checkpoints;
    } else if let Some(later) =
        cluster.call(to, &AbandonArrival { job, restarts }, ACTION_TIME).ok()?
    {
        merge::take(cluster, vec![later]);
        return None;
    }
    // It may have been killed meanwhile.
    cluster.job(job).filter(|now| now == record)?;
    closed.cancel_move();
    // The target may have stored a record of this run, which has to be superseded.
    (closed.restarts, closed.state) = (restarts, JobState::Fenced);
    closed.revision = closed.revision.saturating_add(REVISION_LEAD);
    merge::take(cluster, vec![closed.clone()]);
    cluster.broadcast(UpdateJobs { records: vec![closed] });
    Some(())
}

/// Whether a node is up, and no earlier machine in its slot may be running its jobs.
fn can_answer(cluster: &Cluster, slot: u32) -> bool {
    cluster.all_up().contains(&slot) && !cluster.state().membership.changes_hands(slot)
}

/// Fails unless no node can still be running a lost job.
pub(crate) fn require_stopped(cluster: &Arc<Cluster>, lost: &JobRecord) -> Result<(), ApiError> {
    if lost.checkpoints.fenced_run == Some(lost.restarts) {
        return Ok(());
    }
    let (job, config) = (lost.job, &cluster.node.config);
    for (slot, restarts) in [lost.home].into_iter().chain(lost.moving_to).zip(lost.restarts..) {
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
        let contradicts =
            |it: &JobRecord| it.restarts > lost.restarts || it.home == slot && !it.state.is_over();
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
