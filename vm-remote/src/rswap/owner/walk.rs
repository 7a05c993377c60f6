//! An incremental scan of all entries, which forgets the copies on dead holders and selects copies
//! to hand back.
//!
//! An entry that the scan has not reached may still list a copy on a dead holder. Call
//! [`Owner::refresh`] before relying on its copies.

use netproto::Slot;

use crate::rswap::owner::entry::{CopyStage, EntryId, Loss, PageCopy, Stage};
use crate::rswap::owner::Owner;

/// A set of slots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct SlotSet(u64);

impl SlotSet {
    pub(super) const fn insert(&mut self, slot: Slot) {
        self.0 |= 1 << slot.get();
    }

    pub(super) const fn contains(self, slot: Slot) -> bool {
        self.0 & (1 << slot.get()) != 0
    }

    pub(super) const fn is_empty(self) -> bool {
        self.0 == 0
    }
}

/// The progress of the scan.
#[derive(Debug, Default)]
pub(super) struct Walk {
    /// The dead holders to which entries may still refer. These slots receive no new pages until
    /// the scan is complete.
    pub(super) dead_slots: SlotSet,
    /// The entries left to scan for dead holders and, in `shed_left`, for hand-backs.
    dead_left: u32,
    shed_left: u32,
    cursor: u32,
}

impl Walk {
    pub(super) const fn is_active(&self) -> bool {
        self.dead_left > 0 || self.shed_left > 0
    }

    /// Schedules a scan of all `table_len` entries for copies on a dead holder.
    pub(super) const fn add_dead_holder(&mut self, slot: Slot, table_len: u32) {
        self.dead_slots.insert(slot);
        self.dead_left = table_len;
    }

    /// Schedules a scan of up to `table_len` entries for copies to hand back.
    pub(super) const fn shed(&mut self, table_len: u32) {
        self.shed_left = table_len;
    }

    /// Extends the scan by `count` new entries, which the cursor passes before it wraps around.
    pub(super) const fn extend(&mut self, count: u32) {
        if self.dead_left > 0 {
            self.dead_left = self.dead_left.saturating_add(count);
        }
    }
}

impl Owner {
    /// Scans up to [`Config::step`](super::Config::step) entries, and returns whether work remains.
    /// [`Self::handle_timeout`] also performs one step.
    pub fn walk(&mut self) -> bool {
        if !self.walk.is_active() {
            return false;
        }
        let left = self.walk.dead_left.max(self.walk.shed_left).min(self.config.step);
        for _ in 0..left {
            let id = EntryId(self.walk.cursor);
            let next = self.walk.cursor.saturating_add(1);
            self.walk.cursor = if next < self.table_len() { next } else { 0 };
            self.refresh(id);
            self.shed(id);
        }
        self.walk.dead_left = self.walk.dead_left.saturating_sub(left);
        self.walk.shed_left = self.walk.shed_left.saturating_sub(left);
        if self.walk.dead_left == 0 && !self.walk.dead_slots.is_empty() {
            self.walk.dead_slots = SlotSet::default();
            self.holders.iter_mut().for_each(|holder| holder.has_dead_copies = false);
        }
        // Drop any shortfall after a full pass. The holder will repeat its request.
        let is_finished = self.walk.shed_left == 0;
        if is_finished || self.holders.iter().all(|holder| holder.to_shed == 0) {
            self.walk.shed_left = 0;
            self.holders.iter_mut().for_each(|holder| holder.to_shed = 0);
        }
        self.walk.is_active()
    }

    /// Removes an entry's copies on dead holders.
    pub(super) fn refresh(&mut self, id: EntryId) {
        let dead_slots = self.walk.dead_slots;
        if dead_slots.is_empty() {
            return;
        }
        let copies = self.entry(id).into_iter().flat_map(|entry| &entry.copies);
        let is_dead = |copy: &&PageCopy| copy.exists() && dead_slots.contains(copy.slot);
        if let Some(slot) = copies.filter(is_dead).map(|copy| copy.slot).next() {
            self.update_entry(id, Loss::HolderDied(slot));
        }
    }

    /// Marks an entry's copies `Unwanted` on the holders that still need frames back.
    fn shed(&mut self, id: EntryId) {
        let (entries, holders) = (&mut self.entries, &mut self.holders);
        let entry = entries.get_mut(id).filter(|entry| entry.stage == Stage::Swapped);
        let mut shed = None;
        for copy in entry.into_iter().flat_map(|entry| &mut entry.copies) {
            let holder = holders.get_mut(copy.slot).filter(|_| copy.stage == CopyStage::Held);
            if let Some(holder) = holder.filter(|holder| holder.to_shed > 0) {
                copy.stage = CopyStage::Unwanted;
                holder.to_shed = holder.to_shed.saturating_sub(1);
                holder.held = holder.held.saturating_sub(1);
                shed = Some(copy.slot);
            }
        }
        if let Some(slot) = shed {
            self.update_entry(id, Loss::HolderDied(slot));
        }
    }
}
