//! A cluster in which jobs compute and grow, driven as `holond` drives the policy.
//!
//! A node divides its CPUs equally among its users. Nothing moves, and swapping costs no time. When
//! RAM and swap space are full, the largest job is killed. Reports are up to a second old.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use sched_migrate::policy::queue::{self, Change, Claim, Experience, Line, Next, Node, Pauser};
use sched_migrate::policy::queue::{Pressure, Reason, Resident, Use, View, CPU};

pub(crate) const MIB: u64 = 1 << 20;
const STEP_MS: u64 = 50;
const PAUSER_MS: u64 = 250;
const REPORT_MS: u64 = 1000;
/// What the system itself takes of each node's RAM.
const SYSTEM: u64 = 200 * MIB;
/// The memory that a job touches in a millisecond of CPU time.
const GROWTH_PER_MS: u64 = MIB / 10;

#[derive(Clone, Copy, Default)]
pub(crate) struct Task {
    pub(crate) user: u32,
    pub(crate) home: u32,
    pub(crate) program: u64,
    pub(crate) arrives_ms: u64,
    pub(crate) work_ms: u64,
    /// Its memory in the first and in the second half of its work.
    pub(crate) sizes: [u64; 2],
    /// It returns home at once, as for its files.
    pub(crate) stays_home: bool,
    /// How long it takes to get to another node.
    pub(crate) placing_ms: u64,
}

struct Job {
    task: Task,
    node: u32,
    /// When it begins to compute.
    runs_from_ms: u64,
    done_ms: u64,
    memory: u64,
    cpu: u64,
    is_paused: bool,
}

#[derive(Default)]
pub(crate) struct World {
    nodes: Vec<Node>,
    pausers: Vec<Pauser>,
    pub(crate) now_ms: u64,
    future: Vec<Task>,
    /// By home and user.
    waiting: BTreeMap<(u32, u32), VecDeque<Task>>,
    experience: BTreeMap<(u32, u32), Experience>,
    running: BTreeMap<u32, Job>,
    reported: View,
    /// The user and the time of each start.
    pub(crate) starts: Vec<(u32, u64)>,
    pub(crate) kills: u32,
    pub(crate) pauses: u32,
    pub(crate) running_max: usize,
    pub(crate) reasons: Vec<Reason>,
}

impl World {
    pub(crate) fn new(count: u32, cpus: u32, total: u64, swap_free: u64, tasks: Vec<Task>) -> Self {
        let node = |slot| Node { slot, cpus, total, swap_free, ..Node::default() };
        let pausers = (0..count).map(|_| Pauser::default()).collect();
        Self { nodes: (0..count).map(node).collect(), pausers, future: tasks, ..Self::default() }
    }

    /// Runs until all jobs have ended.
    pub(crate) fn finished(mut self) -> Self {
        while self.future.len() + self.waiting.len() + self.running.len() > 0 {
            assert!(self.now_ms < 3_600_000, "the queue is stuck: {:?}", self.reasons);
            self.step();
        }
        self
    }

    pub(crate) fn run_until(&mut self, time_ms: u64) {
        while self.now_ms < time_ms {
            self.step();
        }
    }

    pub(crate) fn cpu_of(&self, user: u32) -> u64 {
        self.running.values().filter(|it| it.task.user == user).map(|it| it.cpu).sum()
    }

    fn step(&mut self) {
        let now_ms = self.now_ms;
        let mut has_news = false;
        for task in self.future.iter().filter(|it| it.arrives_ms <= now_ms) {
            self.waiting.entry((task.home, task.user)).or_default().push_back(*task);
            has_news = true;
        }
        self.future.retain(|it| it.arrives_ms > now_ms);
        for node in self.nodes.clone() {
            has_news |= self.compute(&node);
            if now_ms % PAUSER_MS == 0 {
                self.relieve(&node);
            }
        }
        if now_ms % REPORT_MS == 0 || self.reasons.contains(&Reason::Measuring) && now_ms % 500 == 0
        {
            self.report();
            has_news = true;
        }
        if has_news {
            self.reasons.clear();
            (0..self.nodes.len() as u32).for_each(|home| while self.start_next(home) {});
        }
        self.running_max = self.running_max.max(self.running.len());
        self.now_ms += STEP_MS;
    }

    fn used(&self, node: &Node) -> u64 {
        let here = self.running.values().filter(|it| it.node == node.slot);
        SYSTEM + here.map(|it| it.memory).sum::<u64>()
    }

