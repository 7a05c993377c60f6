//! What a session reads from and adds to its job's record.

use crate::cluster::record::life::{Event, CURRENT_RUN};
use crate::cluster::record::{log_path, JobState};
use crate::cluster::Cluster;
use holon_api::request::Restart;
use holon_api::rows::EventRow;
use holon_api::EventKind;
use std::io;
use std::sync::Arc;

/// Waits until the client of a job's command may learn of its exit with `status`, and returns what
/// to tell it. Returns `None` if the run has been lost instead, and the job may be restarted.
pub(crate) fn await_outcome(
    cluster: &Cluster,
    job: u32,
    status: i32,
) -> Option<(i32, Option<String>)> {
    let news = cluster.state().jobs.watch();
    while let Some(record) = cluster.job(job) {
        if record.is_unconfirmed() || record.is_delivering() {
            news.recv().ok()?;
            continue;
        }
        let is_ours = record.home == cluster.node.own() || record.has_just_moved();
        return match record.state() {
            JobState::Finishing | JobState::Ended | JobState::Lost if is_ours => {
                Some(record.outcome())
            }
            _ if record.restart == Restart::Exec => None,
            _ => Some((status, None)),
        };
    }
    Some((status, None))
}

/// Records that output of a job's terminal is missing from its log.
pub(super) fn report_unwritten(cluster: &Arc<Cluster>, job: u32, error: &io::Error) {
    let why =
        format!("cannot write {} on {}: {error}", log_path(job).display(), cluster.node.name());
    if cluster.apply((job, CURRENT_RUN), Event::LogFailed(why.clone())).is_none() {
        return;
    }
    cluster.node.note(EventRow {
        kind: EventKind::OutputDropped.into(),
        job: Some(job),
        reason: Some(why),
        ..EventRow::default()
    });
}
