//! Detects a journal that has gone back in time, for example with a backup of its disk.
//!
//! Such a node has forgotten votes and entries that others rely on. Each node therefore counts its
//! writes, and all messages carry the highest known count of each voter.

use crate::format::Ids;
use crate::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How many writes each node has at least made durable.
pub(crate) type Counts = BTreeMap<NodeId, u64>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Writes {
    pub(crate) own: u64,
    pub(crate) others: Counts,
}

impl Writes {
    /// What the node `own` tells the others.
    pub(crate) fn counts(&self, own: NodeId) -> Counts {
        self.others.clone().into_iter().chain([(own, self.own)]).collect()
    }

    /// Merges a peer's counts. Returns false if they include a write that `own` has lost.
    pub(crate) fn merge(&mut self, own: NodeId, voters: &Ids, counts: &Counts) -> bool {
        for (id, count) in counts.iter().filter(|(id, _)| **id != own && voters.contains(id)) {
            let known = self.others.entry(*id).or_default();
            *known = (*known).max(*count);
        }
        counts.get(&own).is_none_or(|count| *count <= self.own)
    }
}
