//! Runs the health checks of this home's services.

use super::{runs, Supervision};
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::service::Service;
use crate::host::tasks;
use crate::init::proto::InitRequest;
use crate::job::lifecycle::start;
use crate::job::lifecycle::status::status_code;
use crate::job::{stdio, Jobs};
use crate::rpc::QUERY_TIME;
use anyhow::{ensure, Context, Result};
use holon_api::request::RunSpec;
use holon_api::service::{Health, HealthCheck};
use nix::fcntl::{fcntl, FcntlArg, OFlag};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::sync::mpsc::channel;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A run that has worked for this long ends a series of failures.
const STABLE_TIME: Duration = Duration::from_secs(60);
/// The pause between checks until the first has passed.
const STARTING_PAUSE: Duration = Duration::from_millis(500);
/// How often the output of a check is read, how much at a time, and how much of its end is kept.
const READ_TIME: Duration = Duration::from_millis(100);
const READ_LEN_MAX: u64 = 1 << 20;
const OUTPUT_LEN_MAX: usize = 1024;
/// How long a failed check waits for the job's log.
const LOG_TIME: Duration = Duration::from_millis(250);

/// By [`key`], the histories of the runs on this home.
pub(super) type Watches = Mutex<HashMap<(u32, u32, u32), Watch>>;

/// The history of one run's checks.
pub(super) struct Watch {
    since: Instant,
    checked: Instant,
    misses: u32,
}

impl Watch {
    pub(super) fn new() -> Self {
        Self { since: Instant::now(), checked: Instant::now(), misses: 0 }
    }

    /// Counts a check, and returns the health after it and the number of failures in a row.
    pub(super) fn count(&mut self, before: Health, passed: bool, grace: Duration) -> (Health, u32) {
        self.checked = Instant::now();
        let after = match before {
            _ if passed => Health::Healthy,
            Health::Starting if self.since.elapsed() < grace => Health::Starting,
            _ => Health::Failing,
        };
        self.misses = if after == Health::Failing { self.misses + 1 } else { 0 };
        (after, self.misses)
    }
}

/// Identifies one execution of a service's command.
fn key(record: &JobRecord) -> (u32, u32, u32) {
    (record.job, record.restarts(), record.main_pid())
}

fn is_watched(record: &JobRecord) -> bool {
    record.state() == JobState::Running
        && record.moving_to.is_none()
        && !record.is_in_maintenance()
        && record.service.as_ref().is_some_and(|it| !it.is_stopping)
}

fn scaled(jobs: &Jobs, ms: u64) -> Duration {
    jobs.node.time(Duration::from_millis(ms))
}

/// Starts the checks that are due. Called every second.
pub(super) fn tick(services: &Arc<Supervision>) {
    let jobs = &services.jobs;
    let is_ours = |it: &&JobRecord| it.home == jobs.node.own() && is_watched(it);
    let ours: Vec<_> = jobs.cluster.state().jobs.all().filter(is_ours).cloned().collect();
    services.watches.lock().retain(|run, _| ours.iter().any(|it| key(it) == *run));
    for record in &ours {
        let (job, Some(service)) = (record.job, &record.service) else { continue };
        let health = service.health_in(record.state());
        let pause = |check: &HealthCheck| match health {
            Health::Starting => jobs.node.time(STARTING_PAUSE),
            _ => scaled(jobs, check.every_ms),
        };
        let mut watches = services.watches.lock();
        let watch = watches.entry(key(record)).or_insert_with(Watch::new);
        let is_stable = matches!(health, Health::Healthy | Health::Unchecked)
            && watch.since.elapsed() >= jobs.node.time(STABLE_TIME);
        let due = service.settings.health.clone();
        let due = due.filter(|it| watch.checked.elapsed() >= pause(it));
        let is_free = jobs.checks.is_free(job);
        let due = due.filter(|_| jobs.checks.reserve(job));
        drop(watches);
        if is_stable && is_free && service.failures > 0 {
            jobs.cluster.change_job(job, |it| it.change_service(Service::forget_failures));
        }
        let Some(check) = due else { continue };
        let (worker, record) = (services.clone(), record.clone());
        let work = move || {
            examine(&worker, &record, &check);
            worker.jobs.checks.release(job);
        };
        if !tasks::spawn(work) {
            jobs.checks.release(job);
        }
    }
}

