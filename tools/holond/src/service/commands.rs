//! Creates, updates and controls services for a client, and waits for the result.

mod outcome;

use super::change::{ask_until_stored, UpdateService};
use super::control::ControlService;
use super::settings::Updated;
use super::{check_claims, check_relations, prepare};
use crate::attach::requests::StartJob;
use crate::attach::run::{home_named, not_started};
use crate::cluster::agreement::{self, upgrade};
use crate::cluster::failover::siting;
use crate::cluster::nodes::load;
use crate::cluster::record::JobRecord;
use crate::cluster::Cluster;
use crate::host::users::Account;
use crate::job::Jobs;
use crate::rpc::ACTION_TIME;
use holon_api::frame::Connection;
use holon_api::request::{Reply, RunSpec};
use holon_api::service::{Basis, Mode, ServiceReply, Setting};
use holon_api::{ApiError, Code};
pub(crate) use outcome::Waiter;
use std::sync::Arc;
use std::time::{Duration, Instant};

const CANNOT_START: &str = "cannot start the service";
const OUTDATED: Reply = Reply::Service(ServiceReply::Outdated);
/// The timeout of a start, which includes taking and mounting the volumes.
const START_TIME: Duration = ACTION_TIME.saturating_mul(4);

/// Serves `clusterctl run` for `caller`: starts a service, or updates the one with its name.
pub(crate) fn serve(
    jobs: &Jobs,
    connection: &Connection,
    spec: RunSpec,
    (caller, account): (u32, Account),
) -> Result<(), ApiError> {
    agreement::require(&jobs.cluster)?;
    if spec.service.iter().flat_map(|it| it.relations()).any(|(_, names)| !names.is_empty()) {
        require_upgraded(&jobs.cluster, CANNOT_START)?;
    }
    let reply = match existing(jobs, &spec, caller, &account)? {
        Some(job) => {
            let waiter = Waiter::new(jobs, connection, job);
            let updated =
                update(jobs, &waiter, &UpdateService { job, spec, account, basis: None })?;
            match updated.mode {
                Mode::Stopped => control(jobs, connection, job, (Mode::Active, false))?,
                _ => waiter.finish(&updated)?,
            }
        }
        None => create(jobs, connection, spec, account)?,
    };
    let _ = connection.send(&reply);
    Ok(())
}

/// Serves `clusterctl service apply`. The user `caller` may change the service in `basis`.
pub(crate) fn apply(
    jobs: &Jobs,
    connection: &Connection,
    (spec, basis): (RunSpec, Option<Basis>),
    (caller, account): (u32, Account),
) -> Result<Reply, ApiError> {
    require_upgraded(&jobs.cluster, "cannot apply the settings")?;
    agreement::require(&jobs.cluster)?;
    let Some(Basis { job, version }) = basis else {
        return match existing(jobs, &spec, caller, &account)? {
            Some(_) => Ok(OUTDATED),
            None => create(jobs, connection, spec, account),
        };
    };
    let mut waiter = Waiter::new(jobs, connection, job);
    waiter.await_turn()?;
    let updated =
        update(jobs, &waiter, &UpdateService { job, spec, account, basis: Some(version) })?;
    if updated.is_outdated {
        waiter.await_version_after(version);
        return Ok(OUTDATED);
    }
    waiter.finish(&updated)
}

/// Sets the mode of a service that the caller may change, and restarts it if the flag says so.
pub(crate) fn control(
    jobs: &Jobs,
    connection: &Connection,
    job: u32,
    (mode, restarts): (Mode, bool),
) -> Result<Reply, ApiError> {
    let what = match mode {
        _ if restarts => format!("cannot restart job {job}"),
        Mode::Active => format!("cannot start job {job}"),
        Mode::Stopped => format!("cannot stop job {job}"),
        Mode::Maintenance => format!("cannot begin the maintenance of job {job}"),
    };
    require_upgraded(&jobs.cluster, &what)?;
    let ends_run = jobs.cluster.job(job).filter(|_| restarts).map(|it| it.restarts());
    let request = ControlService { job, mode: Some(mode), ends_run };
    Waiter::new(jobs, connection, job).finish(&ask_until_stored(jobs, job, &request, &what)?)
}

/// Has an update stored, and tells the client what it changes.
fn update(jobs: &Jobs, waiter: &Waiter<'_>, request: &UpdateService) -> Result<Updated, ApiError> {
    let UpdateService { job, ref spec, .. } = *request;
    let home = jobs.cluster.job(job).map(|it| jobs.node.config.name(it.home));
    if let Some(on) = spec.on.as_ref().filter(|_| spec.on != home) {
        waiter.tell(format!("job {job} is not moved to {on}: `on` places only a new service"));
    }
    let updated = ask_until_stored(jobs, job, request, &format!("cannot update job {job}"))?;
    let effect = match updated.mode {
        _ if !updated.needs_restart => "no restart needed",
        Mode::Active => "restarting it",
        Mode::Stopped | Mode::Maintenance => "this takes effect when it is started",
    };
    match updated.keys.is_empty() {
        _ if updated.is_outdated => {}
        true => waiter.tell(format!("job {job} is up to date")),
        false => waiter.tell(format!("job {job}: changed {}; {effect}", updated.keys.join(", "))),
    }
    Ok(updated)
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

fn create(
    jobs: &Jobs,
    connection: &Connection,
    mut spec: RunSpec,
    account: Account,
) -> Result<Reply, ApiError> {
    prepare(jobs, &mut spec, &account)?;
    let new = crate::job::lifecycle::start::record(jobs, 0, &spec, &account);
    check_claims(jobs, &new)?;
    check_relations(jobs, &new)?;
    let only = spec.on.as_ref().map(|name| home_named(jobs, name)).transpose();
    let home =
        siting::for_settings(&jobs.cluster, &new, only.map_err(|it| it.about(Setting::On))?)?;
    let started = jobs.cluster.call(home, &StartJob { spec, account, session: 0 }, START_TIME);
    let job = started.map_err(|error| not_started(jobs, home, CANNOT_START, error))?.process.job;
    Waiter::new(jobs, connection, job).finish(&Updated::default())
}

/// Fails unless all nodes are known to have been upgraded, including those that are down.
fn require_upgraded(cluster: &Arc<Cluster>, what: &str) -> Result<(), ApiError> {
    if upgrade::older_node(cluster).is_some() {
        load::refresh_loads(cluster);
    }
    let Some(slot) = upgrade::older_node(cluster) else { return Ok(()) };
    let name = cluster.node.config.name(slot);
    let why = format!("{name} runs an older release, or has not reported its release");
    Err(ApiError::new(Code::Refused, what, why).fix(format!(
        "upgrade {name} and start its holond, or remove it from the cluster; until then, use \
         `clusterctl run -f` and `clusterctl job kill`"
    )))
}
