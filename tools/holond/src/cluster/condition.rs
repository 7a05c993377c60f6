//! What keeps this node from doing its work, for placement and for `clusterctl status` on any node.

use super::nodes::vitals;
use super::record::LOG_DIR;
use super::{agreement, Cluster};
use crate::rpc::request;
use holon_filetree::Capacity;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// A disk counts as full if ordinary users have less than this left.
const FREE_LEN_MIN: u64 = 16 << 20;

/// Asks a node what is wrong there.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetCondition;
request!(GetCondition => Condition);

/// The reply to [`GetCondition`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Condition {
    /// Each names the node, and says what to do.
    pub(crate) alarms: Vec<String>,
    /// See [`Notes::takeovers`].
    pub(crate) takeovers: BTreeMap<u32, String>,
}

/// The failures that have not been followed by a success.
#[derive(Default)]
pub(crate) struct Notes {
    /// Of the last write of the job table.
    pub(crate) table: Option<String>,
    /// Of the takeovers that this node coordinates, by job.
    pub(crate) takeovers: BTreeMap<u32, String>,
}

pub(crate) fn register(cluster: &Arc<Cluster>) {
    cluster.handlers.add(cluster, |it, GetCondition, _| {
        let takeovers = it.notes.lock().takeovers.clone();
        Ok(Condition { alarms: alarms(it), takeovers })
    });
}

/// Why this node could not be granted a run.
pub(crate) fn defect(cluster: &Cluster) -> Option<String> {
    let table = cluster.notes.lock().table.clone();
    let stall = vitals::stall(cluster).map(|it| it.to_string());
    stall.or(table).or_else(|| agreement::status(cluster).problem)
}

/// A directory of the daemon whose disk is full. The log and the job table have reserves, so the
/// node can still run a service that has no other place.
pub(crate) fn full_directory(cluster: &Cluster) -> Option<&Path> {
    let is_full = |directory: &&Path| {
        Capacity::at(directory)
            .is_ok_and(|it| it.available < FREE_LEN_MIN && it.total > 0 || it.lacks_inodes)
    };
    [&*cluster.node.state_dir, Path::new(LOG_DIR)].into_iter().find(is_full)
}

fn alarms(cluster: &Cluster) -> Vec<String> {
    let name = cluster.node.name();
    let full = full_directory(cluster).map(Path::display).map(|it| {
        format!("{name} has a full disk: free some space there; see `df -h {it}` and `df -i {it}`")
    });
    let table = cluster.notes.lock().table.clone().map(|why| format!("{name} {why}"));
    let log = agreement::status(cluster).problem;
    let log = log.map(|why| format!("the replicated log on {name} has a problem: {why}"));
    let stall = vitals::stall(cluster).map(|why| format!("{name} is stalled: {why}"));
    let failures = [stall, table, log].into_iter().flatten();
    let failures = failures.map(|it| format!("{it}; see `journalctl -u holond` and `dmesg` there"));
    full.into_iter().chain(failures).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::table::store;

    #[test]
    fn a_node_is_unsuitable_until_it_can_write_its_table_again() {
        let parent = tempfile::tempdir().expect("created");
        let directory = parent.path().join("state");
        let cluster = crate::daemon::tests::daemon_storing_in(&directory, 3, 0).cluster.clone();
        store::write(&cluster);
        assert!(defect(&cluster).is_some());
        let said = alarms(&cluster);
        assert!(said.iter().any(|it| it.starts_with("node1 cannot write the job table")));
        std::fs::create_dir(directory).expect("created");
        store::write(&cluster);
        assert_eq!(defect(&cluster), None);
    }
}
