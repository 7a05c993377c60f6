//! Hands jobs with checkpoints over while threads wait for this node's CPUs.
//!
//! Nothing is measured on a node without such jobs, unless another one asks.

use super::Services;
use crate::cluster::nodes::{load, machines, speed};
use crate::cluster::record::{JobRecord, JobState};
use crate::home_move::automatic;
use crate::host::cgroup::{self, usage, Instance};
use crate::host::text;
use crate::host::time::age;
use crate::job_files::blocked::Cause;
use crate::rpc::{request, QUERY_TIME};
use sched_migrate::policy::services::{spread, Host, Mover};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The time between two looks at the load, and in how many in a row it has to be too high.
const WATCH_TIME: Duration = Duration::from_secs(2);
const OVERLOADS_MIN: u32 = 3;
/// The pause after no node has had room.
const FULL_TIME: Duration = Duration::from_secs(10);
/// Threads are counted this often, with this pause in between.
const COUNTS: usize = 5;
const COUNT_TIME: Duration = Duration::from_millis(60);
/// How long a job stays on a new home, so that a changing load cannot keep it moving.
const REST_TIME: Duration = Duration::from_secs(120);
/// The pause after a refusal doubles from the first to the second, for which a node is left out.
const RETRY_TIME: Duration = Duration::from_secs(10);
const RETRY_TIME_MAX: Duration = Duration::from_secs(600);

/// Asks how busy the receiver is. The reply is `None` if it takes no job. Release 0.3.0 refuses.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct GetDemand;
request!(GetDemand => Option<Demand>);

/// The fields have the meanings of those in [`Host`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Demand {
    cpus: u32,
    runnable: u32,
    total: u64,
    available: u64,
}

/// The failed attempts to move one run.
#[derive(Default)]
struct Refusals {
    count: u32,
    rests_until: Option<Instant>,
    /// When each node has refused it.
    nodes: BTreeMap<u32, Instant>,
    /// The last reason that was logged.
    why: String,
}

struct Spreader<'a> {
    services: &'a Services,
    refusals: BTreeMap<Instance, Refusals>,
    overloads: u32,
}

pub(super) fn register(services: &Arc<Services>) {
    services.jobs.cluster.handlers.add(services, |it, _: GetDemand, _| {
        let has_room = super::condition::full_directory(&it.jobs.cluster).is_none();
        Ok((has_room && it.check_open(true).is_ok()).then(|| measure(&[]).0))
    });
}

pub(super) fn run(services: &Services) {
    let cluster = &services.jobs.cluster;
    let news = cluster.state().jobs.watch_if(|it| it.may_spread);
    let mut spreader = Spreader { services, refusals: BTreeMap::new(), overloads: 0 };
    loop {
        let is_ours = |it: &&JobRecord| {
            it.may_spread && it.home == cluster.node.own() && it.state() == JobState::Running
        };
        let ours = Vec::from_iter(cluster.state().jobs.all().filter(is_ours).cloned());
        spreader.refusals.retain(|run, _| ours.iter().any(|it| instance(it) == *run));
        if ours.is_empty() {
            spreader.overloads = 0;
            let _ = news.recv();
        } else {
            std::thread::sleep(spreader.step(&ours));
        }
    }
}

fn instance(record: &JobRecord) -> Instance {
    Instance { job: record.job, restarts: record.restarts() }
}

/// The load of this node, and the runnable threads of each of these jobs. They are medians, which
/// short commands and the daemons' own work do not change.
fn measure(jobs: &[&JobRecord]) -> (Demand, Vec<u32>) {
    let (mut node, mut each) = ([0; COUNTS], vec![[0; COUNTS]; jobs.len()]);
    for (index, count) in node.iter_mut().enumerate() {
        std::thread::sleep(COUNT_TIME);
        *count = load::measure().running;
        each.iter_mut().zip(jobs).for_each(|(counts, job)| counts[index] = runnable(job));
    }
    let median = |mut counts: [u32; COUNTS]| *counts.select_nth_unstable(COUNTS / 2).1;
    let info = load::measure();
    let (cpus, total, available) = (info.cpus, info.mem_total, info.mem_free);
    let demand = Demand { cpus, runnable: median(node), total, available };
    (demand, each.into_iter().map(median).collect())
}

fn runnable(record: &JobRecord) -> u32 {
    let is_runnable = |thread: &&str| {
        let stat = text::read(format!("/proc/{thread}/task/{thread}/stat")).unwrap_or_default();
        stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('R'))
    };
    let lists = cgroup::directories(instance(record)).into_iter();
    let lists = lists.filter_map(|it| text::read(it.join("cgroup.threads")).ok());
    let count: usize = lists.map(|it| it.lines().filter(is_runnable).count()).sum();
    // A thread that `--cpus` holds back looks runnable too.
    let limit = record.resources.cpu_percent.map_or(u32::MAX, |it| it.div_ceil(100));
    u32::try_from(count).unwrap_or(u32::MAX).min(limit)
}

