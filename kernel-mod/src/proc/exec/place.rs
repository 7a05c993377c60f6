//! The exec placement table: the program names and capacities that the daemon has set, and the
//! number of placeable programs that this node has running on each node.

use alloc::vec::Vec;
use core::sync::atomic::{AtomicU8, Ordering};

use holon_uapi::proc::PlaceNode;
use kapi::{alloc::collected, Errno, Result};
use netproto::{limits::SLOT_COUNT, Slot};
use sched_migrate::policy::{
    exec_placement::{self, Candidate},
    names::{self, Listing},
};

use crate::net;

const SLOTS: usize = SLOT_COUNT as usize;

/// What the daemon has last reported about a node.
struct Node {
    cpus: u16,
    speed: u16,
    /// Its runnable threads that are not listed programs of this node.
    others: u32,
    /// The most listed programs of this node that have run there at once since the report.
    peak: u32,
}

/// The daemon's placement policy and the current load.
pub(crate) struct Placement {
    /// The names of the programs to place, each terminated by a NUL.
    names: Vec<u8>,
    /// By slot. Empty until the daemon has set them.
    nodes: Vec<Node>,
    outstanding: [u32; SLOTS],
    pub(crate) timeout_ms: u32,
}

/// The node whose load includes a placed exec: its slot plus one, or 0 for none. It changes only
/// under the lock of the tables.
pub(crate) struct Counted(AtomicU8);

impl Counted {
    /// For a learned program, which is counted by its run instead.
    pub(crate) fn nowhere() -> Self {
        Self(AtomicU8::new(0))
    }

    /// After [`Placement::begin`].
    pub(crate) fn at(slot: Slot) -> Self {
        Self(AtomicU8::new(slot.get() + 1))
    }
}

impl Default for Placement {
    fn default() -> Self {
        Self { names: Vec::new(), nodes: Vec::new(), outstanding: [0; SLOTS], timeout_ms: 0 }
    }
}

impl Placement {
    /// Sets the policy, and keeps the counts of running programs.
    pub(crate) fn set(&mut self, names: Vec<u8>, nodes: &[PlaceNode], timeout_ms: u32) -> Result {
        if names.last().is_some_and(|last| *last != 0) {
            return Err(Errno::EINVAL);
        }
        let nodes = nodes.iter().zip(&self.outstanding).enumerate().map(|(index, (new, &peak))| {
            // The report may include programs that have exited since.
            let ours = self.nodes.get(index).map_or(peak, |old| old.peak);
            let others = u32::from(new.busy).saturating_sub(ours);
            Ok(Node { cpus: new.cpus, speed: new.speed, others, peak })
        });
        self.nodes = collected(nodes)?;
        self.names = names;
        self.timeout_ms = timeout_ms;
        Ok(())
    }

    /// Whether any program is listed.
    pub(crate) fn is_on(&self) -> bool {
        names::has_programs(&self.names)
    }

    /// How the program at `path`, invoked as `called`, is listed, if it is.
    pub(crate) fn listing(&self, called: &[u8], path: &[u8]) -> Option<Listing> {
        names::listing(&self.names, called, path)
    }

    /// Whether a node was reported to have work besides the listed programs of this one.
    pub(crate) fn has_others(&self, slot: Slot) -> bool {
        self.nodes.get(slot.index()).is_some_and(|node| node.others > 0)
    }

    /// The best node that is up, other than `not_at`. `runnable` is the current number of runnable
    /// threads on this node, if the caller has counted them.
    pub(crate) fn choose(
        &self,
        own: Slot,
        not_at: Option<Slot>,
        runnable: Option<u32>,
    ) -> Option<Slot> {
        let all = Slot::all().zip(self.nodes.iter().zip(&self.outstanding));
        let all = all.map(|(slot, (node, &running))| {
            let others = match runnable.filter(|_| slot == own) {
                Some(runnable) => exec_placement::others_at_home(node.others, runnable, running),
                None => node.others,
            };
            Candidate { slot, cpus: node.cpus, speed: node.speed, running, others }
        });
        let usable = |it: &Candidate| {
            it.cpus > 0 && Some(it.slot) != not_at && (it.slot == own || net::is_up(it.slot))
        };
        exec_placement::choose(all.filter(usable), own)
    }

    /// Counts a program on a node, which may be this one.
    pub(crate) fn begin(&mut self, slot: Slot) {
        let Some(count) = self.outstanding.get_mut(slot.index()) else { return };
        *count = count.saturating_add(1);
        if let Some(node) = self.nodes.get_mut(slot.index()) {
            node.peak = node.peak.max(*count);
        }
    }

    /// Counts a placed program on a different node from now on, or on none.
    pub(crate) fn change(&mut self, counted: &Counted, to: Option<Slot>) {
        let number = to.map_or(0, |slot| slot.get() + 1);
        let before = counted.0.swap(number, Ordering::Relaxed).checked_sub(1);
        if let Some(slot) = before.and_then(Slot::new) {
            self.end(slot);
        }
        if let Some(slot) = to {
            self.begin(slot);
        }
    }

    /// A program that was counted on this node has exited.
    pub(crate) fn end(&mut self, slot: Slot) {
        if let Some(count) = self.outstanding.get_mut(slot.index()) {
            *count = count.saturating_sub(1);
        }
    }
}
