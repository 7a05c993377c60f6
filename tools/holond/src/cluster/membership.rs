//! Which nodes form a quorum. The replicated log decides that, so a node without it has none.
//!
//! This module holds the rules. [`persist`] loads what a node knows before it has the log,
//! [`departed`] tracks nodes that have left, and [`quorum`] answers queries from the rest of the
//! daemon.

pub(crate) mod departed;
pub(crate) mod persist;
mod quorum;

use crate::config::{Config, Members};
use holon_api::id::SLOTS_MAX;
use holon_raft::{NodeId, Slots};
use netproto::lease::VoterSet;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

/// The memberships of the votes that preceded the log: the committed one followed by the proposed
/// ones, each with its sequence number.
pub(crate) type Sets = BTreeSet<(u64, Members)>;

/// A node's place in its nodes.toml, as it reports it and as earlier releases have stored it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    /// The nodes in its nodes.toml.
    pub(crate) file: Members,
    /// The identities under which its disk has been started.
    pub(crate) ids: Members,
    /// The memberships under which it takes part in those votes. This release reports none, so a
    /// 0.2.0 node without the log neither counts on its vote nor leaves takeovers to it.
    pub(crate) sets: Sets,
    /// The ones under which it took part before it got this release.
    #[serde(default, skip_serializing_if = "Sets::is_empty")]
    pub(crate) former: Sets,
}

/// How far a node is on its way to the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It has the data of release 0.1.0, and waits for `clusterctl upgrade finish`.
    Upgraded,
    /// It gets the log as soon as all nodes are up.
    #[default]
    New,
    /// It is the only node in its nodes.toml, and drops its log when that lists others.
    Alone,
    /// It has had the cluster's log, even if its copy has been discarded since.
    Sealed,
}

/// What a node tells its peers about its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogReport {
    /// Identifies its disk.
    pub(crate) id: NodeId,
    pub(crate) is_new: bool,
    /// Whether it has, or has had, the log.
    pub(crate) is_sealed: bool,
    pub(crate) is_open: bool,
}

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

/// This node's membership state, with the latest reports from each connected peer.
#[derive(Clone, Debug)]
pub(crate) struct Membership {
    own: u32,
    pub(crate) stage: Stage,
    pub(crate) ours: Member,
    pub(crate) log: Voters,
    pub(crate) said: BTreeMap<u32, Member>,
    pub(crate) reports: BTreeMap<u32, LogReport>,
    /// When a member was last removed or replaced, or a removed node last disconnected.
    pub(crate) since: Instant,
}

impl Default for Membership {
    fn default() -> Self {
        Self {
            own: 0,
            stage: Stage::default(),
            ours: Member::default(),
            log: Voters::default(),
            said: BTreeMap::new(),
            reports: BTreeMap::new(),
            since: Instant::now(),
        }
    }
}

impl Membership {
    /// The state of a new node, before any peer has reported.
    pub(crate) fn new(config: &Config) -> Self {
        let (own, file) = (config.own, config.members());
        let ids = file.iter().filter(|(slot, _)| *slot == own).cloned().collect();
        let listed = file.iter().map(|(slot, _)| *slot).collect();
        let ours = Member { file, ids, ..Member::default() };
        Self { own, ours, log: Voters { listed, ..Voters::default() }, ..Self::default() }
    }

    /// Drops a peer's reports, after it has disconnected or its daemon has restarted.
    pub(crate) fn forget(&mut self, slot: u32) {
        self.said.remove(&slot);
        self.reports.remove(&slot);
    }

    /// Whether this node has, or has had, the log.
    pub(crate) fn is_sealed(&self) -> bool {
        self.stage == Stage::Sealed || !self.log.sets.is_empty()
    }

    /// Whether the log has yet to be created, as far as this node knows.
    pub(crate) fn has_no_log(&self) -> bool {
        !self.is_sealed() && !self.reports.values().any(|report| report.is_sealed)
    }

    /// Whether only `clusterctl upgrade finish` creates it.
    pub(crate) fn awaits_finish(&self) -> bool {
        self.has_no_log()
            && (self.stage == Stage::Upgraded || self.reports.values().any(|it| !it.is_new))
    }

    /// Whether the log still has a member in this slot with another disk than the present node's.
    pub(crate) fn is_stranger(&self, slot: u32) -> bool {
        let log = &self.log;
        let mut members = log.members.iter().copied().filter(|member| member.slot() == slot);
        let reported = self.reports.get(&slot).map(|report| report.id);
        let id = if slot == self.own { Some(log.own) } else { reported.or_else(|| members.next()) };
        members.any(|member| Some(member) != id)
    }

    /// Whether a node's vote counts.
    pub(crate) fn has_vote(&self, slot: u32) -> bool {
        self.log.sets.iter().any(|set| set.contains(&slot)) && !self.is_stranger(slot)
    }

