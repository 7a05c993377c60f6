//! Cluster membership: which nodes form a quorum. The replicated log decides that ([`voters`]). A
//! cluster that has no log yet uses the following protocol of release 0.1.0.
//!
//! A majority of the old file and a majority of the new one need not overlap. Each node therefore
//! stores the last committed membership and any proposed ones, with sequence numbers. A quorum is a
//! majority of each of them and of the file. A new membership is proposed when all connected nodes
//! have it in their file and form a quorum, and it is committed when a quorum has stored it.
//! Of two rival proposals some node has stored both, so the second needs a majority of the first.
//!
//! This module holds the rules. [`persist`] stores memberships, [`departed`] tracks nodes that have
//! left, and [`quorum`] answers queries from the rest of the daemon.

pub(crate) mod departed;
mod persist;
mod quorum;
mod voters;

use super::agreement::LogReport;
use crate::config::Members;
pub use persist::force_membership;
pub(crate) use persist::{begin, heard};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;
pub(crate) use voters::Voters;

/// The committed membership followed by the proposed ones, each with its sequence number.
pub(crate) type Sets = BTreeSet<(u64, Members)>;

/// The first sequence number of memberships with several nodes. One that a machine stored when it
/// ran alone, or that was derived from a version without memberships, is therefore always older.
const CLUSTER: u64 = 1 << 16;

/// The membership state that a node stores and reports to its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    /// The nodes in its nodes.toml.
    pub(crate) file: Members,
    /// Every identity under which this disk has been started. It has one vote, whatever its key and
    /// name are.
    pub(crate) ids: Members,
    /// The memberships on its disk. If there are none, the node is new or has lost its disk, and
    /// cannot vote yet.
    pub(crate) sets: Sets,
}

impl Member {
    /// The state of a node that has always had this nodes.toml.
    pub(crate) fn first(own: u32, file: Members) -> Self {
        let sets = [(0, file.clone())].into();
        Self { sets, ..Self::default() }.started(own, file)
    }

    /// The state of the same disk after the daemon has started with this file.
    fn started(mut self, own: u32, file: Members) -> Self {
        self.ids.extend(file.iter().filter(|(slot, _)| *slot == own).cloned());
        self.file = file;
        self
    }

    fn is_new(&self) -> bool {
        self.sets.is_empty()
    }
}

/// This node's membership state, with the latest report from each connected peer.
#[derive(Clone, Debug)]
pub(crate) struct Membership {
    own: u32,
    /// This node's own state.
    pub(crate) ours: Member,
    /// The latest report from each connected peer.
    said: BTreeMap<u32, Member>,
    /// When the memberships last changed, or a removed node last disconnected.
    pub(crate) since: Instant,
    /// Present once this node is sealed. It then replaces the sets in `ours` and `said`.
    pub(crate) log: Option<Voters>,
    /// What each connected peer has reported about its log.
    pub(crate) reports: BTreeMap<u32, LogReport>,
}

impl Default for Membership {
    fn default() -> Self {
        Self::new(0, Member::default())
    }
}

impl Membership {
    /// The state before any peer has reported.
    pub(crate) fn new(own: u32, ours: Member) -> Self {
        Self {
            own,
            ours,
            said: BTreeMap::new(),
            since: Instant::now(),
            log: None,
            reports: BTreeMap::new(),
        }
    }

    /// Merges a peer's report. Reports can arrive out of order.
    pub(crate) fn hear(&mut self, from: u32, word: Member) {
        let before = self.said.remove(&from).unwrap_or_default();
        let sets = merged([&before.sets, &word.sets]);
        self.said.insert(from, Member { sets, ..word });
    }

    /// Drops a peer's report, after it has disconnected or its daemon has restarted.
    pub(crate) fn forget(&mut self, slot: u32) {
        self.said.remove(&slot);
        self.reports.remove(&slot);
    }

    fn member(&self, slot: u32) -> Option<&Member> {
        if slot == self.own {
            return Some(&self.ours);
        }
        self.said.get(&slot)
    }

    /// Whether the node in `slot` is the member `one`. A node that has not reported is assumed to
    /// be the one in nodes.toml.
    fn is(&self, slot: u32, one: &(u32, String)) -> bool {
        match self.member(slot) {
            Some(member) => member.ids.contains(one),
            None => one.0 == slot && self.ours.file.contains(one),
        }
    }

    /// The number of these slots whose node belongs to `set`.
    fn count(&self, set: &Members, slots: &[u32]) -> usize {
        slots.iter().filter(|slot| set.iter().any(|one| self.is(**slot, one))).count()
    }

    /// Whether these nodes are a majority of each membership and of the file.
    fn are_most(&self, sets: &Sets, slots: &[u32]) -> bool {
        let sets = sets.iter().map(|(_, set)| set);
        sets.chain([&self.ours.file]).all(|set| self.count(set, slots) * 2 > set.len())
    }

    /// Whether a node's vote counts. A node that has not reported yet is assumed to have one.
    pub(crate) fn has_vote(&self, slot: u32) -> bool {
        if let Some(log) = &self.log {
            return log.sets.iter().any(|set| set.contains(&slot)) && !self.is_stranger(log, slot);
        }
        self.member(slot).is_none_or(|member| !member.is_new())
    }

