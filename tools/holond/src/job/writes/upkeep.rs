//! Keeps the recordings in step with the jobs of this home.

use super::fanotify::Group;
use super::{originals, Scope};
use crate::cluster::record::{JobRecord, JobState};
use crate::job::stdio::fd_store;
use crate::job::Jobs;
use std::sync::Arc;

/// Continues the recordings of an earlier daemon, and begins those that it has not made.
pub(crate) fn adopt(jobs: &Jobs) {
    jobs.writes.load(fd_store::take_watch().map(Group::from_fd));
    let ours = jobs.cluster.state().jobs.alive_at(jobs.node.own());
    for record in ours {
        let init =
            jobs.inits.get(record.job).filter(|it| it.instance.restarts == record.restarts());
        let scope = match record.uses_home_disk() {
            true => Scope::Disk,
            false => Scope::Originals(originals(&record)),
        };
        init.inspect(|init| jobs.writes.resume(&record, init.instance, init.pid, &scope));
    }
}

/// Whether a job can still run, be restored, or have a copy written back.
pub(super) fn needs_history(record: &JobRecord) -> bool {
    match record.state() {
        JobState::Ended => record.has_copies(),
        JobState::Lost => record.has_copies() || !record.checkpoints.is_unused(),
        JobState::Starting | JobState::Running | JobState::Finishing | JobState::Fenced => true,
    }
}

/// Called once a second while there are jobs. It may block.
pub(crate) fn tick(jobs: &Arc<Jobs>) {
    jobs.writes.tidy(|job, started| {
        let record = jobs.cluster.job(job).filter(|it| it.started == started);
        record.as_ref().is_some_and(needs_history)
    });
}
