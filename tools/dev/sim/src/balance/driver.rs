//! Does for each balancer what the daemon does: samples, carries messages and performs moves.

use std::ops::Range;

use sched_migrate::policy::balancer::{Action, Move, NodeId, Outcome, ProcessId, Reply, Request};

use super::node::Node;
use super::task::{duration, Task};
use super::{Cluster, Moved};

/// The steps between two checks of a pressure trigger. The kernel's shortest window is 500 ms.
const TRIGGER_STEPS: u64 = 50;
/// When the sender of a lost message learns of the loss.
const LOSS_TIMEOUT: f64 = 1.0;

/// A node between two crashes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Boot(NodeId, u32);

#[derive(Debug)]
pub(super) enum Event {
    Request { from: Boot, to: NodeId, id: u64, request: Request },
    Reply { to: Boot, id: u64, reply: Option<Reply> },
    MoveEnds { from: Boot, to: Boot, moved: Moved, bytes: u64 },
    Returned { from: NodeId, unit: ProcessId, home: NodeId },
    Lost(NodeId),
    Boot(NodeId),
}

impl Cluster {
    pub(super) fn drive(&mut self) {
        let now = self.instant();
        while let Some(event) = self.agenda.take_due(now.as_ns()) {
            self.handle(event);
        }
        for index in 0..self.nodes.len() {
            let node = &mut self.nodes[index];
            let is_checked = (self.steps + index as u64 * 7).is_multiple_of(TRIGGER_STEPS);
            let due = node.balancer.next_sample();
            let is_woken = is_checked && std::mem::take(&mut node.has_pressure);
            let is_woken = is_woken && !node.balancer.is_steady();
            let id = node.id;
            if node.is_up && (is_woken || due.is_some_and(|due| due <= now)) {
                self.sample(id);
            }
            if self.is_up(id) && self.nodes[index].balancer.revisit(now).is_some() {
                self.perform(id);
            }
            self.force_home(id);
        }
    }

    pub(super) fn schedule(&mut self, after: f64, event: Event) {
        self.agenda.add(self.instant().after(duration(after)).as_ns(), event);
    }

    pub(super) fn announce_peers(&mut self) {
        let live: Vec<_> = self.nodes.iter().filter(|it| it.is_up).map(|it| it.id).collect();
        self.nodes.iter_mut().for_each(|node| node.balancer.set_peers(&live));
    }

    fn draw(&mut self, range: Range<f64>) -> f64 {
        range.start + self.rng.unit() * (range.end - range.start)
    }

    fn boot_of(&self, node: NodeId) -> Boot {
        Boot(node, self.nodes[node as usize].boot)
    }

    fn is_current(&self, Boot(node, boot): Boot) -> bool {
        self.is_up(node) && self.nodes[node as usize].boot == boot
    }

    pub(super) fn refresh(&mut self, node: NodeId) {
        if self.nodes[node as usize].balancer.needs_sample(self.instant()) {
            self.sample(node);
        }
    }

    fn sample(&mut self, id: NodeId) {
        let (now, holder) = (self.instant(), self.holder_for(id));
        let here = &self.nodes[id as usize];
        let compare = |other: &Node| here.compare(other, &self.nodes, &self.setup);
        let homes =
            Vec::from_iter(here.tasks.iter().map(|it| compare(&self.nodes[it.home as usize])));
        let measured = self.nodes.iter().take_while(|_| self.setup.measures_speeds);
        let speeds = Vec::from_iter(measured.map(|other| (other.id, compare(other))));
        let node = &mut self.nodes[id as usize];
        node.balancer.set_speeds(speeds);
        let sample = |(task, home_speed): (&mut Task, u16)| match task.program.listed {
            true => task.sample(holder).placed(home_speed),
            false => task.sample(holder),
        };
        let processes: Vec<_> = node.tasks.iter_mut().zip(homes).map(sample).collect();
        let sample = node.sample(&self.setup, &mut self.rng);
        node.balancer.sample(now, &sample, &processes);
        node.samples += 1;
        self.totals.samples += 1;
        self.perform(id);
    }

    pub(super) fn perform(&mut self, node: NodeId) {
        while let Some(action) = self.nodes[node as usize].balancer.next_action() {
            let from = self.boot_of(node);
            match action {
                Action::Send { to, id, request } => {
                    self.transmit(from, id, Event::Request { from, to, id, request });
                }
                Action::Move(order) => self.start_move(node, order),
            }
        }
    }

    /// Sends a request of `asker`, or the reply to it.
    fn transmit(&mut self, asker: Boot, id: u64, message: Event) {
        self.totals.messages += 1;
        if self.rng.unit() >= self.setup.loss {
            let latency = self.draw(self.setup.latency.clone());
            return self.schedule(latency, message);
        }
        self.totals.lost_messages += 1;
        // Some losses are never reported, which leaves them to the balancer's own timeout.
        if !self.rng.one_in(4) {
            self.schedule(LOSS_TIMEOUT, Event::Reply { to: asker, id, reply: None });
        }
    }

