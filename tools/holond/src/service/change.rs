//! Updates services and ends them for good. The home makes each change. If it does not answer, the
//! lowest node that does takes its place, so that two changes never start from the same record.

use super::runs;
use super::settings::{amend, apply, compare, note_update, Updated, HELD_KEYS};
use crate::cluster::agreement;
use crate::cluster::failover::{evidence, siting, takeover};
use crate::cluster::record::life::Event;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::service::check_paths;
use crate::host::tasks;
use crate::host::users::Account;
use crate::job::lifecycle::refusal::cant;
use crate::job::lifecycle::{end, quota, rivals, start};
use crate::job::Jobs;
use crate::rpc::{request, Request, ACTION_TIME};
use holon_api::request::RunSpec;
use holon_api::service::Setting;
use holon_api::{ApiError, Code};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, Instant};

const RETRY_TIME: Duration = Duration::from_millis(250);

/// Replaces the settings of a service. The reply is `None` while it is starting or moving.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UpdateService {
    pub(crate) job: u32,
    pub(crate) spec: RunSpec,
    pub(crate) account: Account,
    /// The version that the settings were derived from. Only such an update is rolled back.
    #[serde(default)]
    pub(crate) basis: Option<u32>,
}
request!(UpdateService => Option<Updated>);

/// Keeps a service from being restarted. The reply says whether a majority has stored that, and is
/// `None` while it is starting or moving.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StopService {
    pub(crate) job: u32,
}
request!(StopService => Option<bool>);

/// Registers the request handlers of this module.
pub(crate) fn register(jobs: &Arc<Jobs>) {
    let handlers = &jobs.cluster.handlers;
    handlers
        .add(jobs, |jobs, request: UpdateService, envelope| update(jobs, request, envelope.from));
    handlers.add(jobs, |jobs, StopService { job }, _| Ok(stop(jobs, job)));
}

/// The node that changes the record of a service with this home.
fn keeper(jobs: &Jobs, home: u32) -> u32 {
    let (own, state) = (jobs.node.own(), jobs.cluster.state());
    let works = |slot: &u32| state.loads.contains_key(slot) && !state.vitals.has_failed(*slot);
    match home == own || works(&home) {
        true => home,
        false => state.loads.keys().copied().filter(works).fold(own, u32::min),
    }
}

/// Sends one of these requests, and repeats it until the service can be changed.
pub(crate) fn ask<T>(
    jobs: &Jobs,
    job: u32,
    request: &impl Request<Reply = Option<T>>,
    what: &str,
) -> Result<T, ApiError> {
    let limit = Instant::now() + jobs.node.time(ACTION_TIME);
    while Instant::now() < limit {
        let record = jobs.cluster.job(job).filter(|it| it.live_service().is_some());
        let home = record.ok_or_else(|| ApiError::new(Code::NotFound, what, "it has ended"))?.home;
        let slot = keeper(jobs, home);
        match jobs.cluster.call(slot, request, ACTION_TIME) {
            Ok(Some(reply)) => return Ok(reply),
            Ok(None) => std::thread::sleep(jobs.node.time(RETRY_TIME)),
            Err(error) => {
                let error = error.for_user(what, &jobs.node.config.name(slot));
                return Err(ApiError { what: what.into(), ..error });
            }
        }
    }
    Err(ApiError::new(Code::TimedOut, what, "it is starting or moving, or its home is down")
        .fix(format!("try again; see `clusterctl job show {job}`")))
}

/// Repeats a change until a majority has stored it, because a takeover may come first.
pub(crate) fn ask_until_stored(
    jobs: &Jobs,
    job: u32,
    request: &impl Request<Reply = Option<Updated>>,
    what: &str,
) -> Result<Updated, ApiError> {
    let (mut all, limit) = (Updated::default(), Instant::now() + jobs.node.time(ACTION_TIME));
    let why = loop {
        match ask(jobs, job, request, what) {
            Ok(reply) => all.add(reply),
            Err(error) if all.keys.is_empty() => return Err(error),
            Err(error) => break error.why,
        }
        if all.is_stored || all.is_outdated {
            return Ok(all);
        }
        if Instant::now() >= limit {
            break "no majority of the nodes has stored them".into();
        }
        std::thread::sleep(jobs.node.time(RETRY_TIME));
    };
    Err(ApiError::new(Code::Partial, format!("job {job} may lose its new settings"), why)
        .fix("see `clusterctl status`, and repeat the command"))
}

/// Whether this node can change a record. A start or a move would go on with its own copy.
pub(super) fn is_changeable(jobs: &Jobs, record: &JobRecord) -> bool {
    let is_settled = record.state() == JobState::Running || runs::is_ending(record);
    record.moving_to.is_none()
        && (record.state() == JobState::Fenced || is_settled && record.home == jobs.node.own())
}