/// The service's health so far, unless a check that began with `record` has become irrelevant.
fn current_health(jobs: &Jobs, record: &JobRecord, check: &HealthCheck) -> Option<Health> {
    let is_paused = jobs.checks.is_paused(record.job);
    let state = jobs.cluster.state();
    let now = state.jobs.get(record.job).filter(|it| key(it) == key(record))?;
    let service = now.service.as_ref().filter(|it| it.settings.health.as_ref() == Some(check))?;
    (is_watched(now) && !is_paused).then_some(service.health)
}

/// Runs one check and acts on its result.
fn examine(services: &Supervision, record: &JobRecord, check: &HealthCheck) {
    let (jobs, job, mut output) = (&services.jobs, record.job, Vec::new());
    let result = execute(jobs, record, check, &mut output);
    let Some(before) = current_health(jobs, record, check) else { return };
    let count = |it: &mut Watch| it.count(before, result.is_ok(), scaled(jobs, check.grace_ms));
    let counted = services.watches.lock().get_mut(&key(record)).map(count);
    let Some((after, misses)) = counted else { return };
    if after != before {
        jobs.cluster.change_job(job, |it| it.change_service(|it| it.health = after));
        log::info!("job {job} is {}", after.name());
    }
    let Some(error) = result.err().filter(|_| misses > 0) else { return };
    let why = format!("its health check failed: {error:#}");
    let text = format!("holon: job {job}: {why}\n{}", String::from_utf8_lossy(&output));
    write_log(jobs, record, text);
    if misses >= check.failures {
        runs::fail(jobs, record, why);
    }
}

/// Appends to the job's log, which only its user may read. A disk that is full or hangs must not
/// hold up the next check or the restart.
fn write_log(jobs: &Jobs, record: &JobRecord, text: String) {
    let (job, account, (writing, written)) = (record.job, record.account.clone(), channel::<()>());
    tasks::spawn(move || {
        if let Ok(mut log) = stdio::log(job, &account, true) {
            let _ = writeln!(log, "{}", text.trim_end());
        }
        drop(writing);
    });
    // The text should precede the output of the next run.
    let _ = written.recv_timeout(jobs.node.time(LOG_TIME));
}

fn execute(
    jobs: &Jobs,
    record: &JobRecord,
    check: &HealthCheck,
    output: &mut Vec<u8>,
) -> Result<()> {
    let job = record.job;
    let init = jobs.inits.get(job).filter(|it| it.instance.restarts == record.restarts());
    let (init, spec) = init.zip(record.spec.as_deref()).context("the job has no init")?;
    let mut spec = RunSpec { argv: check.argv.clone(), ..spec.clone() };
    start::set_env(jobs, &mut spec, record);
    let (null, (reader, writer)) = (File::open("/dev/null")?, std::io::pipe()?);
    fcntl(&reader, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    // The check may open /dev/stderr.
    std::os::unix::fs::fchown(&writer, Some(record.account.uid), None)?;
    let streams = [null.as_raw_fd(), writer.as_raw_fd(), writer.as_raw_fd()];
    let pid = start::spawn(jobs, &init, &spec, &record.command_account(), &streams)?;
    let (limit, mut status) = (Instant::now() + scaled(jobs, check.timeout_ms), None);
    while status.is_none()
        && Instant::now() < limit
        && current_health(jobs, record, check).is_some()
    {
        status = jobs.checks.wait(job, pid, jobs.node.time(READ_TIME));
        // This ends with `EAGAIN` when the pipe is empty.
        let _ = (&reader).take(READ_LEN_MAX).read_to_end(output);
        output.drain(..output.len().saturating_sub(OUTPUT_LEN_MAX));
    }
    let kill = InitRequest::Signal { pid: -pid.cast_signed(), signal: libc::SIGKILL };
    if init.call(&kill, &[], jobs.node.time(QUERY_TIME)).is_ok() {
        jobs.checks.wait(job, pid, jobs.node.time(QUERY_TIME));
    }
    let code = status_code(status.context("it timed out")?);
    ensure!(code == 0, "exit status {code}");
    Ok(())
}
