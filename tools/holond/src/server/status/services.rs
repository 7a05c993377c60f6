//! Says why each service that should work does not, and what to do about it.

use crate::cluster::failover::siting;
use crate::cluster::nodes::vitals::{self, Fault};
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::service::{self, Problem};
use crate::cluster::Cluster;
use holon_api::rows::NodeRow;
use holon_api::service::{Health, Setting};
use holon_api::NodeState;
use std::collections::BTreeMap;
use std::sync::Arc;

/// What is known about the cluster, apart from the records.
struct Facts<'a> {
    nodes: &'a [NodeRow],
    has_quorum: bool,
    unplaced: BTreeMap<u32, Problem>,
    /// Why the last takeover of a job has failed.
    takeovers: &'a BTreeMap<u32, String>,
}

pub(super) fn alarms(
    cluster: &Arc<Cluster>,
    nodes: &[NodeRow],
    takeovers: &BTreeMap<u32, String>,
) -> Vec<String> {
    let (has_quorum, unplaced) = (cluster.has_quorum(), siting::unplaced(cluster));
    let facts = Facts { nodes, has_quorum, unplaced, takeovers };
    let alarm = |record: &JobRecord| {
        let trouble = facts.trouble(record)?;
        Some(format!("{} {trouble}", siting::label(record.job, record.name.as_deref())))
    };
    let state = cluster.state();
    // These have lines of their own.
    let is_explained = |it: &JobRecord| {
        let is_unchecked = vitals::doubt(&state, it.home).is_some_and(|it| it != Fault::Down);
        service::is_held(&state, it)
            || is_unchecked && !it.state().is_over() && !it.is_in_maintenance()
    };
    let wanted = state.jobs.all().filter(|it| siting::should_run(it) && !is_explained(it));
    wanted.filter_map(alarm).collect()
}

impl Facts<'_> {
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
        assert!(alarms(&api.cluster, &nodes, takeovers).is_empty());
    }
}
