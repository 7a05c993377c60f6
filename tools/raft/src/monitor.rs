//! The thread that checks the leader and starts elections, in place of Raft's heartbeats.

use crate::engine::{Engine, View};
use crate::node::Node;
use crate::wire::{Reply, Request, CALL_TIME};
use crate::{force, serve};
use std::time::{Duration, Instant};

/// How often a voter looks for a leader whose daemon has stopped.
const PING_PERIOD: Duration = Duration::from_secs(15);
const IDLE_PERIOD: Duration = Duration::from_secs(3600);
const RETRY_PERIOD: Duration = Duration::from_secs(2);
/// The time that an election gets before the next one starts. It grows, for slow disks.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(5);

struct Monitor<'a> {
    node: &'a Node,
    term: u64,
    pause: Duration,
    next_campaign: Instant,
    /// When to carry out a forced membership, if one was requested.
    next_force: Option<Instant>,
    /// The last problem that was logged.
    problem: String,
}

pub(crate) fn run(node: &Node) {
    let (mut deadline, term) = (Instant::now(), node.engine().view().term);
    // The other survivors need a moment to connect.
    let next_force =
        force::is_requested(node).then(|| deadline + node.context.scaled(RETRY_PERIOD));
    let (pause, problem) = (PAUSE_MIN, String::new());
    let mut monitor = Monitor { node, term, pause, next_campaign: deadline, next_force, problem };
    loop {
        let flags = node.context.signals.take(deadline);
        if flags.stop {
            return;
        }
        deadline = monitor.step(flags.peers);
        deadline = monitor.next_force.map_or(deadline, |force| force.min(deadline));
    }
}

impl Monitor<'_> {
    fn after(&self, time: Duration) -> Instant {
        Instant::now() + self.node.context.scaled(time)
    }

    /// Returns the time of the next step.
    fn step(&mut self, have_peers_changed: bool) -> Instant {
        // An engine that is being replaced has stopped, but has not failed.
        drop(self.node.restarting.lock());
        let engine = self.node.engine();
        if engine.link.is_rolled_back() {
            if let Err(error) = self.node.discard(&engine) {
                self.report(error.to_string());
            }
            return self.after(RETRY_PERIOD);
        }
        if let Some(problem) = engine.problem.get() {
            self.report(problem.clone());
            std::thread::sleep(self.node.context.scaled(RETRY_PERIOD));
            let _ = self.node.restart(&engine, &|state| state.journal.repair());
            return Instant::now();
        }
        if self.next_force.take_if(|time| *time <= Instant::now()).is_some() {
            if let Err(error) = force::carry_out(self.node, &engine) {
                self.report(format!("cannot force the membership: {error}"));
                self.next_force = Some(self.after(RETRY_PERIOD));
            }
            return Instant::now();
        }
        let view = engine.view();
        if !view.members.all.contains(&engine.link.id) {
            return self.after(IDLE_PERIOD);
        }
        if have_peers_changed {
            engine.resume(None);
            self.pause = PAUSE_MIN;
            self.next_campaign = self.next_campaign.min(self.after(PAUSE_MIN));
        } else if engine.trusted_leader(&view).is_none() {
            // The election need not wait for another timeout.
            self.campaign(&engine);
        }
        if self.check(&engine, &view) {
            (self.term, self.pause, self.next_campaign) = (view.term, PAUSE_MIN, Instant::now());
            let pings =
                view.members.is_voter(engine.link.id) && view.leader != Some(engine.link.id);
            return self.after(if pings { PING_PERIOD } else { IDLE_PERIOD });
        }
        self.campaign(&engine);
        self.next_campaign
    }

    fn report(&mut self, problem: String) {
        if problem != self.problem {
            log::error!("log: {problem}; trying again");
            self.problem = problem;
        }
    }

    fn check(&self, engine: &Engine, view: &View) -> bool {
        let Some(leader) = view.leader else { return false };
        let is_own = leader == engine.link.id;
        let request =
            if is_own { Request::Confirm } else { Request::Ping { applied: view.applied } };
        let reply = serve::call(self.node, engine, leader, request, CALL_TIME);
        let is_leading = matches!(reply, Reply::Leading(_));
        engine.set_trusted(view, is_leading);
        is_leading
    }

    fn campaign(&mut self, engine: &Engine) {
        let (view, own) = (engine.view(), engine.link.id);
        let is_new_term = std::mem::replace(&mut self.term, view.term) != view.term;
        if !is_new_term && Instant::now() < self.next_campaign {
            return;
        }
        self.next_campaign = self.after(self.pause.mul_f64(1.0 + fastrand::f64() / 2.0));
        // A new term means that an election is under way.
        if is_new_term || engine.trusted_leader(&view).is_some() {
            return;
        }
        self.pause = PAUSE_MAX.min(self.pause * 5 / 4);
        if !engine.may_have_quorum(&view) {
            return;
        }
        if view.members.is_voter(own) || view.committed.is_voter(own) {
            engine.campaign();
            if let Err(error) = force::recover_pair(self.node, engine, &view) {
                self.report(error.to_string());
            }
        } else {
            let mut voters: Vec<_> = view.members.voters.iter().flatten().copied().collect();
            voters.retain(|id| Some(*id) != view.leader && engine.link.is_up(id.slot()));
            if let Some(voter) = fastrand::choice(voters) {
                engine.link.call(voter, Request::Check, CALL_TIME);
            }
        }
    }
}
