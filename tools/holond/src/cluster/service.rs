//! The part of a job's record that makes it a service.

mod history;
mod order;
mod paths;

use super::record::{JobRecord, JobState};
use super::Cluster;
pub(crate) use history::{History, Verdict};
use holon_api::service::{Health, Mode, ServiceRow, ServiceSpec, Setting, Weight};
pub(crate) use order::{check_order, is_held, named, waits_for};
pub(crate) use paths::check_paths;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// After this many failures in a row, another node gets its turn.
const TRIES_PER_NODE: u32 = 3;
const BACK_OFF_MAX_S: u64 = 30;

/// A service's settings and what has become of its recent runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Service {
    pub(crate) settings: ServiceSpec,
    /// What it has been seen to use.
    pub(crate) measured: Option<Weight>,
    /// The slots of the nodes to try last, in this order.
    pub(crate) failed_on: Vec<u32>,
    /// Whether its next run should have the same home.
    pub(crate) stays: bool,
    /// The result of the checks of its current run.
    pub(crate) health: Health,
    /// How many runs in a row have failed.
    pub(crate) failures: u32,
    pub(crate) last_failure: Option<String>,
    /// The last run that its home has begun to end.
    pub(crate) ending_run: Option<u32>,
    /// A run whose command has failed in namespaces that are complete and match the settings.
    pub(crate) repeatable_run: Option<u32>,
    /// Whether it ends with its current run.
    pub(crate) is_stopping: bool,
    #[serde(skip_serializing_if = "Mode::is_active")]
    pub(crate) mode: Mode,
    /// Whether its current run lacks an update that was made during maintenance.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) needs_restart: bool,
    #[serde(skip_serializing_if = "History::is_empty")]
    pub(crate) history: History,
    /// Why clients cannot reach the address of its current run. Its home keeps this up to date.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) link_problem: Option<String>,
}

impl Service {
    pub(crate) fn new(settings: ServiceSpec) -> Self {
        let history = History { is_untried: true, ..History::default() };
        Self { settings, history, ..Self::default() }
    }

    /// Counts a failed run. A node on which it could not even start gets no second try.
    pub(crate) fn note_failure(&mut self, home: u32, has_started: bool, why: String) {
        self.failures = self.failures.saturating_add(1);
        self.stays = has_started && !self.failures.is_multiple_of(TRIES_PER_NODE);
        self.failed_on.retain(|slot| *slot != home);
        self.failed_on.extend((!self.stays).then_some(home));
        self.last_failure = Some(why);
    }

    /// Whether its command may be started again within this run.
    pub(crate) fn may_repeat(&self, run: u32) -> bool {
        self.repeatable_run == Some(run) && self.failures > 0 && !self.is_stopping
    }

    pub(crate) fn forget_failures(&mut self) {
        (self.failures, self.failed_on) = (0, Vec::new());
    }

    /// The pause before its next run.
    pub(crate) fn back_off(&self) -> Duration {
        let doublings = self.failures.checked_sub(2).filter(|_| !self.is_stopping);
        Duration::from_secs(doublings.map_or(0, |it| 2u64.saturating_pow(it).min(BACK_OFF_MAX_S)))
    }

    /// Its health, given the state of its job.
    pub(crate) fn health_in(&self, state: JobState) -> Health {
        match state {
            _ if self.is_stopping || self.mode == Mode::Stopped => Health::Stopping,
            JobState::Running if self.link_problem.is_some() => Health::Failing,
            JobState::Running if self.mode == Mode::Maintenance => Health::Unchecked,
            JobState::Running if self.settings.health.is_none() => Health::Unchecked,
            JobState::Running => self.health,
            _ if self.failures > 0 => Health::Failing,
            _ => Health::Starting,
        }
    }

