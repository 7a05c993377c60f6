//! What the homes with queued jobs ask of all nodes, and the view that they build from it.

use super::tickets::{Phase, Reach, Ticket, Tickets};
use super::{meter, Queue};
use crate::home_move::automatic;
use crate::host::cgroup::freezer;
use crate::host::systemd;
use crate::job::lifecycle::cpu;
use crate::rpc::request;
use sched_migrate::policy::queue::{Claim, Line, Need, Node, Use, View};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How old a sample may be, so that several homes share one.
const SAMPLE_AGE_MAX: Duration = Duration::from_millis(300);

/// How long a home counts as starting jobs after it has said so, which it does in each poll.
const FILLING_TIME: Duration = Duration::from_secs(8);

/// The most starts of one user that are in progress at a time. They can hang on that user's files.
const LAUNCHES_MAX: usize = 8;

/// Asks a node for its room, and for the jobs of its own queue.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct GetRoom {
    /// Whether the sender's queue is starting jobs.
    #[serde(default)]
    pub(super) is_filling: bool,
}
request!(GetRoom => Report);

/// The fields have the meanings of those in `sched_migrate::policy::queue`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Report {
    pub(super) cpus: u32,
    pub(super) others: u64,
    pub(super) total: u64,
    pub(super) available: u64,
    swap_free: u64,
    /// Whether it takes the jobs of other homes.
    pub(super) is_open: bool,
    /// Its kernel release.
    pub(super) kernel: String,
    pub(super) uses: Vec<JobUse>,
    claims: Vec<JobClaim>,
    lines: Vec<UserLine>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct JobUse {
    pub(super) job: u32,
    cpu: u64,
    resident: u64,
    swapped: u64,
    pub(super) is_paused: bool,
}

