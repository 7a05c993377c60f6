//! The list of nodes of a cluster that was made by `clusterctl init`.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// What the other nodes need to know about a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// Its slot.
    pub slot: u32,
    /// Its hostname.
    pub name: String,
    /// Its WireGuard endpoint.
    pub addr: SocketAddr,
    /// Its public key, which identifies the machine.
    pub key: String,
    /// The relative speed of one CPU, in per cent.
    pub speed_percent: u64,
    /// It is to leave the log, and stays connected only until it has.
    pub leaving: bool,
}

/// A version of the list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nodes {
    /// Grows with each change. It is 0 if the nodes are listed by hand.
    pub version: u64,
    /// Where the search for a free slot starts.
    pub next_slot: u32,
    /// The nodes.
    pub list: Vec<Listing>,
}

/// A change of the list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// A compare-and-swap.
    Replace {
        /// The version that the proposer has read.
        after: u64,
        /// The new list, with a higher version.
        nodes: Nodes,
    },
}

/// Why a change was not applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// Another change came first.
    Outdated,
}

impl Nodes {
    /// Applies a committed change.
    pub fn apply(&mut self, change: &Change) -> Result<(), Refusal> {
        let Change::Replace { after, nodes } = change;
        if *after != self.version || nodes.version <= self.version {
            return Err(Refusal::Outdated);
        }
        self.clone_from(nodes);
        Ok(())
    }

    /// A node by slot.
    pub fn get(&self, slot: u32) -> Option<&Listing> {
        self.list.iter().find(|node| node.slot == slot)
    }

    /// The slots of the nodes that should be members of the log.
    pub fn members(&self) -> BTreeSet<u32> {
        self.list.iter().filter(|node| !node.leaving).map(|node| node.slot).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_of_two_concurrent_changes_wins() {
        let change = |after, version, next_slot| Change::Replace {
            after,
            nodes: Nodes { version, next_slot, list: Vec::new() },
        };
        let mut nodes = Nodes::default();
        assert_eq!(nodes.apply(&change(0, 1, 5)), Ok(()));
        assert_eq!(nodes.apply(&change(0, 2, 6)), Err(Refusal::Outdated));
        assert_eq!(nodes.apply(&change(1, 1, 7)), Err(Refusal::Outdated));
        assert_eq!(nodes.next_slot, 5);
    }
}