    fn handle(&mut self, event: Event) {
        let now = self.instant();
        match event {
            Event::Request { from, to, id, request } if self.is_up(to) => {
                if self.nodes[to as usize].balancer.needs_sample_for(now, &request) {
                    self.sample(to);
                }
                let reply = Some(self.nodes[to as usize].balancer.request(now, from.0, &request));
                self.transmit(from, id, Event::Reply { to: from, id, reply });
                self.perform(to);
            }
            Event::Reply { to, id, reply } if self.is_current(to) => {
                self.nodes[to.0 as usize].balancer.reply(now, id, reply);
                self.perform(to.0);
            }
            Event::MoveEnds { from, to, moved, bytes } if self.is_current(from) => {
                self.end_move(to, moved, bytes);
            }
            Event::Request { .. } | Event::Reply { .. } | Event::MoveEnds { .. } => {}
            Event::Returned { from, unit, home } => {
                if self.transfer(from, unit, home) {
                    self.totals.forced_returns += 1;
                    self.nodes[home as usize].balancer.forced_home(now, unit);
                }
            }
            Event::Lost(lost) => {
                self.nodes.iter_mut().for_each(|node| node.balancer.node_lost(now, lost));
                self.announce_peers();
            }
            Event::Boot(id) => {
                let (boot, seed) = (self.nodes[id as usize].boot, self.rng.draw());
                self.nodes[id as usize] = Node::new(id, &self.setup, seed);
                self.nodes[id as usize].boot = boot;
                self.announce_peers();
            }
        }
    }

    fn start_move(&mut self, from: NodeId, order: Move) {
        let (now, is_holder) = (self.instant(), order.to == self.holder_for(from));
        let node = &mut self.nodes[from as usize];
        let refusal = match node.task_mut(order.unit) {
            Some(task) if task.program.needs_parent => {
                Some(Outcome::Refused { reason: None, try_parent: true })
            }
            Some(task) if task.moves_with.is_none() => None,
            _ => Some(Outcome::Failed),
        };
        if let Some(outcome) = refusal {
            self.totals.failed_moves += 1;
            return node.balancer.moved(now, order.unit, outcome);
        }
        let mut bytes = 0;
        for member in node.subtree(order.unit) {
            let task = node.task_mut(member).expect("a member is on the node");
            assert_eq!(task.moves_with, None, "{member:?} is part of two moves");
            assert!(!task.program.pinned, "{member:?} is pinned");
            task.moves_with = Some(order.unit);
            bytes += task.program.bytes - if is_holder { task.swapped } else { 0 };
        }
        let time = self.draw(self.setup.move_time.clone()) + bytes as f64 / self.setup.bandwidth;
        let moved = Moved { at: self.now(), from, order };
        let (from, to) = (self.boot_of(from), self.boot_of(order.to));
        self.schedule(time, Event::MoveEnds { from, to, moved, bytes });
    }

    fn end_move(&mut self, to: Boot, moved: Moved, bytes: u64) {
        let (now, unit) = (self.instant(), moved.order.unit);
        let works = self.is_current(to) && self.rng.unit() >= self.setup.move_failures;
        let outcome = if works && self.transfer(moved.from, unit, to.0) {
            self.totals.moves.push(moved);
            Outcome::Done { duration: duration(self.now() - moved.at), bytes }
        } else {
            let tasks = self.nodes[moved.from as usize].tasks.iter_mut();
            tasks.filter(|it| it.moves_with == Some(unit)).for_each(|it| it.moves_with = None);
            self.totals.failed_moves += 1;
            Outcome::Failed
        };
        self.nodes[moved.from as usize].balancer.moved(now, unit, outcome);
        self.perform(moved.from);
    }

    /// Puts a moving unit on its target. Returns `false` if it has died meanwhile.
    fn transfer(&mut self, from: NodeId, unit: ProcessId, to: NodeId) -> bool {
        let tasks = &mut self.nodes[from as usize].tasks;
        let members: Vec<Task> = tasks.extract_if(.., |it| it.moves_with == Some(unit)).collect();
        let Some(root) = members.iter().find(|task| task.id == unit) else { return false };
        let is_split =
            tasks.iter().any(|it| it.id == ProcessId { job: unit.job, pid: root.parent });
        assert!(from == root.home || !is_split, "{unit:?} was split off away from its home");
        self.count_remote(root, i32::from(from == root.home) - i32::from(to == root.home));
        let arrive = |task| Task {
            moves_with: None,
            has_just_arrived: true,
            run_here: 0.0,
            swapped: 0,
            ..task
        };
        self.nodes[to as usize].tasks.extend(members.into_iter().map(arrive));
        true
    }

    /// Sends a guest home if it has made a call that only its home can serve.
    fn force_home(&mut self, from: NodeId) {
        let must_return = |task: &&mut Task| {
            task.home != from && task.is_active() && task.run_here >= task.program.needs_home_after
        };
        if let Some(task) = self.nodes[from as usize].tasks.iter_mut().find(must_return) {
            task.moves_with = Some(task.id);
            let event = Event::Returned { from, unit: task.id, home: task.home };
            let time = self.draw(self.setup.move_time.clone());
            self.schedule(time, event);
        }
    }
}
