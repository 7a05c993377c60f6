//! Updates and stops services. The home makes the change or, if it is down, the client's node.

use super::runs;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::requests::UpdateJobs;
use crate::cluster::service::check_paths;
use crate::cluster::{agreement, siting, takeover};
use crate::host::tasks;
use crate::host::users::Account;
use crate::job::{end, quota, rivals, start, Jobs};
use crate::rpc::{request, Request, ACTION_TIME};
use holon_api::request::RunSpec;
use holon_api::service::{Health, Setting};
use holon_api::{ApiError, Code};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

const RETRY_TIME: Duration = Duration::from_millis(250);

/// Replaces the settings of a service. The reply is `None` while it is starting or moving.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UpdateService {
    pub(crate) job: u32,
    pub(crate) spec: RunSpec,
    pub(crate) account: Account,
}
request!(UpdateService => Option<Updated>);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Updated {
    /// The keys whose values have changed.
    pub(crate) keys: Vec<String>,
    pub(crate) needs_restart: bool,
    /// The run and the revision of the first record with the new settings.
    pub(crate) since: (u32, u32),
    /// Whether a majority has stored that record.
    pub(crate) is_stored: bool,
}

impl Updated {
    /// Adds the reply to a further attempt, which does not see what the earlier ones have changed.
    pub(super) fn add(&mut self, mut next: Self) {
        next.keys.retain(|key| !self.has(key));
        self.keys.append(&mut next.keys);
        self.needs_restart |= next.needs_restart;
        (self.since, self.is_stored) = (next.since, next.is_stored);
    }

    fn has(&self, key: &str) -> bool {
        self.keys.iter().any(|it| it == key)
    }
}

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
        let slot = if jobs.cluster.is_up(home) { home } else { jobs.node.own() };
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

