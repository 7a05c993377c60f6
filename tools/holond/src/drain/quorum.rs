//! Determines whether the restartable jobs on other nodes need this node for their quorum.

use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::Cluster;
use holon_api::request::Restart;
use holon_api::rows::{JobFate, JobOutcome};

/// Why this node must stay on for the sake of a quorum. `outcomes` are those of its drain.
///
/// The other cordoned nodes count as off, because their drains may have called that safe.
pub(super) fn obstacle(cluster: &Cluster, outcomes: &[JobOutcome]) -> Option<String> {
    let own = cluster.node.own();
    let is_sent_away = |job| {
        let leaves = |it: &JobFate| matches!(it, JobFate::Moved { .. } | JobFate::Restarted);
        outcomes.iter().any(|it| it.job == job && leaves(&it.fate))
    };
    let state = cluster.state();
    let needs_quorum = |it: &&JobRecord| match it.state() {
        _ if it.restart != Restart::Exec || it.has_exited_for_good() => false,
        JobState::Starting | JobState::Running | JobState::Finishing => {
            state.up.contains(&it.home) || is_sent_away(it.job)
        }
        JobState::Fenced => is_sent_away(it.job),
        JobState::Ended | JobState::Lost => false,
    };
    let homes: Vec<u32> = state.jobs.all().filter(needs_quorum).map(|it| it.home).collect();
    let cordoned: Vec<u32> = state.up.iter().copied().filter(|it| state.cordons.has(*it)).collect();
    drop(state);
    let loses_quorum = |home: &u32| {
        // A node is not safe to power off while it is a job's home.
        let off: Vec<u32> = cordoned.iter().copied().filter(|it| it != home).chain([own]).collect();
        cluster.others_may_decide(off)
    };
    let mut text = match homes.into_iter().filter(loses_quorum).count() {
        0 => return None,
        1 => "1 restartable job would end for lack of a quorum".to_owned(),
        count => format!("{count} restartable jobs would end for lack of a quorum"),
    };
    if !cluster.others_may_decide([own]) {
        let names: Vec<_> = cordoned.iter().map(|slot| cluster.node.config.name(*slot)).collect();
        text += &format!(" (cordoned nodes count as off: {})", names.join(", "));
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;
    use crate::drain::homes::outcome;
    use std::sync::Arc;

    /// Node 1 of `count` that are all up, with a restartable job.
    fn cluster(count: u32, home: u32, cordoned: &[u32]) -> Arc<Cluster> {
        let cluster = crate::daemon::tests::daemon_of(count).cluster.clone();
        let mut state = cluster.state();
        state.up.extend(1..count);
        state.jobs.merge(JobRecord { restart: Restart::Exec, ..record(7, home) });
        for slot in cordoned {
            let update = state.cordons.next(*slot, Some("drain".into()));
            state.cordons.hear(*slot, update);
        }
        drop(state);
        cluster
    }

    #[test]
    fn drained_nodes_count_as_off() {
        assert_eq!(obstacle(&cluster(3, 1, &[]), &[]), None);
        let why = obstacle(&cluster(3, 1, &[2]), &[]).expect("only the home would be left");
        assert!(why.starts_with("1 restartable job would") && why.contains("node3"), "{why}");
        assert_eq!(obstacle(&cluster(5, 1, &[2]), &[]), None);
        assert!(obstacle(&cluster(5, 1, &[2, 3]), &[]).is_some());
    }

    #[test]
    fn a_cordoned_home_stays_on() {
        assert_eq!(obstacle(&cluster(3, 1, &[1]), &[]), None);
    }

    #[test]
    fn a_node_that_is_down_counts_as_off() {
        let cluster = cluster(3, 1, &[]);
        cluster.state().peer_down(2, false);
        let why = obstacle(&cluster, &[]);
        assert_eq!(why.as_deref(), Some("1 restartable job would end for lack of a quorum"));
    }

    #[test]
    fn a_job_that_has_yet_to_be_restarted_elsewhere_counts() {
        let cluster = cluster(3, 0, &[2]);
        assert_eq!(obstacle(&cluster, &[outcome(&record(7, 0), JobFate::Ended)]), None);
        assert!(obstacle(&cluster, &[outcome(&record(7, 0), JobFate::Restarted)]).is_some());
    }
}
