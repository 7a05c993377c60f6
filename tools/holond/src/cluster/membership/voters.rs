//! The quorum rules of a node that uses the replicated log.

use super::Membership;
use holon_api::id::SLOTS_MAX;
use holon_raft::{NodeId, Slots};
use netproto::lease::VoterSet;
use std::collections::BTreeSet;

/// The log's membership, as this node knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Voters {
    pub(crate) own: NodeId,
    /// The voters and the learners.
    pub(crate) members: BTreeSet<NodeId>,
    /// A quorum is a majority of each of these. There is none until this node has received the log.
    pub(crate) sets: Vec<Slots>,
    /// The announced successor of `sets`, or empty.
    pub(crate) next: Slots,
    /// The configured nodes, which stand in for unknown `sets`.
    pub(crate) listed: Slots,
}

impl Membership {
    /// Whether the node in a slot has another disk than the log's member in that slot.
    pub(super) fn is_stranger(&self, log: &Voters, slot: u32) -> bool {
        let reported = self.reports.get(&slot).map(|report| report.id);
        let id = if slot == self.own { Some(log.own) } else { reported };
        id.is_some_and(|id| !log.members.contains(&id))
            && log.members.iter().any(|member| member.slot() == slot)
    }

    /// Every set whose majority may decide, now or soon. A member whose slot another machine has
    /// taken counts towards the size, but has no slot.
    pub(super) fn voter_sets(&self) -> Vec<VoterSet> {
        let set_of = |size: usize, has: &dyn Fn(u32) -> bool| VoterSet {
            slots: (0..SLOTS_MAX).filter(|slot| has(*slot)).map(|slot| 1u64 << slot).sum(),
            size: u32::try_from(size).unwrap_or(u32::MAX),
        };
        let Some(log) = &self.log else {
            let sets = self.known_or_file().into_iter().map(|(_, set)| set);
            return sets.map(|set| set_of(set.len(), &|it| self.count(&set, &[it]) == 1)).collect();
        };
        let unknown = log.sets.is_empty().then_some(&log.listed);
        let sets = log.sets.iter().chain(unknown).chain([&log.next]).filter(|set| !set.is_empty());
        sets.map(|set| set_of(set.len(), &|it| set.contains(&it) && !self.is_stranger(log, it)))
            .collect()
    }
}
