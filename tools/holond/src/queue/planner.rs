//! Polls the nodes while this home has queued jobs, and starts those for which there is room.

use super::reports::{self, GetRoom, Reports};
use super::tickets::{Phase, Started, Ticket, Tickets};
use super::{launch, Queue};
use crate::cluster::nodes::load;
use crate::host::tasks;
use crate::migrate::holds;
use crate::rpc::{CallError, QUERY_TIME};
use crossbeam_channel::select;
use holon_api::queue::WaitReason;
use holon_uapi::proc::{ProcInfo, ROLE_SURROGATE};
use sched_migrate::policy::queue::{self as policy, Next, Reason};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The time between polls while a line waits for measurements, while any job waits, and otherwise.
const MEASURE_TIME: Duration = Duration::from_millis(500);
const WAIT_TIME: Duration = Duration::from_secs(1);
const WATCH_TIME: Duration = Duration::from_secs(5);
/// How long a node that has not answered is not asked again, since each poll waits for it.
const SILENT_TIME: Duration = Duration::from_secs(60);
/// How long after its start a command is looked for on its node.
const ARRIVAL_TIME: Duration = Duration::from_millis(500);
/// How long a user's jobs leave out a node that one of them has not reached.
const AVOID_TIME: Duration = Duration::from_secs(30);

#[derive(Default)]
struct Planner {
    reports: Reports,
    polled: Option<Instant>,
    /// When the last start began.
    chosen: Option<Instant>,
    is_measuring: bool,
    /// When each node last failed to answer.
    silent: BTreeMap<u32, Instant>,
}

pub(super) fn run(queue: &Arc<Queue>) {
    let news = queue.cluster.state().jobs.watch_if(|it| it.state().is_over());
    let mut planner = Planner::default();
    loop {
        let Some(interval) = planner.interval(queue) else {
            planner.chosen = None;
            planner.tell_balancer(queue);
            let _ = queue.planner.1.recv();
            continue;
        };
        if planner.polled.is_none_or(|at| at.elapsed() >= interval) {
            planner.poll(queue);
        }
        while let Some((ticket, node)) = planner.choose(queue) {
            let (shared, copy) = (queue.clone(), ticket.clone());
            if !tasks::spawn(move || launch::run(&shared, &copy, node)) {
                launch::call_off(queue, &ticket, WaitReason::Refused.because("it lacks threads"));
            }
        }
        planner.tell_balancer(queue);
        let next = planner.polled.zip(planner.interval(queue)).map(|(at, interval)| at + interval);
        let pause = next.map_or(WATCH_TIME, |at| at.saturating_duration_since(Instant::now()));
        select! { recv(news) -> _ => {}, recv(queue.planner.1) -> _ => {}, default(pause) => {} }
    }
}

impl Planner {
    /// `None` if the queue is empty.
    fn interval(&self, queue: &Queue) -> Option<Duration> {
        let tickets = queue.tickets();
        match tickets.waiting.is_empty() {
            true => (!tickets.started.is_empty()).then_some(WATCH_TIME),
            false => Some(if self.is_measuring { MEASURE_TIME } else { WAIT_TIME }),
        }
    }

    /// Whether a job has started lately. Waiting jobs alone do not count, because they may wait for
    /// memory, or for the balancer to move the surplus of a node to a free CPU.
    fn is_starting(&self, queue: &Queue) -> bool {
        self.chosen.is_some_and(|at| at.elapsed() < queue.node.time(WATCH_TIME))
    }

    /// Jobs that have piled up at home are left to the balancer.
    fn tell_balancer(&self, queue: &Queue) {
        let own = queue.node.own();
        let at_home = {
            let (tickets, state) = (queue.tickets(), queue.cluster.state());
            let runs = |job: u32| state.jobs.get(job).is_none_or(|it| !it.state().is_over());
            tickets.started.iter().filter(|it| it.1.node == own && runs(*it.0)).count()
        };
        let fits = self.reports.get(&own).is_some_and(|it| at_home <= it.cpus as usize);
        let is_waiting =
            queue.tickets().lines.values().any(|it| it.waiting() > 0 && !it.is_resting());
        reports::note_filling(queue, own, fits && (is_waiting || self.is_starting(queue)));
    }

