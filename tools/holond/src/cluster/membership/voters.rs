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
    /// Whether the log still has a member in this slot with another disk than the present node's.
    pub(crate) fn is_stranger(&self, log: &Voters, slot: u32) -> bool {
        let mut members = log.members.iter().copied().filter(|member| member.slot() == slot);
        let reported = self.reports.get(&slot).map(|report| report.id);
        let id = if slot == self.own { Some(log.own) } else { reported.or_else(|| members.next()) };
        members.any(|member| Some(member) != id)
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

#[cfg(test)]
mod tests {
    use super::*;

    fn membership(ids: &[u64], next: &[u32]) -> Membership {
        let log = Voters {
            members: ids.iter().copied().map(NodeId).collect(),
            sets: vec![[0, 1, 2].into()],
            next: next.iter().copied().collect(),
            ..Voters::default()
        };
        Membership { log: Some(log), ..Membership::default() }
    }

    #[test]
    fn a_learner_does_not_have_the_vote_of_its_predecessor() {
        let successor = 257;
        assert_eq!(NodeId(successor).slot(), 1);
        let both = membership(&[0, 1, 2, successor], &[]);
        assert!(!both.is_majority(&[0, 1]) && both.changes_hands(1));
        assert!(both.others_may_decide(&[0, 1], &[]));
        assert!(membership(&[0, 2, successor], &[]).is_majority(&[0, 1]));
    }

    #[test]
    fn announced_voters_can_fence_but_do_not_vote() {
        let growing = membership(&[0, 1, 2, 3, 4], &[0, 1, 2, 3, 4]);
        assert!(growing.others_may_decide(&[0, 1], &[]) && !growing.is_majority(&[0, 3, 4]));
    }
}
