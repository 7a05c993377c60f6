//! Ends a job: its command exits, then its last process on any node, and then its namespaces are
//! removed on all nodes.

pub(crate) mod durable;
mod report;

use super::restart::{self, Outcome};
use super::run::{self, may_run_elsewhere};
use super::status::{is_kill, status_code};
use super::{exec, failure, fence, loss, lost_memory, oom};
use crate::cluster::failover::takeover;
use crate::cluster::record::life::{Effect, Effects, Event, CURRENT_RUN, KILLED};
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::requests::{ForgetJob, UpdateJobs};
use crate::cluster::table::store;
use crate::host::cgroup::{self, Instance};
use crate::host::tasks;
use crate::job::address::recovery;
use crate::job::init_handle::{InitEvent, InitHandle};
use crate::job::logs::held;
use crate::job::{absent, inits, lent, Jobs};
use crate::rpc::{ACTION_TIME, QUERY_TIME};
use holon_api::ProcessId;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Handles an event from a job's init on this node.
pub(crate) fn on_init_event(jobs: &Arc<Jobs>, init: &InitHandle, news: InitEvent) {
    let job = init.instance.job;
    match news {
        InitEvent::Exited(pid, status) => {
            let pid = pid.unsigned_abs();
            exec::exited(jobs, ProcessId { job, pid }, status);
            jobs.checks.exited(job, pid, status);
            let mut state = jobs.cluster.state();
            // A restored command has the same PID as the one that it replaces, as has a service's.
            let first_run = state.jobs.get(job).and_then(|record| match record.is_service() {
                true => Some(record.restarts()),
                false => record.checkpoints.restored.map(|it| it.run),
            });
            let is_replaced = first_run.is_some_and(|run| init.instance.restarts < run);
            if is_replaced || !state.jobs.command_ended(jobs.node.own(), job, pid, status) {
                return;
            }
            inits::note_exit(init.instance, pid, status);
            // The task also exits here when the process has moved to the job's new home. The end of
            // the move handles the noted exit if it has not, and reads it under the same lock.
            if state.jobs.get(job).is_some_and(|record| record.moving_to.is_none()) {
                drop(state);
                // This may wait for other nodes to report their losses, so use another thread.
                let jobs = jobs.clone();
                tasks::spawn(move || main_ended(&jobs, job, pid, status));
            }
        }
        InitEvent::Signalled(received) => crate::job::mirror::signals::forward(jobs, job, received),
        InitEvent::Stopped(signal) => {
            jobs.sessions.of_job(job).iter().for_each(|session| session.note_stop(jobs, signal));
        }
        InitEvent::Count => {
            if init.is_empty() {
                loss::orphans::review(jobs, job);
            }
            let is_finishing = |r: JobRecord| r.state() == JobState::Finishing;
            if jobs.cluster.job(job).is_some_and(is_finishing) {
                let jobs = jobs.clone();
                tasks::spawn(move || finish_if_empty(&jobs, job));
            }
        }
        InitEvent::Gone => init_gone(jobs, init),
    }
}

/// Handles the exit of a job's first process. One exit can be reported twice, by a restarted daemon
/// or by the end of a failed move of the home, and only one of the calls then has an effect.
pub(crate) fn main_ended(jobs: &Arc<Jobs>, job: u32, pid: u32, status: i32) {
    let noticed = Instant::now();
    let doubt = loss::collect(jobs, job);
    absent::collect(jobs, job);
    let Some(record) = jobs.cluster.job(job) else { return };
    let lost = is_kill(status) && record.has_lost(pid);
    let code = if lost { holon_api::EXIT_NODE_LOST } else { status_code(status) };
    if record.is_service() {
        return jobs.supervisor().on_exit(&record, pid, code);
    }
    let is_victim = lost
        || restart::has_work_to_repeat(&record, status)
        || lost_memory::needs_restart(jobs, ProcessId { job, pid }, status);
    let restart = if is_victim { restart::attempt(jobs, job, pid) } else { Outcome::Declined };
    if restart == Outcome::Handled {
        return;
    }
    if lost {
        recovery::reset_clients(jobs, job, noticed);
    }
    let out_of_memory = (code == KILLED).then(|| oom::collect(jobs, job));
    let survives = restart == Outcome::Declined && has_survivors(jobs, job);
    // A power cut during this sync still leads to a restore. Other processes must not run on while
    // the record lacks the exit, because a checkpoint would lack it too.
    let is_last_chance = |it: &JobRecord| {
        it.awaits_exit(pid) && !it.checkpoints.is_unused() && !it.checkpoints.hold_output
    };
    let record = jobs.cluster.job(job).filter(is_last_chance);
    if let Some(record) = record.filter(|_| !survives && !has_processes(jobs, job)) {
        durable::sync(jobs, &record);
    }
    let event = match restart {
        Outcome::Failed => Event::RestartFailed { status: code },
        Outcome::Declined | Outcome::Handled => Event::Exited { pid, status: code, survives },
    };
    if !handle(jobs, (job, CURRENT_RUN), event, None) {
        return;
    }
    if let Some(session) = jobs.sessions.of_job(job) {
        // Its client is to learn of the write-back, unless that has to wait for other processes.
        if jobs.cluster.job(job).is_some_and(|it| it.has_copies()) && !has_processes(jobs, job) {
            finish_if_empty(jobs, job);
        }
        session.finish(jobs, code, out_of_memory.flatten().or(doubt));
    }
    finish_if_empty(jobs, job);
}