    /// Returns whether a job has ended.
    fn compute(&mut self, node: &Node) -> bool {
        let mut counts = BTreeMap::<u32, u64>::new();
        let now_ms = self.now_ms;
        let computes = |it: &Job| !it.is_paused && it.runs_from_ms <= now_ms;
        for it in self.running.values().filter(|it| it.node == node.slot && computes(it)) {
            *counts.entry(it.task.user).or_default() += 1;
        }
        let mut users = Vec::from_iter(counts);
        users.sort_by_key(|it| it.1);
        let (mut left, mut rates) = (u64::from(node.cpus) * CPU, BTreeMap::new());
        for (index, (user, count)) in users.iter().enumerate() {
            let share = (left / (users.len() - index) as u64).min(count * CPU);
            left -= share;
            rates.insert(*user, share / count);
        }
        let mut ended = Vec::new();
        for (job, it) in self.running.iter_mut().filter(|it| it.1.node == node.slot) {
            if it.runs_from_ms == now_ms && it.node != it.task.home && it.task.placing_ms > 0 {
                let experience = self.experience.entry((it.task.home, it.task.user)).or_default();
                experience.placed(*job, now_ms);
            }
            it.cpu = if computes(it) { rates[&it.task.user] } else { 0 };
            let work_ms = (STEP_MS * it.cpu).div_ceil(CPU);
            it.done_ms += work_ms;
            let size = it.task.sizes[usize::from(2 * it.done_ms > it.task.work_ms)];
            it.memory = size.min(it.memory + work_ms * GROWTH_PER_MS);
            ended.extend((it.done_ms >= it.task.work_ms).then_some(*job));
        }
        if self.used(node) > node.total + node.swap_free {
            let here = self.running.iter().filter(|it| it.1.node == node.slot);
            ended.extend(here.max_by_key(|it| it.1.memory).map(|it| *it.0));
            self.kills += 1;
        }
        ended.iter().for_each(|job| self.end(*job));
        !ended.is_empty()
    }

    fn end(&mut self, job: u32) {
        let Some(Job { task, .. }) = self.running.remove(&job) else { return };
        self.experience.entry((task.home, task.user)).or_default().ended(job, true, self.now_ms);
        for it in self.reported.uses.iter().filter(|it| it.job == job) {
            self.reported.nodes[it.node as usize].available += it.memory;
        }
        self.reported.uses.retain(|it| it.job != job);
    }

    fn relieve(&mut self, node: &Node) {
        let excess = self.used(node).saturating_sub(node.total);
        let here = || self.running.iter().filter(|it| it.1.node == node.slot);
        let cold: u64 = here().filter(|it| it.1.is_paused).map(|it| it.1.memory).sum();
        let jobs = Vec::from_iter(here().map(|(job, it)| Resident {
            job: *job,
            cpu: it.cpu,
            memory: it.memory,
            swapped: if it.is_paused { it.memory.min(excess) } else { 0 },
            is_paused: it.is_paused,
            may_pause: true,
        }));
        let available = node.total.saturating_sub(self.used(node));
        let pressure = Pressure { total: node.total, available, is_stalled: excess > cold };
        for change in self.pausers[node.slot as usize].step(self.now_ms, pressure, &jobs) {
            let (Change::Pause(job) | Change::Resume(job)) = change;
            let is_paused = change == Change::Pause(job);
            self.running.get_mut(&job).expect("it is here").is_paused = is_paused;
            self.pauses += u32::from(is_paused);
        }
    }

    fn report(&mut self) {
        let paused = self.running.values().filter(|it| it.is_paused);
        let short = BTreeSet::from_iter(paused.map(|it| it.node));
        self.reported.nodes = Vec::from_iter(self.nodes.iter().map(|it| Node {
            available: it.total.saturating_sub(self.used(it)),
            swap_free: it.swap_free.saturating_sub(self.used(it).saturating_sub(it.total)),
            is_short: short.contains(&it.slot),
            ..*it
        }));
        self.reported.uses.clear();
        for (&job, &Job { task, node, cpu, memory, .. }) in &self.running {
            self.reported.uses.push(Use { job, user: task.user, node, cpu, memory });
            let experience = self.experience.entry((task.home, task.user)).or_default();
            experience.measured(job, memory, self.now_ms);
        }
    }

    fn view(&self) -> View {
        let none = Experience::default();
        let of = |task: &Task| self.experience.get(&(task.home, task.user)).unwrap_or(&none);
        let claims = self.running.iter().map(|(&job, Job { task, node, .. })| Claim {
            job,
            user: task.user,
            node: *node,
            need: of(task).expect(task.program).0,
            is_settled: of(task).is_settled(job),
            idle: of(task).idle(job, self.now_ms),
        });
        let lines = self.waiting.values().map(|all| {
            let Task { home, user, program, arrives_ms: since_ms, .. } = all[0];
            let ((need, unsettled_max), count) = (of(&all[0]).expect(program), all.len() as u32);
            Line { home, user, count, since_ms, need, unsettled_max, nodes: u64::MAX }
        });
        View { claims: claims.collect(), lines: lines.collect(), ..self.reported.clone() }
    }

    fn start_next(&mut self, home: u32) -> bool {
        let (user, node) = match queue::next(&self.view(), home) {
            Next::Start { user, node } => (user, node),
            Next::Wait(reasons) => {
                self.reasons.extend(reasons.iter().map(|it| it.1));
                return false;
            }
        };
        let task = self.waiting.get_mut(&(home, user)).and_then(VecDeque::pop_front);
        let task = task.expect("the user has a waiting job");
        self.waiting.retain(|_, all| !all.is_empty());
        self.starts.push((user, self.now_ms));
        let (job, node) = (self.starts.len() as u32, if task.stays_home { home } else { node });
        self.experience.entry((home, user)).or_default().started(job, task.program, self.now_ms);
        let runs_from_ms = self.now_ms + if node == home { 0 } else { task.placing_ms };
        let new = Job { task, node, runs_from_ms, done_ms: 0, memory: 0, cpu: 0, is_paused: false };
        self.running.insert(job, new);
        true
    }
}
