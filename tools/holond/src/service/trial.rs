//! Decides whether new settings stay. The record has all that this needs, so whichever node is the
//! service's home does it, and no client takes part.

use super::change::{amend, apply, compare};
use super::check_claims;
use crate::cluster::record::JobRecord;
use crate::cluster::service::Service;
use crate::host::tasks;
use crate::job::lifecycle::start;
use crate::job::Jobs;
use holon_api::Code;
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
        (it.restarts, it.main_pid, it.service.as_ref().map(|it| it.history.version))
    };
    if let Some(now) =
        jobs.cluster.job(seen.job).filter(|it| key(it) == key(seen) && is_passing(it))
    {
        let keep = |it: &mut Service| (it.history.is_untried, it.history.fallback) = (false, None);
        amend(jobs, &now, |it| it.change_service(keep));
    }
}

/// Returns to the last settings that have worked, if those on trial have failed, and says whether
/// it has. The caller is ending the run. The claim of the next one stores the change.
pub(super) fn roll_back(jobs: &Jobs, job: u32) -> bool {
    let Some(seen) = jobs.cluster.job(job).filter(|it| it.home == jobs.node.own()) else {
        return false;
    };
    let service = seen.live_service().filter(|it| it.failures > 0 && !it.is_stopping);
    let Some(fallback) = service.and_then(|it| it.history.fallback.as_deref()) else {
        return false;
    };
    let mut old = start::record(jobs, job, &fallback.spec, &fallback.account);
    (old.started, old.home) = (seen.started.clone(), seen.home);
    // Another job may have taken an address or a volume that the update has given up.
    let is_same = (&old.addresses, old.volumes(), old.account.uid)
        == (&seen.addresses, seen.volumes(), seen.account.uid);
    if let Some(Err(error)) = (!is_same).then(|| check_claims(jobs, &old)) {
        log::warn!("job {job}: cannot roll its update back: {}", error.why);
        // If only the log was unavailable, the next failure causes another attempt.
        if error.code != Code::Failure {
            amend(jobs, &seen, |it| it.change_service(|it| it.history.fallback = None));
        }
        return false;
    }
    let updated = compare(&seen, &old).unwrap_or_default();
    let undo = |record: &mut JobRecord| {
        apply(record, old, &updated);
        record.change_service(|it| {
            let why = it.last_failure.clone().unwrap_or_default();
            it.history.undone = Some((fallback.version + 1..it.history.version, why));
            (it.history.is_untried, it.history.fallback) = (false, None);
        });
    };
    amend(jobs, &seen, undo).is_some()
}
