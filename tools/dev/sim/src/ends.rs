//! How processes end, and how their origin learns of it.

use netproto::msg::surrogate::Exited;
use netproto::{Class, Epoch};
use sched_migrate::Route;

use crate::cluster::Cluster;

impl Cluster {
    /// A stopped task ends at once. What its node says of that has the epoch that it ran at, even
    /// if the source has asked for a new one.
    pub(crate) fn die_stopped(&mut self, node: usize, process: usize) {
        let (now, name) = (self.now(), self.processes[process].name);
        self.saw("killed while stopped");
        let life = self.life(node);
        let epoch = match life.mover.route(name) {
            Some(Route::Body { epoch, .. }) => epoch,
            _ => Epoch(0),
        };
        life.tasks.remove(&name);
        life.mover.killed(now, name);
        while let Some(effect) = self.life(node).mover.poll_effect() {
            self.note(format!("{node}: {effect:?}"));
            self.perform(node, effect);
        }
        self.body_exits(node, process, epoch);
    }

    /// The process ends where it runs.
    pub(crate) fn body_exits(&mut self, node: usize, process: usize, epoch: Epoch) {
        let now = self.now();
        let (name, origin) = (self.processes[process].name, self.processes[process].origin);
        self.processes[process].excuse.get_or_insert("killed");
        self.saw("killed");
        if origin == node {
            self.end_at_origin(process);
            return;
        }
        let life = self.life(node);
        life.tasks.remove(&name);
        life.mover.ended(now, name);
        let exited = Exited { process: name, epoch, status: 9, usage: Default::default() };
        self.send(node, origin, Class::Control, Exited::KIND, &exited.encode());
    }

    /// The origin learns of the end.
    pub(crate) fn end_at_origin(&mut self, process: usize) {
        let (now, name) = (self.now(), self.processes[process].name);
        let origin = self.processes[process].origin;
        self.processes[process].has_ended = true;
        let life = self.life(origin);
        life.tasks.remove(&name);
        life.mover.ended(now, name);
    }
}
