//! The exec placement table: the program names and node weights that the daemon has set, and the
//! number of placeable programs that this node has running on each node.

use alloc::vec::Vec;
use core::sync::atomic::{AtomicU8, Ordering};

use kapi::{Errno, Result};
use netproto::{limits::SLOT_COUNT, Slot};
use sched_migrate::policy::{
    balance::{self, Candidate},
    names,
};

use crate::port::net;

const SLOTS: usize = SLOT_COUNT as usize;

/// The daemon's placement policy and the current load.
pub(crate) struct Placement {
    /// The names of the programs to place, each terminated by a NUL.
    names: Vec<u8>,
    weights: [u16; SLOTS],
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
        Self { names: Vec::new(), weights: [0; SLOTS], outstanding: [0; SLOTS], timeout_ms: 0 }
    }
}

impl Placement {
    /// Sets the policy, and keeps the counts of running programs.
    pub(crate) fn set(&mut self, names: Vec<u8>, weights: [u16; SLOTS], timeout_ms: u32) -> Result {
        if names.last().is_some_and(|last| *last != 0) {
            return Err(Errno::EINVAL);
        }
        self.names = names;
        self.weights = weights;
        self.timeout_ms = timeout_ms;
        Ok(())
    }

    /// Whether any program is listed.
    pub(crate) fn is_on(&self) -> bool {
        names::has_programs(&self.names)
    }

    /// Whether the program at `path`, invoked as `called`, is one to place.
    pub(crate) fn wants(&self, called: &[u8], path: &[u8]) -> bool {
        names::has_program(&self.names, called, path)
    }

    /// The least loaded node that is up, other than `not_at`.
    pub(crate) fn choose(&self, own: Slot, not_at: Option<Slot>) -> Option<Slot> {
        let all = Slot::all().zip(self.weights.iter().zip(&self.outstanding));
        let all = all.map(|(slot, (&weight, &running))| Candidate { slot, weight, running });
        let usable = |it: &Candidate| {
            it.weight > 0 && Some(it.slot) != not_at && (it.slot == own || net::is_up(it.slot))
        };
        balance::choose(all.filter(usable), own)
    }

    /// Counts a program on a node, which may be this one.
    pub(crate) fn begin(&mut self, slot: Slot) {
        if let Some(count) = self.outstanding.get_mut(slot.index()) {
            *count = count.saturating_add(1);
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
