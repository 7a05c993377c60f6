//! Removes the copies and listings that are not needed, and lists the installation ahead of time.

use super::{store, transfer};
use crate::cluster::record::{JobRecord, JobState};
use crate::host::time::age;
use crate::job_files::JobFiles;
use std::sync::Arc;
use std::time::Duration;

/// How long a job has to run before the nodes list their installations in advance of a drain.
const LONG_TIME: Duration = Duration::from_secs(60);

/// The periodic work. It may block for long.
pub(crate) fn tick(it: &Arc<JobFiles>) {
    it.software.catalog.sweep();
    transfer::sweep(it);
    // A node that has just started, or is cut off, may have missed that it holds a checkpoint.
    if it.cluster.is_synced() {
        store::sweep(it, it.node.time(store::GRACE_TIME));
    }
    let may_leave = |job: &JobRecord| {
        // A job in the foreground stays, but what a login or a command leaves behind does not.
        let is_attended = job.state() == JobState::Running && !job.has_log && !job.is_login;
        let runs = !job.state().is_over() && !is_attended && !job.account.is_tenant;
        runs && age(&job.started) > it.node.time(LONG_TIME)
    };
    let is_wanted = it.node.device.is_some() && it.cluster.state().jobs.all().any(may_leave);
    if let Some(Err(error)) = is_wanted.then(|| it.software.catalog.installation()) {
        log::debug!("{error:#}");
    }
}