impl Spreader<'_> {
    /// Moves at most one job, and returns the pause until the next step.
    fn step(&mut self, ours: &[JobRecord]) -> Duration {
        let cluster = &self.services.jobs.cluster;
        let own = cluster.node.own();
        let is_overloaded = !ours.iter().all(|it| self.rests(it))
            && !cluster.state().cordons.has(own)
            && self.host(own, measure(&[]).0).is_overloaded();
        self.overloads = if is_overloaded { self.overloads.saturating_add(1) } else { 0 };
        // The queue has promised CPUs of other nodes to the jobs that it is handing over.
        if self.overloads < OVERLOADS_MIN || automatic::is_spreading(cluster) {
            return WATCH_TIME;
        }
        let is_ready = |it: &&JobRecord| {
            !self.rests(it)
                && automatic::is_ripe(cluster, it)
                && !crate::migrate::holds::is_held(it.job)
        };
        let ready = Vec::from_iter(ours.iter().filter(is_ready));
        if ready.is_empty() {
            return WATCH_TIME;
        }
        let Some((job, to)) = self.choose(&ready) else { return FULL_TIME };
        // The queue may have begun during the measurement.
        if let Some(record) = ready.iter().find(|it| it.job == job) {
            if !automatic::is_spreading(cluster) {
                self.attempt(record, to);
            }
        }
        Duration::ZERO
    }

    fn rests(&self, record: &JobRecord) -> bool {
        let until = self.refusals.get(&instance(record)).and_then(|it| it.rests_until);
        until.is_some_and(|it| Instant::now() < it)
            || record.moving_to.is_some()
            || record.taken_over.as_deref().is_some_and(|it| age(it) < REST_TIME)
            || automatic::exemption(&self.services.jobs.cluster, record).is_some()
    }

    fn host(&self, slot: u32, Demand { cpus, runnable, total, available }: Demand) -> Host {
        let cluster = &self.services.jobs.cluster;
        let state = cluster.state();
        let speed = speed::relative(&cluster.node.config, &state.machines, slot).into();
        let is_coming = |it: &&JobRecord| it.moving_to == Some(slot) && !it.state().is_over();
        let runnable = state.jobs.all().filter(is_coming).fold(runnable, |n, _| n + 1);
        Host { slot, cpus, speed, runnable, total, available }
    }

    fn choose(&self, ready: &[&JobRecord]) -> Option<(u32, u32)> {
        let cluster = &self.services.jobs.cluster;
        let (own, silent, mut peers) =
            (cluster.node.own(), load::silent(cluster), cluster.all_up());
        peers.retain(|it| *it != own && !silent.contains(it));
        peers.retain(|it| automatic::keeps_guests(cluster, *it));
        let (demand, threads) = measure(ready);
        let replies = cluster.call_each(&peers, &GetDemand, QUERY_TIME).into_iter();
        let hosts = replies.filter_map(|(slot, reply)| Some(self.host(slot, reply.ok()??)));
        let hosts = Vec::from_iter(hosts);
        let mover = |(record, runnable): (&&JobRecord, u32)| {
            let (run, needs) = (instance(record), machines::needs(cluster, record.job));
            let suits = |slot: &&u32| {
                let refused = self.refusals.get(&run).and_then(|it| it.nodes.get(slot));
                refused.is_none_or(|at| at.elapsed() > RETRY_TIME_MAX)
                    && needs.fit(cluster.state().machines.features(**slot)).covers()
            };
            let nodes = peers.iter().filter(suits).map(|slot| 1 << slot).sum();
            let memory = usage::of(run).map(|it| it.resident.saturating_add(it.swapped))?;
            Some(Mover { job: record.job, runnable, memory, nodes })
        };
        let movers = Vec::from_iter(ready.iter().zip(threads).filter_map(mover));
        spread(&self.host(own, demand), &hosts, &movers)
    }

    fn attempt(&mut self, record: &JobRecord, to: u32) {
        let (cluster, job) = (&self.services.jobs.cluster, record.job);
        let Err(blocked) = automatic::spread(cluster, job, to) else {
            let name = cluster.node.config.name(to);
            return log::info!("job {job} has moved to {name}, where it gets more CPU time");
        };
        let refusals = self.refusals.entry(instance(record)).or_default();
        let pause = RETRY_TIME.saturating_mul(2_u32.saturating_pow(refusals.count));
        refusals.rests_until = Some(Instant::now() + pause.min(RETRY_TIME_MAX));
        refusals.count = refusals.count.saturating_add(1);
        if blocked.cause == Cause::Target {
            refusals.nodes.insert(to, Instant::now());
        }
        if refusals.why != blocked.error.why {
            automatic::note_stay(cluster, job, to, &blocked.error.why);
            refusals.why = blocked.error.why;
        }
    }
}