/// Whether a job whose command has exited has other processes that a takeover should restore. A job
/// in the foreground has none, because its client is about to report its end.
fn has_survivors(jobs: &Jobs, job: u32) -> bool {
    jobs.cluster.job(job).is_some_and(|it| it.has_log && !it.checkpoints.is_unused())
        && run::is_wanted(jobs, job)
        && has_processes(jobs, job)
}

fn has_processes(jobs: &Jobs, job: u32) -> bool {
    // The init reports that it is empty after the exit, but before it replies to a later request.
    jobs.inits.get(job).is_some_and(|init| run::commands(jobs, &init).is_ok() && !init.is_empty())
}

/// Ends a job of this home whose command has exited, if it has no process left on any node.
pub(crate) fn finish_if_empty(jobs: &Arc<Jobs>, job: u32) {
    let ours = |r: &JobRecord| {
        r.home == jobs.node.own() && r.state() == JobState::Finishing && r.moving_to.is_none()
    };
    if !jobs.cluster.job(job).as_ref().is_some_and(ours) || !report::confirm(jobs, job, None) {
        return;
    }
    let Some(record) = jobs.cluster.job(job).filter(ours) else { return };
    let init = jobs.inits.get(job);
    // Processes that the fence has killed have not finished.
    let is_unfinished =
        || init.as_ref().is_some_and(|init| !init.is_empty()) || fence::is_revoked(jobs, job);
    if record.runs_again() && is_unfinished() || jobs.address_holds.contains(job) {
        return;
    }
    let is_empty = || {
        if init.as_ref().is_some_and(|init| !init.is_empty()) {
            return false;
        }
        oom::report(jobs, job);
        // A node that does not reply is asked again at the next tick.
        loss::report(jobs, job) && !may_run_elsewhere(jobs, job)
    };
    if !init.as_ref().map_or_else(is_empty, |init| init.admission.close_if(is_empty)) {
        return;
    }
    // A node that still has the job has reported the exits of its orphans by now.
    loss::orphans::lose(jobs, job, |_| true);
    absent::collect(jobs, job);
    if let Some(now) = jobs.cluster.job(job).filter(|it| restart::needs_rollback(jobs, it)) {
        return restart::roll_back(jobs, &now);
    }
    if !is_durable(jobs, &record) {
        return;
    }
    if held::release_rest(jobs, job)
        && lent::commit_results(jobs, job)
        && commit_end(jobs, &record)
        // `job wait` must not return before the results are in place.
        && jobs.deliver_results.get().is_none_or(|deliver| deliver(job))
    {
        handle(jobs, (job, record.restarts()), Event::Finished, None);
    }
}

/// Syncs the files of the empty run `seen`. If that has ever failed, the job is lost, which keeps
/// its checkpoint and its copies.
fn is_durable(jobs: &Arc<Jobs>, seen: &JobRecord) -> bool {
    if seen.checkpoints.emptied_run != Some(seen.restarts()) && seen.committed_exit().is_none() {
        durable::sync(jobs, seen);
    }
    let is_same =
        |now: &JobRecord| (now.restarts(), now.state()) == (seen.restarts(), seen.state());
    let Some(now) = jobs.cluster.job(seen.job).filter(is_same) else { return false };
    let Some(why) = now.sync_error() else { return true };
    let reason = Some(format!("its files cannot be synced: {why}"));
    handle(jobs, (seen.job, seen.restarts()), Event::Failed, reason);
    false
}

