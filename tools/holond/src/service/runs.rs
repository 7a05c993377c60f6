//! Begins and ends the runs of a service on its home. A takeover starts the next one.

use super::settings;
use crate::cluster::agreement;
use crate::cluster::failover::takeover;
use crate::cluster::record::life::Event;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::service::waits_for;
use crate::host::{systemd, tasks};
use crate::job::checks;
use crate::job::lifecycle::refusal::cant;
use crate::job::lifecycle::run;
use crate::job::lifecycle::start::{self};
use crate::job::lifecycle::status::status_code;
use crate::job::lifecycle::{end, exec, failure, oom};
use crate::job::{stdio, Jobs};
use crate::rpc::QUERY_TIME;
use anyhow::{ensure, Context};
use holon_api::service::{Health, Policy};
use holon_api::ApiError;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long the processes of a failed run may take to exit, while its clients wait.
const FAILED_EXIT_TIME: Duration = Duration::from_secs(2);
const POLL_TIME: Duration = Duration::from_millis(100);

/// Prepares the start of a job's command in new namespaces. Returns `false` if it has fenced the
/// job instead, because that is a service which is stopped or has to wait for another one.
pub(crate) fn begin_run(jobs: &Arc<Jobs>, record: &JobRecord) -> Result<bool, ApiError> {
    // It usually gets the same PID as that of the last run on this node.
    jobs.cluster.state().jobs.forget_exits(record.job);
    let Some(service) = &record.service else { return Ok(true) };
    if service.is_stopping {
        return Err(cant("it has been stopped"));
    }
    if record.restarts() == 0 && !takeover::is_accepted(&jobs.cluster, record) {
        return Err(cant("no majority of the nodes has stored it").fix("see `clusterctl status`"));
    }
    let wait = waits_for(&jobs.cluster.state(), record).map(|it| format!("it waits for {it}"));
    if let Some(reason) = wait.or_else(|| record.is_stopped().then(|| "it is stopped".into())) {
        failure::fence(jobs, record.job, &reason);
        return Ok(false);
    }
    jobs.cluster.state().jobs.change_own(jobs.node.own(), record.job, |it| {
        it.change_service(|it| {
            (it.health, it.link_problem) = (Health::Starting, None);
            (it.stays, it.needs_restart) = (false, false);
        });
    });
    Ok(true)
}

/// Whether a thread of the home is ending the run in this record.
pub(super) fn is_ending(record: &JobRecord) -> bool {
    let run = record.service.as_ref().and_then(|it| it.ending_run);
    record.state() == JobState::Starting && run == Some(record.restarts())
}

/// The caller has to [`finish`] the run.
pub(super) fn mark_ending(record: &mut JobRecord) {
    let run = record.restarts();
    if record.note(Event::Stopping { status: None }) {
        record.change_service(|it| it.ending_run = Some(run));
    }
}

/// Takes the right to end a run, unless it has changed since it was `seen`, and applies `change`.
fn claim_end(jobs: &Jobs, seen: &JobRecord, change: impl FnOnce(&mut JobRecord)) -> bool {
    let mut is_claimed = false;
    jobs.cluster.change_job(seen.job, |it| {
        let is_same = (it.restarts(), it.state(), it.main_pid())
            == (seen.restarts(), seen.state(), seen.main_pid());
        is_claimed = is_same && it.moving_to.is_none() && !is_ending(it);
        if is_claimed {
            mark_ending(it);
            change(it);
        }
    });
    is_claimed
}

/// How long a service that works may take to exit.
pub(super) fn stop_time(jobs: &Jobs, record: &JobRecord) -> Duration {
    let ms = record.service.as_ref().map_or(0, |it| it.settings.stop_timeout_ms);
    jobs.node.time(Duration::from_millis(ms))
}

/// Ends the processes of a run within `limit`, waits for the back-off, and then ends the job or
/// fences it for its restart.
pub(super) fn finish(jobs: &Arc<Jobs>, run: &JobRecord, reason: &str, limit: Duration) {
    let (job, began) = (run.job, Instant::now());
    log::info!("job {job}: ending run {}: {reason}", run.restarts());
    // The run can be fenced and taken over during the waits, even by this node.
    let current = || {
        jobs.cluster.job(job).filter(|it| it.restarts() == run.restarts() && is_ending(it))?.service
    };
    // If this fails, the processes are killed with their cgroup at the end.
    let send = |signal| drop(current().map(|_| end::signal(jobs, job, signal)));
    send(libc::SIGTERM);
    if current().is_some() {
        exec::hang_up(jobs, job);
    }
    send(libc::SIGCONT);
    let has_processes = || jobs.inits.get(job).is_some_and(|init| !init.is_empty());
    while current().is_some() && has_processes() && began.elapsed() < limit {
        std::thread::sleep(POLL_TIME);
    }
    send(libc::SIGKILL);
    let is_rolled_back = current().is_some() && settings::roll_back(jobs, job);
    let is_drained = || jobs.cluster.state().cordons.is_drained(jobs.node.own());
    while current().is_some_and(|it| began.elapsed() < it.back_off()) && !is_drained() {
        std::thread::sleep(POLL_TIME);
    }
    let may_repeat = current().is_some_and(|it| it.may_repeat(run.restarts())) && !is_drained();
    if may_repeat && is_on_its_own(jobs, job) {
        match repeat_command(jobs, run) {
            Ok(()) => return,
            Err(error) => log::info!("job {job}: cannot repeat its command: {error:#}"),
        }
    }
    match current() {
        Some(service) if service.is_stopping => {
            let status = status_code(libc::SIGTERM);
            end::handle(jobs, (job, run.restarts()), Event::Terminated { status }, None);
        }
        Some(_) if is_rolled_back => {
            failure::fence(jobs, job, &format!("{reason}; its update was rolled back"));
        }
        Some(_) => failure::fence(jobs, job, reason),
        None => {}
    }
}

