//! Eviction: stores pages on their holders, after which the driver may drop them locally.

use netproto::limits::SWAP_PAGES_MAX;
use netproto::msg::rswap::{Item, PageCheck, Status};
use netproto::{Instant, RequestId, Slot};

use crate::rswap::owner::entry::{CopyStage, EntryId, Loss, Stage};
use crate::rswap::owner::op::{Op, OpId, OpKind, LANES};
use crate::rswap::owner::Owner;
use crate::rswap::{bit, positions, Peer, PAGES_MAX};

/// A page to evict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Page {
    /// An opaque value by which the driver identifies the page's process.
    pub tag: u64,
    /// The checksum and length of the data as the holders will store it.
    pub check: PageCheck,
}

/// The reason why an eviction could not start. The owner's state is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EvictRefused {
    /// The number of pages or copies is out of range.
    BadCount,
    /// The table has too few free entries.
    NoEntries,
    /// The maximum number of batches is in progress.
    NoBatch,
    /// Too few holders have enough reserved frames.
    NoRoom,
}

impl Owner {
    fn targets(&self, now: Instant, count: u32, copies: u8) -> Option<[Option<Slot>; LANES]> {
        let mut targets = [None; LANES];
        for at in 0..usize::from(copies) {
            let taken = targets;
            let best = self.holders.best(now, count, |slot| taken.contains(&Some(slot)))?;
            *targets.get_mut(at)? = Some(best);
        }
        Some(targets)
    }

    /// Starts storing pages on `copies` holders. The data must not change until the batch finishes.
    ///
    /// # Errors
    /// See [`EvictRefused`]. The pages stay resident.
    pub fn evict(
        &mut self,
        now: Instant,
        pages: &[Page],
        copies: u8,
    ) -> Result<OpId, EvictRefused> {
        let fits = (1..=usize::from(SWAP_PAGES_MAX)).contains(&pages.len());
        if !fits || !(1..=2).contains(&copies) {
            return Err(EvictRefused::BadCount);
        }
        let count = u32::try_from(pages.len()).map_err(|_| EvictRefused::BadCount)?;
        if self.entries.free() < count {
            return Err(EvictRefused::NoEntries);
        }
        let id = self.free_op().ok_or(EvictRefused::NoBatch)?;
        let targets = self.targets(now, count, copies).ok_or(EvictRefused::NoRoom)?;
        let mut ids = [EntryId(0); PAGES_MAX];
        let ids = ids.get_mut(..pages.len()).ok_or(EvictRefused::BadCount)?;
        for dest in ids.iter_mut() {
            *dest = self.entries.allocate().ok_or(EvictRefused::NoEntries)?;
        }
        let ids = &*ids;
        for (id, page) in ids.iter().zip(pages) {
            let Some(entry) = self.entry_mut(*id) else {
                continue;
            };
            entry.generation = entry.generation.saturating_add(1);
            (entry.tag, entry.check, entry.wanted_copies) = (page.tag, page.check, copies);
            entry.stage = Stage::Evicting;
            for target in targets.iter().flatten() {
                entry.add_copy(*target);
            }
        }
        let request = self.next_request(id);
        let mut op = Op::new(OpKind::Evict, request, ids, (self.config.evict, now));
        for (lane, target) in targets.iter().enumerate() {
            if let Some(target) = target {
                op.open_lane(lane, Some(*target));
                self.holders.charge(*target, count);
            }
        }
        self.put_op(id, op);
        Ok(id)
    }

