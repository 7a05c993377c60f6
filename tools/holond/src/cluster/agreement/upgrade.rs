//! Whether all nodes have this release. One of release 0.2.0 cannot apply the log's new entries,
//! drops the modes and relations of services, and would restart a stopped service.

use super::read;
use crate::cluster::table::store;
use crate::cluster::Cluster;
use crate::config::{Members, NodeConfig};
use crate::host::tasks;
use parking_lot::Mutex;
use std::sync::Arc;

/// The cluster version that has added these.
const VERSION: u32 = 10;
/// Lists the members once all have been seen with that version. The versions themselves are lost
/// with the daemon, and a node that stays down after a power cut must not count as an older one.
const UPGRADED: &str = "upgraded.json";

/// The slots of the other nodes that have not reported that version, with the one that they have.
fn doubtful(cluster: &Cluster) -> Vec<(u32, Option<u32>)> {
    let state = cluster.state();
    let version = |it: &NodeConfig| state.versions.get(&it.slot)?.parse::<u32>().ok();
    let others = cluster.node.config.nodes.iter().filter(|it| it.slot != cluster.node.own());
    others.map(|it| (it.slot, version(it))).filter(|it| it.1 < Some(VERSION)).collect()
}

fn write(cluster: &Cluster, members: &Members) {
    let put = |json: Vec<u8>| store::put(&cluster.node.state_dir, UPGRADED, &json);
    if let Err(error) = serde_json::to_vec(members).map_err(Into::into).and_then(put) {
        log::warn!("cannot write {UPGRADED}: {error}");
    }
}

/// Tells later daemons as soon as all nodes have been upgraded. Called every second.
pub(crate) fn note(cluster: &Arc<Cluster>) {
    static NOTED: Mutex<Members> = Mutex::new(Members::new());
    let members = cluster.node.config.members();
    if doubtful(cluster).is_empty()
        && std::mem::replace(&mut *NOTED.lock(), members.clone()) != members
    {
        let cluster = cluster.clone();
        // The disk may hang.
        tasks::spawn(move || write(&cluster, &members));
    }
}

/// The slot of a node that may still run 0.2.0, even one that is down. It asks no other node.
pub(crate) fn older_node(cluster: &Cluster) -> Option<u32> {
    // No older node can follow a log that has a new entry.
    if read(cluster, |agreed| agreed.version_min) >= Some(VERSION) {
        return None;
    }
    let was_upgraded = |slot: u32| {
        let stored = std::fs::read(cluster.node.state_dir.join(UPGRADED)).unwrap_or_default();
        let stored: Members = serde_json::from_slice(&stored).unwrap_or_default();
        cluster.node.config.members().intersection(&stored).any(|it| it.0 == slot)
    };
    let may_be_older = |&(slot, version): &(u32, Option<u32>)| {
        version.is_some() || cluster.is_up(slot) || !was_upgraded(slot)
    };
    doubtful(cluster).into_iter().find(may_be_older).map(|(slot, _)| slot)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::tests::daemon_storing_in;

    #[test]
    fn a_node_that_is_down_must_have_been_seen_with_this_release() {
        let dir = tempfile::tempdir().expect("a directory");
        let start = |count| daemon_storing_in(dir.path(), count, 0).cluster.clone();
        let after = |cluster: &Cluster, slot: u32, version: &str| {
            cluster.state().versions.insert(slot, version.into());
            older_node(cluster)
        };
        let first = start(3);
        assert_eq!(after(&first, 1, "10"), Some(2), "it has missed the upgrade");
        assert_eq!([after(&first, 2, "9"), after(&first, 2, "10")], [Some(2), None]);
        write(&first, &first.node.config.members());
        let second = start(3);
        assert_eq!(after(&second, 1, "10"), None, "slot 2 has stayed down after a power cut");
        assert_eq!(after(&second, 2, "9"), Some(2));
        let grown = start(4);
        assert_eq!(older_node(&grown), Some(3), "it was added later");
        grown.agreement.replica.agreed.lock().version_min = Some(VERSION);
        assert_eq!(older_node(&grown), None);
    }

    #[test]
    fn the_released_list_is_read() {
        let start = |dir: &std::path::Path| daemon_storing_in(dir, 3, 0).cluster.clone();
        holon_simkit::samples::check(
            "upgraded",
            |dir| {
                let cluster = start(dir);
                write(&cluster, &cluster.node.config.members());
            },
            |dir| assert_eq!(older_node(&start(dir)), None),
        );
    }
}