/// Like [`finish`], in the background, for a run that a user has ended.
pub(super) fn finish_later(jobs: &Arc<Jobs>, run: JobRecord, reason: &'static str) -> bool {
    let jobs = jobs.clone();
    tasks::spawn(move || finish(&jobs, &run, reason, stop_time(&jobs, &run)))
}

/// Whether a job still has its init here, and thus the lease, but could not be granted another run.
fn is_on_its_own(jobs: &Jobs, job: u32) -> bool {
    let cluster = &jobs.cluster;
    jobs.inits.get(job).is_some() && (!cluster.has_quorum() || agreement::sync(cluster).is_err())
}

/// Starts the command again within its run. That needs no agreement, because the grant, the volumes
/// and the fence belong to the init.
fn repeat_command(jobs: &Arc<Jobs>, run: &JobRecord) -> anyhow::Result<()> {
    let job = run.job;
    let init = jobs.inits.get(job).filter(|it| it.instance.restarts == run.restarts());
    let (init, mut spec) = init.zip(run.spec.clone()).context("its init has ended")?;
    let limit = Instant::now() + jobs.node.time(QUERY_TIME);
    while !init.is_empty() {
        ensure!(Instant::now() < limit, "its processes have not exited");
        std::thread::sleep(POLL_TIME);
    }
    let streams = stdio::detached(job, &run.account, true)?.command;
    let mut resumed = None;
    jobs.cluster.change_job(job, |it| resumed = cancel_end(it, run).then(|| it.clone()));
    let record = resumed.context("it has been updated or stopped")?;
    log::info!("job {job}: there is no quorum; repeating its command in run {}", run.restarts());
    start::set_env(jobs, &mut spec, &record);
    let streams: Vec<_> = streams.iter().map(AsRawFd::as_raw_fd).collect();
    match start::spawn(jobs, &init, &spec, &record.command_account(), &streams) {
        Ok(pid) => drop(start::note_started(jobs, job, pid)),
        Err(error) => fail(jobs, &record, error.to_string()),
    }
    Ok(())
}

/// Turns the end of a run into a start, unless the service has been updated or stopped meanwhile.
pub(super) fn cancel_end(record: &mut JobRecord, run: &JobRecord) -> bool {
    let is_wanted = is_ending(record)
        && (record.restarts(), &record.spec, &record.account)
            == (run.restarts(), &run.spec, &run.account)
        && record.service.as_ref().is_some_and(|it| !it.is_stopping && it.mode.is_active());
    if is_wanted {
        record.change_service(|it| (it.ending_run, it.health) = (None, Health::Starting));
    }
    is_wanted
}

/// Goes on with a stop or with the end of a run that the previous daemon has begun. Returns whether
/// that takes care of the run.
pub(crate) fn resume_end(jobs: &Arc<Jobs>, record: &JobRecord) -> bool {
    if is_ending(record) {
        return finish_later(jobs, record.clone(), "holond restarted while the run was ending");
    }
    if record.service.as_ref().is_some_and(|it| it.is_stopping) {
        let (jobs, run) = (jobs.clone(), record.clone());
        tasks::spawn(move || enforce_stop(&jobs, &run));
    }
    lacks_command(record)
}

/// Whether a run continues without its command, as it does only for maintenance.
pub(super) fn lacks_command(record: &JobRecord) -> bool {
    record.is_service() && record.state() == JobState::Running && record.main_pid() == 0
}

/// Kills a stopped service whose command does not exit in time.
pub(super) fn enforce_stop(jobs: &Jobs, run: &JobRecord) {
    let (news, limit) = (jobs.cluster.state().jobs.watch(), Instant::now() + stop_time(jobs, run));
    while jobs.cluster.job(run.job).is_some_and(|it| it.awaits_exit(run.main_pid())) {
        if news.recv_deadline(limit).is_err() {
            if let Err(error) = end::signal(jobs, run.job, libc::SIGKILL) {
                log::warn!("cannot kill job {}: {error:#}", run.job);
            }
            return;
        }
    }
}

