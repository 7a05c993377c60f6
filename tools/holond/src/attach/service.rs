//! `clusterctl run` for a service: starts it or updates the one with its name, and waits until it
//! works.

use super::requests::StartJob;
use super::run::{home_named, not_started};
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::{agreement, siting};
use crate::host::users::Account;
use crate::job::service::change::{self, UpdateService};
use crate::job::service::{check_claims, prepare};
use crate::job::Jobs;
use crate::rpc::ACTION_TIME;
use holon_api::frame::Connection;
use holon_api::request::{Reply, RunSpec};
use holon_api::service::{Health, Setting};
use holon_api::{ApiError, Code, ProcessId};
use std::time::{Duration, Instant};

const CANNOT_START: &str = "cannot start the service";
/// The timeout of a start, which includes taking and mounting the volumes.
const START_TIME: Duration = ACTION_TIME.saturating_mul(4);
/// A service without a health check works if it has run for this long.
const SETTLE_TIME: Duration = Duration::from_secs(1);
const PROGRESS_TIME: Duration = Duration::from_secs(10);

/// Serves the request of the user `caller`.
pub(super) fn serve(
    jobs: &Jobs,
    connection: &Connection,
    spec: RunSpec,
    (caller, account): (u32, Account),
) -> Result<(), ApiError> {
    agreement::require(&jobs.cluster)?;
    let (job, since) = match existing(jobs, &spec, caller, &account)? {
        Some(job) => {
            let home = jobs.cluster.job(job).map(|it| jobs.node.config.name(it.home));
            if let Some(on) = spec.on.as_ref().filter(|_| spec.on != home) {
                let line =
                    format!("an update moves nothing; use `clusterctl job move {job} --to {on}`");
                let _ = connection.send(&Reply::Progress { line });
            }
            let updated = change::ask_update(jobs, &UpdateService { job, spec, account })?;
            let effect = if updated.needs_restart { "restarting it" } else { "no restart needed" };
            let line = match updated.keys.is_empty() {
                true => format!("job {job} is up to date"),
                false => format!("job {job}: changed {}; {effect}", updated.keys.join(", ")),
            };
            let _ = connection.send(&Reply::Progress { line });
            (job, updated.since)
        }
        None => (start(jobs, spec, account)?, (0, 0)),
    };
    // It has no command between two runs, so the reply names its init.
    let process = ProcessId { job, pid: 1 };
    let _ = connection.send(&Reply::Started { job, process, streamed: false });
    let note = wait(jobs, connection, job, since)?;
    let _ = connection.send(&Reply::Done { note });
    Ok(())
}

/// The service that a request updates. One that is stopping is waited for, and then replaced.
fn existing(
    jobs: &Jobs,
    spec: &RunSpec,
    caller: u32,
    account: &Account,
) -> Result<Option<u32>, ApiError> {
    let candidate = |it: &JobRecord| {
        let service = it.live_service().filter(|_| it.name.is_some() && it.name == spec.name)?;
        let is_callers = service.settings.started_by == caller;
        let is_same_user = (it.account.uid, &it.account.name) == (account.uid, &account.name);
        let may = if caller == 0 { is_callers || is_same_user } else { is_callers && is_same_user };
        may.then_some((is_same_user, it.job, service.is_stopping))
    };
    let news = jobs.cluster.state().jobs.watch();
    let limit = Instant::now() + jobs.node.time(ACTION_TIME);
    loop {
        let found = jobs.cluster.state().jobs.all().filter_map(candidate).max();
        let Some((_, job, true)) = found else { return Ok(found.map(|it| it.1)) };
        news.recv_deadline(limit).map_err(|_| {
            ApiError::new(Code::RunFailed, CANNOT_START, format!("job {job} is still stopping"))
                .fix(format!("wait for it, or run `clusterctl job kill -s KILL {job}`"))
        })?;
    }
}

fn start(jobs: &Jobs, mut spec: RunSpec, account: Account) -> Result<u32, ApiError> {
    prepare(jobs, &mut spec, &account)?;
    let new = crate::job::start::record(jobs, 0, &spec, &account);
    check_claims(jobs, &new)?;
    let only = spec.on.as_ref().map(|name| home_named(jobs, name)).transpose();
    let home =
        siting::for_settings(&jobs.cluster, &new, only.map_err(|it| it.about(Setting::On))?)?;
    let started = jobs.cluster.call(home, &StartJob { spec, account, session: 0 }, START_TIME);
    Ok(started.map_err(|error| not_started(jobs, home, CANNOT_START, error))?.process.job)
}

/// Waits until a record that is not older than `since` shows that the service works or has failed.
fn wait(jobs: &Jobs, client: &Connection, job: u32, since: (u32, u32)) -> Result<String, ApiError> {
    let failed = |why: &str| ApiError::new(Code::RunFailed, format!("job {job} has failed"), why);
    let news = jobs.cluster.state().jobs.watch();
    let (began, mut told) = (Instant::now(), Instant::now());
    let mut running_since = None;
    loop {
        let mut step = "a node to start it";
        let record = jobs.cluster.job(job).filter(|it| (it.restarts, it.revision) >= since);
        if let Some(JobRecord { service: Some(service), state, status, home, .. }) = record {
            let home = jobs.node.config.name(home);
            let is_running = state == JobState::Running;
            running_since = is_running.then(|| running_since.unwrap_or_else(Instant::now));
            let is_settled =
                running_since.is_some_and(|it| it.elapsed() >= jobs.node.time(SETTLE_TIME));
            match (state, service.health_in(state)) {
                (JobState::Ended, _) if status == Some(0) => {
                    return Ok(format!("job {job} has ended"))
                }
                (JobState::Ended | JobState::Lost, _) => return Err(failed("it was stopped")),
                (_, Health::Healthy) => return Ok(format!("job {job} is healthy on {home}")),
                (_, Health::Unchecked) if is_settled => {
                    return Ok(format!("job {job} runs on {home}"))
                }
                (JobState::Running, _) => step = "its health check to pass",
                (_, Health::Failing) => {
                    return Err(failed(&service.last_failure.unwrap_or_default()).fix(format!(
                        "see `clusterctl job logs {job}`; it is restarted until you correct it or \
                         run `clusterctl job kill {job}`"
                    )));
                }
                _ => {}
            }
        }
        if told.elapsed() >= PROGRESS_TIME {
            told = Instant::now();
            let line = format!("job {job}: waiting for {step} ({} s)", began.elapsed().as_secs());
            let gone = |error| ApiError::new(Code::Cancelled, "the client has disconnected", error);
            client.send(&Reply::Progress { line }).map_err(gone)?;
        }
        let _ = news.recv_timeout(SETTLE_TIME);
    }
}
