//! Declares a node dead for the purposes of remote memory.
//!
//! One node's timeout decides nothing, because the silent node may be reachable by others and
//! return with all of its pages. It is declared dead only when a majority has seen it down for
//! `lost_after_ms`. Pages stored only there are then lost and faults on them fail, pages with a
//! second copy are replicated again, and the pages that it stored here are freed.
//!
//! The verdict on a node with which no memory is shared is only logged, so that node can simply
//! return. A node that sleeps also keeps the pages that it has stored here.
//!
//! The decision is final for that incarnation of the node. If it reconnects, it is notified and
//! declares the notifier dead in turn. Otherwise it would keep pages that are never requested, and
//! its processes would wait for pages that were freed.

use crate::cluster::listener::DeathNotice;
use crate::cluster::Cluster;
use crate::host::tasks;
use crate::rpc::{request, CallError, QUERY_TIME};
use holon_api::rows::EventRow;
use holon_api::EventKind;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// Asks for how many milliseconds the receiver has seen a node down; `None` if it is up.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DownFor {
    pub(crate) slot: u32,
}
request!(DownFor => Option<u64>);

/// Starts a vote on each node that has been down for long enough. Called every second.
pub(crate) fn tick(cluster: &Arc<Cluster>) {
    if cluster.node.device.is_none() || !cluster.has_quorum() {
        return;
    }
    let time = lost_after(cluster);
    let due: Vec<u32> = {
        let state = cluster.state();
        let due = state.down_since.iter().filter(|(_, since)| since.elapsed() >= time);
        // Skip the nodes on which a vote is in progress or has succeeded.
        due.map(|(slot, _)| *slot).filter(|slot| !state.given_up.contains(slot)).collect()
    };
    for slot in due {
        let is_shared = shares_memory(cluster, slot);
        let is_logged = !is_shared && cluster.state().missed.contains(&slot);
        if is_logged || !cluster.state().given_up.insert(slot) {
            continue;
        }
        let cluster = cluster.clone();
        tasks::spawn(move || {
            let is_dead = is_lost(&cluster, slot) && apply(&cluster, slot, is_shared);
            if !is_dead {
                cluster.state().given_up.remove(&slot);
            }
        });
    }
}

/// Acts on the verdict. Returns whether the node is dead for the purposes of remote memory.
fn apply(cluster: &Cluster, slot: u32, shares_memory: bool) -> bool {
    if shares_memory {
        return cluster.listener().declare_dead(slot);
    }
    let is_new = {
        let mut state = cluster.state();
        state.down_since.contains_key(&slot) && state.missed.insert(slot)
    };
    if is_new && was_alive(cluster, slot) {
        let reason = "a majority of the nodes has seen it down for longer than lost_after_ms; \
                      no memory was lost";
        cluster.node.note(EventRow {
            kind: EventKind::NodeGivenUp.into(),
            from: Some(cluster.node.config.name(slot)),
            reason: Some(reason.into()),
            ..EventRow::default()
        });
    }
    false
}

/// Whether the module has been connected to a node, and has not declared it dead since.
fn was_alive(cluster: &Cluster, slot: u32) -> bool {
    let Some(device) = &cluster.node.device else { return false };
    let last = device.incarnation_of(slot).ok().flatten();
    last.is_some_and(|(incarnation, _)| device.given_up(slot) != Ok(Some(incarnation)))
}

/// Whether a verdict on a node would free or repair anything here.
fn shares_memory(cluster: &Cluster, slot: u32) -> bool {
    let Some(Ok(peers)) = cluster.node.device.as_ref().map(|it| it.memory_peers()) else {
        return true;
    };
    let is_asleep = cluster.state().cordons.is_asleep(slot);
    let peer = peers.iter().find(|it| it.slot == slot);
    peer.is_some_and(|it| it.used != 0 || !is_asleep && (it.lent_limit != 0 || it.lent_held != 0))
}

fn lost_after(cluster: &Cluster) -> Duration {
    cluster.node.time(cluster.node.config.memory.lost_after)
}

/// Holds the vote. Returns false if it has to be repeated.
fn is_lost(cluster: &Arc<Cluster>, slot: u32) -> bool {
    let time = lost_after(cluster);
    let request = DownFor { slot };
    let votes = cluster.call_each(&cluster.voters(), &request, QUERY_TIME);
    let votes = votes.iter().filter(|(_, reply)| has_missed(reply, time));
    let votes: Vec<u32> = votes.map(|(slot, _)| *slot).collect();
    cluster.is_majority(&votes)
}

/// Whether the voter has seen the node down for at least `time`.
fn has_missed(reply: &Result<Option<u64>, CallError>, time: Duration) -> bool {
    matches!(reply, Ok(Some(ms)) if Duration::from_millis(*ms) >= time)
}

/// The notice for a peer whose current incarnation this node has declared dead.
pub(crate) fn given_up(cluster: &Cluster, slot: u32) -> Option<DeathNotice> {
    let device = cluster.node.device.as_ref()?;
    let yours = device.given_up(slot).ok().flatten()?;
    Some(DeathNotice { mine: device.incarnation().ok()?, yours })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_has_missed_it_for_long_counts() {
        let time = Duration::from_secs(10);
        let counts = |ms| has_missed(&Ok(ms), time);
        assert_eq!([Some(10_000), Some(9_999), None].map(counts), [true, false, false]);
        assert!(!has_missed(&Err(CallError::Down), time));
    }
}
