//! Fetches pages from their holders, which keep them until the driver calls [`Owner::discard`].

use netproto::limits::SWAP_PAGES_MAX;
use netproto::msg::rswap::{BatchFlags, Item, PageCheck, Status};
use netproto::{Instant, RequestId, Slot};

use crate::retry::Retry;
use crate::rswap::owner::entry::{CopyStage, Entry, EntryId, Loss, PageCopy, Stage};
use crate::rswap::owner::op::{Op, OpId, OpKind};
use crate::rswap::owner::{Owner, Reachability};
use crate::rswap::{bit, Peer, PAGES_MAX};

/// The number of checksum failures after which a copy is abandoned. The first may have been caused
/// by the network.
const CHECKSUM_FAILURES_MAX: u8 = 2;

/// The reason why a fetch could not start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FetchRefused {
    /// The page is lost.
    Lost(Loss),
    /// The given batch is already fetching the page.
    InFlight(OpId),
    /// The entry does not refer to a swapped-out page.
    Unknown,
    /// The maximum number of batches is in progress.
    NoBatch,
}

/// A page whose data has been verified, and which the caller must copy now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Accepted {
    /// The batch.
    pub op: OpId,
    /// The page's position in the batch.
    pub position: u8,
    /// Selects the destination: the driver's page for [`OpKind::Fetch`], or the batch's buffer for
    /// [`OpKind::RepairRead`].
    pub kind: OpKind,
}

impl Owner {
    /// Starts fetching `first`, and as many eligible entries of `more` as fit in the batch. `flags`
    /// indicates whether a task is waiting for `first`.
    ///
    /// # Errors
    /// The reason why `first` cannot be fetched. No batch is started.
    pub fn fetch(
        &mut self,
        now: Instant,
        first: EntryId,
        more: &[EntryId],
        flags: BatchFlags,
    ) -> Result<OpId, FetchRefused> {
        self.refresh(first);
        let entry = self.entry(first).ok_or(FetchRefused::Unknown)?;
        match (entry.stage, entry.fetch) {
            (Stage::Swapped, None) => (),
            (Stage::Swapped, Some(op)) => return Err(FetchRefused::InFlight(op)),
            (Stage::Lost(loss), _) => return Err(FetchRefused::Lost(loss)),
            (Stage::Free | Stage::Evicting | Stage::Releasing, _) => {
                return Err(FetchRefused::Unknown)
            }
        }
        let id = self.free_op().ok_or(FetchRefused::NoBatch)?;
        let (mut list, mut count) = ([first; PAGES_MAX], 0_usize);
        for entry_id in core::iter::once(first).chain(more.iter().copied()) {
            let is_eligible =
                |entry: &Entry| entry.stage == Stage::Swapped && entry.fetch.is_none();
            self.refresh(entry_id);
            let Some(entry) = self.entry_mut(entry_id).filter(|entry| is_eligible(entry)) else {
                continue;
            };
            let Some(dest) = list.get_mut(count).filter(|_| count < usize::from(SWAP_PAGES_MAX))
            else {
                break;
            };
            (*dest, entry.fetch) = (entry_id, Some(id));
            count = count.saturating_add(1);
        }
        let request = self.next_request(id);
        let list = list.get(..count).unwrap_or_default();
        let mut op = Op::new(OpKind::Fetch, request, list, (self.config.fetch, now));
        op.flags = flags;
        op.open_lane(0, None);
        self.put_op(id, op);
        self.choose_sources(id, None);
        if flags.contains(BatchFlags::FAULT) {
            self.adapt_timeout(now, id);
        }
        Ok(id)
    }

    /// Adapts a fault's first retransmission timeout to the holder's round-trip time.
    fn adapt_timeout(&mut self, now: Instant, id: OpId) {
        let (policy, min) = (self.config.fetch, self.config.fetch_timeout_min);
        let holder = self.op(id).and_then(|op| self.holders.get(op.source(0)?));
        let tuned = holder.map(|holder| holder.rtt.tune_above(policy, min));
        if let Some((op, policy)) = self.op_mut(id).zip(tuned) {
            op.retry = Retry::new(policy, now);
        }
    }