/// Records that the finishing run `seen` has no processes, and returns whether its job may end.
///
/// A rollback also empties a run, so the record decides which of the two has come first. If the run
/// has survived its command, a majority must know of its end before anybody sees the results,
/// because a takeover would otherwise run the job to a second end.
fn commit_end(jobs: &Jobs, seen: &JobRecord) -> bool {
    let (job, run) = (seen.job, Some(seen.restarts()));
    let (has_survived, has_quorum) =
        (seen.checkpoints.surviving_run == run, jobs.cluster.has_quorum());
    if has_survived && !has_quorum && jobs.cluster.others_may_decide(None) {
        return false;
    }
    let emptied = {
        let mut state = jobs.cluster.state();
        let is_same = |now: &JobRecord| {
            (now.restarts(), now.state(), now.moving_to)
                == (seen.restarts(), JobState::Finishing, None)
        };
        match state.jobs.get(job).cloned().filter(is_same) {
            Some(now) if now.checkpoints.emptied_run != run => {
                state.jobs.change_own(jobs.node.own(), job, |it| it.checkpoints.emptied_run = run)
            }
            now => now,
        }
    };
    let needs_majority = has_survived && has_quorum;
    emptied.is_some_and(|it| !needs_majority || takeover::is_accepted(&jobs.cluster, &it))
}

/// Passes an event of a run of this home to its state machine, replicates the record, and performs
/// the effects. `reason` goes into the event log. Returns `false` if the event is refused.
pub(crate) fn handle(
    jobs: &Arc<Jobs>,
    (job, run): (u32, u32),
    event: Event,
    reason: Option<String>,
) -> bool {
    let mut state = jobs.cluster.state();
    let Some((record, effects)) = state.jobs.apply(jobs.node.own(), (job, run), event) else {
        return false;
    };
    // While the table is locked, no other node can see the record.
    let (at_once, later) =
        effects.split_at(effects.iter().take_while(|it| **it == Effect::Kill).count());
    perform(jobs, &record, at_once, None);
    drop(state);
    jobs.cluster.broadcast(UpdateJobs { records: vec![record.clone()] });
    perform(jobs, &record, later, reason);
    true
}

fn perform(jobs: &Arc<Jobs>, record: &JobRecord, effects: Effects, mut reason: Option<String>) {
    let (job, restarts) = (record.job, record.restarts());
    for effect in effects {
        match effect {
            Effect::Kill => kill_all(&cgroup::instances_of(job, restarts)),
            Effect::RollBack => restart::roll_back(jobs, record),
            Effect::Store => store::write(&jobs.cluster),
            Effect::CleanUp | Effect::CleanUpEarlier => {
                held::release_stopped(jobs, record);
                forget_logged(jobs, job, restarts);
                let spared = u32::from(*effect == Effect::CleanUpEarlier);
                if let Some(restarts) = restarts.checked_sub(spared) {
                    jobs.cluster.broadcast(ForgetJob { job, restarts });
                }
            }
            Effect::Confirm => _ = report::confirm(jobs, job, reason.take()),
            Effect::Report => report::note_event(jobs, record, reason.take()),
        }
    }
}

/// Kills and cleans up the runs of a job up to `upto` on this node; later runs are left alone. No
/// init of the job can be created meanwhile.
pub(crate) fn forget(jobs: &Arc<Jobs>, job: u32, upto: u32) -> anyhow::Result<()> {
    forget_if(jobs, job, upto, |_| true)
}

/// Like [`forget`], but refuses if `upto` is a live run of this home, which only the home ends. A
/// node that has lost the claim to a run would otherwise end the winner's, unnoticed by its record.
pub(crate) fn forget_for_peer(jobs: &Arc<Jobs>, job: u32, upto: u32) -> anyhow::Result<()> {
    let is_live = |it: JobRecord| {
        (it.home, it.restarts()) == (jobs.node.own(), upto) && !it.state().is_over()
    };
    let mut is_spared = false;
    forget_if(jobs, job, upto, |_| {
        is_spared = jobs.cluster.job(job).is_some_and(is_live);
        !is_spared
    })?;
    anyhow::ensure!(!is_spared, "it is running on {}, which is its home", jobs.node.name());
    Ok(())
}

/// Removes the init that was created for an abandoned move of a job's home. Another thread may
/// already have replaced it with one of the current run, which has a lower number and must stay.
pub(crate) fn forget_abandoned(jobs: &Arc<Jobs>, init: &InitHandle) {
    let is_current = |slot: &inits::Slot| slot.get().is_some_and(|it| it.pid == init.pid);
    if let Err(error) = forget_if(jobs, init.instance.job, init.instance.restarts, is_current) {
        log::warn!("{error:#}");
    }
}