    /// Whether these are a quorum.
    pub(crate) fn is_majority(&self, slots: &[u32]) -> bool {
        let mut voters = slots.to_vec();
        voters.retain(|slot| self.has_vote(*slot));
        if let Some(log) = &self.log {
            let votes = |set: &BTreeSet<u32>| set.iter().filter(|it| voters.contains(it)).count();
            return !log.sets.is_empty() && log.sets.iter().all(|set| votes(set) * 2 > set.len());
        }
        !self.ours.is_new() && self.are_most(&self.ours.sets, &voters)
    }

    /// Whether the nodes that are neither `up` nor have `left` could form a quorum. This also uses
    /// reported memberships that are not stored yet, so that a full disk cannot prevent fencing.
    pub(crate) fn others_may_decide(&self, up: &[u32], left: &[u32]) -> bool {
        if self.log.is_some() {
            let seen = up.iter().chain(left).fold(0, |seen, slot| seen | (1u64 << slot));
            let mut sets = self.voter_sets().into_iter();
            return sets.any(|set| (set.size - (set.slots & seen).count_ones()) * 2 > set.size);
        }
        self.known_or_file().iter().any(|(_, set)| {
            let seen = self.count(set, up) + self.count(set, left);
            set.len().saturating_sub(seen) * 2 > set.len()
        })
    }

    /// Whether a slot's jobs may belong to another machine than the one in nodes.toml, in which
    /// case that one's reports do not count for them.
    pub(crate) fn changes_hands(&self, slot: u32) -> bool {
        if let Some(log) = &self.log {
            return log.sets.is_empty() || self.is_stranger(log, slot);
        }
        let mut known = self.ours.sets.iter().flat_map(|(_, set)| set);
        self.ours.is_new() || known.any(|one| one.0 == slot && !self.is(slot, one))
    }

    /// Whether this node may vote for a requester that knows these memberships: it has a vote, and
    /// knows of no other membership. A sealed node never may.
    pub(crate) fn votes_by(&self, asked: &Sets) -> bool {
        self.log.is_none() && !self.ours.is_new() && merged([asked, &self.ours.sets]) == *asked
    }

    /// Whether all peers that have reported list the same nodes in nodes.toml.
    pub(crate) fn have_one_file(&self) -> bool {
        self.said.values().all(|member| member.file == self.ours.file)
    }

    /// Whether all nodes of the file have reported that file, and know of no other membership.
    pub(crate) fn is_unanimous(&self) -> bool {
        self.have_one_file()
            && self.said.len() + 1 == self.ours.file.len()
            && self.known().iter().all(|(_, set)| *set == self.ours.file)
    }

    /// The nodes in any membership or in the file that are not among `up`.
    pub(crate) fn missing(&self, up: &[u32]) -> Members {
        let known = self.ours.sets.iter().flat_map(|(_, set)| set).chain(&self.ours.file);
        known.filter(|one| !up.iter().any(|slot| self.is(*slot, one))).cloned().collect()
    }

    fn known_or_file(&self) -> Sets {
        let mut sets = self.known();
        if sets.is_empty() {
            sets.insert((0, self.ours.file.clone()));
        }
        sets
    }

    fn known(&self) -> Sets {
        merged(self.said.values().chain([&self.ours]).map(|member| &member.sets))
    }

    /// The memberships that this node has to store, given its peers' reports.
    fn next(&self) -> Sets {
        let file = &self.ours.file;
        let voters = |is_one: &dyn Fn(&Sets) -> bool| -> Vec<u32> {
            let all = self.said.iter().chain([(&self.own, &self.ours)]);
            let able = all.filter(|(_, member)| !member.is_new() && is_one(&member.sets));
            able.map(|(slot, _)| *slot).collect()
        };
        let mut sets = self.known();
        let is_whole = self.have_one_file() && self.said.len() + 1 == file.len();
        let first = if file.len() > 1 { CLUSTER } else { 0 };
        let Some(last) = sets.last().cloned() else {
            return if is_whole { [(first, file.clone())].into() } else { sets };
        };
        if self.ours.is_new() {
            // The reporters must overlap every quorum that it was in before it lost its disk.
            let told = voters(&|_| true);
            let is_told = |set: &Members| {
                let votes = self.count(set, &told) * 2 + self.count(set, &[self.own]);
                votes > set.len() || (is_whole && set == file)
            };
            // A machine that has only run alone does not know what the cluster has recorded.
            let is_of_cluster = last.0 >= first || is_whole;
            let has_all = is_of_cluster && sets.iter().all(|(_, set)| is_told(set));
            return if has_all { sets } else { Sets::new() };
        }
        if last.1 != *file || last.0 < first {
            if self.have_one_file() && self.are_most(&sets, &voters(&|_| true)) {
                sets.insert(((last.0 + 1).max(first), file.clone()));
            }
        } else if self.are_most(&sets, &voters(&|known| known.contains(&last))) {
            return sets.split_off(&last);
        }
        sets
    }
}

/// The union of several nodes' memberships, without those that a committed one has replaced.
fn merged<'a>(known: impl IntoIterator<Item = &'a Sets>) -> Sets {
    let mut all = Sets::new();
    let mut in_force: Option<&(u64, Members)> = None;
    for sets in known {
        in_force = in_force.max(sets.first());
        all.extend(sets.iter().cloned());
    }
    in_force.map(|first| all.split_off(first)).unwrap_or_default()
}

#[cfg(test)]
mod simulation;

#[cfg(test)]
#[path = "membership_tests.rs"]
mod tests;
