//! Says why each service that should work does not, and what to do about it.

use crate::cluster::failover::siting;
use crate::cluster::nodes::vitals::{self, Fault};
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::service::{self, Problem};
use crate::cluster::Cluster;
use crate::service::notify::PATIENCE;
use holon_api::rows::NodeRow;
use holon_api::service::{Health, Setting};
use holon_api::NodeState;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

/// What is known about the cluster, apart from the records.
struct Facts<'a> {
    nodes: &'a [NodeRow],
    has_quorum: bool,
    unplaced: BTreeMap<u32, Problem>,
    /// Why the last takeover of a job has failed.
    takeovers: &'a BTreeMap<u32, String>,
}

/// What `clusterctl status` says about services.
#[derive(Default)]
pub(super) struct Remarks {
    pub(super) alarms: Vec<String>,
    /// About those that start or restart as planned, which takes a while.
    pub(super) notes: Vec<String>,
}

/// Notes since when each service has not been running. Called every second.
pub(crate) fn tick(cluster: &Cluster) {
    let mut state = cluster.state();
    let idle =
        state.jobs.all().filter(|it| siting::should_run(it) && it.state() != JobState::Running);
    let since = |job| state.idle_since.get(&job).copied().unwrap_or_else(Instant::now);
    let idle_since = idle.map(|it| (it.job, since(it.job))).collect();
    state.idle_since = idle_since;
}

pub(super) fn remarks(
    cluster: &Arc<Cluster>,
    nodes: &[NodeRow],
    takeovers: &BTreeMap<u32, String>,
) -> Remarks {
    let (has_quorum, unplaced) = (cluster.has_quorum(), siting::unplaced(cluster));
    let facts = Facts { nodes, has_quorum, unplaced, takeovers };
    let patience = cluster.node.time(PATIENCE);
    let state = cluster.state();
    // These have lines of their own.
    let is_explained = |it: &JobRecord| {
        let is_unchecked = vitals::doubt(&state, it.home).is_some_and(|it| it != Fault::Down);
        service::is_held(&state, it)
            || is_unchecked && !it.state().is_over() && !it.is_in_maintenance()
    };
    let wanted = state.jobs.all().filter(|it| siting::should_run(it) && !is_explained(it));
    let mut remarks = Remarks::default();
    for record in wanted {
        let Some(trouble) = facts.trouble(record) else { continue };
        let is_late = state.idle_since.get(&record.job).is_some_and(|it| it.elapsed() >= patience);
        let is_note = facts.is_on_its_way(record) && !is_late;
        let lines = if is_note { &mut remarks.notes } else { &mut remarks.alarms };
        lines.push(format!("{} {trouble}", siting::label(record.job, record.name.as_deref())));
    }
    remarks
}