/// Counts a failure of the run that was `seen`, and ends it in the background. Nothing ends a
/// run during maintenance.
pub(crate) fn fail(jobs: &Arc<Jobs>, seen: &JobRecord, why: String) {
    if seen.state() == JobState::Running && seen.is_in_maintenance() {
        return;
    }
    let (has_started, note) =
        (seen.state() == JobState::Running, format!("on {}: {why}", jobs.node.name()));
    let count = |it: &mut JobRecord| {
        it.change_service(|it| it.note_failure(seen.home, has_started, note));
        if has_started {
            it.change_service(|it| it.repeatable_run = Some(seen.restarts()));
        }
    };
    if claim_end(jobs, seen, count) {
        let (jobs, run) = (jobs.clone(), seen.clone());
        tasks::spawn(move || finish(&jobs, &run, &why, jobs.node.time(FAILED_EXIT_TIME)));
    }
}

/// Handles the exit of a service's command with the status `code`.
pub(crate) fn on_exit(jobs: &Arc<Jobs>, record: &JobRecord, pid: u32, code: i32) {
    let Some(service) = record.service.as_ref().filter(|_| record.awaits_exit(pid)) else { return };
    if record.is_in_maintenance() {
        return on_exit_in_maintenance(jobs, record, code);
    }
    let is_on_trial = service.history.fallback.is_some() && service.health != Health::Healthy;
    let may_end = service.settings.policy == Policy::OnFailure && !is_on_trial;
    // Servers also exit with status 0 at the `SIGTERM` of a shutdown.
    let is_done = code == 0 && may_end && !systemd::shutdown_is_near();
    let has_forked = code == 0 && !service.is_stopping && has_leftovers(jobs, record.job);
    let why = describe_exit(record, code, has_forked);
    if !is_done && !service.is_stopping {
        let was_killed = code == status_code(libc::SIGKILL);
        let cause = was_killed.then(|| oom::collect(jobs, record.job)).flatten();
        return fail(jobs, record, cause.unwrap_or(why));
    }
    let note = |it: &mut JobRecord| {
        it.note(Event::Stopping { status: Some(code) });
        it.change_service(|it| it.is_stopping = true);
        if has_forked {
            let why = format!("on {}: {why}", jobs.node.name());
            it.change_service(|it| it.note_failure(record.home, true, why));
        }
    };
    if claim_end(jobs, record, note) {
        finish(jobs, record, &why, stop_time(jobs, record));
    }
}

/// Keeps the run for `job exec`, unless the maintenance has ended since the record was `seen`.
fn on_exit_in_maintenance(jobs: &Arc<Jobs>, seen: &JobRecord, code: i32) {
    let (job, pid) = (seen.job, seen.main_pid());
    log::info!("job {job}: its command exited with status {code} during maintenance");
    let now = jobs.cluster.change_job(job, |it| {
        if it.restarts() == seen.restarts() && it.is_in_maintenance() {
            it.note(Event::ExitedInMaintenance { pid });
        }
    });
    if let Some(now) = now.filter(|it| it.restarts() == seen.restarts() && !it.is_in_maintenance())
    {
        on_exit(jobs, &now, pid, code);
    }
}

/// Whether a job has processes, although its init runs no command, check or `job exec`.
fn has_leftovers(jobs: &Arc<Jobs>, job: u32) -> bool {
    let Some(init) = jobs.inits.get(job) else { return false };
    let _checks = checks::pause(&jobs.checks, job);
    // The init reports that it is empty before it replies to a later request.
    run::commands(jobs, &init).is_ok_and(|it| it.running.is_empty()) && !init.is_empty()
}

/// Names the likely mistake, if there is one. Other users can read this, so it quotes no argument.
pub(super) fn describe_exit(record: &JobRecord, code: i32, has_forked: bool) -> String {
    let is_in_home = |word: &str| ["/home/", "/root/", "~/"].iter().any(|it| word.starts_with(it));
    let mut words = record.command.split(|c: char| c.is_whitespace() || "'\"=".contains(c));
    let hint = if has_forked {
        " and left processes behind; a service must stay in the foreground, so turn off the \
         server's option to daemonize"
    } else if (1..128).contains(&code) && words.any(is_in_home) {
        "; it names a home directory, which a service sees only if that is on NFS"
    } else {
        ""
    };
    format!("its command exited with status {code}{hint}")
}

/// Stops a restartable job so that another node restarts it. A service gets up to `limit` to exit.
pub(crate) fn hand_back(jobs: &Arc<Jobs>, job: u32, reason: &str, limit: Duration) {
    let running =
        jobs.cluster.job(job).filter(|it| it.is_service() && it.state() == JobState::Running);
    let skip_back_off = |it: &mut JobRecord| it.change_service(|it| it.failures = 0);
    match running.filter(|it| claim_end(jobs, it, skip_back_off)) {
        Some(run) => finish(jobs, &run, reason, limit.min(stop_time(jobs, &run))),
        None => failure::fence(jobs, job, reason),
    }
}
