//! The stamps that date the copies of a mirror, and what a daemon does with a restored copy.
//!
//! Only runs with a lasting fault have them.

use holon_cluster_state::volumes::{Action, Replica, Stamp};

use super::daemon::slot;
use super::faults::{Fault, FAULT_TIME_MAX};
use super::log::{self, Ticket};
use super::storage::Snapshot;
use super::world::World;
use super::{Bug, MS, SECOND};

const STAMP_TIME: u64 = 500 * MS;
const RECORD_TIME: u64 = 3 * SECOND;

/// A daemon's work on its copy.
#[derive(Debug, Default)]
pub(super) struct Keeper {
    next_stamp_ns: u64,
    next_record_ns: u64,
    replacement: Option<Ticket>,
}

impl World {
    pub(super) fn is_current(&self, node: usize) -> bool {
        self.log.volume().is_current_on(slot(node))
    }

    /// Cuts a node's power and restores its copy, unless the log has no later stamp for it. Such a
    /// snapshot is known to pass for the copy itself.
    pub(super) fn restore(&mut self, node: usize, snapshot: Snapshot) {
        if self.log.volume().stamps.get(&slot(node)).is_some_and(|it| *it > snapshot.stamp) {
            self.note("restored", (node, snapshot));
            let end_ns = self.now_ns + self.rng.below(FAULT_TIME_MAX);
            self.begin(vec![Fault::Power(node)], end_ns);
            self.drbd.restore(node, snapshot);
        }
    }

    /// Whether the only current copy was restored, so that the administrator has to accept a loss.
    pub(super) fn has_lost_last_copy(&self) -> bool {
        (0..2).any(|node| self.drbd.has_gap[node] && !self.is_current(1 - node))
    }

    pub(super) fn keep_copy(&mut self, node: usize) {
        if self.drbd.is_down[node] {
            self.start_copy(node);
        } else if self.now_ns >= self.machines[node].daemon.keeper.next_stamp_ns {
            self.machines[node].daemon.keeper.next_stamp_ns = self.now_ns + STAMP_TIME;
            self.stamp(node);
        }
    }

    fn stamp(&mut self, node: usize) {
        let epoch = self.log.volume().epoch;
        if self.mounts.get(&node) != Some(&epoch) || !self.may_write(node) {
            return;
        }
        let stamp = self.drbd.stamp(node, epoch);
        if self.now_ns >= self.machines[node].daemon.keeper.next_record_ns {
            self.machines[node].daemon.keeper.next_record_ns = self.now_ns + RECORD_TIME;
            self.record(node, stamp, self.drbd.is_connected());
        }
    }

    fn record(&mut self, node: usize, stamp: Stamp, is_shared: bool) {
        let (by, epoch) = (slot(node), self.log.volume().epoch);
        self.propose(node, log::change(Action::Stamp { by, epoch, stamp, is_shared }));
    }

    /// Logs the last stamp of a peer that is about to be excluded.
    pub(super) fn record_last_shared(&mut self, node: usize) {
        let own = self.drbd.stamps[node];
        if own.count > 1 && self.log.volume().stale.is_none() {
            self.record(node, Stamp { count: own.count - 1, ..own }, true);
        }
    }

    /// Starts a copy after a boot. One that lacks a stamp is emptied first.
    fn start_copy(&mut self, node: usize) {
        if let Some(ticket) = self.machines[node].daemon.keeper.replacement {
            let Some(is_done) = self.result(node, ticket) else { return };
            self.machines[node].daemon.keeper.replacement = None;
            if is_done {
                self.note("copy emptied", node);
                self.drbd.empty(node);
            }
        }
        if !self.has_quorum(node) {
            return;
        }
        let (volume, peer) = (self.log.volume(), 1 - node);
        let is_older = self.drbd.copies[node] > 0
            && volume.stamps.get(&slot(node)).is_some_and(|it| self.drbd.stamps[node] < *it);
        if !is_older || self.has_bug(Bug::RestoreUnnoticed) {
            self.drbd.is_down[node] = false;
        } else if self.is_current(peer) && self.can_call(node, peer) && !self.drbd.is_down[peer] {
            let (revision, old) = (volume.revision, slot(node));
            let (new, secret) = (Replica { node: old, path: None }, revision.to_string());
            let entry = log::change(Action::Replace { revision, old, new, secret });
            self.machines[node].daemon.keeper.replacement = Some(self.propose(node, entry));
        }
    }
}