/// Whether a service has no run. A home that only this node cannot reach would keep running it, as
/// would the target of a move.
pub(super) fn is_homeless(jobs: &Jobs, seen: &JobRecord) -> bool {
    let is_gone = || {
        keeper(jobs, seen.home) != seen.home
            && evidence::confirm_gone(&jobs.cluster, seen).is_some()
    };
    seen.moving_to.is_none() && (seen.state() == JobState::Fenced || is_gone())
}

/// Connected nodes are not enough to restart a service: their daemons have to answer too.
pub(super) fn require_quorum(jobs: &Jobs) -> Result<(), ApiError> {
    match jobs.cluster.has_quorum() && agreement::sync(&jobs.cluster).is_ok() {
        true => Ok(()),
        false => Err(cant("there is no quorum").fix("see `clusterctl status`")),
    }
}

pub(super) fn stop(jobs: &Arc<Jobs>, job: u32) -> Option<bool> {
    let seen = jobs.cluster.job(job).filter(|it| it.live_service().is_some())?;
    let is_homeless = is_homeless(jobs, &seen);
    if !is_homeless && !is_changeable(jobs, &seen) {
        return None;
    }
    // Otherwise the exit of its command ends the run.
    let ends_run = !is_homeless && runs::lacks_command(&seen);
    let record = amend(jobs, &seen, |it| {
        it.change_service(|it| it.is_stopping = true);
        if ends_run {
            runs::mark_ending(it);
        }
    })?;
    if ends_run {
        runs::finish_later(jobs, record.clone(), "it was removed");
    } else if !is_homeless && seen.service.as_ref().is_some_and(|it| !it.is_stopping) {
        let jobs = jobs.clone();
        tasks::spawn(move || runs::enforce_stop(&jobs, &seen));
    }
    if !jobs.cluster.has_quorum() {
        return Some(false);
    }
    // A takeover may have come first.
    takeover::is_accepted(&jobs.cluster, &record).then_some(())?;
    if is_homeless {
        end::killed(jobs, job);
    }
    Some(true)
}

fn update(
    jobs: &Arc<Jobs>,
    request: UpdateService,
    from: u32,
) -> Result<Option<Updated>, ApiError> {
    let UpdateService { job, mut spec, account, basis } = request;
    let Some(seen) = jobs.cluster.job(job) else { return Ok(None) };
    let is_homeless = is_homeless(jobs, &seen);
    if seen.live_service().is_none() || !is_homeless && !is_changeable(jobs, &seen) {
        return Ok(None);
    }
    require_quorum(jobs)?;
    super::admit(jobs, &mut spec, &account)?;
    let mut new = start::record(jobs, job, &spec, &account);
    (new.started, new.home) = (seen.started.clone(), seen.home);
    let mut updated = compare(&seen, &new).unwrap_or_default();
    let version = seen.service.as_ref().map(|it| it.history.version);
    // A repeated request finds its own settings.
    if basis.is_some() && basis != version && !updated.keys.is_empty() {
        return Ok(Some(Updated { is_outdated: true, ..Updated::default() }));
    }
    check_update(jobs, &new, from)?;
    let is_running = seen.state() == JobState::Running && !is_homeless;
    let is_deferred = is_running && seen.is_in_maintenance();
    if let Some(key) = HELD_KEYS.iter().find(|key| is_deferred && updated.has(key)) {
        return Err(cant(format!("its {key} cannot change during maintenance"))
            .fix("stop the service, apply the change, and begin the maintenance again"));
    }
    if updated.needs_restart {
        // A service that works must not be stopped for settings that no node can run.
        siting::for_settings(&jobs.cluster, &new, None)?;
    } else if is_running && updated.has("health") {
        check_paths(&spec, &account).map_err(|it| cant(it.why).about(it.setting))?;
    }
    let ends_run = updated.needs_restart && is_running && !is_deferred;
    let change = |it: &mut JobRecord| {
        note_update(it, &updated, basis.is_some());
        apply(it, new, &updated);
        if ends_run {
            runs::mark_ending(it);
        } else if is_homeless {
            it.note(Event::Homeless);
        }
    };
    let Some(record) = amend(jobs, &seen, change) else { return Ok(None) };
    updated = updated.store(jobs, &record);
    if ends_run {
        runs::finish_later(jobs, record, "it was updated");
    }
    Ok(Some(updated))
}

/// Checks the record with the settings that the node in slot `from` has sent.
fn check_update(jobs: &Jobs, new: &JobRecord, from: u32) -> Result<(), ApiError> {
    super::check_claims(jobs, new)?;
    super::check_relations(jobs, new)?;
    let is_other = |it: &&JobRecord| it.job != new.job;
    let over_quota =
        quota::problem(jobs.cluster.state().jobs.all().filter(is_other), &new.account, new);
    if let Some(why) = over_quota.or_else(|| rivals::problem(jobs, new)) {
        return Err(cant(why));
    }
    let stranger = new.account.stranger(&jobs.node.config.name(from), jobs.node.name());
    stranger.map_or(Ok(()), |why| Err(cant(why).about(Setting::Uid)))
}
