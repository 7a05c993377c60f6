//! Keeps modes, rollbacks and relations between services out of a cluster that has a node of
//! release 0.2.0. That node would drop them, and restart a stopped service.

use crate::cluster::nodes::load;
use crate::cluster::table::store;
use crate::cluster::Cluster;
use crate::host::tasks;
use holon_api::{ApiError, Code};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;

/// The first cluster version whose nodes keep them.
const LIFE_CYCLE_VERSION: u32 = 10;
/// Exists once this node has seen all others with that version. The versions themselves are lost
/// with the daemon, and a node that stays down after a power cut must not block the commands.
const MARK: &str = "services-upgraded";

/// The slots of the other nodes that have not reported that version, with the one that they have.
fn doubtful(cluster: &Cluster) -> Vec<(u32, Option<u32>)> {
    let state = cluster.state();
    let version =
        |slot: u32| (slot, state.versions.get(&slot).and_then(|it| it.parse::<u32>().ok()));
    let slots = cluster.node.config.nodes.iter().map(|it| it.slot);
    let others = slots.filter(|slot| *slot != cluster.node.own()).map(version);
    others.filter(|it| it.1 < Some(LIFE_CYCLE_VERSION)).collect()
}

fn mark(cluster: &Cluster) {
    let dir = &cluster.node.state_dir;
    if !dir.join(MARK).exists() {
        let _ =
            store::put(dir, MARK, b"").inspect_err(|it| log::warn!("cannot write {MARK}: {it}"));
    }
}

/// Tells later daemons as soon as all nodes have been upgraded.
pub(crate) fn note_upgrade(cluster: &Arc<Cluster>) {
    static IS_NOTED: AtomicBool = AtomicBool::new(false);
    if doubtful(cluster).is_empty() && !IS_NOTED.swap(true, Ordering::Relaxed) {
        let cluster = cluster.clone();
        // The disk may hang.
        tasks::spawn(move || mark(&cluster));
    }
}

/// The slot of a node that may still run 0.2.0, even one that is down. It asks no other node.
pub(crate) fn older_node(cluster: &Cluster) -> Option<u32> {
    let may_be_older = |(slot, version): &(u32, Option<u32>)| {
        version.is_some() || cluster.is_up(*slot) || !cluster.node.state_dir.join(MARK).exists()
    };
    doubtful(cluster).into_iter().find(may_be_older).map(|(slot, _)| slot)
}

/// Fails unless all nodes are known to have been upgraded, including those that are down.
pub(crate) fn require_upgraded(cluster: &Arc<Cluster>, what: &str) -> Result<(), ApiError> {
    if !doubtful(cluster).is_empty() {
        load::refresh_loads(cluster);
    }
    let Some(slot) = older_node(cluster) else { return Ok(()) };
    let name = cluster.node.config.name(slot);
    let why = format!("{name} runs an older release, or has not reported its release");
    Err(ApiError::new(Code::Refused, what, why).fix(format!(
        "upgrade {name} and start its holond, or remove it from the cluster; until then, use \
         `clusterctl run -f` and `clusterctl job kill`"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_down_must_have_been_seen_with_this_release() {
        let dir = tempfile::tempdir().expect("a directory");
        let start = || crate::daemon::tests::daemon_storing_in(dir.path(), 3, 0).cluster.clone();
        let is_allowed = |cluster: &Arc<Cluster>, slot: u32, version: &str| {
            cluster.state().versions.insert(slot, version.into());
            require_upgraded(cluster, "").is_ok()
        };
        let first = start();
        assert!(!is_allowed(&first, 1, "10"), "slot 2 has missed the upgrade");
        assert!(!is_allowed(&first, 2, "9"));
        assert!(is_allowed(&first, 2, "10"));
        mark(&first);
        let second = start();
        assert!(is_allowed(&second, 1, "10"), "slot 2 has stayed down after a power cut");
        assert!(!is_allowed(&second, 2, "9"));
    }
}
