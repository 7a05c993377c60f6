//! Injects crashes, pauses and kills, and notifies the peers.

use netproto::id::{Epoch, GlobalPid, RequestId, Slot};
use sched_migrate::{directory::ENDED_MAX, Failure, Purpose, Request, Route, Step, Work};

use super::event::{Event, Packet};
use super::world::{mover, slot, Node, Task, World, NODES, PROCESS};

impl World {
    pub fn verdict(&mut self, at: Slot, of: Slot, of_life: u64, up: bool) {
        let now = self.now();
        if up && self.node(at).up.get(&of) > Some(&of_life) {
            // A session with an older incarnation does not come up after a newer one's.
            return;
        }
        if up {
            // A peer that came again: its old incarnation ended, whether that was noticed or not.
            if self.node(at).up.contains_key(&of) {
                self.node(at).mover.handle_peer_down(now, of);
                self.drain(at);
            }
            self.node(at).up.insert(of, of_life);
            self.node(at).mover.handle_peer_up(of);
        } else if self.node(at).up.get(&of) == Some(&of_life) {
            self.node(at).up.remove(&of);
            self.node(at).mover.handle_peer_down(now, of);
        }
        self.drain(at);
    }

    pub fn crash(&mut self, at: Slot) {
        if !self.node(at).alive {
            return;
        }
        self.note_crash(at);
        self.lose_branch(at);
        let life = self.node(at).life;
        let node = self.node(at);
        node.alive = false;
        node.paused = false;
        node.task = None;
        node.prepared = None;
        node.freezing = None;
        node.held.clear();
        node.up.clear();
        self.open_requests.retain(|_, (slot, _)| *slot != at);
        for other in (0..NODES).map(slot).filter(|other| *other != at) {
            let other_life = self.node(other).life;
            let delay = 300_000_000 + self.rng.below(1_500_000_000);
            let verdict =
                Event::Verdict { at: other, life: other_life, of: at, of_life: life, up: false };
            self.after(delay, verdict);
        }
    }

    pub fn restart(&mut self, at: Slot) {
        if self.node(at).alive {
            return;
        }
        let node = self.node(at);
        node.life += 1;
        node.mover = mover(at.get(), node.life);
        node.alive = true;
        let life = node.life;
        for other in (0..NODES).map(slot).filter(|other| *other != at) {
            if !self.node(other).alive {
                continue;
            }
            let other_life = self.node(other).life;
            let delay = self.delay_ns();
            let up =
                Event::Verdict { at: other, life: other_life, of: at, of_life: life, up: true };
            self.after(delay, up);
            let delay = self.delay_ns();
            let up = Event::Verdict { at, life, of: other, of_life: other_life, up: true };
            self.after(delay, up);
        }
    }

    pub fn resume(&mut self, at: Slot) {
        if !self.node(at).paused {
            return;
        }
        self.node(at).paused = false;
        for event in std::mem::take(&mut self.node(at).held) {
            self.handle(event);
        }
    }

    pub fn kill(&mut self) {
        let Some(at) = self.running_at() else {
            // Frozen: its source is told.
            let frozen = |node: &Node| matches!(node.task, Some(Task::Frozen | Task::Passed));
            if let Some(index) = self.nodes.iter().position(frozen) {
                let at = slot(u8::try_from(index).expect("few"));
                self.excuse.get_or_insert("killed while it was stopped");
                self.die_stopped(at);
            }
            return;
        };
        let Some(Task::Running(epoch)) = self.node(at).task else {
            return;
        };
        self.excuse.get_or_insert("killed");
        self.body_exits(at, epoch);
    }

    /// The origin forgets it at once, while the kill is still on its way to the body.
    pub fn kill_surrogate(&mut self, among_many: bool) {
        let (origin, now) = (self.origin, self.now());
        if self.node(origin).task != Some(Task::Surrogate) || self.node(origin).paused {
            return;
        }
        self.excuse.get_or_insert("its surrogate was killed");
        if let Some(attempt) = self.node(origin).prepared {
            self.saw("the surrogate was killed as a helper");
            let failure = Failure::Helper { step: Step::Park, errno: 0 };
            self.node(origin).mover.restore_failed(now, attempt, failure);
        }
        if let Some(Route::Away { slot, epoch }) = self.node(origin).mover.route(PROCESS) {
            self.send(origin, slot, Packet::Kill(epoch));
        }
        self.end_at_origin();
        if among_many {
            self.end_many();
        }
    }

    /// So many others end at the origin that nothing is left of the root's entry.
    fn end_many(&mut self) {
        let (origin, now) = (self.origin, self.now());
        let Some(&target) = self.node(origin).up.keys().next() else { return };
        self.saw("its last entry was pushed out");
        self.tree.is_forgotten = true;
        let mover = &mut self.node(origin).mover;
        for process in (100..).take(ENDED_MAX).map(|pid| GlobalPid::new(1, pid)) {
            let (request, work) = (RequestId(0), Work::Running);
            let asked = Request {
                request,
                process,
                work,
                target,
                purpose: Purpose::Spread,
                fetching: true,
                freezes_first: false,
                is_patient: false,
                pages: 0,
                copied: 0,
                threads: 0,
                descriptors: 0,
            };
            mover.start(now, asked).expect("a start");
            mover.ended(now, process);
            while mover.poll_effect().is_some() {}
        }
    }

    /// A stopped task ends at once. What its node says of that has the epoch that it ran at, even
    /// if the source has asked for a new one.
    pub fn die_stopped(&mut self, at: Slot) {
        self.saw("killed while it was stopped");
        let now = self.now();
        self.node(at).task = None;
        self.node(at).mover.killed(now, PROCESS);
        let epoch = match self.node(at).mover.route(PROCESS) {
            Some(Route::Body { epoch, .. }) => epoch,
            _ => Epoch(0),
        };
        self.drain(at);
        self.body_exits(at, epoch);
    }

    pub fn abort(&mut self) {
        let now = self.now();
        for number in 0..NODES {
            let at = slot(number);
            if self.node(at).alive && !self.node(at).paused {
                self.node(at).mover.abort(now, PROCESS);
                self.drain(at);
            }
        }
    }
}
