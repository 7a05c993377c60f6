//! The faults, and the course of a run: a time with faults, and then one without.

use std::collections::BTreeMap;

use holon_simkit::Trace;

use super::machine::Machine;
use super::world::{Promise, Violation, World};
use super::{Options, SECOND};

const FAULT_TIME_MAX: u64 = 20 * SECOND;
/// The time for the last faults and entries to pass, and for the service to return.
const RECOVERY_TIME: u64 = 2 * FAULT_TIME_MAX;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Power(usize),
    /// The node stands still, but its clock does not.
    Paused(usize),
    /// The node and its clock stand still, like a paused virtual machine.
    Frozen(usize),
    Daemon(usize),
    /// Nothing gets from one set of nodes to another. Each has a bit for every node.
    Cut {
        from: u64,
        to: u64,
    },
    /// Only DRBD's connection is cut.
    Replication,
}

/// The result of a run that has kept the promises.
#[derive(Debug, PartialEq, Eq)]
pub struct Outcome {
    /// A hash of all events.
    pub hash: u64,
    /// How often each kind of event has occurred.
    pub seen: BTreeMap<String, u64>,
}

impl World {
    pub(super) fn suffers(&self, fault: Fault) -> bool {
        self.faults.iter().any(|(it, _)| *it == fault)
    }

    pub(super) fn is_awake(&self, node: usize) -> bool {
        let faults = [Fault::Power(node), Fault::Paused(node), Fault::Frozen(node)];
        !self.faults.iter().any(|(it, _)| faults.contains(it))
    }

    pub(super) fn has_path(&self, sender: usize, receiver: usize) -> bool {
        !self.faults.iter().any(|(fault, _)| match fault {
            Fault::Cut { from, to } => (from >> sender) & (to >> receiver) & 1 != 0,
            _ => false,
        })
    }

    pub(super) fn are_linked(&self, one: usize, other: usize) -> bool {
        let reaches = |from, to| self.is_awake(from) && self.has_path(from, to);
        reaches(one, other) && reaches(other, one)
    }

    /// Whether a node's daemon gets a reply from that of `peer`.
    pub(super) fn can_call(&self, node: usize, peer: usize) -> bool {
        let knows = |one: usize, other| self.machines[one].silence(other).is_none();
        let is_connected = self.are_linked(node, peer) && knows(node, peer) && knows(peer, node);
        node == peer || (is_connected && !self.suffers(Fault::Daemon(peer)))
    }

    pub(super) fn inject_at(&mut self, node: usize) {
        let (own, some) = (1 << node, self.rng.below(1 << self.options.nodes));
        let between = |from, to| vec![Fault::Cut { from, to }, Fault::Cut { from: to, to: from }];
        let (name, faults) = match self.rng.below(20) {
            0 => ("total power cut", (0..self.options.nodes).map(Fault::Power).collect()),
            1 | 2 => ("power cut", vec![Fault::Power(node)]),
            3 | 4 => ("pause", vec![Fault::Paused(node)]),
            5 | 6 => ("frozen clock", vec![Fault::Frozen(node)]),
            7 => ("stopped daemon", vec![Fault::Daemon(node)]),
            8 | 9 => {
                ("cut without daemon", [vec![Fault::Daemon(node)], between(own, !own)].concat())
            }
            10 => ("partition", between(some, !some)),
            11 | 12 => ("partial cut", between(own, some & !own)),
            13 => ("one-way cut", vec![self.rng.pick(&between(own, !own))]),
            14 => ("cut", between(own, !own)),
            15..=17 => ("replication cut", vec![Fault::Replication]),
            _ => {
                self.machines[node].run.iter_mut().for_each(|run| run.is_dead = true);
                ("exit", Vec::new())
            }
        };
        let end_ns = self.now_ns + self.rng.below(FAULT_TIME_MAX);
        self.note(name, (node, &faults));
        for fault in faults {
            if let Fault::Power(node) = fault {
                self.release(node);
            }
            self.faults.push((fault, end_ns));
        }
    }

    pub(super) fn end_faults(&mut self) {
        while let Some(index) = self.faults.iter().position(|(_, end_ns)| *end_ns < self.now_ns) {
            let (fault, _) = self.faults.remove(index);
            self.note("fault over", fault);
            if let Fault::Power(node) = fault {
                self.machines[node] = Machine::boot(node, self.options.nodes, &mut self.rng);
            }
        }
    }
}

/// Runs a seed with the given options.
///
/// # Errors
/// A promise was broken.
pub fn try_run(seed: u64, options: Options) -> Result<Outcome, Violation> {
    let mut world = World::new(seed, options);
    while world.now_ns < options.seconds * SECOND && world.broken.is_none() {
        let pause = world.rng.below(2 * options.fault_every_s.unwrap_or(1) * SECOND);
        world.run_for(pause);
        if world.is_faulty && world.broken.is_none() {
            let victims = [world.log.grant().home as usize, world.rng.index(options.nodes)];
            let node = world.rng.pick(&victims);
            world.inject_at(node);
        }
    }
    world.is_faulty = false;
    world.net.heal(0);
    world.run_for(RECOVERY_TIME);
    let works = world.answered_at_ns == world.now_ns && world.log.volume().stale.is_none();
    world.require(Promise::Recovery, works);
    let mut trace = Trace::new();
    trace.note(world.story.as_bytes());
    match world.broken {
        Some(promise) => Err(Violation { promise, story: world.story }),
        None => Ok(Outcome { hash: trace.value(), seen: world.seen }),
    }
}

/// Runs a seed.
///
/// # Panics
/// A promise was broken. The message lists the events.
#[must_use]
pub fn run(seed: u64) -> Outcome {
    try_run(seed, Options::draw(seed)).unwrap_or_else(|violation| panic!("{}", violation.story))
}