impl JobUse {
    pub(super) fn memory(&self) -> u64 {
        self.resident.saturating_add(self.swapped)
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct JobClaim {
    job: u32,
    user: u32,
    node: u32,
    need: [u64; 2],
    is_settled: bool,
    idle: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct UserLine {
    user: u32,
    count: u32,
    since_ms: u64,
    need: [u64; 2],
    unsettled_max: u32,
    nodes: u64,
}

/// The latest report of each node, by slot.
pub(super) type Reports = BTreeMap<u32, Report>;

pub(super) fn own(queue: &Queue) -> Report {
    let sample = meter::sample(queue, SAMPLE_AGE_MAX);
    let uses = sample.jobs.iter().map(|(run, (usage, cpu))| JobUse {
        job: run.job,
        cpu: *cpu,
        resident: usage.resident,
        swapped: usage.swapped,
        is_paused: freezer::is_frozen(run.job),
    });
    let (claims, lines) = jobs_of(queue, &queue.tickets());
    let takes_guests = queue.node.device.is_some() && queue.cluster.state().refusal.is_none();
    let kernel = nix::sys::utsname::uname().map(|it| it.release().to_string_lossy().into_owned());
    Report {
        cpus: std::thread::available_parallelism().map_or(1, |it| it.get().try_into().unwrap_or(1)),
        others: sample.others,
        total: sample.memory.total,
        available: sample.memory.available,
        swap_free: nix::sys::sysinfo::sysinfo().map_or(0, |it| it.swap_free()),
        is_open: takes_guests && !is_cordoned(queue) && !systemd::shutdown_has_begun(),
        kernel: kernel.unwrap_or_default(),
        uses: uses.collect(),
        claims,
        lines,
    }
}

/// Tells the balancer whether a home's queue is starting jobs.
pub(super) fn note_filling(queue: &Queue, home: u32, is_filling: bool) {
    let until = Instant::now() + if is_filling { FILLING_TIME } else { Duration::ZERO };
    queue.cluster.state().filling_queues.insert(home, until);
}

pub(super) fn is_cordoned(queue: &Queue) -> bool {
    queue.cluster.state().cordons.has(queue.node.own())
}

/// The running and the waiting jobs of this queue. A line that cannot start is left out, so that
/// other homes do not yield to it.
fn jobs_of(queue: &Queue, tickets: &Tickets) -> (Vec<JobClaim>, Vec<UserLine>) {
    let claims = tickets.started.values().filter_map(|it| {
        let (Ticket { job, uid, .. }, line) = (&it.ticket, tickets.lines.get(&it.ticket.uid)?);
        let (Need { usual, most }, _) = line.expect(&it.ticket);
        let is_settled = line.experience.is_settled(*job);
        // A job that is at home after all takes its CPU from the work for the others.
        let is_away = it.node != queue.node.own();
        let idle = if is_away { line.experience.idle(*job, queue.now_ms()) } else { 0 };
        let (job, user, node) = (*job, *uid, it.node);
        Some(JobClaim { job, user, node, need: [usual, most], is_settled, idle })
    });
    let is_cordoned = is_cordoned(queue);
    let launching =
        Vec::from_iter(tickets.started.values().filter(|it| it.phase == Phase::Launching));
    let open = tickets.lines.values().filter(|it| !is_cordoned && !it.is_resting());
    let lines = open.filter_map(|line| {
        let first = tickets.first(line)?;
        if launching.iter().filter(|it| it.ticket.uid == first.uid).count() >= LAUNCHES_MAX {
            return None;
        }
        let (Need { usual, most }, unsettled_max) = line.expect(first);
        let since = first.submitted.parse::<jiff::Timestamp>().unwrap_or_default();
        let avoided = line.avoided.iter().filter(|it| Instant::now() < *it.1);
        let avoided: u64 = avoided.map(|it| 1 << it.0).sum();
        Some(UserLine {
            user: first.uid,
            count: line.waiting(),
            since_ms: since.as_millisecond().unsigned_abs(),
            need: [usual, most],
            unsettled_max,
            nodes: tickets.peers & suitable(queue, first) & !avoided | 1 << queue.node.own(),
        })
    });
    (claims.collect(), lines.collect())
}

/// The nodes that a job can get to, and that have all CPU features which it will see.
fn suitable(queue: &Queue, ticket: &Ticket) -> u64 {
    if ticket.reach == Reach::Home {
        return 0;
    }
    let Some((shown, _)) = cpu::shown(&queue.jobs, ticket.all_cpu_features) else {
        return u64::MAX;
    };
    let machines = &queue.cluster.state().machines;
    let keeps_it =
        |slot: &u32| ticket.reach != Reach::Whole || automatic::keeps_guests(&queue.cluster, *slot);
    let slots = queue.node.config.nodes.iter().map(|it| it.slot).filter(keeps_it);
    slots
        .filter(|it| machines.features(*it).is_some_and(|it| it.contains(shown)))
        .map(|it| 1 << it)
        .sum()
}

/// Combines the reports with what has happened since: the starts of this home, and all ends.
pub(super) fn view(queue: &Queue, tickets: &Tickets, reports: &Reports) -> View {
    let (own, mut view) = (jobs_of(queue, tickets), View::default());
    let state = queue.cluster.state();
    let is_over = |job| state.jobs.get(job).is_some_and(|it| it.state().is_over());
    for (&slot, report) in reports {
        let &Report { cpus, others, total, available, swap_free, .. } = report;
        let mut node = Node { slot, cpus, others, total, available, swap_free, is_short: false };
        for it in &report.uses {
            if is_over(it.job) {
                node.available = node.available.saturating_add(it.resident).min(total);
            } else if let Some(record) = state.jobs.get(it.job) {
                let (job, user) = (it.job, record.account.uid);
                view.uses.push(Use { job, user, node: slot, cpu: it.cpu, memory: it.memory() });
                node.is_short |= it.is_paused;
            }
        }
        view.nodes.push(node);
        let is_own = slot == queue.node.own();
        let (claims, lines) =
            if is_own { (&own.0, &own.1) } else { (&report.claims, &report.lines) };
        view.claims.extend(claims.iter().filter(|it| !is_over(it.job)).map(|it| {
            let &JobClaim { job, user, node, need: [usual, most], is_settled, idle } = it;
            Claim { job, user, node, need: Need { usual, most }, is_settled, idle }
        }));
        view.lines.extend(lines.iter().map(|it| {
            let &UserLine { user, count, since_ms, need: [usual, most], unsettled_max, nodes } = it;
            Line {
                home: slot,
                user,
                count,
                since_ms,
                need: Need { usual, most },
                unsettled_max,
                nodes,
            }
        }));
    }
    view
}