    pub(super) fn row(&self, state: JobState) -> ServiceRow {
        ServiceRow {
            health: self.health_in(state),
            failures: self.failures,
            last_failure: self.last_failure.clone(),
            weight: self.settings.weight,
            measured: self.measured,
            volumes: self.settings.volumes.clone(),
            scratch: self.settings.scratch.clone(),
            mode: self.mode,
            after: self.settings.after.clone(),
            with: self.settings.with.clone(),
            apart: self.settings.apart.clone(),
            rolled_back: self.history.rolled_back().map(String::from),
            started_by: Some(self.settings.started_by),
            ..ServiceRow::default()
        }
    }
}

impl JobRecord {
    pub(crate) fn is_service(&self) -> bool {
        self.service.is_some()
    }

    /// The service, unless it has ended.
    pub(crate) fn live_service(&self) -> Option<&Service> {
        self.service
            .as_deref()
            .filter(|_| !matches!(self.state(), JobState::Ended | JobState::Lost))
    }

    /// Whether it is a service that its user has stopped. It is fenced until it is started again.
    pub(crate) fn is_stopped(&self) -> bool {
        self.live_service().is_some_and(|it| it.mode == Mode::Stopped && !it.is_stopping)
    }

    /// Whether it is a service whose checks and restarts are paused.
    pub(crate) fn is_in_maintenance(&self) -> bool {
        self.live_service().is_some_and(|it| it.mode == Mode::Maintenance && !it.is_stopping)
    }

    /// Changes the service, if it is one.
    pub(crate) fn change_service(&mut self, change: impl FnOnce(&mut Service)) {
        if let Some(service) = &mut self.service {
            change(service);
        }
    }

    /// The names of its volumes.
    pub(crate) fn volumes(&self) -> &[String] {
        self.service.as_ref().map(|it| it.settings.volumes.as_slice()).unwrap_or_default()
    }
}

/// Why a node cannot run a service.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Problem {
    /// `None` if the settings make no difference.
    pub(crate) setting: Option<Setting>,
    pub(crate) why: String,
}

impl Problem {
    pub(crate) fn new(setting: impl Into<Option<Setting>>, why: impl std::fmt::Display) -> Self {
        Self { setting: setting.into(), why: format!("{why:#}") }
    }
}

/// The problems of `clusterctl status` about services that cannot be reached or have to wait.
pub(crate) fn warnings(cluster: &Cluster) -> Vec<String> {
    let state = cluster.state();
    let describe = |record: &JobRecord| {
        let (job, service) = (record.job, record.live_service()?);
        if let Some(other) = waits_for(&state, record) {
            return Some(format!("job {job} waits for {other}; {}", other.fix()));
        }
        let why = service.link_problem.as_ref().filter(|_| record.state() == JobState::Running)?;
        Some(format!("job {job} cannot be reached at its address: {why}"))
    };
    state.jobs.all().filter_map(describe).collect()
}

/// The notes of `clusterctl status` about services that are in maintenance or were rolled back.
pub(crate) fn notes(cluster: &Cluster) -> Vec<String> {
    let describe = |record: &JobRecord| {
        let (job, service) = (record.job, record.live_service()?);
        let name = record.name.clone().unwrap_or_else(|| job.to_string());
        if record.is_in_maintenance() {
            return Some(format!(
                "service {name} is neither checked nor restarted until \
                 `clusterctl service maintenance {name} off`"
            ));
        }
        let why = service.history.rolled_back()?;
        Some(format!("the latest update of service {name} was rolled back; it failed {why}"))
    };
    cluster.state().jobs.all().filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_service_backs_off_and_visits_each_node_in_turn() {
        let mut service = Service::default();
        let steps = [0, 0, 0, 1, 1, 1, 0, 0, 0].map(|home| {
            service.note_failure(home, true, String::new());
            (service.back_off().as_secs(), service.stays)
        });
        assert_eq!(steps.map(|it| it.0), [0, 1, 2, 4, 8, 16, 30, 30, 30]);
        assert_eq!(steps.map(|it| it.1).to_vec(), [true, true, false].repeat(3));
        assert_eq!(service.failed_on, [1, 0]);
        service.note_failure(1, false, String::new());
        assert_eq!((service.stays, service.failed_on), (false, vec![0, 1]));
    }
}