    /// Handles one item of the reply to a STORE.
    pub fn handle_stored(&mut self, now: Instant, from: Peer, request: RequestId, item: &Item) {
        let found = self.holders.lookup(from).is_some().then(|| self.op_of(request)).flatten();
        let found = found.filter(|id| self.op(*id).is_some_and(Op::is_storing));
        let lane = found.and_then(|id| self.op(id)?.lane_for(from.slot, item.position));
        let entry_id = found.and_then(|id| self.op(id)?.entry(item.position));
        let (Some(id), Some(lane), Some(entry_id)) = (found, lane, entry_id) else {
            self.stats.stray = self.stats.stray.saturating_add(1);
            return;
        };
        let Some(entry) = self
            .entry_mut(entry_id)
            .filter(|entry| entry.generation == item.generation && entry_id == EntryId(item.entry))
        else {
            self.stats.stray = self.stats.stray.saturating_add(1);
            return;
        };
        match item.status {
            Status::Done => {
                let copy = entry.copy_at(from.slot);
                if let Some(copy) = copy.filter(|copy| copy.stage == CopyStage::Sending) {
                    copy.stage = CopyStage::Held;
                    if let Some(holder) = self.holders.get_mut(from.slot) {
                        holder.held = holder.held.saturating_add(1);
                    }
                }
                if let Some(op) = self.op_mut(id) {
                    op.close(lane, item.position);
                    op.retry.progress(now);
                }
            }
            // The holder was busy, or the data was corrupted in transit or in the frame. Leave the
            // position open, so that it is retransmitted.
            Status::Corrupt | Status::Busy => (),
            Status::NoRoom | Status::Gone | Status::Stale | Status::Request => {
                // `NoRoom` means that the holder has lost the reservation, so it must be renewed.
                if let Some(holder) =
                    self.holders.get_mut(from.slot).filter(|_| item.status == Status::NoRoom)
                {
                    holder.limit = 0;
                }
                if let Some(op) = self.op_mut(id) {
                    op.fail(item.position);
                }
            }
        }
        self.finish_if_done(now, id);
    }

    /// The mask of the pages in a finished eviction that all their holders have stored. The driver
    /// may drop these pages.
    #[must_use]
    pub fn stored(&self, id: OpId) -> u32 {
        let Some(op) = self.op(id).filter(|op| op.kind == OpKind::Evict && op.is_finished) else {
            return 0;
        };
        let is_stored = |position: &u8| {
            op.entry(*position).and_then(|id| self.entry(id)).is_some_and(|entry| {
                entry.count(CopyStage::Held) == usize::from(entry.wanted_copies)
            })
        };
        positions(u32::MAX).filter(is_stored).fold(0, |mask, position| mask | bit(position))
    }

    /// The entry of a page in a batch.
    #[must_use]
    pub fn entry_at(&self, id: OpId, position: u8) -> Option<EntryId> {
        self.op(id)?.entry(position)
    }

    /// Moves an entry to `Releasing`, and schedules its copies for release.
    pub(super) fn release_entry(&mut self, id: EntryId) {
        let (entries, holders) = (&mut self.entries, &mut self.holders);
        if let Some(entry) = entries.get_mut(id) {
            let held = entry.copies.iter().filter(|copy| copy.stage == CopyStage::Held);
            held.for_each(|copy| holders.decrement_held(copy.slot));
            entry.stage = Stage::Releasing;
            entry.release_all();
        }
    }

    /// Ends an eviction. `evicted` is the mask of the pages that the driver has dropped; the copies
    /// of the others are released. To cancel an unfinished batch, pass zero.
    ///
    /// `evicted` should be a subset of [`Self::stored`]. A page that was dropped without any
    /// confirmed copy is marked as lost.
    pub fn commit(&mut self, id: OpId, evicted: u32) {
        if self.op(id).is_none_or(|op| op.kind != OpKind::Evict) {
            return;
        }
        let Some(op) = self.take_op(id) else {
            return;
        };
        for (position, entry_id) in (0_u8..).zip(op.entries) {
            let Some((entry_id, entry)) = entry_id.and_then(|id| Some((id, self.entry_mut(id)?)))
            else {
                continue;
            };
            let is_evicted = evicted & bit(position) != 0;
            if is_evicted {
                entry.stage = Stage::Swapped;
                for copy in &mut entry.copies {
                    if copy.stage == CopyStage::Sending {
                        copy.stage = CopyStage::ReleasePending;
                    }
                }
            }
            let slot = entry.copies.first().map(|copy| copy.slot);
            if !is_evicted {
                self.release_entry(entry_id);
            }
            let count =
                if is_evicted { &mut self.stats.evicted } else { &mut self.stats.evict_failed };
            *count = count.saturating_add(1);
            if let Some(slot) = slot {
                self.update_entry(entry_id, Loss::HolderDied(slot));
            }
        }
    }
}
