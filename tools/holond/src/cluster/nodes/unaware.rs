//! The peers that may not know that this node is back after a drain.
//!
//! Their leases count this node as off, so it must not help to declare them dead. Only a hello from
//! such a peer ends that; an uncordon or a reboot does not.

use super::cordons::CordonUpdate;
use crate::cluster::table::store;
use crate::cluster::Cluster;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::{fs, io};

/// Their slots, as a JSON array.
const FILE: &str = "unaware.json";

/// Loads the set. The daemon has read its cordon, and has met no peer yet.
pub(crate) fn load(cluster: &Cluster) {
    let stored = match fs::read(cluster.node.state_dir.join(FILE)) {
        Ok(bytes) => serde_json::from_slice(&bytes).ok(),
        Err(error) => (error.kind() == io::ErrorKind::NotFound).then(BTreeSet::new),
    };
    let is_drained = cluster.state().cordons.is_drained(cluster.node.own());
    match stored {
        Some(slots) if !is_drained => cluster.state().unaware = slots,
        _ => add_unmet(cluster),
    }
}

/// Takes the cordons and departures in a peer's hello, before they are merged.
pub(crate) fn heard(cluster: &Cluster, from: u32, cordons: &[(u32, CordonUpdate)], left: &[u32]) {
    let own = cluster.node.own();
    // This node may have been cordoned, and even uncordoned again, while its daemon was stopped.
    let mut updates = cordons.iter().filter(|(slot, it)| *slot == own && !it.is_passing);
    if updates.any(|(_, update)| cluster.state().cordons.is_news(own, update)) {
        add_unmet(cluster);
    }
    let is_over = !left.contains(&own) && cluster.state().unaware.remove(&from);
    // Its records precede the hello, and may have ends that it has reported without a majority.
    if is_over && store::commit(cluster).is_ok() {
        save(cluster);
    }
}

/// Whether this node has to abstain on the failure of a peer.
pub(crate) fn has(cluster: &Cluster, slot: u32) -> bool {
    cluster.node.config.node(slot).is_some() && cluster.state().unaware.contains(&slot)
}

/// Explains why this node abstains on a peer that is down, if it does.
pub(crate) fn alarm(cluster: &Cluster, slot: u32) -> Option<String> {
    (has(cluster, slot) && !cluster.is_up(slot)).then(|| {
        let (own, peer) = (cluster.node.name(), cluster.node.config.name(slot));
        format!(
            "{own} does not confirm the failure of {peer}, which has not seen it return from its \
             drain: if all nodes that are down are off, uncordon {own}, delete {} there and \
             restart its holond",
            cluster.node.state_dir.join(FILE).display()
        )
    })
}

fn add_unmet(cluster: &Cluster) {
    let slots = cluster.node.config.members().into_iter().map(|(slot, _)| slot);
    let mut state = cluster.state();
    let unmet: Vec<u32> =
        slots.filter(|slot| *slot != state.own && !state.lives.contains_key(slot)).collect();
    state.unaware.extend(unmet);
    drop(state);
    save(cluster);
}

fn save(cluster: &Cluster) {
    // Held during the write, so that an older set never replaces a newer one.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock();
    let bytes = serde_json::to_vec(&cluster.state().unaware).map_err(io::Error::from);
    if let Err(error) = bytes.and_then(|it| store::put(&cluster.node.state_dir, FILE, &it)) {
        log::error!("cannot store {FILE}: {error}; restart holond only while all nodes are up");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;
    use crate::daemon::tests::{daemon_in, daemon_storing_in};

    #[test]
    fn only_a_peers_hello_ends_the_abstention() {
        let dir = tempfile::tempdir().expect("a directory");
        let start = |reason: Option<&str>| {
            let cluster = daemon_storing_in(dir.path(), 3, 0).cluster.clone();
            let cordon = cluster.state().cordons.next(0, reason.map(str::to_owned));
            cluster.state().cordons.hear(0, cordon);
            load(&cluster);
            cluster
        };
        let abstains = |it: &Cluster| [1, 2].map(|on| has(it, on));
        assert_eq!(abstains(&start(None)), [false, false]);
        let drained = start(Some("fan"));
        let cordons = drained.state().cordons.updates();
        drained.state().jobs.merge(record(7, 1));
        heard(&drained, 1, &cordons, &[]);
        assert!(store::is_current(&drained), "the next daemon would vote without its records");
        heard(&drained, 2, &cordons, &[0]);
        assert_eq!(abstains(&start(None)), [false, true]);
        fs::write(dir.path().join(FILE), "[").expect("written");
        assert_eq!(abstains(&start(None)), [true, true]);
    }

    #[test]
    fn a_missed_uncordon_counts_as_a_drain() {
        let cluster = daemon_in(3, 0).cluster.clone();
        let cordons = [(0, cluster.state().cordons.next(0, None))];
        heard(&cluster, 1, &cordons, &[]);
        assert_eq!([1, 2].map(|slot| alarm(&cluster, slot).is_some()), [false, true]);
    }
}
