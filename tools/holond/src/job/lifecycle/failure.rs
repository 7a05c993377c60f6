//! What happens to jobs when a node fails or this node loses the quorum.
//!
//! When a home fails, the processes of its jobs on this node are killed at once, and
//! [`crate::cluster::failover::takeover`] decides later whether to restart them. A node that is cut
//!   off from a possible majority fences its own restartable jobs ([`fence_own`]) before that
//!   majority can restart them.

use super::{end, start};
use crate::cluster::condition;
use crate::cluster::failover::evidence;
use crate::cluster::failover::takeover::{self, Unclaimed};
use crate::cluster::listener::Superseded;
use crate::cluster::record::files::Location;
use crate::cluster::record::life::{Event, CURRENT_RUN};
use crate::cluster::record::JobRecord;
use crate::cluster::requests::ResumeJob;
use crate::host::time::now_rfc3339;
use crate::host::{cgroup, systemd, tasks};
use crate::job::stdio::session::SessionOutput;
use crate::job::Jobs;
use holon_api::rows::EventRow;
use holon_api::{ApiError, Code, EventKind};
use std::sync::Arc;

/// Kills runs of jobs on this node all at once, and then waits for each.
fn end_all(jobs: &Arc<Jobs>, runs: &[(u32, u32)]) {
    for (job, upto) in runs {
        end::kill_all(&cgroup::instances_of(*job, *upto));
    }
    std::thread::scope(|scope| {
        for (job, upto) in runs {
            scope.spawn(|| end::forget_logged(jobs, *job, *upto));
        }
    });
}

/// Kills this home's restartable jobs, and those that are moving here, if the unreachable nodes
/// could form a quorum and restart them.
pub(crate) fn fence_own(jobs: &Arc<Jobs>) {
    super::fence::review(jobs);
    if !jobs.cluster.others_may_decide(None) {
        return;
    }
    let ours = jobs.cluster.state().jobs.alive_at(jobs.node.own());
    let unaccepted = jobs.unaccepted().clone();
    for record in ours.into_iter().filter(|it| it.runs_again() || unaccepted.contains(&it.job)) {
        log::warn!("no quorum: stopping job {}, because other nodes may restart it", record.job);
        let jobs = jobs.clone();
        tasks::spawn(move || fence(&jobs, record.job, "this node lost the quorum"));
    }
    let is_arriving = |it: &&JobRecord| it.both_fence && it.moving_to == Some(jobs.node.own());
    let arriving: Vec<_> = jobs.cluster.state().jobs.all().filter(is_arriving).cloned().collect();
    for record in arriving {
        let jobs = jobs.clone();
        tasks::spawn(move || end::forget_logged(&jobs, record.job, record.restarts() + 1));
    }
}

/// Ends a restartable job of this home, so that another node may restart it.
pub(crate) fn fence(jobs: &Arc<Jobs>, job: u32, reason: &str) {
    // The next run may begin here as soon as the record has changed.
    let session = jobs.sessions.of_job(job);
    end::handle(jobs, (job, CURRENT_RUN), Event::Fenced, Some(reason.into()));
    let has_exited = jobs.cluster.job(job).is_some_and(|it| it.has_exited_for_good());
    if let Some(session) = session.filter(|_| !has_exited) {
        session.lose(jobs, reason.into());
    }
}

fn cannot_restart(job: u32, why: &str) -> ApiError {
    ApiError::new(Code::Refused, format!("cannot restart job {job}"), why)
}

/// Checks that this node may start run number `run` of a job, and returns the record of the run
/// before it, which a majority has confirmed to be dead.
pub(crate) fn confirm_loss(jobs: &Jobs, job: u32, run: u32) -> Result<JobRecord, ApiError> {
    let refuse = |why: &str| cannot_restart(job, why);
    if systemd::shutdown_has_begun() {
        return Err(refuse("this node is shutting down"));
    }
    let before = jobs.cluster.job(job).filter(|known| known.restarts() + 1 == run);
    let before = before.ok_or_else(|| refuse("this node has a record of a different run"))?;
    if let Some(why) =
        before.account.stranger(&jobs.node.config.name(before.home), jobs.node.name())
    {
        return Err(refuse(&why));
    }
    if before.moving_to.is_some() {
        return Err(refuse("its home was moving, so it may still be running"));
    }
    evidence::confirm_gone(&jobs.cluster, &before)
        .ok_or_else(|| refuse("a majority has not confirmed that its home is down"))
}

/// Has a majority accept the record of a job's next run, whose home is this node.
pub(crate) fn claim(jobs: &Arc<Jobs>, record: &JobRecord) -> Result<(), ApiError> {
    let job = record.job;
    let refuse = |why: &str| cannot_restart(job, why);
    // An abandoned move to this node may have left an init with the number of the new run.
    end::forget(jobs, job, record.restarts()).map_err(|error| refuse(&format!("{error:#}")))?;
    takeover::claim(&jobs.cluster, record).map_err(|why| {
        if why == Unclaimed::Unaccepted {
            let cause = condition::defect(&jobs.cluster).unwrap_or_else(|| why.to_string());
            let cause = format!("on {}: {cause}", jobs.node.name());
            jobs.cluster.state().jobs.note_failed_claim(record, cause);
            end::handle(jobs, (job, record.restarts()), Event::Unclaimed, Some(why.to_string()));
        }
        refuse(&why.to_string())
    })
}