    /// Chooses a holder for each open page, and fails those without a readable copy. If `avoid` is
    /// given, only that holder's pages are reassigned, to another holder if possible.
    pub(super) fn choose_sources(&mut self, id: OpId, avoid: Option<Slot>) {
        for position in 0..32_u8 {
            let Some(op) = self.op(id).filter(|op| op.open() & bit(position) != 0) else {
                continue;
            };
            let (before, entry) = (op.source(position), op.entry(position));
            if avoid.is_some() && before != avoid {
                continue;
            }
            let source = entry.and_then(|entry| {
                self.entry(entry)?.source(avoid, |slot| self.holders.is_up(slot))
            });
            if let Some(op) = self.op_mut(id) {
                op.set_source(position, source);
                if source.is_none() {
                    op.fail(position);
                }
            }
            if source.is_some() && before.is_some() && source != before {
                self.stats.other_copy = self.stats.other_copy.saturating_add(1);
            }
        }
    }

    /// The generation and checksum of a swapped-out page, if `holder` has a readable copy.
    #[must_use]
    pub fn held_by(&self, id: EntryId, holder: Slot) -> Option<(u64, u32)> {
        let entry = self.entry(id).filter(|entry| entry.stage == Stage::Swapped)?;
        let is_there = |copy: &PageCopy| copy.slot == holder && copy.is_readable();
        self.copies(id).any(is_there).then_some((entry.generation, entry.check.sum))
    }

    /// Handles one page of a reply to a fetch. `check` must be computed from the received data.
    ///
    /// If the result is `Some`, the caller must copy the data before its next call to the owner.
    pub fn handle_page(
        &mut self,
        now: Instant,
        from: Peer,
        request: RequestId,
        item: &Item,
        check: Option<PageCheck>,
    ) -> Option<Accepted> {
        let accepted = self.match_page(now, from, request, item, check);
        if let Some(id) = self.op_of(request) {
            self.finish_if_done(now, id);
        }
        accepted
    }

    /// Handles data from urgent datagrams that does not match the checksum sent with it. The
    /// transport does not verify such data, so the failure is not counted against the copy. The
    /// page is requested again over the link, which does detect corruption.
    pub fn handle_corrupt_reply(
        &mut self,
        now: Instant,
        from: Peer,
        request: RequestId,
        item: &Item,
    ) {
        let Some((id, ..)) = self.find_page(from, request, item) else {
            self.stats.stray = self.stats.stray.saturating_add(1);
            return;
        };
        self.stats.damaged = self.stats.damaged.saturating_add(1);
        if let Some(op) = self.op_mut(id) {
            op.flags.remove(BatchFlags::FAULT);
            op.send_again(item.position);
            op.retry.progress(now);
        }
    }

    /// The batch that expects this page from this holder, if any. The position stays open, so this
    /// can be called for each fragment of a page.
    #[must_use]
    pub fn expecting_batch(&mut self, from: Peer, request: RequestId, item: &Item) -> Option<OpId> {
        self.find_page(from, request, item).map(|(id, ..)| id)
    }

    fn find_page(
        &mut self,
        from: Peer,
        request: RequestId,
        item: &Item,
    ) -> Option<(OpId, usize, EntryId)> {
        self.holders.lookup(from)?;
        let id = self.op_of(request)?;
        let op = self.op(id).filter(|op| op.is_reading())?;
        let lane = op.lane_for(from.slot, item.position)?;
        let entry_id = op.entry(item.position)?;
        let entry = self.entry(entry_id)?;
        let is_match = entry_id == EntryId(item.entry) && entry.generation == item.generation;
        is_match.then_some((id, lane, entry_id))
    }

    fn match_page(
        &mut self,
        now: Instant,
        from: Peer,
        request: RequestId,
        item: &Item,
        check: Option<PageCheck>,
    ) -> Option<Accepted> {
        let Some((id, lane, entry_id)) = self.find_page(from, request, item) else {
            self.stats.stray = self.stats.stray.saturating_add(1);
            return None;
        };
        let entry = self.entry(entry_id)?;
        let is_valid = item.check == entry.check && check == Some(entry.check);
        match item.status {
            Status::Done if is_valid => {
                self.sample_rtt(now, id, (from.slot, item.position));
                let op = self.op_mut(id)?;
                op.close(lane, item.position);
                op.done |= bit(item.position);
                op.retry.progress(now);
                Some(Accepted { op: id, position: item.position, kind: op.kind })
            }
            Status::Done => {
                self.handle_bad_checksum(now, id, item.position, from.slot);
                None
            }
            Status::Busy => None,
            Status::Gone | Status::Stale | Status::Request | Status::NoRoom | Status::Corrupt => {
                self.drop_copy(entry_id, from.slot, Loss::NotHeld(from.slot));
                self.read_elsewhere(now, id, item.position, from.slot);
                None
            }
        }
    }

