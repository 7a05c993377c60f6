//! Restarts a job's command at its home, after a process or its memory was lost with another
//! node. If the home itself fails, [`crate::cluster::failover::takeover`] restarts the job instead.

use super::run::{is_pending, is_same_run, is_wanted, may_run_elsewhere};
use super::status::{status_code, STOP_SIGNALS};
use super::{end, failure, start};
use crate::cluster::failover::lease::FENCE_TIME;
use crate::cluster::record::JobRecord;
use crate::cluster::requests::UpdateJobs;
use crate::host::tasks;
use crate::job::address::recovery;
use crate::job::requests::SignalJob;
use crate::job::Jobs;
use crate::rpc::QUERY_TIME;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;

const POLL_TIME: Duration = Duration::from_millis(200);

/// The result of [`attempt`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The job is not to be restarted, and its record is unchanged.
    Declined,
    /// The job has been restarted, or has been ended or fenced in the meantime.
    Handled,
    /// The restart has failed or was cancelled, and has left the job in the state `Starting`.
    Failed,
}

/// Records a signal for all processes of a job. One of [`STOP_SIGNALS`] prevents its restart.
pub(crate) fn note_signal(jobs: &Jobs, job: u32, signal: i32) {
    if let Some(init) = jobs.inits.get(job).filter(|_| STOP_SIGNALS.contains(&signal)) {
        init.stop_requested.store(true, Ordering::Release);
    }
}

/// Handles a client's signal for a command that is not running. An interrupt or a hangup cancels
/// the restart that the client is waiting for.
pub(crate) fn signal_without_command(jobs: &Jobs, job: u32, signal: i32) {
    note_signal(jobs, job, if signal == libc::SIGHUP { libc::SIGTERM } else { signal });
}

/// Restarts a job that has lost its command, `pid`, or another process.
pub(crate) fn attempt(jobs: &Arc<Jobs>, job: u32, pid: u32) -> Outcome {
    if !is_wanted(jobs, job) {
        return Outcome::Declined;
    }
    let starting = {
        let mut state = jobs.cluster.state();
        let is_final = state.jobs.get(job).is_none_or(JobRecord::has_exited_for_good);
        (!is_final).then(|| state.jobs.run_is_replaced(jobs.node.own(), job, pid)).flatten()
    };
    let Some(record) = starting else { return Outcome::Declined };
    if record.disk_node().is_some() {
        // A displaced job has no files here to start a program from, so it needs new namespaces.
        failure::fence(jobs, job, "its command lost memory with another node");
        return Outcome::Handled;
    }
    jobs.cluster.broadcast(UpdateJobs { records: vec![record.clone()] });
    if !prepare(jobs, &record) {
        return if is_same_run(jobs, &record) { Outcome::Failed } else { Outcome::Handled };
    }
    if !record.checkpoints.is_unused() {
        // Its files have to be rolled back too, which a takeover does.
        failure::fence(jobs, job, "a part of it was lost with another node");
        return Outcome::Handled;
    }
    match start::respawn(jobs, &record) {
        Ok(()) => Outcome::Handled,
        Err(error) => {
            log::warn!("cannot restart job {job}: {error}");
            Outcome::Failed
        }
    }
}

/// Takes a job of this home with periodic checkpoints back to the last of them, in the background.
pub(super) fn roll_back(jobs: &Arc<Jobs>, record: &JobRecord) {
    let (jobs, job, main_pid) = (jobs.clone(), record.job, record.main_pid());
    tasks::spawn(move || match attempt(&jobs, job, main_pid) {
        Outcome::Failed if is_wanted(&jobs, job) => {
            failure::fence(&jobs, job, "there is no quorum")
        }
        Outcome::Failed => end::killed(&jobs, job),
        Outcome::Declined | Outcome::Handled => {}
    });
}

/// Whether a job whose command has ended with the wait status `status` should run again for the
/// sake of other processes that it has lost.
pub(super) fn has_work_to_repeat(record: &JobRecord, status: i32) -> bool {
    record.has_work_to_repeat() && (record.checkpoints.every_ms.is_some() || !is_interrupt(status))
}

/// Whether a user has ended a command, as with Ctrl-C. A shell exits with 128+n if its child has
/// died of signal n. `SIGKILL` does not count, because `timeout` passes that of a lost child on.
fn is_interrupt(status: i32) -> bool {
    let signals = [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM];
    signals.map(status_code).contains(&status_code(status))
}

/// Repeats the rollbacks that a start or a move has prevented.
pub(super) fn roll_back_overdue(jobs: &Arc<Jobs>) {
    let ours = jobs.cluster.state().jobs.alive_at(jobs.node.own());
    for record in ours.iter().filter(|it| it.awaits_rollback() && it.moving_to.is_none()) {
        roll_back(jobs, record);
    }
}

/// Whether a run that has survived its command, and is empty now, needs [`roll_back`] instead of an
/// end.
pub(super) fn needs_rollback(jobs: &Jobs, record: &JobRecord) -> bool {
    record.survives_command() && record.awaits_rollback() && is_wanted(jobs, record.job)
}

