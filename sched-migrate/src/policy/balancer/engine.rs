//! The state machine: its inputs, and what the driver can ask it.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use netproto::time::{Duration, Instant};

use super::arrivals::Arrivals;
use super::cost::Cost;
use super::crowd::largest;
use super::fixed::{rounded_up, scale, sum, ONE};
use super::load::Load;
use super::pace::{Pace, FAST, INTERVAL_MIN, SLOW};
use super::peers::{Peers, REPLY_TIMEOUT};
use super::plan::{Departure, Stage, THRASHING};
use super::process::Process;
use super::rating::{rate, FILE_BOUND};
use super::siblings::{Group, Siblings};
use super::units::{self, Unit};
use super::window::Window;
use super::{Action, Capacity, Decision, History, NodeId, NodeSample, Outcome, ProcessId};
use super::{Cause, Claim, ProcessSample, Reply, Request, Status, Stay, Verdict};
use crate::policy::speed::EQUAL;

/// How often young units are rated again while many others leave.
const REVISIT: Duration = Duration::from_ms(20);
/// How long a node keeps sampling after a request.
const LINGER: Duration = Duration::from_ms(2000);
/// The time for a unit's memory to be freed after it has left.
const MEMORY_SETTLING: Duration = Duration::from_ms(5000);
/// How many times longer than at [`Config::bandwidth`] a unit's memory may take to follow it.
const TRANSFER_PATIENCE: u64 = 20;

/// How long a process must make few calls before a measured wait for its home is dropped, in units
/// of [`Config::warm_up`]. A guest has lost at least one such unit when it is sent back, so a wrong
/// guess costs about a tenth of the time.
const CALM_WARM_UPS: u64 = 7;
/// A file-bound guest that asks to return within this many warm-ups counts as a failed move.
const SHORT_STAY_WARM_UPS: u64 = 10;

/// The settings of a [`Balancer`].
#[derive(Debug, Clone, Copy)]
pub struct Config {
    /// This node.
    pub node: NodeId,
    /// Seeds the choice of peers to probe. It should differ between nodes.
    pub seed: u64,
    /// The cost of moving a small process, until real moves have shown it.
    pub move_cost: Duration,
    /// Bytes per second that a move transfers, until real moves have shown it.
    pub bandwidth: u64,
    /// The round-trip time between nodes.
    pub round_trip: Duration,
    /// How long a node that was lost gets no guests.
    pub quarantine: Duration,
    /// The highest speed that a peer is known to have before any has been asked.
    pub top_speed: u64,
}

impl Config {
    /// The defaults, which suit gigabit Ethernet.
    pub const fn new(node: NodeId, seed: u64) -> Self {
        Self {
            node,
            seed,
            move_cost: Duration::from_ms(200),
            bandwidth: 100 << 20,
            round_trip: Duration::from_us(200),
            quarantine: Duration::from_ms(10 * 60 * 1000),
            top_speed: 0,
        }
    }

    /// How long a program may wait for its home just to load its code on another node.
    pub(super) fn warm_up(&self) -> Duration {
        self.round_trip.times(5000)
    }
}

/// One node's load balancer.
///
/// The driver calls [`sample`](Self::sample) at the time that [`next_sample`](Self::next_sample)
/// names, and whenever CPU or memory pressure or an arriving guest wakes it. After each input it
/// performs all that [`next_action`](Self::next_action) returns.
#[derive(Debug)]
pub struct Balancer {
    pub(super) config: Config,
    pub(super) is_paused: bool,
    pub(super) load: Load,
    pub(super) cost: Cost,
    pub(super) peers: Peers,
    pub(super) units: Vec<Unit>,
    pub(super) decisions: BTreeMap<ProcessId, Decision>,
    pub(super) departures: Vec<Departure>,
    pub(super) window: Window,
    pub(super) siblings: Siblings,
    /// The nodes that suit at least one of the units that the window holds back.
    pub(super) sought: u64,
    /// Until when units wait for the answers of the peers that were probed for a grown window.
    pub(super) search_ends: Instant,
    pub(super) planned: Instant,
    /// The CPU time that a busy thread has had since the last sample, while the window was grown.
    pub(super) unsampled: Duration,
    pub(super) next_probe: Instant,
    pub(super) probe_pause: Duration,
    pub(super) memory_settled: Instant,
    /// The swapped bytes of all processes that wait for pages.
    pub(super) missed: u64,
    /// Until when memory that is left here may be that of a large unit.
    transfer_limit: Instant,
    processes: BTreeMap<ProcessId, Process>,
    arrivals: Arrivals,
    sampled: Option<Instant>,
    pace: Pace,
    awake_until: Instant,
    actions: VecDeque<Action>,
    last_id: u64,
}

