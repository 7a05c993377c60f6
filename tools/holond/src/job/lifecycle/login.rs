//! Starts a user's logins on this node in one job, so that they share their PIDs and IPC objects.
//!
//! The job provides only the namespaces and the cgroup. Each login is a child of its init, with
//! the environment, limits and credentials of its own caller.

use super::refusal::cant;
use super::refusal::check_not_cordoned;
use super::start::{self, Started};
use crate::cluster::record::{JobRecord, JobState};
use crate::host::users::Account;
use crate::job::stdio::session::Client;
use crate::job::Jobs;
use holon_api::request::RunSpec;
use holon_api::{ApiError, ProcessId};
use parking_lot::MutexGuard;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

/// Starts a login in its user's job, which is created if there is none or if it is just ending.
pub(crate) fn start(
    jobs: &Arc<Jobs>,
    spec: RunSpec,
    account: Account,
    client: Option<Client>,
    fds: Vec<OwnedFd>,
) -> Result<Started, ApiError> {
    if !start::is_plain_login(&spec) || fds.len() != 3 {
        return Err(cant("a login needs three standard streams, and takes no options"));
    }
    let turn = jobs.login_turns.of(account.uid);
    let mut held = turn.lock();
    let mut ending = None;
    // Another login may have replaced a job that was ending.
    while let Some(record) = shared_job(jobs, account.uid).filter(|it| Some(it.job) != ending) {
        // A login that waits for a file system must not hold up the others.
        let attempt = || join(jobs, &record, spec.clone(), &account, &fds);
        if let Some(process) = MutexGuard::unlocked(&mut held, attempt)? {
            // Nothing is relayed, and the login learns its exit status without the daemon.
            return Ok(Started::new(process, 0));
        }
        ending = Some(record.job);
    }
    start::start(jobs, spec, account, client, fds)
}

/// The job of a user's logins. If there are two, the older one is ending.
fn shared_job(jobs: &Jobs, uid: u32) -> Option<JobRecord> {
    let state = jobs.cluster.state();
    let logins = state.jobs.all().filter(|it| it.is_login && it.home == jobs.node.own());
    // A job that a drain has brought here does not see this node's files.
    let logins = logins.filter(|it| it.uses_home_disk() && it.moving_to.is_none());
    let live = logins.filter(|it| matches!(it.state(), JobState::Running | JobState::Finishing));
    live.filter(|it| it.account.uid == uid).max_by_key(|it| &it.started).cloned()
}

/// Returns `None` if the job has ended first.
fn join(
    jobs: &Jobs,
    record: &JobRecord,
    mut spec: RunSpec,
    account: &Account,
    fds: &[OwnedFd],
) -> Result<Option<ProcessId>, ApiError> {
    let job = record.job;
    let Some(init) = jobs.inits.get(job) else { return Ok(None) };
    let Some(_starting) = init.admission.begin() else { return Ok(None) };
    // Overlapping logins would keep the job alive, and the node from being drained.
    check_not_cordoned(jobs).map_err(|ApiError { why, .. }| {
        cant(format!("{why}; `clusterctl job exec {job} CMD` reaches your earlier logins"))
    })?;
    start::set_env(jobs, &mut spec, record);
    let streams: Vec<_> = fds.iter().map(AsRawFd::as_raw_fd).collect();
    jobs.note_activity();
    match start::spawn(jobs, &init, &spec, account, &streams) {
        Ok(pid) => Ok(Some(ProcessId { job, pid })),
        Err(_) if jobs.cluster.job(job).is_none_or(|now| now.state().is_over()) => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::files::Location;
    use crate::cluster::record::tests::record;

    #[test]
    fn only_the_users_live_login_job_on_this_node_is_joined() {
        let jobs = crate::daemon::tests::daemon().jobs.clone();
        let login =
            |job, home, state| JobRecord { is_login: true, ..record(job, home) }.in_state(state);
        // The previous release does not mark its logins.
        for other in [record(1, 0), login(2, 1, JobState::Running), login(3, 0, JobState::Ended)] {
            jobs.cluster.state().jobs.merge(other);
        }
        let visitor =
            JobRecord { files: Location::Displaced(1), ..login(5, 0, JobState::Finishing) };
        jobs.cluster.state().jobs.merge(visitor);
        assert_eq!(shared_job(&jobs, 0), None);
        jobs.cluster.state().jobs.merge(login(4, 0, JobState::Finishing));
        assert_eq!([0, 1000].map(|uid| shared_job(&jobs, uid).map(|it| it.job)), [Some(4), None]);
    }

    #[test]
    fn a_login_imposes_nothing_on_the_next() {
        let mut spec = RunSpec { login: true, balance: Some(true), ..RunSpec::default() };
        assert!(start::is_plain_login(&spec));
        spec.resources.cpu_percent = Some(1);
        assert!(!start::is_plain_login(&spec));
    }
}