/// Waits until the old run is over everywhere, and returns whether the command may start.
fn prepare(jobs: &Jobs, record: &JobRecord) -> bool {
    if !end_old_run(jobs, record) {
        return false;
    }
    // A node that is only cut off may still run the command. Give it time to notice and kill it.
    if record.addresses.is_empty() {
        std::thread::sleep(jobs.node.time(FENCE_TIME));
    } else if !recovery::claim_for_restart(jobs, record) {
        return false;
    }
    if !jobs.cluster.has_quorum() {
        log::warn!("no quorum: job {} is not restarted", record.job);
        return false;
    }
    is_pending(jobs, record)
}

/// Kills the processes that have survived the command, so that they do not run beside their
/// successors, and waits until no node has any. Returns `false` if the restart is cancelled first.
///
/// The wait has no time limit, because a connected node whose daemon does not reply is not fenced
/// and may still run them.
fn end_old_run(jobs: &Jobs, record: &JobRecord) -> bool {
    let job = record.job;
    let is_empty_here = || jobs.inits.get(job).is_none_or(|init| init.is_empty());
    let mut is_logged = false;
    while !is_empty_here() || may_run_elsewhere(jobs, job) {
        if !is_pending(jobs, record) {
            return false;
        }
        if !std::mem::replace(&mut is_logged, true) {
            log::info!("the restart of job {job} waits for all nodes to end its old processes");
        }
        // The signal can miss a process that is moving, so it is repeated, also after an error. It
        // is sent directly on this node, because a request would count as a `job kill`.
        let _ = end::signal(jobs, job, libc::SIGKILL);
        let peers: Vec<u32> = jobs.cluster.state().up.iter().copied().collect();
        jobs.cluster.call_each(&peers, &SignalJob { job, signal: libc::SIGKILL }, QUERY_TIME);
        std::thread::sleep(jobs.node.time(POLL_TIME));
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::files::Location;
    use crate::cluster::record::tests::record;
    use crate::cluster::record::JobState;
    use holon_api::request::Restart;

    const PID: u32 = 17;

    fn jobs_with(change: impl FnOnce(&mut JobRecord)) -> Arc<Jobs> {
        let jobs = crate::daemon::tests::daemon().jobs.clone();
        let mut record = record(3, 0);
        (record.restart, record.forge().state, record.forge().main_pid) =
            (Restart::Exec, JobState::Running, PID);
        change(&mut record);
        jobs.cluster.state().jobs.merge(record);
        jobs
    }

    fn state(jobs: &Jobs) -> JobState {
        jobs.cluster.job(3).expect("known").state()
    }

    #[test]
    fn an_ordinary_job_is_not_restarted() {
        let jobs = jobs_with(|record| record.restart = Restart::Never);
        assert_eq!((attempt(&jobs, 3, PID), state(&jobs)), (Outcome::Declined, JobState::Running));
    }

    #[test]
    fn a_second_report_of_an_exit_leaves_the_next_run_alone() {
        for next in [JobState::Starting, JobState::Running] {
            let jobs = jobs_with(|record| {
                (record.forge().state, record.forge().main_pid) = (next, PID + 1)
            });
            assert_eq!(attempt(&jobs, 3, PID), Outcome::Declined);
            end::main_ended(&jobs, 3, PID, 0);
            assert_eq!(state(&jobs), next);
        }
    }

    #[test]
    fn a_job_whose_home_is_moving_is_not_restarted() {
        let jobs = jobs_with(|record| record.moving_to = Some(1));
        assert_eq!((attempt(&jobs, 3, PID), state(&jobs)), (Outcome::Declined, JobState::Running));
    }

    #[test]
    fn a_restart_does_not_continue_after_a_takeover() {
        let jobs = jobs_with(|record| {
            (record.forge().state, record.forge().restarts) = (JobState::Starting, 1)
        });
        let current = jobs.cluster.job(3).expect("known");
        assert!(is_pending(&jobs, &current));
        assert!(!is_pending(&jobs, &current.clone().in_run(0)));
        assert!(!is_pending(&jobs, &JobRecord { home: 1, ..current }));
    }

    #[test]
    fn a_partial_loss_restarts_a_finishing_job_only_if_it_survives_its_command() {
        for (run, next) in [(None, JobState::Finishing), (Some(0), JobState::Fenced)] {
            let jobs = jobs_with(|record| {
                (record.forge().state, record.files) =
                    (JobState::Finishing, Location::Displaced(1));
                record.checkpoints.surviving_run = run;
            });
            attempt(&jobs, 3, PID);
            assert_eq!(state(&jobs), next);
        }
    }

    #[test]
    fn a_loss_does_not_restart_a_command_that_its_user_has_ended() {
        let exit = |code| libc::W_EXITCODE(code, 0);
        assert!([libc::SIGINT, exit(130), exit(143)].into_iter().all(is_interrupt));
        assert!(![exit(0), exit(2), exit(137), libc::SIGKILL].into_iter().any(is_interrupt));
    }

    #[test]
    fn a_displaced_job_is_fenced_for_a_takeover() {
        let jobs = jobs_with(|record| record.files = Location::Displaced(1));
        assert_eq!((attempt(&jobs, 3, PID), state(&jobs)), (Outcome::Handled, JobState::Fenced));
    }
}
