//! The faults, and the course of a run: a time with faults, and then one without.

use std::collections::BTreeMap;

use holon_simkit::Trace;

use super::machine::Machine;
use super::world::{Promise, Violation, World};
use super::{Options, SECOND};

pub(super) const FAULT_TIME_MAX: u64 = 20 * SECOND;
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
    /// The state disk is full, but the journal and the job table have their reserves.
    Full(usize),
    /// Writes to the journal and the job table fail.
    Unwritable(usize),
    /// The disk with the node's state and its copy of a mirror completes nothing.
    Hung {
        node: usize,
        since_ns: u64,
    },
    /// The link to the service's clients is down.
    Interface(usize),
}

impl Fault {
    pub(super) fn between(from: u64, to: u64) -> Vec<Self> {
        vec![Self::Cut { from, to }, Self::Cut { from: to, to: from }]
    }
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

    pub(super) fn hung_for(&self, node: usize) -> Option<u64> {
        self.faults.iter().find_map(|(fault, _)| match *fault {
            Fault::Hung { node: it, since_ns } if it == node => Some(self.now_ns - since_ns),
            _ => None,
        })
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

    /// Whether the modules of two nodes can exchange messages.
    pub(super) fn is_connected(&self, node: usize, peer: usize) -> bool {
        let knows = |one: usize, other| self.machines[one].silence(other).is_none();
        self.are_linked(node, peer) && knows(node, peer) && knows(peer, node)
    }

    /// Whether a node's daemon gets a reply from that of `peer`.
    pub(super) fn can_call(&self, node: usize, peer: usize) -> bool {
        node == peer || (self.is_connected(node, peer) && !self.suffers(Fault::Daemon(peer)))
    }

    pub(super) fn inject_at(&mut self, node: usize) {
        let (own, some) = (1 << node, self.rng.below(1 << self.options.nodes));
        let between = Fault::between;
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
        self.begin(faults, end_ns);
    }

    pub(super) fn begin(&mut self, faults: Vec<Fault>, end_ns: u64) {
        for fault in faults {
            if let Fault::Power(node) = fault {
                self.release(node);
                if let Some(is_down) = self.drbd.is_down.get_mut(node) {
                    *is_down = self.options.lasting.is_some();
                }
            }
            self.faults.push((fault, end_ns));
        }
    }

    /// Injects short faults until about this time.
    pub(super) fn run_with_faults(&mut self, end_ns: u64) {
        while self.now_ns < end_ns && self.broken.is_none() {
            let pause = self.rng.below(2 * self.options.fault_every_s.unwrap_or(1) * SECOND);
            self.run_for(pause);
            if self.is_faulty && self.broken.is_none() {
                let victims = [self.log.grant().home as usize, self.rng.index(self.options.nodes)];
                let node = self.rng.pick(&victims);
                self.inject_at(node);
            }
        }
    }

    /// Stops packet loss, slow commits and new faults.
    pub(super) fn calm_down(&mut self) {
        self.is_faulty = false;
        self.net.heal(0);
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
    if let Some(lasting) = options.lasting {
        world.endure(lasting);
    } else {
        world.run_with_faults(options.seconds * SECOND);
        world.calm_down();
    }
    world.run_for(RECOVERY_TIME);
    let works = world.answered_at_ns == world.now_ns && world.log.volume().stale.is_none();
    if world.old_record.is_some() {
        world.require(Promise::NoReturn, world.log.is_revoked());
    } else if !world.has_lost_last_copy() {
        world.require(Promise::NoLoss, world.drbd.has_gap == [false; 2]);
        world.require(Promise::Recovery, works);
    }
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
