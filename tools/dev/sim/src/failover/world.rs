//! Advances the cluster in small steps, and checks the promises in each.

use std::collections::BTreeMap;
use std::fmt::Debug;

use holon_cluster_state::Position;
use holon_simkit::{Net, Rng};
use netproto::lease::LEASE;

use super::faults::Fault;
use super::log::Log;
use super::machine::Machine;
use super::storage::{Disk, Drbd};
use super::{Bug, Medium, Options, MS, SECOND};

pub(super) const TICK: u64 = 20 * MS;
/// The time after which DRBD drops a peer whose disk hangs.
const DROP_TIME: u64 = 42 * SECOND;
/// The datagrams that wait for a paused node.
const RECEIVED_MAX: usize = 64;

/// What must hold in every run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Promise {
    /// No run executes after a later one has. A node whose clock has stood still cannot know that,
    /// and is excused for the rest of its lease.
    OneRun,
    /// Only the latest mount writes, and a disk never returns to an earlier epoch.
    OneWriter,
    /// A mount finds every acknowledged write.
    NoLoss,
    /// During a lasting fault, the service answers within a bounded time if a working node has a
    /// quorum and a current copy.
    Answer,
    /// A service that was removed never runs again.
    NoReturn,
    /// After the faults, the service works and both copies of a mirror are current.
    Recovery,
}

/// A broken promise.
#[derive(Debug)]
pub struct Violation {
    /// The promise.
    pub promise: Promise,
    /// The events that have led to it, one in each line.
    pub story: String,
}

pub(super) struct World {
    pub(super) options: Options,
    pub(super) rng: Rng,
    pub(super) now_ns: u64,
    pub(super) net: Net,
    pub(super) machines: Vec<Machine>,
    pub(super) log: Log,
    pub(super) disk: Disk,
    pub(super) drbd: Drbd,
    /// Whether new faults occur.
    pub(super) is_faulty: bool,
    /// The present faults, each with its end.
    pub(super) faults: Vec<(Fault, u64)>,
    pub(super) story: String,
    pub(super) seen: BTreeMap<String, u64>,
    pub(super) broken: Option<Promise>,
    /// When the service last answered a client.
    pub(super) answered_at_ns: u64,
    /// Once the service is removed, the node that has missed that, and its record.
    pub(super) old_record: Option<(usize, Position)>,
    /// The number and the node of the latest run that has executed.
    last_run: (u32, usize),
    /// The epoch of each node's mount.
    pub(super) mounts: BTreeMap<usize, u32>,
    last_mount: u32,
    writes: u64,
}

impl World {
    pub(super) fn new(seed: u64, options: Options) -> Self {
        let (mut rng, count) = (Rng::new(seed), options.nodes);
        let mut net = Net::new(count);
        net.each_path(|path| {
            (path.loss_ppm, path.duplicate_ppm) = (options.loss_ppm, options.loss_ppm / 10);
            path.delay_mean_ns = rng.pick(&[0, 10 * MS, 100 * MS]);
        });
        Self {
            machines: (0..count).map(|node| Machine::boot(node, count, &mut rng)).collect(),
            options,
            rng,
            now_ns: 0,
            net,
            log: Log::new(options.medium),
            disk: Disk::default(),
            drbd: Drbd::default(),
            is_faulty: options.fault_every_s.is_some(),
            faults: Vec::new(),
            story: String::new(),
            seen: BTreeMap::new(),
            broken: None,
            answered_at_ns: 0,
            old_record: None,
            last_run: (0, 0),
            mounts: BTreeMap::new(),
            last_mount: 0,
            writes: 0,
        }
    }

    pub(super) fn has_bug(&self, bug: Bug) -> bool {
        self.options.bug == Some(bug)
    }

    pub(super) fn count(&mut self, what: &str) {
        *self.seen.entry(what.into()).or_default() += 1;
    }

    pub(super) fn note(&mut self, what: &str, details: impl Debug) {
        self.count(what);
        self.story += &format!("{:>7} ms  {what}: {details:?}\n", self.now_ns / MS);
    }

    pub(super) fn require(&mut self, promise: Promise, holds: bool) {
        if !holds && self.broken.is_none() {
            self.note("broken", promise);
            self.broken = Some(promise);
        }
    }

    pub(super) fn run_for(&mut self, ns: u64) {
        let end_ns = self.now_ns + ns;
        while self.now_ns < end_ns && self.broken.is_none() {
            self.now_ns += TICK;
            self.end_faults();
            while let Some((from, to, bytes)) = self.net.arrive(self.now_ns) {
                if self.has_path(from, to) && self.machines[to].received.len() < RECEIVED_MAX {
                    self.machines[to].received.push(bytes);
                }
            }
            self.commit();
            self.replicate();
            (0..self.options.nodes).for_each(|node| self.drive(node));
        }
    }