/// Makes this node the new home of a job, and restarts it.
pub(crate) fn taken_over(jobs: &Arc<Jobs>, proposed: JobRecord) -> Result<(), ApiError> {
    let job = proposed.job;
    let before = confirm_loss(jobs, job, proposed.restarts())?;
    if !before.runs_again() {
        return Err(cannot_restart(job, "its command has exited"));
    }
    if !before.checkpoints.is_unused() {
        // The coordinator has missed the job's first checkpoint, or runs an older release.
        let request = ResumeJob { job, restarts: before.restarts() };
        let reply = jobs.cluster.call(jobs.node.own(), &request, takeover::RESUME_TIME);
        return reply.map(drop).map_err(|error| cannot_restart(job, &error.to_string()));
    }
    // The coordinator may have missed an update.
    let mut record = before.next_run(jobs.node.own(), None);
    // After a failed claim, `before` has the service of the last grant, which knows nothing of it.
    let is_current = proposed.revision() == record.revision();
    if let Some(seen) = proposed.service.filter(|_| is_current) {
        record.change_service(|it| it.failed_on = seen.failed_on);
    }
    // Like any restarted job, it uses the disk of its new home.
    if record.disk_node().is_some() {
        (record.files, record.carried) = (Location::Local, Vec::new());
    }
    record.taken_over = Some(now_rfc3339());
    claim(jobs, &record)?;
    if before.is_carried_away() {
        jobs.node.note(EventRow {
            kind: EventKind::FilesReplaced.into(),
            job: Some(job),
            from: Some(jobs.node.config.name(before.home)),
            reason: Some("what it wrote since it left is lost unless that node returns".into()),
            ..EventRow::default()
        });
    }
    let Some(mut spec) = record.spec.as_deref().cloned() else {
        let reason = Some("its record contains no command".into());
        end::handle(jobs, (job, record.restarts()), Event::Failed, reason);
        return Ok(());
    };
    // The terminal and the client went down with the old home.
    spec.terminal = None;
    let result = start::start_record(jobs, &record, spec, None, Vec::new());
    match &result {
        Ok(_) => {}
        Err(error) if record.is_service() => {
            jobs.supervisor().on_failure(&record, error.to_string())
        }
        Err(error) => {
            // If the cause is this node's shutdown or lease, another one can start the job.
            let is_local = systemd::shutdown_is_near() || super::fence::is_revoked(jobs, job);
            let event = if is_local { Event::Fenced } else { Event::Failed };
            end::handle(jobs, (job, record.restarts()), event, Some(error.to_string()));
        }
    }
    result.map(drop)
}

/// Handles the loss of a peer: fences this home's jobs if the quorum is gone, and kills the local
/// processes of that peer's jobs.
pub(crate) fn on_peer_down(jobs: &Arc<Jobs>, slot: u32) {
    fence_own(jobs);
    let orphans = jobs.cluster.state().jobs.alive_at(slot);
    // If this node was to become a job's home, it has an init for the next run.
    let last_run = |r: &JobRecord| r.restarts() + u32::from(r.moving_to.is_some());
    let leftovers: Vec<(u32, u32)> = orphans.iter().map(|r| (r.job, last_run(r))).collect();
    let jobs = jobs.clone();
    tasks::spawn(move || end_all(&jobs, &leftovers));
}

/// Cleans up, in the background, after runs of a job that have ended or were replaced.
pub(crate) fn on_superseded(jobs: &Arc<Jobs>, run: Superseded) {
    let jobs = jobs.clone();
    tasks::spawn(move || {
        let has_moved = |it: JobRecord| it.home != jobs.node.own() && it.has_just_moved();
        if run.was_ours && jobs.cluster.job(run.job).is_some_and(has_moved) {
            jobs.sessions.release_terminal(&jobs, run.job, Some(SessionOutput::HomeMoved));
        }
        end::forget_logged(&jobs, run.job, run.upto);
        if let Some(session) = jobs.sessions.of_job(run.job).filter(|_| run.was_ours) {
            session.lose(&jobs, format!("restarted on {}", jobs.node.config.name(run.home)));
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;
    use crate::cluster::record::JobState;
    use crate::cluster::service::Service;

    #[test]
    fn a_node_that_cannot_store_its_claim_is_tried_last() {
        let jobs = crate::daemon::tests::daemon().jobs.clone();
        let service = Some(Box::new(Service { stays: true, ..Service::default() }));
        let restart = holon_api::request::Restart::Exec;
        let fenced = JobRecord { restart, service, ..record(3, 0) }.in_state(JobState::Fenced);
        jobs.cluster.state().jobs.merge(fenced.clone());
        claim(&jobs, &fenced.next_run(0, None)).expect_err("it has no disk");
        let after = jobs.cluster.job(3).expect("known");
        let service = after.service.clone().expect("a service");
        assert_eq!((after.state(), service.stays), (JobState::Fenced, false));
        assert_eq!(service.failed_on, [0]);
        assert!(service.last_failure.is_some_and(|it| it.contains("cannot write the job table")));
    }
}