/// Repeats an update until a majority has stored it, because a takeover may come first.
pub(crate) fn ask_update(jobs: &Jobs, request: &UpdateService) -> Result<Updated, ApiError> {
    let (job, mut all) = (request.job, Updated::default());
    let limit = Instant::now() + jobs.node.time(ACTION_TIME);
    let why = loop {
        match ask(jobs, job, request, &format!("cannot update job {job}")) {
            Ok(reply) => all.add(reply),
            Err(error) if all.keys.is_empty() => return Err(error),
            Err(error) => break error.why,
        }
        if all.is_stored {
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
fn is_changeable(jobs: &Jobs, record: &JobRecord) -> bool {
    let is_settled = record.state == JobState::Running || runs::is_ending(record);
    record.moving_to.is_none()
        && (record.state == JobState::Fenced || is_settled && record.home == jobs.node.own())
}

/// Changes a record, unless it has changed since it was `seen`.
fn amend(jobs: &Jobs, seen: &JobRecord, change: impl FnOnce(&mut JobRecord)) -> Option<JobRecord> {
    let mut state = jobs.cluster.state();
    state.jobs.get(seen.job).filter(|now| *now == seen)?;
    let record = state.jobs.change(seen.job, change)?;
    drop(state);
    jobs.cluster.broadcast(UpdateJobs { records: vec![record.clone()] });
    Some(record)
}

pub(super) fn stop(jobs: &Arc<Jobs>, job: u32) -> Option<bool> {
    let seen = jobs.cluster.job(job).filter(|it| it.live_service().is_some())?;
    // A home that only this node cannot reach would keep running it, as would the target of a move.
    let is_gone =
        || !jobs.cluster.is_up(seen.home) && takeover::confirm_gone(&jobs.cluster, &seen).is_some();
    let is_homeless = seen.moving_to.is_none() && (seen.state == JobState::Fenced || is_gone());
    if !is_homeless && !is_changeable(jobs, &seen) {
        return None;
    }
    let record = amend(jobs, &seen, |it| it.change_service(|it| it.is_stopping = true))?;
    if !is_homeless && seen.service.as_ref().is_some_and(|it| !it.is_stopping) {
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
    let UpdateService { job, mut spec, account } = request;
    let Some(seen) = jobs.cluster.job(job).filter(|it| is_changeable(jobs, it)) else {
        return Ok(None);
    };
    // Connected nodes are not enough to restart it: their daemons have to answer too.
    if !jobs.cluster.has_quorum() || agreement::sync(&jobs.cluster).is_err() {
        return Err(start::cant("there is no quorum").fix("see `clusterctl status`"));
    }
    super::admit(jobs, &mut spec, &account)?;
    let mut new = start::record(jobs, job, &spec, &account);
    (new.started, new.home) = (seen.started.clone(), seen.home);
    super::check_claims(jobs, &new)?;
    let over_quota =
        quota::problem(jobs.cluster.state().jobs.all().filter(|it| it.job != job), &account, &new);
    if let Some(why) = over_quota.or_else(|| rivals::problem(jobs, &new)) {
        return Err(start::cant(why));
    }
    if let Some(why) = account.stranger(&jobs.node.config.name(from), jobs.node.name()) {
        return Err(start::cant(why).about(Setting::Uid));
    }
    let mut updated = compare(&seen, &new).unwrap_or_default();
    if updated.needs_restart {
        // A service that works must not be stopped for settings that no node can run.
        siting::for_settings(&jobs.cluster, &new, None)?;
    } else if seen.state == JobState::Running && updated.has("health") {
        check_paths(&spec, &account).map_err(|it| start::cant(it.why).about(it.setting))?;
    }
    let ends_run = updated.needs_restart && seen.state == JobState::Running;
    let change = |it: &mut JobRecord| {
        apply(it, new, &updated);
        if ends_run {
            runs::mark_ending(it);
        }
    };
    let Some(record) = amend(jobs, &seen, change) else { return Ok(None) };
    updated.since = (record.restarts, record.revision);
    updated.is_stored = takeover::is_accepted(&jobs.cluster, &record);
    if ends_run {
        let (jobs, limit) = (jobs.clone(), runs::stop_time(jobs, &record));
        tasks::spawn(move || runs::finish(&jobs, &record, "it was updated", limit));
    }
    Ok(Some(updated))
}

/// What differs between the settings of two services.
pub(super) fn compare(old: &JobRecord, new: &JobRecord) -> Option<Updated> {
    let (old_run, new_run) = (old.spec.as_deref()?, new.spec.as_deref()?);
    let (before, after) = (old_run.service.as_ref()?, new_run.service.as_ref()?);
    let groups = |it: &Account| it.groups.iter().copied().chain([it.gid]).collect::<BTreeSet<_>>();
    let at_start = [
        ("command", old_run.argv != new_run.argv),
        ("uid", old.account.uid != new.account.uid),
        ("groups", groups(&old.account) != groups(&new.account)),
        ("cwd", old_run.cwd != new_run.cwd),
        ("env", old_run.env != new_run.env),
        ("addr", old.addresses != new.addresses),
        ("volume", before.volumes != after.volumes),
        ("scratch", before.scratch != after.scratch),
        ("memory", old.resources.memory_bytes != new.resources.memory_bytes),
        ("cpus", old.resources.cpu_percent != new.resources.cpu_percent),
    ];
    let at_once = [
        ("restart", before.policy != after.policy),
        ("health", before.health != after.health),
        ("weight", before.weight != after.weight),
        ("balance", old_run.balance != new_run.balance),
        ("stop_timeout", before.stop_timeout_ms != after.stop_timeout_ms),
    ];
    let keys = at_start.iter().chain(&at_once).filter(|it| it.1).map(|it| it.0.into()).collect();
    Some(Updated { keys, needs_restart: at_start.iter().any(|it| it.1), ..Updated::default() })
}

/// Gives a record the settings of `new`.
pub(super) fn apply(record: &mut JobRecord, new: JobRecord, updated: &Updated) {
    let Some(fresh) = new.service.filter(|_| !updated.keys.is_empty()) else { return };
    record.change_service(|service| {
        service.settings = fresh.settings;
        service.forget_failures();
        service.repeatable_run.take_if(|_| updated.needs_restart);
        service.stays |= updated.needs_restart;
        service.measured.take_if(|_| updated.has("command") || updated.has("weight"));
        if updated.has("health") {
            service.health = Health::Starting;
        }
    });
    // A new check is a new command, which must not get more privileges than its sender has.
    (record.account, record.login_uid, record.limits) = (new.account, new.login_uid, new.limits);
    (record.spec, record.command) = (new.spec, new.command);
    (record.addresses, record.resources) = (new.addresses, new.resources);
}
