//! Groups the processes into subtrees, and finds those that may move as a unit.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

use netproto::time::{Duration, Instant};

use super::fixed::{scale, sum, ONE};
use super::load::Load;
use super::process::Process;
use super::siblings::Group;
use super::{History, NodeId, ProcessId, Stay, UserId};

/// A process that keeps fewer threads busy than this is not worth moving.
const ACTIVE: u64 = ONE / 10;
/// Bounds the waits per second of CPU time of a process that hardly runs.
const WAIT_MAX: u64 = 100 * ONE;

/// A process together with its descendants on this node.
#[derive(Debug, Clone)]
pub(super) struct Unit {
    pub(super) id: ProcessId,
    pub(super) home: NodeId,
    pub(super) user: UserId,
    pub(super) is_guest: bool,
    pub(super) is_queued: bool,
    pub(super) group: Group,
    /// The positions of its members in the list of units, which is in preorder.
    pub(super) members: Range<usize>,
    /// The position of its topmost ancestor on this node, or its own.
    pub(super) root: usize,
    /// What keeps it here regardless of the load.
    pub(super) obstacle: Option<Stay>,
    /// The target of its last unsuccessful move.
    pub(super) avoid: Option<NodeId>,
    /// The nodes whose CPU does not suit one of its members.
    pub(super) barred: u64,
    pub(super) demand: u64,
    pub(super) weight: u64,
    /// The most threads that one of its members has.
    pub(super) threads: u32,
    /// The most CPUs that its heaviest member can use.
    pub(super) cpus_max: u32,
    pub(super) swap_wait: u64,
    pub(super) resident: u64,
    pub(super) swapped: u64,
    pub(super) holder: Option<(NodeId, u64)>,
    pub(super) history: History,
    pub(super) file_excess: Duration,
    /// Its highest recent [`Self::io_rate`].
    pub(super) io_peak: u64,
    pub(super) first_seen: Instant,
    pub(super) arrival_weight: Option<u64>,
    parent: Option<usize>,
    own_weight: u64,
    /// The weight of its heaviest member.
    top_weight: u64,
    run: u64,
    home_wait: u64,
    io_calls: u64,
    is_pinned: bool,
    is_scattered: bool,
    is_measured: bool,
    needs_parent: bool,
    is_needed_by_child: bool,
}

/// Builds the unit of each process, in preorder.
pub(super) fn build(
    now: Instant,
    node: NodeId,
    processes: &BTreeMap<ProcessId, Process>,
    load: &Load,
) -> Vec<Unit> {
    let mut children: BTreeMap<ProcessId, Vec<&Process>> = BTreeMap::new();
    let mut stack = Vec::new();
    for (id, process) in processes {
        let parent = ProcessId { job: id.job, pid: process.sample.parent };
        if processes.contains_key(&parent) {
            children.entry(parent).or_default().push(process);
        } else {
            stack.push((process, None));
        }
    }
    let mut units: Vec<Unit> = Vec::with_capacity(processes.len());
    while let Some((process, parent)) = stack.pop() {
        let position = units.len();
        let mut unit = Unit::new(now, node, process, position, load.demand_of(process));
        if let Some(above) = parent.and_then(|at: usize| units.get(at)) {
            (unit.parent, unit.root) = (parent, above.root);
            unit.is_pinned |= above.is_pinned;
        }
        let below = children.remove(&unit.id).unwrap_or_default();
        stack.extend(below.into_iter().map(|child| (child, Some(position))));
        units.push(unit);
    }
    for position in (0..units.len()).rev() {
        let (before, rest) = units.split_at_mut(position);
        let Some(unit) = rest.first_mut() else { continue };
        unit.obstacle = unit.find_obstacle();
        if let Some(parent) = unit.parent.and_then(|at| before.get_mut(at)) {
            parent.include(unit);
        }
    }
    units
}

impl Unit {
    fn new(now: Instant, node: NodeId, process: &Process, at: usize, demand: u64) -> Self {
        let (sample, rates) = (&process.sample, process.rates.unwrap_or_default());
        let is_guest = sample.home != node;
        let home_wait = if is_guest { rates.home_wait } else { 0 };
        let threads = u64::from(sample.threads.max(1)) * ONE;
        let weight = sum([demand, rates.swap_wait, home_wait]).min(threads);
        let setback = process.setback.filter(|it| now < it.until);
        Self {
            id: sample.id,
            home: sample.home,
            user: sample.user,
            is_guest,
            is_queued: sample.is_queued,
            group: Group::of(sample),
            members: at..at + 1,
            root: at,
            obstacle: setback.map(|it| it.stay),
            avoid: process.setback.map(|it| it.target),
            barred: sample.barred | process.unsuitable,
            demand,
            weight,
            threads: sample.threads,
            cpus_max: sample.cpus_max,
            swap_wait: rates.swap_wait,
            resident: sample.resident,
            swapped: sample.swapped,
            holder: sample.holder,
            history: process.history(now),
            file_excess: process.file_excess,
            io_peak: 0,
            first_seen: process.first_seen,
            arrival_weight: process.arrival_weight,
            parent: None,
            own_weight: weight,
            top_weight: weight,
            run: rates.run,
            home_wait,
            io_calls: rates.io_calls,
            is_pinned: sample.pinned,
            is_scattered: sample.has_remote_descendants,
            is_measured: process.rates.is_some(),
            needs_parent: setback.is_some_and(|it| it.try_parent),
            is_needed_by_child: false,
        }
    }

