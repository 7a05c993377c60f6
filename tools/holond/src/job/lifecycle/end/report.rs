//! Tells users of a job's end, once no node can restart it.

use crate::cluster::failover::ending;
use crate::cluster::record::{JobRecord, JobState};
use crate::host::time::age;
use crate::job::lifecycle::fence;
use crate::job::Jobs;
use holon_api::rows::EventRow;
use holon_api::EventKind;
use std::sync::Arc;
use std::time::Duration;

/// How long the node that has recorded an end has to confirm it, before any node does.
const CONFIRM_TIME: Duration = Duration::from_secs(15);

/// Logs the event for a job that is over.
pub(super) fn note_event(jobs: &Jobs, record: &JobRecord, reason: Option<String>) {
    let kind = match record.state() {
        JobState::Lost => EventKind::JobLost,
        JobState::Fenced => EventKind::JobFenced,
        JobState::Starting | JobState::Running | JobState::Finishing | JobState::Ended => {
            EventKind::JobEnded
        }
    };
    let cause = if record.oom_kills().is_empty() { "" } else { ", after running out of memory" };
    let status = record.status().map(|status| format!("status {status}{cause}"));
    jobs.node.note(EventRow {
        kind: kind.into(),
        job: Some(record.job),
        reason: reason.or(status),
        ..EventRow::default()
    });
}

/// Tries to confirm the end of a job or of its command. Returns whether none is left to confirm.
pub(super) fn confirm(jobs: &Arc<Jobs>, job: u32, reason: Option<String>) -> bool {
    let Some(seen) = jobs.cluster.job(job).filter(JobRecord::is_unconfirmed) else { return true };
    // The fence has killed the processes that the command has left, so the run is lost.
    if seen.state() == JobState::Finishing && fence::is_revoked(jobs, job) {
        return false;
    }
    let confirmed = ending::confirm(&jobs.cluster, job);
    if let Some(record) = confirmed.as_ref().filter(|it| it.state().is_over()) {
        note_event(jobs, record, reason);
    }
    confirmed.is_some() || jobs.cluster.job(job).is_none_or(|it| !it.is_unconfirmed())
}

/// Repeats the confirmations of jobs that are over.
pub(super) fn confirm_overdue(jobs: &Arc<Jobs>) {
    let is_overdue = |it: &&JobRecord| {
        it.state().is_over()
            && it.is_unconfirmed()
            && (it.home == jobs.node.own()
                || it.ended().is_none_or(|time| age(time) > jobs.node.time(CONFIRM_TIME)))
    };
    let due: Vec<_> = jobs.cluster.state().jobs.all().filter(is_overdue).map(|it| it.job).collect();
    for job in due {
        confirm(jobs, job, None);
    }
}
