//! Models of a disk with persistent reservations, and of DRBD with `resource-and-stonith`.

use std::collections::BTreeMap;

use holon_cluster_state::volumes::Stamp;

use super::SECOND;

const RESYNC_TIME: u64 = 5 * SECOND;

/// A disk whose reservation is of the type "write exclusive, registrants only".
#[derive(Default)]
pub(super) struct Disk {
    /// The registered key of each node.
    pub(super) keys: BTreeMap<usize, u64>,
    holder: Option<usize>,
}

impl Disk {
    pub(super) fn preempt(&mut self, node: usize, key: u64) {
        if self.keys.contains_key(&node) {
            self.keys.retain(|other, it| *other == node || *it != key);
            self.holder = self.holder.map(|it| if self.keys.contains_key(&it) { it } else { node });
        }
    }

    pub(super) fn reserve(&mut self, node: usize) -> bool {
        self.keys.contains_key(&node) && *self.holder.get_or_insert(node) == node
    }

    pub(super) fn accepts(&self, node: usize) -> bool {
        self.holder.is_none() || self.keys.contains_key(&node)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Role {
    #[default]
    Secondary,
    /// Its writes wait while it has no peer.
    Primary,
    /// A primary whose handler has allowed it to continue without its peer.
    Alone,
}

/// An earlier state of a copy.
#[derive(Debug, Clone, Copy)]
pub(super) struct Snapshot {
    last_write: u64,
    pub(super) stamp: Stamp,
}

/// A mirror on the nodes 0 and 1.
#[derive(Default)]
pub(super) struct Drbd {
    roles: [Role; 2],
    /// The last write that DRBD takes each copy to have, together with all earlier ones.
    pub(super) copies: [u64; 2],
    /// Whether a copy lacks some of those, which no resynchronization sends again.
    pub(super) has_gap: [bool; 2],
    pub(super) stamps: [Stamp; 2],
    /// Whether a copy waits for its daemon to start it.
    pub(super) is_down: [bool; 2],
    connected_at_ns: Option<u64>,
    /// DRBD ignores a handler's answer if it has reconnected since the question.
    pub(super) connections: u64,
}

impl Drbd {
    pub(super) fn tick(&mut self, now_ns: u64, has_link: bool) {
        let has_link = has_link && self.is_down == [false; 2];
        let is_primary = |node: usize| self.roles[node] != Role::Secondary;
        let objects = |node| is_primary(node) && (is_primary(1 - node) || self.is_behind(node));
        match self.connected_at_ns {
            _ if !has_link || objects(0) || objects(1) => self.connected_at_ns = None,
            None => {
                (self.connected_at_ns, self.connections) = (Some(now_ns), self.connections + 1);
                self.roles =
                    self.roles.map(|it| if it == Role::Alone { Role::Primary } else { it });
            }
            Some(since) if now_ns > since + RESYNC_TIME => {
                if let Some(node) = (0..2).find(|node| self.is_behind(*node)) {
                    self.copies[node] = self.copies[1 - node];
                    self.stamps[node] = self.stamps[1 - node];
                    self.has_gap[node] |= self.has_gap[1 - node];
                }
            }
            Some(_) => {}
        }
    }

    /// Takes the place of `tick` while a node's disk hangs. It neither connects nor resynchronizes,
    /// and a primary drops it when its writes are overdue.
    pub(super) fn hang(&mut self, node: usize, has_link: bool, is_overdue: bool) {
        if !has_link || (is_overdue && self.roles[1 - node] != Role::Secondary) {
            self.connected_at_ns = None;
        }
    }

    pub(super) fn snapshot(&self, node: usize) -> Option<Snapshot> {
        Some(Snapshot { last_write: *self.copies.get(node)?, stamp: self.stamps[node] })
    }

    /// DRBD takes the snapshot for the copy that has just crashed.
    pub(super) fn restore(&mut self, node: usize, snapshot: Snapshot) {
        self.has_gap[node] = snapshot.last_write < self.copies[node];
        self.stamps[node] = snapshot.stamp;
    }

    pub(super) fn empty(&mut self, node: usize) {
        (self.copies[node], self.has_gap[node], self.stamps[node]) = Default::default();
    }

    /// Writes the next stamp.
    pub(super) fn stamp(&mut self, node: usize, epoch: u32) -> Stamp {
        let last = self.stamps[node];
        let count = if last.epoch == epoch { last.count + 1 } else { 1 };
        self.stamps[node] = Stamp { epoch, count, offset: 4096 };
        if self.is_connected() {
            self.stamps[1 - node] = self.stamps[node];
        }
        self.stamps[node]
    }

    fn is_behind(&self, node: usize) -> bool {
        self.copies[node] < self.copies[1 - node]
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connected_at_ns.is_some()
    }

    pub(super) fn is_in_sync(&self) -> bool {
        self.is_connected() && self.copies[0] == self.copies[1]
    }

    /// Makes a node primary, without its peer if that is in the way. DRBD's own refusal to promote
    /// an inconsistent copy is left out, so that only the log protects the data.
    pub(super) fn promote(&mut self, node: usize) {
        if self.roles[1 - node] != Role::Secondary || self.is_behind(node) {
            self.connected_at_ns = None;
        }
        self.roles[node] = Role::Primary;
    }

    pub(super) fn demote(&mut self, node: usize) {
        if let Some(role) = self.roles.get_mut(node) {
            *role = Role::Secondary;
        }
    }

    pub(super) fn is_suspended(&self, node: usize) -> bool {
        self.roles[node] == Role::Primary && !self.is_connected()
    }

    /// The answer of a handler that was called after this many connections.
    pub(super) fn resume(&mut self, node: usize, connections: u64) {
        if self.is_suspended(node) && connections == self.connections {
            self.roles[node] = Role::Alone;
        }
    }

    pub(super) fn accepts(&self, node: usize) -> bool {
        self.roles[node] != Role::Secondary && !self.is_suspended(node)
    }

    pub(super) fn write(&mut self, node: usize, number: u64) {
        if self.is_in_sync() {
            self.copies[1 - node] = number;
        }
        self.copies[node] = number;
    }
}
