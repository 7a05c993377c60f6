//! Replaces copies that were lost or must be handed back.
//!
//! The owner reads a remaining copy, verifies it, and stores it on another holder. The page crosses
//! the network twice, but no holder has to be trusted to copy it correctly.

use netproto::{Instant, Slot};

use crate::rswap::owner::entry::{CopyStage, EntryId, Loss, COPIES_MAX};
use crate::rswap::owner::op::{Lane, Op, OpId, OpKind};
use crate::rswap::owner::Owner;
use crate::rswap::{bit, PAGES_MAX};

/// The number of entries to examine when filling a batch.
const VISITS_MAX: u32 = 512;

impl Owner {
    fn repairs(&self) -> usize {
        let is_repair = |op: &&Op| matches!(op.kind, OpKind::RepairRead | OpKind::RepairStore);
        self.ops.iter().flatten().filter(is_repair).count()
    }

    /// Fills `list` with entries to repair, and returns their new holder and their number.
    fn pick(&mut self, now: Instant, list: &mut [EntryId; PAGES_MAX]) -> Option<(Slot, usize)> {
        let (entries, holders, to_recall) = (&self.entries, &self.holders, &mut self.to_recall);
        let (mut target, mut room, mut count) = (None, 0, 0_usize);
        self.unrepaired.visit(VISITS_MAX, |number| {
            let Some(entry) = entries.get(EntryId(number)) else {
                return true;
            };
            let copies = entry.copies.iter().filter(|copy| copy.exists()).count();
            if entry.repair.is_some() || entry.fetch.is_some() || copies == COPIES_MAX {
                return true;
            }
            let fits = |slot: Slot| !entry.has_copy_at(slot);
            if target.is_none() {
                target = holders.best(now, 1, |slot| !fits(slot));
                room = target.and_then(|slot| holders.get(slot)).map_or(0, |it| it.unused());
            }
            let Some(slot) = target else {
                // No other holder has room, so an unwanted page should return to local memory.
                if entry.count(CopyStage::Unwanted) > 0 {
                    to_recall.insert(number);
                }
                return true;
            };
            if fits(slot) {
                if let Some(dest) = list.get_mut(count) {
                    *dest = EntryId(number);
                    count = count.saturating_add(1);
                }
            }
            count < PAGES_MAX && u32::try_from(count).is_ok_and(|count| count < room)
        });
        target.filter(|_| count > 0).map(|target| (target, count))
    }

    /// Starts repair batches, unless the scan for a dead holder's copies is still running.
    pub(super) fn repair(&mut self, now: Instant) {
        if self.unrepaired.is_empty() || now < self.repair_after || !self.walk.dead_slots.is_empty()
        {
            return;
        }
        while self.repairs() < usize::from(self.config.repairs) {
            let Some(id) = self.free_op() else {
                break;
            };
            let mut list = [EntryId(0); PAGES_MAX];
            let Some((target, count)) = self.pick(now, &mut list) else {
                break;
            };
            let list = list.get(..count).unwrap_or_default();
            for entry_id in list {
                if let Some(entry) = self.entry_mut(*entry_id) {
                    entry.repair = Some(id);
                    entry.add_copy(target);
                }
            }
            self.holders.charge(target, u32::try_from(count).unwrap_or(0));
            let request = self.next_request(id);
            let mut op = Op::new(OpKind::RepairRead, request, list, (self.config.fetch, now));
            op.open_lane(0, None);
            if let Some(lane) = op.lanes.get_mut(1) {
                *lane = Lane { holder: Some(target), open: 0, unsent: 0 };
            }
            self.put_op(id, op);
            self.choose_sources(id, None);
        }
        self.repair_after = now.after(self.config.repair_pause);
    }

    /// Ends the read phase, and starts storing the received pages from the batch's buffer.
    pub(super) fn store_repaired(&mut self, now: Instant, id: OpId) {
        let Some(op) = self.op(id) else {
            return;
        };
        let (done, target) = (op.done, op.lanes.get(1).and_then(|lane| lane.holder));
        for position in (0..32_u8).filter(|position| done & bit(*position) == 0) {
            let entry = self.op(id).and_then(|op| op.entry(position));
            if let (Some(entry), Some(target)) = (entry, target) {
                self.end_repair_of(entry, target);
            }
            if let Some(op) = self.op_mut(id) {
                op.forget(position);
            }
        }
        let is_target_up = target.is_some_and(|slot| self.holders.is_up(slot));
        let request = self.next_request(id);
        let policy = self.config.evict;
        let Some(op) = self.op_mut(id) else {
            return;
        };
        op.kind = OpKind::RepairStore;
        op.request = request;
        op.retry = crate::retry::Retry::new(policy, now);
        let open = if is_target_up { done } else { 0 };
        op.lanes = [Lane { holder: target, open, unsent: 0 }, Lane::default()];
        if open == 0 {
            self.end_repair(id);
        }
    }

    /// Ends the repair of one entry. The new copy is released unless it was confirmed.
    fn end_repair_of(&mut self, id: EntryId, target: Slot) {
        let mut repaired = 0;
        if let Some(entry) = self.entry_mut(id) {
            entry.repair = None;
            if let Some(copy) = entry.copy_at(target) {
                match copy.stage {
                    CopyStage::Sending => copy.stage = CopyStage::ReleasePending,
                    CopyStage::Held => repaired = 1,
                    _ => (),
                }
            }
        }
        self.stats.repaired = self.stats.repaired.saturating_add(repaired);
        self.update_entry(id, Loss::HolderDied(target));
    }

    /// Detaches the entries of a batch that was removed because its destination died.
    pub(super) fn forget_repair(&mut self, id: OpId, op: &Op) {
        for entry_id in op.entries.iter().flatten() {
            if let Some(entry) = self.entry_mut(*entry_id).filter(|it| it.repair == Some(id)) {
                entry.repair = None;
            }
        }
    }

    pub(super) fn end_repair(&mut self, id: OpId) {
        let Some(op) = self.take_op(id) else {
            return;
        };
        let Some(target) = op.lanes.first().and_then(|lane| lane.holder) else {
            return;
        };
        for entry in op.entries.iter().flatten() {
            self.end_repair_of(*entry, target);
        }
    }

    /// Returns the entry and tag of a page that must be handed back and fits on no other holder.
    /// The driver fetches it if there is enough local memory. Otherwise the holder keeps it.
    pub fn poll_recall(&mut self) -> Option<(EntryId, u64)> {
        let mut found = None;
        self.to_recall.visit(1, |number| {
            found = Some(EntryId(number));
            false
        });
        let id = found?;
        self.to_recall.remove(id.0);
        self.stats.sent_back = self.stats.sent_back.saturating_add(1);
        self.tag(id).map(|tag| (id, tag))
    }
}