    fn handle_bad_checksum(&mut self, now: Instant, id: OpId, position: u8, slot: Slot) {
        self.stats.misread = self.stats.misread.saturating_add(1);
        let Some(entry_id) = self.op(id).and_then(|op| op.entry(position)) else {
            return;
        };
        let copy = self.entry_mut(entry_id).and_then(|entry| entry.copy_at(slot));
        let is_bad = copy.is_some_and(|copy| {
            copy.checksum_failures = copy.checksum_failures.saturating_add(1);
            copy.checksum_failures >= CHECKSUM_FAILURES_MAX
        });
        if is_bad {
            self.drop_copy(entry_id, slot, Loss::Corrupt(slot));
        }
        self.read_elsewhere(now, id, position, slot);
    }

    /// Schedules the release of a missing or corrupt copy. The page is lost if it was the last.
    fn drop_copy(&mut self, id: EntryId, slot: Slot, loss: Loss) {
        let copy = self.entry_mut(id).and_then(|entry| entry.copy_at(slot));
        if let Some(copy) = copy.filter(|copy| copy.is_readable()) {
            let was_held = copy.stage == CopyStage::Held;
            copy.stage = CopyStage::ReleasePending;
            if was_held {
                self.holders.decrement_held(slot);
            }
        }
        self.update_entry(id, loss);
    }

    fn read_elsewhere(&mut self, now: Instant, id: OpId, position: u8, avoid: Slot) {
        let entry = self.op(id).and_then(|op| op.entry(position));
        let source = entry.and_then(|entry| {
            self.entry(entry)?.source(Some(avoid), |slot| self.holders.is_up(slot))
        });
        if source.is_some_and(|source| source != avoid) {
            self.stats.other_copy = self.stats.other_copy.saturating_add(1);
        }
        let Some(op) = self.op_mut(id) else {
            return;
        };
        op.set_source(position, source);
        match source {
            Some(_) => {
                op.send_again(position);
                op.retry.progress(now);
            }
            None => op.fail(position),
        }
    }

    /// The masks of the received and the failed pages of a fetch. Unless its entry is marked as
    /// lost, a failed page has timed out.
    #[must_use]
    pub fn fetched(&self, id: OpId) -> (u32, u32) {
        self.op(id).map_or((0, 0), |op| (op.done, op.failed))
    }

    /// Removes a fetch, finished or not. Entries that were not discarded stay on their holders.
    pub fn end_fetch(&mut self, id: OpId) {
        if self.op(id).is_none_or(|op| op.kind != OpKind::Fetch) {
            return;
        }
        let Some(op) = self.take_op(id) else {
            return;
        };
        let failed = u64::from(op.failed.count_ones());
        self.stats.fetch_failed = self.stats.fetch_failed.saturating_add(failed);
        for entry in op.entries.iter().flatten() {
            if let Some(entry) = self.entry_mut(*entry).filter(|entry| entry.fetch == Some(id)) {
                entry.fetch = None;
            }
        }
    }

    /// Releases an entry because its page was mapped again, was unmapped, or its process exited.
    /// The entry is removed from any fetch or repair, so that late replies are rejected.
    pub fn discard(&mut self, id: EntryId) {
        match self.stage(id) {
            Stage::Swapped | Stage::Lost(_) => (),
            Stage::Free | Stage::Evicting | Stage::Releasing => return,
        }
        self.release_entry(id);
        let Some(entry) = self.entry_mut(id) else {
            return;
        };
        let slot = entry.copies.first().map(|copy| copy.slot);
        for op in [entry.fetch.take(), entry.repair.take()].into_iter().flatten() {
            if let Some(op) = self.op_mut(op) {
                if let Some(position) = op.position_of(id) {
                    op.forget(position);
                }
            }
        }
        if let Some(slot) = slot {
            self.update_entry(id, Loss::HolderDied(slot));
        }
    }

    /// Updates the round-trip estimate from the reply to a fault. Other replies are not sampled,
    /// because they include queueing delays on both nodes.
    fn sample_rtt(&mut self, now: Instant, id: OpId, (slot, position): (Slot, u8)) {
        let is_urgent = |op: &&Op| op.flags.contains(BatchFlags::FAULT) && position == 0;
        let Some(op) = self.op(id).filter(is_urgent) else {
            return;
        };
        let (took, transmissions) = (now.since(op.retry.since()), op.retry.transmissions());
        let holder =
            self.holders.get_mut(slot).filter(|holder| holder.reachability == Reachability::Up);
        match holder {
            Some(holder) if transmissions == 1 => holder.rtt.sample(took),
            Some(holder) => holder.rtt.back_off(),
            None => (),
        }
    }
}