impl Balancer {
    /// Creates a balancer without peers.
    pub fn new(config: Config) -> Self {
        Self {
            config,
            is_paused: false,
            load: Load::default(),
            cost: Cost::new(config.move_cost, config.bandwidth),
            peers: Peers::new(config.seed, config.top_speed),
            units: Vec::new(),
            decisions: BTreeMap::new(),
            departures: Vec::new(),
            window: Window::default(),
            siblings: Siblings::default(),
            sought: 0,
            search_ends: Instant::ZERO,
            planned: Instant::ZERO,
            unsampled: Duration::ZERO,
            next_probe: Instant::ZERO,
            probe_pause: Duration::ZERO,
            memory_settled: Instant::ZERO,
            missed: 0,
            transfer_limit: Instant::ZERO,
            processes: BTreeMap::new(),
            arrivals: Arrivals::default(),
            sampled: None,
            pace: Pace::default(),
            awake_until: Instant::ZERO,
            actions: VecDeque::new(),
            last_id: 0,
        }
    }

    /// Sets the nodes that are reachable. The list may include this node.
    pub fn set_peers(&mut self, live: &[NodeId]) {
        let own = self.config.node;
        self.peers.set_live(live.iter().copied().filter(|node| *node != own));
    }

    /// Sets the measured speeds of peers, in per cent of this node's. All others count as equal.
    ///
    /// Messages contain only configured speeds, so each side applies its own comparison to them.
    pub fn set_speeds(&mut self, speeds: impl IntoIterator<Item = (NodeId, u16)>) {
        self.peers.measured = speeds.into_iter().filter(|(_, speed)| *speed != EQUAL).collect();
    }

    /// Pauses or resumes balancing. A paused node starts no move and grants no reservation.
    pub fn set_paused(&mut self, now: Instant, paused: bool) {
        self.is_paused = paused;
        self.plan(now);
    }

    /// Called before a sample. While a large unit's memory is expected to leave, this asks whether
    /// any moved process still has memory here.
    pub fn check_transfer(&mut self, now: Instant, has_memory_left: impl FnOnce() -> bool) {
        if now < self.transfer_limit && has_memory_left() {
            self.memory_settled = self.memory_settled.max(now.after(MEMORY_SETTLING));
        } else {
            self.transfer_limit = Instant::ZERO;
        }
    }

