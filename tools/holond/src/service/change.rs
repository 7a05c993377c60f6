//! Updates services and ends them for good. The home makes each change. If it does not answer, the
//! lowest node that does takes its place, so that two changes never start from the same record.

use super::control::{control, ControlService};
use super::runs;
use crate::cluster::agreement;
use crate::cluster::failover::{evidence, siting, takeover};
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::requests::UpdateJobs;
use crate::cluster::service::check_paths;
use crate::host::tasks;
use crate::host::users::Account;
use crate::job::lifecycle::{end, quota, rivals, start};
use crate::job::Jobs;
use crate::rpc::{request, Request, ACTION_TIME};
use holon_api::request::RunSpec;
use holon_api::service::{Health, Mode, Setting};
use holon_api::{ApiError, Code};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

const RETRY_TIME: Duration = Duration::from_millis(250);
/// Exceeds the number of changes that a home makes to a record between being cut off and fencing
/// the run. Its record must not supersede what another node has changed meanwhile.
const REVISION_LEAD: u32 = 1 << 12;
/// The keys that describe what a run holds, so that their change cannot wait for its end.
const HELD_KEYS: [&str; 4] = ["uid", "addr", "volume", "scratch"];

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

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Updated {
    /// The keys whose values have changed.
    pub(crate) keys: Vec<String>,
    pub(crate) needs_restart: bool,
    /// The run and the revision of the first record with the new settings.
    pub(crate) since: (u32, u32),
    /// Whether a majority has stored that record.
    pub(crate) is_stored: bool,
    /// The version of the settings in that record, and its mode.
    pub(crate) version: u32,
    pub(crate) mode: Mode,
    /// Whether nothing was changed, because another update has come first.
    pub(crate) is_outdated: bool,
}

impl Updated {
    /// Adds the reply to a further attempt, which does not see what the earlier ones have changed.
    pub(super) fn add(&mut self, mut next: Self) {
        next.keys.retain(|key| !self.has(key));
        self.keys.append(&mut next.keys);
        next.needs_restart |= self.needs_restart;
        *self = Self { keys: std::mem::take(&mut self.keys), ..next };
    }

    fn has(&self, key: &str) -> bool {
        self.keys.iter().any(|it| it == key)
    }

    /// Has a majority store the changed record, and completes the reply.
    pub(super) fn store(self, jobs: &Jobs, record: &JobRecord) -> Self {
        let service = record.service.as_deref();
        let (version, mode) = service.map(|it| (it.history.version, it.mode)).unwrap_or_default();
        let is_stored = takeover::is_accepted(&jobs.cluster, record);
        Self { since: (record.restarts, record.revision), is_stored, version, mode, ..self }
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
    handlers.add(jobs, |jobs, request: ControlService, _| control(jobs, &request));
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
    let is_settled = record.state == JobState::Running || runs::is_ending(record);
    record.moving_to.is_none()
        && (record.state == JobState::Fenced || is_settled && record.home == jobs.node.own())
}

/// Whether a service has no run. A home that only this node cannot reach would keep running it, as
/// would the target of a move.
pub(super) fn is_homeless(jobs: &Jobs, seen: &JobRecord) -> bool {
    let is_gone = || {
        keeper(jobs, seen.home) != seen.home
            && evidence::confirm_gone(&jobs.cluster, seen).is_some()
    };
    seen.moving_to.is_none() && (seen.state == JobState::Fenced || is_gone())
}

/// Connected nodes are not enough to restart a service: their daemons have to answer too.
pub(super) fn require_quorum(jobs: &Jobs) -> Result<(), ApiError> {
    match jobs.cluster.has_quorum() && agreement::sync(&jobs.cluster).is_ok() {
        true => Ok(()),
        false => Err(start::cant("there is no quorum").fix("see `clusterctl status`")),
    }
}

/// Changes a record, unless it has changed since it was `seen`.
pub(super) fn amend(
    jobs: &Jobs,
    seen: &JobRecord,
    change: impl FnOnce(&mut JobRecord),
) -> Option<JobRecord> {
    let mut state = jobs.cluster.state();
    state.jobs.get(seen.job).filter(|now| *now == seen)?;
    let record = state.jobs.change(seen.job, |it| {
        if it.home != jobs.node.own() {
            it.revision = it.revision.saturating_add(REVISION_LEAD);
        }
        change(it);
    })?;
    drop(state);
    jobs.cluster.broadcast(UpdateJobs { records: vec![record.clone()] });
    Some(record)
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
    let is_running = seen.state == JobState::Running && !is_homeless;
    let is_deferred = is_running && seen.is_in_maintenance();
    if let Some(key) = HELD_KEYS.iter().find(|key| is_deferred && updated.has(key)) {
        return Err(start::cant(format!("its {key} cannot change during maintenance"))
            .fix("stop the service, apply the change, and begin the maintenance again"));
    }
    if updated.needs_restart {
        // A service that works must not be stopped for settings that no node can run.
        siting::for_settings(&jobs.cluster, &new, None)?;
    } else if is_running && updated.has("health") {
        check_paths(&spec, &account).map_err(|it| start::cant(it.why).about(it.setting))?;
    }
    let ends_run = updated.needs_restart && is_running && !is_deferred;
    let change = |it: &mut JobRecord| {
        note_update(it, &updated, basis.is_some());
        apply(it, new, &updated);
        if ends_run {
            runs::mark_ending(it);
        } else if is_homeless {
            (it.state, it.main_pid) = (JobState::Fenced, 0);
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
        return Err(start::cant(why));
    }
    let stranger = new.account.stranger(&jobs.node.config.name(from), jobs.node.name());
    stranger.map_or(Ok(()), |why| Err(start::cant(why).about(Setting::Uid)))
}

/// Prepares a record for [`apply`]. Settings that can make a run fail are untried from now on.
pub(super) fn note_update(record: &mut JobRecord, updated: &Updated, may_roll_back: bool) {
    if updated.needs_restart || updated.has("health") {
        let fallback = record.fallback().filter(|_| may_roll_back);
        record.change_service(|it| (it.history.is_untried, it.history.fallback) = (true, fallback));
    }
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
        ("reset_connections", old.reset_connections != new.reset_connections),
        ("after", before.after != after.after),
        ("with", before.with != after.with),
        ("apart", before.apart != after.apart),
    ];
    let keys = at_start.iter().chain(&at_once).filter(|it| it.1).map(|it| it.0.into()).collect();
    Some(Updated { keys, needs_restart: at_start.iter().any(|it| it.1), ..Updated::default() })
}

/// Gives a record the settings of `new`.
pub(super) fn apply(record: &mut JobRecord, new: JobRecord, updated: &Updated) {
    let Some(fresh) = new.service.filter(|_| !updated.keys.is_empty()) else { return };
    record.change_service(|service| {
        service.settings = fresh.settings;
        service.history.version = service.history.version.wrapping_add(1);
        service.needs_restart |= updated.needs_restart && service.mode == Mode::Maintenance;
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
    record.reset_connections = new.reset_connections;
}