    fn poll(&mut self, queue: &Queue) {
        let (own, cluster) = (queue.node.own(), &queue.cluster);
        self.silent.retain(|_, since| since.elapsed() < SILENT_TIME);
        let (mut slots, silent) = (cluster.all_up(), load::silent(cluster));
        slots.retain(|it| *it == own || !silent.contains(it) && !self.silent.contains_key(it));
        self.reports.clear();
        let request = GetRoom { is_filling: self.is_starting(queue) };
        for (slot, reply) in cluster.call_each(&slots, &request, QUERY_TIME) {
            match reply {
                Ok(report) => _ = self.reports.insert(slot, report),
                Err(CallError::TimedOut) => _ = self.silent.insert(slot, Instant::now()),
                // Release 0.3.0 refuses. Only the balancer brings queued jobs there.
                Err(_) => {}
            }
        }
        self.polled = Some(Instant::now());
        let kernel = self.reports.get(&own).map(|it| &it.kernel);
        let may_leave = queue.node.device.is_some() && !holds::is_paused();
        let peers = self.reports.iter().filter(|(_, it)| it.is_open && Some(&it.kernel) == kernel);
        let moved = queue.node.device.as_ref().and_then(|it| it.processes().ok());
        let mut tickets = queue.tickets();
        tickets.peers = peers.filter(|_| may_leave).map(|(slot, _)| 1 << slot).sum();
        self.follow(queue, &mut tickets, &moved.unwrap_or_default());
    }

    /// Notes where each started job runs, and what it uses.
    fn follow(&self, queue: &Queue, tickets: &mut Tickets, moved: &[ProcInfo]) {
        let mut used = BTreeMap::<u32, (u64, bool)>::new();
        for it in self.reports.values().flat_map(|it| &it.uses) {
            let (memory, is_paused) = used.entry(it.job).or_default();
            (*memory, *is_paused) = (it.memory().max(*memory), it.is_paused || *is_paused);
        }
        let away = moved.iter().filter(|it| it.role == ROLE_SURROGATE);
        let away = BTreeMap::from_iter(away.map(|it| ((it.job, it.pid.unsigned_abs()), it.slot)));
        let state = queue.cluster.state();
        for (job, Started { ticket, phase, node, is_paused }) in &mut tickets.started {
            let (Some(record), Some(line)) =
                (state.jobs.get(*job), tickets.lines.get_mut(&ticket.uid))
            else {
                continue;
            };
            let now = away.get(&(*job, record.main_pid())).copied().unwrap_or(record.home);
            match *phase {
                Phase::Launching | Phase::Moving => continue,
                Phase::Sent(at) if at.elapsed() < ARRIVAL_TIME => {}
                // The command of a job that is ending has no surrogate either.
                _ if !record.awaits_exit(record.main_pid()) => {}
                Phase::Sent(_) if now == queue.node.own() && now != *node => {
                    line.avoided.insert(*node, Instant::now() + AVOID_TIME);
                    (*phase, *node) = (Phase::Found, now);
                }
                Phase::Sent(_) | Phase::Found => (*phase, *node) = (Phase::Found, now),
            }
            if let Some((memory, paused)) = used.get(job) {
                line.experience.measured(*job, *memory, queue.now_ms());
                *is_paused = *paused;
            }
        }
    }

    /// Counts the next job as started, and returns it with its node.
    fn choose(&mut self, queue: &Queue) -> Option<(Ticket, u32)> {
        let mut tickets = queue.tickets();
        if tickets.waiting.is_empty() {
            return None;
        }
        if reports::is_cordoned(queue) {
            tickets.lines.values_mut().for_each(|it| it.wait = Some(WaitReason::Cordoned.into()));
            return None;
        }
        match policy::next(&reports::view(queue, &tickets, &self.reports), queue.node.own()) {
            Next::Start { user, node } => {
                let ticket = tickets.first(tickets.lines.get(&user)?)?.clone();
                tickets.begin(ticket.job, node, Phase::Launching, queue.now_ms());
                self.chosen = Some(Instant::now());
                Some((ticket, node))
            }
            Next::Wait(reasons) => {
                self.is_measuring = reasons.iter().any(|it| it.1 == Reason::Measuring);
                for (user, reason) in reasons {
                    tickets.line(user).wait = Some(public(reason).into());
                }
                None
            }
        }
    }
}

fn public(reason: Reason) -> WaitReason {
    match reason {
        // The home itself can run every job.
        Reason::NoNode => WaitReason::Refused,
        Reason::Cpu => WaitReason::Cpu,
        Reason::Memory => WaitReason::Memory,
        Reason::Measuring => WaitReason::Measuring,
        Reason::Turn => WaitReason::Turn,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_nodes_keep_their_guests_only_shortly_after_a_start() {
        let queue = crate::daemon::tests::daemon().queue.clone();
        let is_starting = |chosen| Planner { chosen, ..Planner::default() }.is_starting(&queue);
        let earlier = Instant::now().checked_sub(queue.node.time(WATCH_TIME));
        assert_eq!([Some(Instant::now()), earlier, None].map(is_starting), [true, false, false]);
    }
}