    /// Whether these are a quorum.
    pub(crate) fn is_majority(&self, slots: &[u32]) -> bool {
        let votes = |slot: &&u32| slots.contains(slot) && !self.is_stranger(**slot);
        let sets = &self.log.sets;
        !sets.is_empty() && sets.iter().all(|set| set.iter().filter(votes).count() * 2 > set.len())
    }

    /// Every set whose majority may decide, now or soon. A member whose slot another machine has
    /// taken counts towards the size, but has no slot.
    pub(crate) fn voter_sets(&self) -> Vec<VoterSet> {
        if self.awaits_finish() {
            // Nodes of release 0.2.0 may still restart jobs by vote, among members that this node
            // does not follow. No answer upholds a lease from this set.
            return vec![VoterSet { slots: 0, size: 1 }];
        }
        let log = &self.log;
        let set_of = |set: &Slots| {
            let slots = set.iter().filter(|slot| **slot < SLOTS_MAX && !self.is_stranger(**slot));
            let size = u32::try_from(set.len()).unwrap_or(u32::MAX);
            VoterSet { slots: slots.map(|slot| 1u64 << slot).sum(), size }
        };
        let unknown = log.sets.is_empty().then_some(&log.listed);
        let sets = log.sets.iter().chain(unknown).chain([&log.next]);
        sets.filter(|set| !set.is_empty()).map(set_of).collect()
    }

    /// Whether the nodes that are neither `up` nor have `left` could form a quorum.
    pub(crate) fn others_may_decide(&self, up: &[u32], left: &[u32]) -> bool {
        let seen = up.iter().chain(left).fold(0, |seen, slot| seen | (1u64 << slot));
        let mut sets = self.voter_sets().into_iter();
        sets.any(|set| (set.size - (set.slots & seen).count_ones()) * 2 > set.size)
    }

    /// Whether a slot's jobs may belong to another machine than the one in nodes.toml, in which
    /// case that one's reports do not count for them.
    pub(crate) fn changes_hands(&self, slot: u32) -> bool {
        self.log.sets.is_empty() || self.is_stranger(slot)
    }

    /// Whether all peers that have reported list the same nodes in nodes.toml.
    pub(crate) fn have_one_file(&self) -> bool {
        self.said.values().all(|member| member.file == self.ours.file)
    }

    /// Whether all nodes of the file have reported that file.
    pub(crate) fn is_unanimous(&self) -> bool {
        self.have_one_file() && self.said.len() + 1 == self.ours.file.len()
    }

    /// Whether the nodes that have reported are a majority of each membership that may have been
    /// in force before the log. Otherwise the missing members may still be a cluster of their own.
    pub(crate) fn has_former_majority(&self) -> bool {
        let all = || self.said.values().chain([&self.ours]);
        let known = || all().flat_map(|it| [&it.sets, &it.former]);
        let in_force = known().filter_map(Sets::first).max();
        known()
            .flatten()
            .filter(|it| Some(*it) >= in_force)
            .all(|(_, set)| all().filter(|node| !node.ids.is_disjoint(set)).count() * 2 > set.len())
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
        Membership { log, ..Membership::default() }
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

    #[test]
    fn a_node_has_no_lease_where_others_may_decide_without_the_log() {
        let has_lease = |stage, (is_new, is_sealed)| {
            let log = Voters { listed: [0, 1].into(), ..Voters::default() };
            let reports = [(1, LogReport { id: NodeId(1), is_new, is_sealed, is_open: false })];
            let it = Membership { stage, log, reports: reports.into(), ..Membership::default() };
            assert!(!it.is_majority(&[0, 1]));
            !it.others_may_decide(&[0, 1], &[])
        };
        let peers = [(true, false), (false, false), (false, true)];
        assert_eq!(peers.map(|it| has_lease(Stage::New, it)), [true, false, true]);
        assert_eq!(peers.map(|it| has_lease(Stage::Upgraded, it)), [false, false, true]);
    }

    #[test]
    fn the_former_members_that_are_missing_must_be_a_minority() {
        let set = |slots: std::ops::Range<u32>| slots.map(|it| (it, it.to_string())).collect();
        let among_two = |former: Sets, sets: Sets| {
            let ours = Member { ids: set(0..1), former, ..Member::default() };
            let said = [(1, Member { ids: set(1..2), sets, ..Member::default() })].into();
            Membership { ours, said, ..Membership::default() }.has_former_majority()
        };
        let of = |number, count| Sets::from([(number, set(0..count))]);
        assert!(among_two(Sets::new(), Sets::new()) && among_two(of(5, 3), of(5, 3)));
        assert!(!among_two(of(5, 4), Sets::new()) && !among_two(Sets::new(), of(5, 4)));
        assert!(!among_two(of(5, 3), &of(5, 3) | &of(6, 5)), "a proposal may have been committed");
        assert!(among_two(of(9, 2), of(5, 4)), "it was forced");
    }
}
