//! Decides whether new settings stay. The record has all that this needs, so whichever node is the
//! service's home does it, and no client takes part.

use super::settings::amend;
use crate::cluster::record::JobRecord;
use crate::cluster::service::Service;
use crate::host::tasks;
use crate::job::Jobs;
use std::sync::Arc;
use std::time::Duration;

/// Settings without a health check work if the command runs for this long.
const UNCHECKED_TIME: Duration = Duration::from_secs(2);

fn is_passing(record: &JobRecord) -> bool {
    record.works()
        && record.moving_to.is_none()
        && record.service.as_ref().is_some_and(|it| it.history.is_untried)
}

/// Ends the trials of this home's services that work.
pub(super) fn tick(jobs: &Arc<Jobs>) {
    let is_ours = |it: &&JobRecord| it.home == jobs.node.own() && is_passing(it);
    let passing: Vec<_> = jobs.cluster.state().jobs.all().filter(is_ours).cloned().collect();
    for record in passing {
        let jobs = jobs.clone();
        tasks::spawn(move || {
            if record.service.as_ref().is_some_and(|it| it.settings.health.is_none()) {
                std::thread::sleep(jobs.node.time(UNCHECKED_TIME));
            }
            pass(&jobs, &record);
        });
    }
}

/// Keeps the settings in `seen`, if the same command still works with them.
pub(super) fn pass(jobs: &Jobs, seen: &JobRecord) {
    let key = |it: &JobRecord| {
        (it.restarts(), it.main_pid(), it.service.as_ref().map(|it| it.history.version))
    };
    if let Some(now) =
        jobs.cluster.job(seen.job).filter(|it| key(it) == key(seen) && is_passing(it))
    {
        let keep = |it: &mut Service| (it.history.is_untried, it.history.fallback) = (false, None);
        amend(jobs, &now, |it| it.change_service(keep));
    }
}