fn forget_if(
    jobs: &Arc<Jobs>,
    job: u32,
    upto: u32,
    applies: impl FnOnce(&inits::Slot) -> bool,
) -> anyhow::Result<()> {
    jobs.inits.with(job, |slot| {
        if !applies(slot) {
            return Ok(());
        }
        let is_old = slot.get().is_some_and(|init| init.instance.restarts <= upto);
        if is_old {
            slot.set(None);
            exec::job_killed(jobs, job);
        }
        // systemd removes the cgroup of an init that has exited, but not its files.
        let mut old = inits::present();
        old.retain(|instance| instance.job == job && instance.restarts <= upto);
        let is_free = slot.get().is_none();
        if is_free {
            jobs.restartables.drop_job(job);
            loss::forget(jobs, job);
        }
        if !is_old && old.is_empty() {
            return Ok(());
        }
        let unregister = || {
            if let Some(device) = jobs.node.device.as_ref().filter(|_| is_free) {
                // This fails with `ENOENT` if the module has already seen the init exit.
                let _ = device.job_del(job);
            }
        };
        if jobs.cluster.job(job).is_some_and(|it| it.is_service()) {
            kill_all(&old);
            // Processes that wait for a hung disk must not keep the address from the next run.
            if !old.iter().all(|it| cgroup::wait_empty(*it, jobs.node.time(QUERY_TIME))) {
                unregister();
            }
        }
        let is_empty = clear_away(&old, jobs.node.time(ACTION_TIME));
        unregister();
        anyhow::ensure!(
            is_empty,
            "processes of job {job} on {} were killed but have not exited",
            jobs.node.name()
        );
        Ok(())
    })
}

/// Kills instances without waiting for them.
pub(crate) fn kill_all(instances: &[Instance]) {
    for instance in instances {
        // This fails with `ENOENT` if the instance has already ended.
        let _ = cgroup::kill(*instance);
    }
}

/// Kills instances and removes their files. Returns whether their processes exited in time.
pub(crate) fn clear_away(instances: &[Instance], time: Duration) -> bool {
    kill_all(instances);
    let end = Instant::now() + time;
    let left = |end: Instant| end.saturating_duration_since(Instant::now());
    let is_empty = instances.iter().all(|instance| cgroup::wait_empty(*instance, left(end)));
    instances.iter().copied().for_each(inits::forget_files);
    is_empty
}

/// Like [`forget`], but logs an error instead of returning it.
pub(crate) fn forget_logged(jobs: &Arc<Jobs>, job: u32, upto: u32) {
    if let Err(error) = forget(jobs, job, upto) {
        log::warn!("{error:#}");
    }
}

/// Handles the death of an init, which was killed either with its job or from outside.
fn init_gone(jobs: &Arc<Jobs>, init: &InitHandle) {
    let (job, pid, upto) = (init.instance.job, init.pid, init.instance.restarts);
    let jobs = jobs.clone();
    tasks::spawn(move || {
        let was_current = jobs.inits.with(job, |slot| {
            let is_it = slot.get().is_some_and(|init| init.pid == pid);
            if is_it {
                slot.set(None);
                exec::job_killed(&jobs, job);
            }
            is_it
        });
        if !was_current {
            return;
        }
        forget_logged(&jobs, job, upto);
        let Some(record) = jobs.cluster.job(job) else { return };
        if record.home != jobs.node.own() || record.state().is_over() {
            return;
        }
        if record.is_service() && record.restarts() != upto {
            // Its next run has begun here during the cleanup.
            return;
        }
        if (record.runs_again() || record.is_unconfirmed()) && fence::is_revoked(&jobs, job) {
            return failure::fence(&jobs, job, fence::REASON);
        }
        if record.is_service() {
            return failure::fence(&jobs, job, "its init was killed");
        }
        // End the job first, because a client may be slow to read the remaining output.
        let event = Event::Terminated { status: KILLED };
        handle(&jobs, (job, CURRENT_RUN), event, Some("its init was killed".into()));
        if let Some(session) = jobs.sessions.of_job(job) {
            session.finish(
                &jobs,
                KILLED,
                Some("the job's init was killed, and all of its processes with it".into()),
            );
        }
    });
}