    /// Takes a sample with all processes of balanced jobs that run here, and decides. A sample
    /// within 50 ms of the previous one is ignored.
    pub fn sample(&mut self, now: Instant, node: &NodeSample, processes: &[ProcessSample]) {
        let elapsed = now.since(self.sampled.unwrap_or(now));
        if self.sampled.is_some() && elapsed < INTERVAL_MIN {
            self.awake_until = now.after(LINGER);
            return;
        }
        self.sampled = Some(now);
        (self.planned, self.unsampled) = (now, Duration::ZERO);
        self.cost.fade(elapsed);
        let had_queue = self.load.has_queue();
        self.load.set_node(*node, elapsed);
        let (mut known, mut has_new) = (core::mem::take(&mut self.processes), false);
        for sample in processes {
            let mut process = known.remove(&sample.id);
            let sent_before = process.as_ref().map_or(0, |it| it.sample.sent_files);
            if sample.sent_files > sent_before {
                self.note_sent_file(now, sample, processes);
            }
            if let Some(process) = &mut process {
                process.update(*sample, elapsed);
            }
            has_new |= process.is_none();
            let process = process.unwrap_or_else(|| Process::new(now, *sample));
            self.processes.insert(sample.id, process);
        }
        let moving = self.departures.iter().filter(|it| it.stage == Stage::Moving);
        let frozen = sum(moving.map(|it| rounded_up(it.demand)));
        self.load.set_processes(self.processes.values(), frozen, elapsed);
        let waits = |it: &&Process| it.rates.is_some_and(|rates| rates.swap_wait >= THRASHING);
        self.missed = sum(self.processes.values().filter(waits).map(|it| it.sample.swapped));
        let were_leaving = !self.departures.is_empty();
        if !were_leaving {
            self.window = Window::default();
        }
        self.departures.retain(|it| match it.stage {
            Stage::Reserving(_, sent) => now.since(sent) < REPLY_TIMEOUT,
            Stage::Moving => true,
            Stage::Gone => false,
        });
        self.regroup(now);
        if self.arrivals.update(now, &self.units, &mut self.processes) {
            self.regroup(now);
        }
        self.plan(now);
        let has_changed = has_new || !known.is_empty() || were_leaving || self.has_young();
        self.pace.on_sample(now, has_changed || !had_queue);
        if !were_leaving {
            self.offer_cpus(known.values());
        }
    }

    /// A process with children may have sent the file to one of them, which it can do anywhere.
    fn note_sent_file(&mut self, now: Instant, sender: &ProcessSample, all: &[ProcessSample]) {
        let is_child = |it: &ProcessSample| ProcessId { pid: it.parent, ..it.id } == sender.id;
        if sender.home == self.config.node && !all.iter().any(is_child) {
            let cost = self.cost.of(sum([sender.resident, sender.swapped]));
            self.siblings.needs_home(now, Group::of(sender), cost);
        }
    }

