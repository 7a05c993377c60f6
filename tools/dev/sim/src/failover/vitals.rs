//! How daemons judge nodes: their polls of each other, placement, and the watch of the link.

use holon_cluster_state::Position;

use super::faults::Fault;
use super::world::World;
use super::{Bug, Medium, SECOND};

const POLL_PERIOD: u64 = 5 * SECOND;
/// The time after which a daemon reports that its disk does not respond.
const STALL_TIME: u64 = 10 * SECOND;
/// For how long a home has to fail its polls before it loses its services.
const PATIENCE: u64 = 60 * SECOND;
/// For how long a service's link may be down.
const FLAP_TIME: u64 = 10 * SECOND;

/// What a daemon has observed.
#[derive(Debug, Default)]
pub(super) struct Vitals {
    next_poll_ns: u64,
    /// For each connected node whose last poll has failed, for how long all polls have.
    missed_ns: Vec<Option<u64>>,
    /// When the outage of the service's link is reviewed next.
    next_review_ns: Option<u64>,
}

impl World {
    pub(super) fn poll(&mut self, node: usize) {
        let vitals = &self.machines[node].daemon.vitals;
        if self.now_ns < vitals.next_poll_ns {
            return;
        }
        let missed = |peer: usize| {
            let is_stalled = self.hung_for(peer).is_some_and(|it| it > STALL_TIME + POLL_PERIOD)
                && !self.has_bug(Bug::NoDiskProbe);
            let is_up = self.machines[node].silence(peer).is_none();
            let before = vitals.missed_ns.get(peer).copied().flatten();
            (is_up && (is_stalled || !self.can_call(node, peer)))
                .then(|| before.map_or(0, |it| it + POLL_PERIOD))
        };
        let missed_ns = (0..self.options.nodes).map(missed).collect();
        let vitals = &mut self.machines[node].daemon.vitals;
        (vitals.missed_ns, vitals.next_poll_ns) = (missed_ns, self.now_ns + POLL_PERIOD);
    }

    pub(super) fn has_failed(&self, node: usize, peer: usize) -> bool {
        let missed_ns = self.machines[node].daemon.vitals.missed_ns.get(peer).copied().flatten();
        missed_ns >= Some(PATIENCE) && !self.has_bug(Bug::NoEviction)
    }

    /// Has the home's module kill the service, and returns whether it has confirmed that.
    pub(super) fn evict(&mut self, node: usize, after: &Position) -> bool {
        let home = after.home as usize;
        if !self.is_connected(node, home) {
            return false;
        }
        let run = self.machines[home].run;
        let is_starting = run.is_some_and(|it| !it.has_started);
        self.note(if is_starting { "evicted during its start" } else { "evicted" }, (home, run));
        let is_spared = self.has_bug(Bug::TimeoutWithoutFence)
            || (is_starting && self.has_bug(Bug::EvictionForgotten));
        self.machines[home].run.iter_mut().for_each(|run| run.is_dead |= !is_spared);
        true
    }

    /// A node's place in the order of new homes, if it is suitable. The state of its copy is left
    /// to the caller.
    fn rank(&self, node: usize) -> Option<u8> {
        if self.suffers(Fault::Interface(node)) || self.hung_for(node).is_some() {
            None
        } else if self.suffers(Fault::Unwritable(node)) {
            let stays = self.log.grant().home as usize == node;
            (stays && self.has_bug(Bug::FailedClaimStays)).then_some(0)
        } else {
            Some(if self.suffers(Fault::Full(node)) { 2 } else { 1 })
        }
    }

    /// The ranks of the other suitable nodes that answer.
    fn other_ranks(&self, node: usize) -> impl Iterator<Item = u8> + '_ {
        let has_copy = |it: usize| {
            self.options.medium != Medium::Mirror || (self.is_current(it) && !self.drbd.is_down[it])
        };
        (0..self.options.nodes)
            .filter(move |it| *it != node && self.can_call(node, *it) && has_copy(*it))
            .filter_map(|it| self.rank(it))
    }

    /// Whether placement may choose this node. All nodes of the best rank compete.
    pub(super) fn is_chosen(&self, node: usize) -> bool {
        self.rank(node).is_some_and(|own| self.other_ranks(node).all(|it| it >= own))
    }

    /// Whether the loss of its link ends a run. That helps only if another node has the link.
    pub(super) fn outage_ends_run(&mut self, node: usize) -> bool {
        let is_lost = self.suffers(Fault::Interface(node)) && !self.has_bug(Bug::LinkUnwatched);
        let next_ns = self.now_ns + FLAP_TIME;
        let review = &mut self.machines[node].daemon.vitals.next_review_ns;
        if !is_lost || self.now_ns < *review.get_or_insert(next_ns) {
            return false;
        }
        *review = Some(next_ns);
        self.has_quorum(node) && self.other_ranks(node).next().is_some()
    }
}
