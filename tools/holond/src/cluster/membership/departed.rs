//! Remembers across a daemon restart which nodes have left. A drained node that is powered off must
//! not count towards a possible majority elsewhere.
//!
//! This is only valid until the module sees the node again, so the list is kept in `/run` together
//! with the incarnations of the module and of each node.

use crate::cluster::table::store;
use crate::cluster::Cluster;
use crate::kernel::Device;
use anyhow::Result;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

const DIR: &str = "/run/holon";
const FILE: &str = "left.json";

type Incarnation = [u8; 16];

/// The disconnected peers, according to one incarnation of the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Absent {
    module: Incarnation,
    /// Each one's incarnation in its last session.
    peers: BTreeMap<u32, Incarnation>,
}

impl Absent {
    fn of(device: &Device) -> Result<Self> {
        Ok(Self { module: device.incarnation()?, peers: device.peers_absent()? })
    }

    /// The peers that have not reconnected between this snapshot and `now`.
    fn still(&self, now: &Self) -> BTreeSet<u32> {
        let is_same = |(slot, life): &(&u32, &Incarnation)| now.peers.get(slot) == Some(life);
        let all = self.peers.iter().filter(|_| self.module == now.module);
        all.filter(is_same).map(|(slot, _)| *slot).collect()
    }
}

/// Stores the list of departed nodes. Called after each change.
pub(crate) fn keep(cluster: &Cluster) {
    // Held during the write, so that an older list never replaces a newer one.
    static TURN: Mutex<()> = Mutex::new(());
    let Some(device) = &cluster.node.device else { return };
    let _turn = TURN.lock();
    let kept = Absent::of(device).and_then(|mut absent| {
        let state = cluster.state();
        absent.peers.retain(|slot, _| state.left.contains(slot));
        drop(state);
        Ok(store::put(Path::new(DIR), FILE, &serde_json::to_vec(&absent)?)?)
    });
    if let Err(error) = kept {
        log::warn!("cannot store the list of nodes that have left: {error:#}");
        // The next daemon must not load an outdated list.
        let _ = fs::remove_file(Path::new(DIR).join(FILE));
    }
}

/// Loads the list that an earlier daemon stored.
pub(crate) fn take_up(cluster: &Cluster, device: &Device) -> Result<()> {
    let Ok(bytes) = fs::read(Path::new(DIR).join(FILE)) else { return Ok(()) };
    let kept: Absent = serde_json::from_slice(&bytes)?;
    let still = kept.still(&Absent::of(device)?);
    cluster.state().left.extend(still);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_been_back_has_not_left() {
        let absent = |module: u8, peers: &[(u32, u8)]| Absent {
            module: [module; 16],
            peers: peers.iter().map(|(slot, life)| (*slot, [*life; 16])).collect(),
        };
        let kept = absent(1, &[(1, 10), (2, 20), (3, 0)]);
        let read = serde_json::from_slice(&serde_json::to_vec(&kept).expect("JSON"));
        assert_eq!(read.ok(), Some(kept.clone()));
        assert_eq!(kept.still(&kept), [1, 2, 3].into());
        assert_eq!(kept.still(&absent(1, &[(1, 10), (3, 0)])), [1, 3].into(), "node 2 is up");
        assert_eq!(kept.still(&absent(1, &[(1, 11), (2, 20), (3, 30)])), [2].into());
        assert!(kept.still(&absent(2, &[(1, 10), (2, 20), (3, 0)])).is_empty(), "loaded anew");
    }

    #[test]
    fn a_restart_ends_no_job_for_want_of_those_who_have_left() {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        assert!(cluster.others_may_decide(None));
        let kept = Absent { module: [1; 16], peers: [(1, [2; 16]), (2, [3; 16])].into() };
        cluster.state().left.extend(kept.still(&kept));
        assert!(!cluster.others_may_decide(None));
    }
}