impl Facts<'_> {
    /// Whether a service is between two runs, and nothing has failed or is in its way.
    fn is_on_its_way(&self, record: &JobRecord) -> bool {
        let Some(service) = &record.service else { return false };
        let has_home = |it: &NodeRow| it.slot == record.home && it.state == NodeState::Up;
        record.state() != JobState::Running
            && service.health_in(record.state()) == Health::Starting
            && self.has_quorum
            && self.nodes.iter().any(has_home)
            && !self.unplaced.contains_key(&record.job)
            && !self.takeovers.contains_key(&record.job)
    }

    fn trouble(&self, record: &JobRecord) -> Option<String> {
        let (job, service) = (record.job, record.service.as_ref()?);
        let home = self.nodes.iter().find(|it| it.slot == record.home);
        let name = home.map_or("a former node", |it| &it.name);
        let state = home.map_or(NodeState::Down, |it| it.state);
        if record.state() == JobState::Fenced || state == NodeState::Down {
            return Some(self.without_home(record, name));
        }
        if state == NodeState::Unknown {
            return Some(format!(
                "may not be running, because holond does not respond on its home: run `systemctl \
                 restart holond` on {name}"
            ));
        }
        let (count, logs) = (service.failures, format!("see `clusterctl job logs {job}`"));
        let last = service.last_failure.as_deref().unwrap_or_default();
        match service.health_in(record.state()) {
            Health::Healthy => None,
            _ if record.is_in_maintenance() => None,
            _ if count > 1 => {
                Some(format!("has failed {count} times in a row, last {last}; {logs}"))
            }
            Health::Failing if record.state() == JobState::Running => {
                Some(format!("fails its health check on {name}; {logs}"))
            }
            Health::Failing => Some(format!("is restarting after a failure {last}; {logs}")),
            _ if record.state() == JobState::Running => None,
            _ => Some(format!("is starting on {name}; see `clusterctl job show {job}`")),
        }
    }

    fn without_home(&self, record: &JobRecord, home: &str) -> String {
        let (job, count) = (record.job, record.service.as_ref().map_or(0, |it| it.failures));
        let verb = if record.state() == JobState::Fenced { "is not" } else { "may not be" };
        if !self.has_quorum {
            let fix = self.revivals().join(", or ");
            let colon = if fix.is_empty() { "" } else { ": " };
            return format!("{verb} running, and cannot restart without a quorum{colon}{fix}");
        }
        if let Some(Problem { setting, why }) = self.unplaced.get(&job) {
            let cordoned = self.nodes.iter().filter(|it| it.cordoned && it.state == NodeState::Up);
            let uncordon = cordoned.map(|it| format!("run `clusterctl uncordon {}`", it.name));
            let other = match setting {
                Some(Setting::Volume) => "follow the advice on its volume here".into(),
                Some(_) => "correct that on a node or with `clusterctl service apply`".into(),
                None => "see `journalctl -u holond` on these nodes".into(),
            };
            let fixes = Vec::from_iter(uncordon.chain(self.revivals()).chain([other]));
            return format!("has no place to run: {why}; {}", fixes.join(", or "));
        }
        let why = match self.takeovers.get(&job) {
            Some(why) => format!("its restart has failed on {why}"),
            None if count > 1 && record.state() == JobState::Fenced => {
                format!("it has failed {count} times in a row")
            }
            None if record.state() == JobState::Fenced => "it is about to restart".into(),
            None => format!("it restarts when a majority has lost contact with {home}"),
        };
        format!("{verb} running: {why}; see `clusterctl job show {job}`")
    }

    /// How to bring back each node that does not respond.
    fn revivals(&self) -> Vec<String> {
        let revival = |NodeRow { name, state, .. }: &NodeRow| match state {
            NodeState::Up => None,
            NodeState::Unknown => Some(format!("run `systemctl restart holond` on {name}")),
            NodeState::Down => Some(format!("bring {name} back")),
        };
        self.nodes.iter().filter_map(revival).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;
    use holon_api::service::Mode;

    #[test]
    fn every_service_that_should_run_and_does_not_is_explained() {
        let api = crate::daemon::tests::daemon().api.clone();
        let mut nodes = crate::server::status::nodes(&api);
        (nodes[0].cordoned, nodes[1].state) = (true, NodeState::Unknown);
        let unplaced = [(2, Problem::new(None, "node1: cordoned"))].into();
        let takeovers = &[(3, "node1: refused".into())].into();
        let mut facts = Facts { nodes: &nodes, has_quorum: true, unplaced, takeovers };
        let service = |job, home, state| {
            JobRecord { service: Some(Box::default()), ..record(job, home) }.in_state(state)
        };
        assert_eq!(facts.trouble(&service(1, 0, JobState::Running)), None);
        for (job, home, state, expected) in [
            (1, 0, JobState::Starting, "is starting on node1"),
            (1, 0, JobState::Fenced, "about to restart"),
            (1, 1, JobState::Running, "run `systemctl restart holond` on node2"),
            (1, 2, JobState::Running, "lost contact with node3"),
            (2, 0, JobState::Fenced, "node1: cordoned; run `clusterctl uncordon node1`, or "),
            (3, 0, JobState::Fenced, "has failed on node1: refused"),
        ] {
            let said = facts.trouble(&service(job, home, state)).expect(expected);
            assert!(said.contains(expected), "{said}");
        }
        facts.has_quorum = false;
        let mut fenced = service(1, 0, JobState::Fenced);
        assert!(facts.trouble(&fenced).is_some_and(|it| it.ends_with("or bring node3 back")));
        fenced.change_service(|it| it.mode = Mode::Stopped);
        api.cluster.state().jobs.merge(fenced);
        let said = remarks(&api.cluster, &nodes, takeovers);
        assert!(said.alarms.is_empty() && said.notes.is_empty());
    }

    #[test]
    fn a_start_is_an_alarm_only_if_it_lasts_or_follows_a_failure() {
        let api = crate::daemon::tests::daemon().api.clone();
        let (cluster, nodes) = (&api.cluster, crate::server::status::nodes(&api));
        cluster.state().up.insert(1);
        let service = |job, state| {
            JobRecord { service: Some(Box::default()), ..record(job, 0) }.in_state(state)
        };
        let mut failed = service(2, JobState::Starting);
        failed.change_service(|it| it.failures = 1);
        cluster.state().jobs.merge(service(1, JobState::Starting));
        cluster.state().jobs.merge(failed);
        let takeovers = &BTreeMap::new();
        let counts = || {
            tick(cluster);
            let said = remarks(cluster, &nodes, takeovers);
            (said.notes.len(), said.alarms.len())
        };
        assert_eq!(counts(), (1, 1));
        cluster.state().idle_since.insert(1, Instant::now() - cluster.node.time(PATIENCE));
        assert_eq!(counts(), (0, 2));

        let mut facts = Facts { nodes: &nodes, has_quorum: true, unplaced: [].into(), takeovers };
        let updated = service(3, JobState::Fenced);
        assert!(facts.is_on_its_way(&updated));
        facts.unplaced.insert(3, Problem::new(None, "node1: cordoned"));
        assert!(!facts.is_on_its_way(&updated));
    }
}
