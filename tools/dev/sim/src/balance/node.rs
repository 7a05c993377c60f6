//! A node's scheduler and memory.

use std::collections::BTreeMap;

use holon_simkit::Rng;
use sched_migrate::policy::balancer::UserId;
use sched_migrate::policy::balancer::{Balancer, Config, NodeId, NodeSample, ProcessId, ONE};
use sched_migrate::policy::speed::{self, Noise};

use super::task::{duration, Task};
use super::{Machine, Setup};

/// The length of a simulation step.
pub(super) const STEP: f64 = 0.01;
/// The wait per second of CPU time of a task with all of its memory swapped.
const SWAP_WAIT: f64 = 30.0;
const ROUND_TRIPS_PER_REQUEST: f64 = 5.0;
/// The share by which a node may underestimate its speed.
const SPEED_ERROR_MAX: f64 = 0.3;

#[derive(Debug)]
pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) machine: Machine,
    pub(super) balancer: Balancer,
    pub(super) tasks: Vec<Task>,
    pub(super) is_up: bool,
    /// Counts its boots, so that events from before a crash are dropped.
    pub(super) boot: u32,
    /// The bytes that it has swapped to the next node.
    pub(super) swapped: u64,
    /// The bytes that it holds for the previous node.
    pub(super) held: u64,
    /// Whether a task has waited since the pressure trigger was last checked.
    pub(super) has_pressure: bool,
    /// The samples that it has taken since its boot.
    pub(super) samples: u64,
    /// Its measurement divided by its true speed.
    error: f64,
    busy: f64,
    runnable: f64,
    /// The wall time per second of CPU time of each user's runnable tasks.
    stretches: BTreeMap<UserId, f64>,
}

/// Divides the CPUs equally among the users. What one of them does not need goes to the others.
fn stretches(cpus: u32, demands: BTreeMap<UserId, f64>) -> BTreeMap<UserId, f64> {
    let (mut demands, mut left) = (Vec::from_iter(demands), f64::from(cpus));
    demands.sort_by(|a, b| a.1.total_cmp(&b.1));
    let stretch = |(&(user, demand), users): (&(UserId, f64), usize)| {
        let share = demand.min(left / users as f64);
        left -= share;
        (user, demand / share)
    };
    demands.iter().zip((1..=demands.len()).rev()).map(stretch).collect()
}

impl Node {
    pub(super) fn new(id: NodeId, setup: &Setup, seed: u64) -> Self {
        let config = Config { round_trip: duration(setup.round_trip), ..Config::new(id, seed) };
        Self {
            id,
            machine: setup.machines[id as usize],
            balancer: Balancer::new(config),
            tasks: Vec::new(),
            is_up: true,
            boot: 0,
            swapped: 0,
            held: 0,
            has_pressure: false,
            samples: 0,
            error: 1.0 - SPEED_ERROR_MAX * Rng::new(seed).unit(),
            busy: 0.0,
            runnable: 0.0,
            stretches: BTreeMap::new(),
        }
    }

    /// The speed of another node in per cent of its own, as far as it knows.
    pub(super) fn compare(&self, other: &Self, all: &[Self], setup: &Setup) -> u16 {
        let figure = |node: &Self| (node.machine.speed * node.error * 1000.0) as u32;
        match setup.measures_speeds {
            true => speed::relative(
                figure(self),
                figure(other),
                all.iter().map(figure),
                Noise::Hardware,
            ),
            false => (100.0 * other.machine.speed / self.machine.speed) as u16,
        }
    }

    fn used(&self) -> u64 {
        self.tasks.iter().map(|task| task.program.bytes).sum()
    }

    /// Runs the tasks for one step. The oracle passes the stretch of the whole cluster.
    pub(super) fn run(&mut self, setup: &Setup, shared_stretch: Option<f64>, rng: &mut Rng) {
        if self.tasks.is_empty() {
            (self.swapped, self.runnable, self.stretches) = (0, 0.0, BTreeMap::new());
            return;
        }
        let used = self.used();
        self.swapped = used.saturating_sub(self.machine.memory);
        let swapped_share = self.swapped as f64 / used.max(1) as f64;
        let swap_wait = swapped_share * SWAP_WAIT;
        let id = self.id;
        let requests = |task: &Task| if task.home == id { 0.0 } else { task.request_rate() };
        let wait =
            |task: &Task| swap_wait + requests(task) * ROUND_TRIPS_PER_REQUEST * setup.round_trip;

        let mut demands = BTreeMap::new();
        for task in self.tasks.iter().filter(|task| task.is_active()) {
            let stretch = self.stretches.get(&task.program.user).copied().unwrap_or(1.0);
            *demands.entry(task.program.user).or_insert(0.0) += stretch / (stretch + wait(task));
        }
        self.runnable = demands.values().sum();
        self.stretches = stretches(self.machine.cpus, demands);
        if let Some(shared) = shared_stretch {
            self.stretches.values_mut().for_each(|it| *it = shared.max(1.0));
        }
        self.has_pressure |= self.stretches.values().any(|it| *it > 1.0) || self.swapped > 0;
        for task in &mut self.tasks {
            task.swapped = (task.program.bytes as f64 * swapped_share) as u64;
            if !task.is_active() {
                continue;
            }
            let stretch = self.stretches[&task.program.user];
            let run = STEP / (stretch + wait(task));
            self.busy += run;
            task.done += run * self.machine.speed;
            task.run_here += run;
            task.counters.run += run;
            task.counters.io_calls += run * task.program.io_calls * task.activity();
            task.counters.swap_wait += run * swap_wait;
            task.counters.home_wait += run * (wait(task) - swap_wait);
            task.hidden_delay += run * (stretch - 1.0);
            if rng.unit() < run / setup.time_slice {
                task.counters.delay += std::mem::take(&mut task.hidden_delay);
            }
        }
    }

    pub(super) fn sample(&self, setup: &Setup, rng: &mut Rng) -> NodeSample {
        // The kernel shows a whole number of threads.
        let runnable = (self.runnable + rng.unit()) as u64 + u64::from(rng.unit() < setup.noise);
        NodeSample {
            cpus: self.machine.cpus,
            busy: duration(self.busy),
            runnable: runnable * ONE,
            available: self.machine.memory.saturating_sub(self.used() + self.held),
            speed: if setup.measures_speeds { ONE } else { (self.machine.speed * 1000.0) as u64 },
            takes_guests: self.machine.takes_guests,
            compatibility: self.machine.compatibility,
        }
    }

    pub(super) fn task_mut(&mut self, id: ProcessId) -> Option<&mut Task> {
        self.tasks.iter_mut().find(|task| task.id == id)
    }

    /// A task and its descendants on this node.
    pub(super) fn subtree(&self, root: ProcessId) -> Vec<ProcessId> {
        let mut members: Vec<_> =
            self.tasks.iter().map(|it| it.id).filter(|id| *id == root).collect();
        let mut visited = 0;
        while let Some(parent) = members.get(visited).copied() {
            let children =
                self.tasks.iter().filter(|it| it.id.job == root.job && it.parent == parent.pid);
            members.extend(children.map(|task| task.id));
            visited += 1;
        }
        members
    }
}
