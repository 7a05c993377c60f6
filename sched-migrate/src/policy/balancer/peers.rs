//! The peers: which may be asked, which have been, and what they answered a moment ago.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use netproto::time::{Duration, Instant};

use super::fixed::scale;
use super::{Capacity, NodeId, ONE};
use crate::policy::speed::EQUAL;

/// How long an answer is used to choose a target. The reservation checks it again.
const ANSWER_LIFETIME: Duration = Duration::from_ms(1500);
/// A peer counts as free throughout if it says so this often. Single answers are lost or noisy.
const FREE_GAP_MAX: Duration = Duration::from_ms(3500);
/// After this time a request counts as lost, even if the driver has not said so.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_ms(3000);

/// Whether a mask of nodes includes this one.
pub(super) fn is_in(mask: u64, node: NodeId) -> bool {
    mask.checked_shr(node).is_some_and(|bits| bits & 1 != 0)
}

#[derive(Debug, Default)]
pub(super) struct Peers {
    /// Sorted.
    live: Vec<NodeId>,
    /// Nodes that were lost, and until when they get no guests.
    quarantined: BTreeMap<NodeId, Instant>,
    /// The ID and time of each unanswered probe.
    probes: BTreeMap<NodeId, (u64, Instant)>,
    answers: BTreeMap<NodeId, (Capacity, Instant)>,
    /// The first and the last of the recent answers in which a peer had a free CPU.
    free: BTreeMap<NodeId, (Instant, Instant)>,
    /// The highest speed that a peer is known to be configured with.
    top_speed: u64,
    /// The measured speeds that differ from this node's, in per cent of it.
    pub(super) measured: BTreeMap<NodeId, u16>,
    random: u64,
}

impl Peers {
    pub(super) fn new(seed: u64, top_speed: u64) -> Self {
        Self { random: seed, top_speed, ..Self::default() }
    }

    pub(super) fn set_live(&mut self, live: impl Iterator<Item = NodeId>) {
        self.live = live.collect();
        self.live.sort_unstable();
        self.live.dedup();
        self.answers.retain(|node, _| self.live.binary_search(node).is_ok());
    }

    pub(super) fn is_live(&self, node: NodeId) -> bool {
        self.live.binary_search(&node).is_ok()
    }

    pub(super) fn may_host(&self, node: NodeId) -> bool {
        self.is_live(node) && !self.quarantined.contains_key(&node)
    }

    /// Whether there are peers, and all of them are `barred`.
    pub(super) fn are_all_in(&self, barred: u64) -> bool {
        !self.live.is_empty() && self.live.iter().all(|node| is_in(barred, *node))
    }

    /// Corrects the speed that a peer has stated by how it compares with this node.
    pub(super) fn speed_of(&self, node: NodeId, stated: u64) -> u64 {
        self.measured.get(&node).map_or(stated, |it| scale(stated, (*it).into(), EQUAL.into()))
    }

    /// The highest speed that any node may have, given that of this one.
    pub(super) fn best_speed(&self, own: u64) -> u64 {
        let percent = self.measured.values().copied().fold(EQUAL, u16::max);
        scale(own.max(self.top_speed), percent.into(), EQUAL.into())
    }

    pub(super) fn quarantine(&mut self, node: NodeId, until: Instant) {
        self.quarantined.insert(node, until);
        self.probes.remove(&node);
        self.forget(node);
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.quarantined.retain(|_, until| now < *until);
        self.probes.retain(|_, (_, sent)| now.since(*sent) < REPLY_TIMEOUT);
        self.answers.retain(|_, (_, received)| now.since(*received) < ANSWER_LIFETIME);
        self.free.retain(|_, (_, last)| now.since(*last) < FREE_GAP_MAX);
    }

    /// Draws up to `count` different peers that may get guests, are not `barred`, and are not
    /// being probed.
    pub(super) fn draw(&mut self, count: usize, barred: u64) -> Vec<NodeId> {
        self.draw_if(count, |_, node| !is_in(barred, node))
    }

    /// Like [`Self::draw`], but leaves out the peers that have had a free CPU and whose answer is
    /// still valid. One that seemed busy is asked again, because single answers are noisy.
    pub(super) fn draw_unknown(&mut self, count: usize, barred: u64) -> Vec<NodeId> {
        self.draw_if(count, |peers, node| {
            let is_known = peers.answers.contains_key(&node) && peers.free.contains_key(&node);
            !is_known && !is_in(barred, node)
        })
    }

    fn draw_if(&mut self, count: usize, suits: impl Fn(&Self, NodeId) -> bool) -> Vec<NodeId> {
        let mut drawn = Vec::new();
        for _ in 0..count {
            let len = u64::try_from(self.live.len()).unwrap_or(u64::MAX);
            let start = self.next_random().checked_rem(len).unwrap_or(0);
            let (before, after) = self.live.split_at(usize::try_from(start).unwrap_or(0));
            let is_free = |node: &NodeId| {
                !self.quarantined.contains_key(node)
                    && suits(self, *node)
                    && !self.is_probed(*node)
                    && !drawn.contains(node)
            };
            let Some(node) = after.iter().chain(before).copied().find(is_free) else { break };
            drawn.push(node);
        }
        drawn
    }

    /// SplitMix64.
    fn next_random(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub(super) fn probe_sent(&mut self, now: Instant, node: NodeId, id: u64) {
        self.probes.insert(node, (id, now));
    }

    /// Ends the probe with this ID, and returns the node that it went to.
    pub(super) fn probe_ended(&mut self, id: u64) -> Option<NodeId> {
        let node = *self.probes.iter().find(|(_, (sent, _))| *sent == id)?.0;
        self.probes.remove(&node);
        Some(node)
    }

    pub(super) fn is_probed(&self, node: NodeId) -> bool {
        self.probes.contains_key(&node)
    }

    pub(super) fn has_probes(&self) -> bool {
        !self.probes.is_empty()
    }

    pub(super) fn record(&mut self, now: Instant, node: NodeId, capacity: Capacity) {
        if self.is_live(node) {
            self.top_speed = self.top_speed.max(capacity.speed);
            let speed = self.speed_of(node, capacity.speed);
            self.answers.insert(node, (Capacity { speed, ..capacity }, now));
            if capacity.demand.saturating_add(ONE / 2) <= u64::from(capacity.cpus) * ONE {
                self.free.entry(node).or_insert((now, now)).1 = now;
            }
        }
    }

    /// For how long a peer is known to have had a free CPU.
    pub(super) fn free_for(&self, now: Instant, node: NodeId) -> Duration {
        self.free.get(&node).map_or(Duration::ZERO, |(first, _)| now.since(*first))
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.answers.remove(&node);
    }

    pub(super) fn answers(&self) -> impl Iterator<Item = (NodeId, Capacity)> + '_ {
        self.answers.iter().map(|(node, (capacity, _))| (*node, *capacity))
    }
}