    fn include(&mut self, child: &Self) {
        self.members.end = self.members.end.max(child.members.end);
        for (total, part) in [
            (&mut self.demand, child.demand),
            (&mut self.weight, child.weight),
            (&mut self.swap_wait, child.swap_wait),
            (&mut self.resident, child.resident),
            (&mut self.swapped, child.swapped),
            (&mut self.run, child.run),
            (&mut self.home_wait, child.home_wait),
            (&mut self.io_calls, child.io_calls),
        ] {
            *total = total.saturating_add(part);
        }
        self.holder = match (self.holder, child.holder) {
            (Some((a, held)), Some((b, more))) if a == b => Some((a, sum([held, more]))),
            (a, b) => a.into_iter().chain(b).max_by_key(|(_, held)| *held),
        };
        self.history.age_ms = self.history.age_ms.max(child.history.age_ms);
        self.history.spent_ms = self.history.spent_ms.max(child.history.spent_ms);
        if child.top_weight > self.top_weight {
            (self.top_weight, self.cpus_max) = (child.top_weight, child.cpus_max);
        }
        self.threads = self.threads.max(child.threads);
        self.file_excess = self.file_excess.max(child.file_excess);
        self.barred |= child.barred;
        self.is_pinned |= child.is_pinned;
        self.is_scattered |= child.is_scattered;
        self.is_needed_by_child |= child.needs_parent;
    }

    fn find_obstacle(&self) -> Option<Stay> {
        // A parent that mostly waits for its children stays, so that they can go to several nodes.
        let works = self.own_weight >= ACTIVE.max(self.weight / 3);
        if self.is_pinned {
            Some(Stay::Pinned)
        } else if self.is_scattered {
            Some(Stay::Scattered)
        } else if self.obstacle.is_some() {
            self.obstacle
        } else if !self.is_measured {
            Some(Stay::Young)
        } else {
            (!(works || self.is_guest || self.is_needed_by_child)).then_some(Stay::Idle)
        }
    }

    /// Whether it is rated by itself. Only the home splits a job, so a guest tree moves whole.
    pub(super) fn is_separable(&self) -> bool {
        !self.is_guest || self.parent.is_none()
    }

    /// Whether its other members together do enough work to be worth parting from the heaviest.
    pub(super) fn is_divisible(&self) -> bool {
        self.weight.saturating_sub(self.top_weight) >= ONE / 2
    }

    /// Whether it may be thrashing, which only a second sample can show.
    pub(super) fn is_new_and_swapped(&self) -> bool {
        !self.is_measured && self.swapped > 0
    }

    pub(super) fn overlaps(&self, members: &Range<usize>) -> bool {
        self.members.start < members.end && members.start < self.members.end
    }

    /// Converts a wait per second of wall time into one per second of CPU time.
    pub(super) fn per_cpu_second(&self, wait: u64) -> u64 {
        scale(wait, ONE, self.run).min(WAIT_MAX)
    }

    pub(super) fn io_rate(&self) -> u64 {
        self.io_calls / self.run.max(1)
    }

    /// Its wait for its home per second of CPU time, when it runs on another node. `shared` is
    /// what a sibling has measured there.
    pub(super) fn file_wait(
        &self,
        round_trip: Duration,
        is_new: bool,
        shared: Option<History>,
    ) -> u64 {
        if self.is_guest {
            // The few requests of a sleeping guest say nothing about the time when it computes.
            let is_active = self.weight >= ACTIVE;
            return if is_active { self.per_cpu_second(self.home_wait) } else { 0 };
        }
        // The home sees only some operations. A measurement from another node is better, for as
        // long as the process keeps making calls at a similar rate, if only in bursts. One that is
        // new here has yet to show its rate.
        let expected = scale(self.io_rate(), round_trip.as_us(), 1000).min(WAIT_MAX);
        let applies = |it: &History| is_new || self.io_peak >= it.io_rate / 2;
        let measured = shared.into_iter().chain([self.history]).filter(applies);
        measured.map(|it| it.file_wait).fold(expected, u64::max)
    }
}
