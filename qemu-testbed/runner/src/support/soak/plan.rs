//! Draws the faults of a soak from its seed.

use std::fmt;

use holon_simkit::Rng;

const NODES: [usize; 3] = [1, 2, 3];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Drain,
    /// A drain, after which the node is powered off.
    Maintenance,
    Cut,
    PowerOff,
}

impl Kind {
    /// Whether the state on the node is lost to the others.
    pub(crate) fn is_loss(self) -> bool {
        matches!(self, Self::Cut | Self::PowerOff)
    }

    pub(crate) fn cuts_power(self) -> bool {
        matches!(self, Self::Maintenance | Self::PowerOff)
    }
}

/// A fault, and where the loads are when it strikes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) kind: Kind,
    pub(crate) node: usize,
    /// Whether the checkpointed job and, if it has a copy there, the service move there first.
    pub(crate) is_aimed: bool,
    pub(crate) build_home: usize,
    pub(crate) pool_home: usize,
    /// The node to which one of the pool's workers is moved.
    pub(crate) worker_node: usize,
    /// Whether the pool overloads its home, which gives the balancer work.
    pub(crate) is_busy: bool,
}

impl Fault {
    /// A node that this fault spares.
    pub(crate) fn observer(&self) -> usize {
        self.node % NODES.len() + 1
    }

    /// Whether the pool is meant to have nothing on a node that is lost.
    pub(crate) fn spares_pool(&self) -> bool {
        let is_elsewhere = ![self.pool_home, self.worker_node].contains(&self.node);
        self.kind.is_loss() && is_elsewhere && !self.is_busy
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, build_home, pool_home, worker_node, .. } = self;
        let verb = match self.kind {
            Kind::Drain => "drain",
            Kind::Maintenance => "drain and power off",
            Kind::Cut => "cut off",
            Kind::PowerOff => "power off",
        };
        let aimed = if self.is_aimed { ", aimed" } else { "" };
        let busy = if self.is_busy { "busy " } else { "" };
        write!(
            f,
            "{verb} node{node}{aimed} (build on node{build_home}, {busy}pool on node{pool_home} \
             with a worker on node{worker_node})"
        )
    }
}

/// A drain, a cut and a power-off in any order, all during one checkpointed job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Round {
    /// The node with that job's directory.
    pub(crate) origin: usize,
    pub(crate) faults: [Fault; 3],
}

/// An endless series of rounds. A faster host gets further in the same series.
pub(crate) struct Plan {
    rng: Rng,
    /// In this round, each load meets each kind of fault.
    pub(crate) first: Round,
    /// A node of the mirror that never loses power, so that its leaks add up.
    pub(crate) survivor: usize,
}

impl Plan {
    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let (mut node, mut survivor) = (2, 1);
        let faults = kinds(&mut rng).map(|kind| {
            // The service starts on node1, and each fault drives it to its other copy.
            node = 3 - node;
            if kind == Kind::PowerOff {
                survivor = 3 - node;
            }
            let (build_home, pool_home) = (other(&mut rng, &[node]), other(&mut rng, &[node]));
            let worker_node = match kind {
                Kind::Cut => other(&mut rng, &[node, pool_home]),
                _ => node,
            };
            Fault { kind, node, is_aimed: true, build_home, pool_home, worker_node, is_busy: false }
        });
        Self { rng, first: Round { origin: 1, faults }, survivor }
    }

    pub(crate) fn next_round(&mut self) -> Round {
        let (rng, survivor) = (&mut self.rng, self.survivor);
        let faults = kinds(rng).map(|kind| {
            let kind = if kind == Kind::Drain && rng.coin() { Kind::Maintenance } else { kind };
            let node = if kind.cuts_power() { other(rng, &[survivor]) } else { rng.pick(&NODES) };
            let (build_home, pool_home) = (rng.pick(&NODES), rng.pick(&NODES));
            let worker_node = other(rng, &[pool_home]);
            let (is_aimed, is_busy) = (rng.coin(), rng.one_in(3));
            Fault { kind, node, is_aimed, build_home, pool_home, worker_node, is_busy }
        });
        Round { origin: rng.pick(&NODES), faults }
    }
}

fn kinds(rng: &mut Rng) -> [Kind; 3] {
    let mut kinds = [Kind::Drain, Kind::Cut, Kind::PowerOff];
    for last in (1..kinds.len()).rev() {
        kinds.swap(last, rng.index(last + 1));
    }
    kinds
}

fn other(rng: &mut Rng, taken: &[usize]) -> usize {
    rng.pick(&Vec::from_iter(NODES.into_iter().filter(|node| !taken.contains(node))))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn rounds(seed: u64) -> Vec<Round> {
        let mut plan = Plan::new(seed);
        [plan.first].into_iter().chain((0..8).map(|_| plan.next_round())).collect()
    }

    #[test]
    fn the_seed_decides_the_plan_and_every_order_occurs() {
        assert_eq!(rounds(7), rounds(7));
        let order = |seed| format!("{:?}", Plan::new(seed).first.faults.map(|it| it.kind));
        assert_eq!((0..100).map(order).collect::<BTreeSet<_>>().len(), 6);
    }

    #[test]
    fn the_survivor_has_a_copy_and_never_loses_power() {
        for seed in 0..100 {
            let survivor = Plan::new(seed).survivor;
            let mut faults = rounds(seed).into_iter().flat_map(|round| round.faults);
            assert!(survivor <= 2 && !faults.any(|it| it.kind.cuts_power() && it.node == survivor));
        }
    }

    #[test]
    fn the_first_round_spares_the_homes_of_the_batches() {
        for fault in (0..100).flat_map(|seed| Plan::new(seed).first.faults) {
            assert!(![fault.build_home, fault.pool_home, fault.observer()].contains(&fault.node));
            assert_eq!(fault.worker_node == fault.node, fault.kind != Kind::Cut, "{fault}");
            assert_ne!(fault.worker_node, fault.pool_home);
            assert_eq!(fault.spares_pool(), fault.kind == Kind::Cut, "{fault}");
        }
    }
}