    fn replicate(&mut self) {
        let has_link = self.are_linked(0, 1) && !self.suffers(Fault::Replication);
        match (0..2).find_map(|node| Some((node, self.hung_for(node)?))) {
            Some((node, ns)) => self.drbd.hang(node, has_link, ns >= DROP_TIME),
            None => self.drbd.tick(self.now_ns, has_link),
        }
    }

    fn drive(&mut self, node: usize) {
        let (is_frozen, is_awake) = (self.suffers(Fault::Frozen(node)), self.is_awake(node));
        let machine = &mut self.machines[node];
        match is_frozen {
            true => machine.excused_until = machine.clock.after(LEASE),
            false => machine.advance_clock(TICK),
        }
        if is_awake {
            machine.drive_transport(node, self.now_ns, &mut self.net, &mut self.rng);
            self.fence(node);
            self.serve(node);
            // Each step of a daemon needs the log or the job table, and thus its disk.
            if !self.suffers(Fault::Daemon(node)) && self.hung_for(node).is_none() {
                self.drive_daemon(node);
            }
        }
    }

    fn fence(&mut self, node: usize) {
        let lease = self.machines[node].lease();
        let run = self.machines[node].run.filter(|it| !it.is_dead && lease != Some(it.lapses));
        let Some(mut run) = run else { return };
        let late_ns = self.now_ns - *run.lapsed_at_ns.get_or_insert(self.now_ns);
        let has_daemon = !self.suffers(Fault::Daemon(node));
        run.is_dead = match self.options.bug {
            Some(Bug::LateLease) => late_ns >= 3 * SECOND,
            Some(Bug::FenceInDaemon) => has_daemon,
            _ => true,
        };
        self.machines[node].run = Some(run);
        if run.is_dead {
            self.note(if has_daemon { "fenced" } else { "fenced without daemon" }, (node, run));
        }
    }

    fn serve(&mut self, node: usize) {
        // A mount writes its dirty pages back even after the job has been killed.
        let has_written = self.write(node);
        let Machine { run, clock, excused_until, .. } = self.machines[node];
        let Some(run) = run.filter(|it| it.has_started && !it.is_dead) else { return };
        self.require(Promise::NoReturn, self.old_record.is_none());
        let is_usable = self.hung_for(node).is_none() && !self.suffers(Fault::Interface(node));
        if run.number > self.last_run.0 {
            self.last_run = (run.number, node);
        }
        if self.last_run != (run.number, node) {
            self.count("old run after a frozen clock");
            self.require(Promise::OneRun, clock <= excused_until);
        } else if is_usable && (has_written || self.options.medium == Medium::None) {
            self.answered_at_ns = self.now_ns;
        }
    }

    pub(super) fn may_write(&self, node: usize) -> bool {
        match self.options.medium {
            Medium::Mirror => {
                let waits_for = |it: usize| {
                    self.hung_for(it).is_some() && (it == node || self.drbd.is_connected())
                };
                self.drbd.accepts(node) && !(0..2).any(waits_for)
            }
            Medium::Disk | Medium::None => self.disk.accepts(node),
        }
    }

    fn write(&mut self, node: usize) -> bool {
        let Some(&epoch) = self.mounts.get(&node) else { return false };
        if !self.may_write(node) {
            if epoch != self.last_mount {
                self.count("old mount cannot write");
            }
            return false;
        }
        self.require(Promise::OneWriter, epoch == self.last_mount);
        self.writes += 1;
        if self.options.medium == Medium::Mirror {
            self.drbd.write(node, self.writes);
        }
        true
    }

    /// Fails unless the node can write, because a mount replays the journal.
    pub(super) fn mount(&mut self, node: usize, epoch: u32) -> bool {
        if !self.may_write(node) {
            return false;
        }
        self.note("mount", (node, epoch));
        match self.options.medium {
            Medium::Mirror => {
                let is_whole = self.drbd.copies[node] == self.writes && !self.drbd.has_gap[node];
                self.require(Promise::NoLoss, is_whole);
            }
            Medium::Disk | Medium::None => {
                self.require(Promise::OneWriter, epoch > self.last_mount)
            }
        }
        self.mounts.insert(node, epoch);
        self.last_mount = epoch;
        self.write(node)
    }

    /// Ends a node's run and its mount.
    pub(super) fn release(&mut self, node: usize) {
        self.machines[node].run = None;
        self.mounts.remove(&node);
        self.drbd.demote(node);
    }
}
