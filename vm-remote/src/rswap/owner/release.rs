//! Releases copies that are no longer needed. A RELEASE is retransmitted until the holder
//! acknowledges it or is declared dead, and its copies count as used until then.

use netproto::msg::rswap::{Item, Status};
use netproto::{Duration, Instant, RequestId, Slot};

use crate::retry::Policy;
use crate::rswap::owner::entry::{CopyStage, EntryId, Loss};
use crate::rswap::owner::op::{Op, OpKind};
use crate::rswap::owner::walk::SlotSet;
use crate::rswap::owner::{Owner, Reachability};
use crate::rswap::{Peer, PAGES_MAX};

/// The number of entries to examine when filling a batch.
const VISITS_MAX: u32 = 512;

/// The maximum number of concurrent releases per holder. The limit falls to one while releases
/// occupy a quarter of the batch table.
const BATCHES_MAX: usize = 4;

impl Owner {
    /// Whether a holder has reached its limit of concurrent releases.
    fn is_at_release_limit(&self, slot: Slot) -> bool {
        let releases = || self.ops.iter().flatten().filter(|op| op.kind == OpKind::Release);
        let targets_slot =
            |op: &&Op| op.lanes.first().is_some_and(|lane| lane.holder == Some(slot));
        let has_room = releases().count() < self.ops.len() / 4;
        releases().filter(targets_slot).count() >= if has_room { BATCHES_MAX } else { 1 }
    }

    /// Starts batches for the copies in the `ReleasePending` stage.
    pub(super) fn release(&mut self, now: Instant) {
        if self.to_release.is_empty() {
            return;
        }
        let mut busy = SlotSet::default();
        // Defer silent holders until they return. Copies on a dead incarnation need no release.
        for holder in self.holders.iter() {
            let slot = holder.peer.slot;
            if holder.reachability != Reachability::Up
                || holder.has_dead_copies
                || self.is_at_release_limit(slot)
            {
                busy.insert(slot);
            }
        }
        while !self.to_release.is_empty() {
            let Some(id) = self.free_op() else {
                return;
            };
            let (mut holder, mut list, mut count) = (None, [EntryId(0); PAGES_MAX], 0_usize);
            let entries = &self.entries;
            self.to_release.visit(VISITS_MAX, |number| {
                let entry = entries.get(EntryId(number));
                let found = entry.into_iter().flat_map(|entry| &entry.copies).find(|copy| {
                    let is_free = !busy.contains(copy.slot);
                    copy.stage == CopyStage::ReleasePending
                        && holder.map_or(is_free, |holder: Slot| holder == copy.slot)
                });
                if let (Some(copy), Some(dest)) = (found, list.get_mut(count)) {
                    holder = Some(copy.slot);
                    *dest = EntryId(number);
                    count = count.saturating_add(1);
                }
                count < PAGES_MAX
            });
            let Some(holder) = holder else {
                return;
            };
            let list = list.get(..count).unwrap_or_default();
            for entry_id in list {
                if let Some(copy) =
                    self.entry_mut(*entry_id).and_then(|entry| entry.copy_at(holder))
                {
                    copy.stage = CopyStage::ReleaseSent;
                }
                self.update_entry(*entry_id, Loss::HolderDied(holder));
            }
            let forever = Policy { give_up: Duration::from_ns(u64::MAX), ..self.config.fetch };
            let request = self.next_request(id);
            let mut op = Op::new(OpKind::Release, request, list, (forever, now));
            op.open_lane(0, Some(holder));
            self.put_op(id, op);
            if self.is_at_release_limit(holder) {
                busy.insert(holder);
            }
        }
    }

    /// Handles one item of the reply to a RELEASE.
    pub fn handle_released(&mut self, now: Instant, from: Peer, request: RequestId, item: &Item) {
        let found = self.holders.lookup(from).is_some().then(|| self.op_of(request)).flatten();
        let found = found.filter(|id| self.op(*id).is_some_and(|op| op.kind == OpKind::Release));
        let lane = found.and_then(|id| self.op(id)?.lane_for(from.slot, item.position));
        let entry_id = found.and_then(|id| self.op(id)?.entry(item.position));
        let (Some(id), Some(lane), Some(entry_id)) = (found, lane, entry_id) else {
            self.stats.stray = self.stats.stray.saturating_add(1);
            return;
        };
        let is_match = self.entry(entry_id).is_some_and(|entry| {
            entry.generation == item.generation && entry_id == EntryId(item.entry)
        });
        if item.status != Status::Done || !is_match {
            return;
        }
        if let Some(op) = self.op_mut(id) {
            op.close(lane, item.position);
            op.retry.progress(now);
        }
        let copy = self.entry_mut(entry_id).and_then(|entry| entry.copy_at(from.slot));
        if let Some(copy) = copy.filter(|copy| copy.stage == CopyStage::ReleaseSent) {
            copy.stage = CopyStage::None;
            self.holders.uncharge(from.slot, 1);
            self.stats.released = self.stats.released.saturating_add(1);
        }
        self.update_entry(entry_id, Loss::HolderDied(from.slot));
        self.finish_if_done(now, id);
    }
}