/// Signals a job's processes on this node, and returns whether there were any.
pub(crate) fn signal(jobs: &Jobs, job: u32, signal: i32) -> anyhow::Result<bool> {
    use crate::init::proto::{InitReply, InitRequest};
    let Some(init) = jobs.inits.get(job) else {
        return Ok(false);
    };
    // It continues with its group. Until then, it would write to other files than the rest.
    if signal == libc::SIGCONT && jobs.cluster.job(job).is_some_and(|it| it.is_held()) {
        return Ok(true);
    }
    match init.call(&InitRequest::Signal { pid: -1, signal }, &[], jobs.node.time(QUERY_TIME))? {
        InitReply::Failed { errno: libc::ESRCH, .. } => Ok(false),
        InitReply::Failed { errno, .. } => {
            anyhow::bail!("{}", nix::errno::Errno::from_raw(errno).desc())
        }
        _ => Ok(true),
    }
}

/// Marks a killed job that has no processes as ended, so that it is not restarted.
pub(crate) fn killed(jobs: &Arc<Jobs>, job: u32) {
    let Some(record) = jobs.cluster.job(job) else { return };
    let (event, reason) = (Event::Killed { by: jobs.node.own() }, Some("it was killed".into()));
    if record.home == jobs.node.own() && !record.state().is_over() {
        handle(jobs, (job, CURRENT_RUN), event, reason);
        // A client is still waiting if the command was about to be restarted. That of a finishing
        // job is getting the rest of its output, and then the command's own status.
        let is_waiting = record.state() != JobState::Finishing;
        if let Some(session) = jobs.sessions.of_job(job).filter(|_| is_waiting) {
            let jobs = jobs.clone();
            tasks::spawn(move || session.finish(&jobs, KILLED, None));
        }
        return;
    }
    // If it has ended during the request, its status may have been reported, and has to stay.
    let is_killed = jobs.cluster.publish_event(record, event);
    report::confirm(jobs, job, reason.filter(|_| is_killed));
}

/// The ID of the process in an event of the module.
pub(crate) fn process(job: u32, pid: i32) -> ProcessId {
    ProcessId { job, pid: pid.unsigned_abs() }
}

/// Ends inits that were created while the news of their job's end was in transit.
pub(crate) fn end_leftovers(jobs: &Arc<Jobs>) {
    for job in jobs.inits.jobs() {
        let is_over = jobs.cluster.job(job).is_none_or(|record| record.state().is_over());
        if let Some(init) = jobs.inits.get(job).filter(|_| is_over) {
            let jobs = jobs.clone();
            tasks::spawn(move || forget_logged(&jobs, job, init.instance.restarts));
        }
    }
}

pub(crate) fn finish_jobs(jobs: &Arc<Jobs>) {
    let finishing: Vec<u32> = {
        let state = jobs.cluster.state();
        let ours = state.jobs.all().filter(|r| r.home == jobs.node.own());
        ours.filter(|r| r.state() == JobState::Finishing).map(|r| r.job).collect()
    };
    for job in finishing {
        finish_if_empty(jobs, job);
    }
    report::confirm_overdue(jobs);
    restart::roll_back_overdue(jobs);
}

/// Ends the inits of other homes' jobs that have no process here.
pub(crate) fn end_idle_guests(jobs: &Arc<Jobs>) {
    for job in jobs.inits.jobs() {
        let is_home = jobs.cluster.job(job).is_some_and(|r| r.home == jobs.node.own());
        if let Some(init) = jobs.inits.get(job).filter(|init| !is_home && init.is_empty()) {
            forget_logged(jobs, job, init.instance.restarts);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_kill_leaves_the_status_alone() {
        let jobs = crate::daemon::tests::daemon().jobs.clone();
        let mut ended = crate::cluster::record::tests::record(3, 0);
        (ended.forge().state, ended.forge().status) = (JobState::Ended, Some(0));
        jobs.cluster.state().jobs.merge(ended);
        killed(&jobs, 3);
        assert_eq!(jobs.cluster.job(3).and_then(|it| it.status()), Some(0));
    }

    #[test]
    fn a_killed_job_stays_ended() {
        let jobs = crate::daemon::tests::daemon().jobs.clone();
        let fenced = crate::cluster::record::tests::record(3, 0)
            .in_state(JobState::Fenced)
            .forged(|life| life.status = Some(245));
        jobs.cluster.state().jobs.merge(fenced);
        killed(&jobs, 3);
        handle(&jobs, (3, CURRENT_RUN), Event::Failed, None);
        let record = jobs.cluster.job(3).expect("known");
        assert_eq!((record.state(), record.status()), (JobState::Ended, Some(137)));
    }
}