    /// Tells the homes of guests that are gone if a CPU is free. A home with a queue has found
    /// nothing for a while, so it probes seldom, and may probe other nodes.
    fn offer_cpus<'a>(&mut self, gone: impl Iterator<Item = &'a Process>) {
        let guests = gone.filter(|it| self.is_moved_guest(it));
        let homes: BTreeSet<NodeId> = guests.map(|it| it.sample.home).collect();
        let offered = self.offered();
        if offered.takes_guests && offered.demand < u64::from(offered.cpus) * ONE {
            for home in homes {
                self.send(home, Request::Offer(offered));
            }
        }
    }

    /// Placed programs do not count, because their home starts the next one by itself.
    fn is_moved_guest(&self, process: &Process) -> bool {
        process.arrival_weight.is_some() && process.sample.home != self.config.node
    }

    fn has_young(&self) -> bool {
        self.decisions.values().any(|it| it.verdict == Verdict::Stays(Stay::Young))
    }

    /// Tells the balancer that a command has started in a balanced job.
    pub fn started(&mut self, now: Instant) {
        self.pace.on_start(now, self.sampled.unwrap_or(Instant::ZERO));
    }

    /// Tells the balancer that a process has exited here, away from its home.
    pub fn exited(&mut self, now: Instant, process: ProcessId) {
        if self.processes.get(&process).is_some_and(|it| self.is_moved_guest(it)) {
            self.pace.on_exit(now);
        }
    }

    fn regroup(&mut self, now: Instant) {
        self.units = units::build(now, self.config.node, &self.processes, &self.load);
        let period = self.config.warm_up().times(CALM_WARM_UPS);
        for unit in &mut self.units {
            if let Some(process) = self.processes.get_mut(&unit.id) {
                unit.io_peak = process.io_peak.note(now, period, unit.io_rate());
            }
        }
        for departure in &mut self.departures {
            let unit = self.units.iter().find(|unit| unit.id == departure.order.unit);
            departure.members = unit.map_or(0..0, |unit| unit.members.clone());
            departure.demand = unit.map_or(0, |unit| unit.demand);
        }
    }

    /// When the next sample is due. `None` means that none is needed until the driver is woken.
    pub fn next_sample(&self) -> Option<Instant> {
        let Some(sampled) = self.sampled else {
            return Some(Instant::ZERO);
        };
        self.regular_sample(sampled).into_iter().chain(self.pace.early()).min()
    }

    /// Whether threads queue, but neither the processes nor the peers have given a reason to act
    /// for a while. The driver then need not sample because of CPU pressure.
    pub fn is_steady(&self) -> bool {
        let is_searching = self.probe_pause > Duration::ZERO && self.probe_pause < SLOW;
        self.sampled.is_some_and(|sampled| self.pace.is_steady(sampled))
            && self.load.has_queue()
            && !(self.is_paused || is_searching || self.arrivals.has_reservations())
            && self.departures.is_empty()
            && !self.units.is_empty()
            && !self.units.iter().any(is_short_of_memory)
    }

    fn regular_sample(&self, sampled: Instant) -> Option<Instant> {
        if self.is_steady() {
            // Probes are sent only with a sample.
            let probe = (self.probe_pause > Duration::ZERO).then_some(self.next_probe);
            let due = probe.map_or(sampled.after(SLOW), |at| at.after(FAST.over(4)));
            return Some(due.clamp(sampled.after(FAST), sampled.after(SLOW)));
        }
        let is_pressed = |unit: &Unit| self.load.has_queue() || is_short_of_memory(unit);
        let is_pressed = !self.is_paused && self.units.iter().any(is_pressed);
        let has_guests = !self.is_paused && self.units.iter().any(|unit| unit.is_guest);
        if is_pressed || !self.departures.is_empty() || self.arrivals.has_reservations() {
            Some(sampled.after(FAST))
        } else {
            let is_searching = self.probe_pause > Duration::ZERO;
            (has_guests || is_searching || sampled < self.awake_until).then(|| sampled.after(SLOW))
        }
    }

    /// While many units leave, this rates the young ones again between the samples, because they
    /// then age quickly. The driver calls it after each input, and when the returned time is over.
    pub fn revisit(&mut self, now: Instant) -> Option<Duration> {
        let is_needed = self.window.has_grown() && self.has_young();
        if !is_needed || self.needs_sample(now) {
            return None;
        }
        if now.since(self.planned) >= REVISIT {
            self.plan(now);
        }
        Some(REVISIT.minus(now.since(self.planned)))
    }

    /// Whether the last sample is too old for a decision or a status report.
    pub fn needs_sample(&self, now: Instant) -> bool {
        self.sampled.is_none_or(|sampled| now.since(sampled) > FAST)
    }

    /// Whether it is too old for a request. An older one is enough to report a steady queue.
    pub fn needs_sample_for(&self, now: Instant, request: &Request) -> bool {
        let lifetime = if *request == Request::Probe && self.is_steady() { SLOW } else { FAST };
        self.sampled.is_none_or(|sampled| now.since(sampled) > lifetime)
    }

    /// Answers a peer. The driver first takes a sample if [`Self::needs_sample_for`] says so.
    pub fn request(&mut self, now: Instant, from: NodeId, request: &Request) -> Reply {
        // The peer is likely to ask again, and busy time is known only between close samples.
        self.awake_until = now.after(LINGER);
        let granted = match request {
            Request::Probe => false,
            Request::Release(unit) => {
                self.arrivals.release(from, Some(*unit));
                false
            }
            Request::Offer(capacity) => {
                self.peers.record(now, from, *capacity);
                self.plan(now);
                false
            }
            Request::Reserve(claim) => {
                // After a lost reply, the unit must not compete with its own reservation.
                self.arrivals.release(from, Some(claim.unit));
                if self.is_undone_by_files(now, claim) {
                    self.siblings.note_file_bound(now, claim.unit, claim.history);
                }
                let node = Some(self.config.node);
                let claim = &Claim { speed: self.peers.speed_of(from, claim.speed), ..*claim };
                rate(claim, node, &self.offered()).objection.is_none()
                    && self.arrivals.reserve(now, from, claim, claim.bytes_for(node))
            }
        };
        Reply { granted, capacity: self.offered() }
    }

    /// A guest may gain by returning before it has waited long enough to be recalled. After a long
    /// stay, that says little about its siblings: it may only be writing its results.
    fn is_undone_by_files(&self, now: Instant, claim: &Claim) -> bool {
        let short_stay = self.config.warm_up().times(SHORT_STAY_WARM_UPS);
        claim.cause == Cause::Files
            || claim.cause == Cause::Home
                && claim.history.file_wait >= FILE_BOUND
                && self.siblings.has_just_left(now, claim.unit, short_stay)
    }

    /// Takes the reply to the request with this ID, or `None` if the request failed.
    pub fn reply(&mut self, now: Instant, id: u64, reply: Option<Reply>) {
        if let Some(node) = self.peers.probe_ended(id) {
            match reply {
                Some(reply) => self.peers.record(now, node, reply.capacity),
                None => self.peers.forget(node),
            }
            // If a probe stays unanswered, the next sample decides without it.
            if !self.peers.has_probes() {
                self.plan(now);
            }
            return;
        }
        let is_meant = |it: &Departure| matches!(it.stage, Stage::Reserving(sent, _) if sent == id);
        let Some(position) = self.departures.iter().position(is_meant) else { return };
        let departure = self.departures.remove(position);
        let order = departure.order;
        match reply {
            Some(reply) if reply.granted => self.peers.record(now, order.to, reply.capacity),
            // Forgetting the answer limits the attempts to one for each probe.
            _ => self.peers.forget(order.to),
        }
        let may_move = |unit: &Unit| unit.id == order.unit && unit.obstacle.is_none();
        let unit = self.units.iter().find(|unit| may_move(unit));
        let wanted = unit.filter(|it| !self.is_paused && !self.siblings.must_stay(now, it.group));
        match (reply.map(|reply| reply.granted), wanted) {
            (Some(true), Some(unit)) => {
                if !unit.is_guest {
                    let cost = Duration::from_ms(order.figures.cost_ms);
                    self.siblings.leaves(now, unit.group, unit.id, cost);
                }
                self.departures.push(Departure { stage: Stage::Moving, ..departure });
                self.actions.push_back(Action::Move(order));
                self.probe_pause = Duration::ZERO;
            }
            (Some(false), _) => {}
            _ => {
                self.send(order.to, Request::Release(order.unit));
            }
        }
        self.plan(now);
    }

    /// Takes the outcome of an [`Action::Move`].
    pub fn moved(&mut self, now: Instant, unit: ProcessId, outcome: Outcome) {
        let is_meant = |it: &Departure| it.order.unit == unit && it.stage == Stage::Moving;
        let Some(position) = self.departures.iter().position(is_meant) else { return };
        let departure = self.departures.remove(position);
        let to = departure.order.to;
        let (stay, try_parent) = match outcome {
            Outcome::Done { duration, bytes } => {
                self.siblings.moved(now, unit, Some(duration));
                // A move among many would overstate the cost of the next single one.
                if !departure.is_extra {
                    self.cost.learn(duration, bytes);
                }
                if departure.frees_memory(self.capacity().available) {
                    // Its memory follows after the move, and is freed only then.
                    let transfer = duration.max(self.cost.of(departure.order.figures.bytes));
                    self.memory_settled = now.after(MEMORY_SETTLING.plus(transfer));
                    let limit_ms = scale(bytes, 1000 * TRANSFER_PATIENCE, self.config.bandwidth);
                    self.transfer_limit = now.after(Duration::from_ms(limit_ms));
                }
                self.departures.push(Departure { stage: Stage::Gone, ..departure });
                if self.window.on_done(duration) {
                    self.search(now);
                }
                if self.window.holds_back || self.window.has_grown() {
                    self.plan(now);
                }
                return;
            }
            Outcome::Refused { reason, try_parent } => (Stay::Refused(reason), try_parent),
            Outcome::OtherCpu | Outcome::Failed => (Stay::Failed, false),
        };
        self.siblings.moved(now, unit, None);
        if outcome == Outcome::Failed {
            self.window.halve();
        }
        if let Some(process) = self.processes.get_mut(&unit) {
            process.set_back(now, stay, to, try_parent);
            if outcome == Outcome::OtherCpu {
                process.note_misfit(to);
            }
        }
        self.send(to, Request::Release(unit));
        self.peers.forget(to);
        self.regroup(now);
        self.plan(now);
    }

    /// Tells a home that a unit had to return to it, before or after a sample has shown the unit.
    /// Its age starts again, and it is charged for the way out and back. If it has only just left,
    /// its siblings may have to stay too.
    pub fn forced_home(&mut self, now: Instant, unit: ProcessId) {
        self.siblings.returns(now, unit);
        let spent_ms = self.cost.of(0).times(2).as_ms();
        self.arrivals.expect_return(now, unit, History { spent_ms, ..History::default() });
        self.awake_until = now.after(LINGER);
    }

    /// Tells the balancer that a node has failed. It gets no guests for [`Config::quarantine`].
    pub fn node_lost(&mut self, now: Instant, node: NodeId) {
        self.peers.quarantine(node, now.after(self.config.quarantine));
        self.arrivals.release(node, None);
        self.departures
            .retain(|it| it.order.to != node || !matches!(it.stage, Stage::Reserving(..)));
    }

    /// Returns the next thing that the driver must do.
    pub fn next_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// The latest decision for each process of the last sample.
    pub fn decisions(&self) -> &BTreeMap<ProcessId, Decision> {
        &self.decisions
    }

    /// The node as of the last sample.
    pub fn status(&self) -> Status {
        let rates = self.processes.values().filter_map(|process| process.rates);
        Status {
            capacity: self.capacity(),
            paused: self.is_paused,
            swap_wait: sum(rates.map(|rates| rates.swap_wait)),
            guests: self.units.iter().filter(|unit| unit.is_guest).count(),
            leaving: self.under_way().count(),
            move_cost_ms: self.cost.of(0).as_ms(),
        }
    }

    pub(super) fn capacity(&self) -> Capacity {
        let demand = self.load.high(self.arrivals.unmeasured_demand());
        let measured = self.load.users.iter().map(|(user, demand)| (*user, *demand));
        self.load.node.map_or_else(Capacity::default, |node| Capacity {
            cpus: node.cpus,
            demand: sum([demand, self.arrivals.expected_demand()]),
            users: largest(measured.chain(self.arrivals.users())),
            available: node.available.saturating_sub(self.arrivals.expected_bytes()),
            speed: node.speed,
            takes_guests: node.takes_guests,
            compatibility: node.compatibility,
        })
    }

    fn offered(&self) -> Capacity {
        if self.is_paused {
            // Listed programs are still placed during a pause, and go by the demand.
            Capacity { demand: self.capacity().demand, ..Capacity::default() }
        } else {
            self.capacity()
        }
    }

    pub(super) fn send(&mut self, to: NodeId, request: Request) -> u64 {
        self.last_id += 1;
        self.actions.push_back(Action::Send { to, id: self.last_id, request });
        self.last_id
    }
}

fn is_short_of_memory(unit: &Unit) -> bool {
    unit.swap_wait >= THRASHING / 2 || unit.is_new_and_swapped()
}
