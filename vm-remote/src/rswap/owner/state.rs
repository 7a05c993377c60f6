//! The owner's state, configuration and counters.

use alloc::collections::TryReserveError;
use alloc::vec::Vec;

use netproto::{Duration, Instant, RequestId, Slot};

use crate::retry::Policy;
use crate::rswap::entry_set::EntrySet;
use crate::rswap::owner::entry::{CopyStage, Entry, EntryId, Loss, PageCopy, Stage};
use crate::rswap::owner::op::{Op, OpId, OpKind};
use crate::rswap::owner::peers::{HolderRecord, Holders};
use crate::rswap::owner::table::{Block, EntryTable};
use crate::rswap::owner::walk::Walk;
use crate::tag::swapped_word;

/// The owner's capacities and timing.
#[derive(Debug, Clone, Copy)]
pub struct Config {
    /// The maximum number of swapped-out pages. Each costs about half a byte from the start, and 56
    /// bytes once [`Owner::grow`] has added its entry.
    pub entries: u32,
    /// The maximum number of concurrent batches. It is capped at 1023.
    pub ops: u16,
    /// The maximum number of concurrent repair batches.
    pub repairs: u16,
    /// The timeouts for fetches.
    pub fetch: Policy,
    /// The minimum retransmission timeout for a fault. The timeout follows the round-trip time
    /// between this value and `fetch.first`.
    pub fetch_timeout_min: Duration,
    /// The timeouts for stores. A page whose eviction times out stays resident.
    pub evict: Policy,
    /// How long a holder receives no new pages after a HAND_BACK.
    pub shed_pause: Duration,
    /// The interval between rounds of repairs.
    pub repair_pause: Duration,
    /// The number of entries that one call of [`Owner::walk`] examines.
    pub step: u32,
}

/// The owner's cumulative counters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "named after what is counted, in pages unless said otherwise")]
pub struct Stats {
    pub evicted: u64,
    pub evict_failed: u64,
    pub fetch_failed: u64,
    pub lost: u64,
    pub released: u64,
    pub repaired: u64,
    pub misread: u64,
    /// Pages that arrived corrupted in urgent datagrams, and were requested again over the link.
    pub damaged: u64,
    pub other_copy: u64,
    pub sent_back: u64,
    /// Replies and reply items that matched no pending request.
    pub stray: u64,
    /// Retransmissions of batches.
    pub sent_again: u64,
}

/// The number of low bits of a request ID that contain the batch's index.
pub(super) const OP_BITS: u32 = 10;

/// The state machine for all swapped-out pages of this node.
#[derive(Debug)]
pub struct Owner {
    pub(super) config: Config,
    pub(super) entries: EntryTable,
    pub(super) ops: Vec<Option<Op>>,
    pub(super) holders: Holders,
    pub(super) to_release: EntrySet,
    pub(super) unrepaired: EntrySet,
    pub(super) to_recall: EntrySet,
    pub(super) sequence: u64,
    pub(super) goal: u32,
    pub(super) repair_after: Instant,
    pub(super) walk: Walk,
    pub(super) stats: Stats,
}

impl Owner {
    /// Allocates the tables of an owner that has no pages yet.
    ///
    /// # Errors
    /// Allocation failed.
    pub fn new(config: Config) -> Result<Self, TryReserveError> {
        let op_count = usize::from(config.ops.min((1 << OP_BITS) - 1));
        let mut ops = Vec::new();
        ops.try_reserve_exact(op_count)?;
        ops.resize(op_count, None);
        Ok(Self {
            config,
            entries: EntryTable::new(config.entries)?,
            ops,
            holders: Holders::new()?,
            to_release: EntrySet::new(config.entries)?,
            unrepaired: EntrySet::new(config.entries)?,
            to_recall: EntrySet::new(config.entries)?,
            sequence: 0,
            goal: 0,
            repair_after: Instant::ZERO,
            walk: Walk::default(),
            stats: Stats::default(),
        })
    }

    pub(super) fn entry(&self, id: EntryId) -> Option<&Entry> {
        self.entries.get(id)
    }

    pub(super) fn entry_mut(&mut self, id: EntryId) -> Option<&mut Entry> {
        self.entries.get_mut(id)
    }

    pub(super) fn op(&self, id: OpId) -> Option<&Op> {
        self.ops.get(usize::from(id.0))?.as_ref()
    }

    pub(super) fn op_mut(&mut self, id: OpId) -> Option<&mut Op> {
        self.ops.get_mut(usize::from(id.0))?.as_mut()
    }

    pub(super) fn free_op(&self) -> Option<OpId> {
        let at = self.ops.iter().position(Option::is_none)?;
        u16::try_from(at).ok().map(OpId)
    }

    pub(super) fn put_op(&mut self, id: OpId, op: Op) {
        if let Some(dest) = self.ops.get_mut(usize::from(id.0)) {
            *dest = Some(op);
        }
    }

    pub(super) fn take_op(&mut self, id: OpId) -> Option<Op> {
        self.ops.get_mut(usize::from(id.0))?.take()
    }

    pub(super) fn op_ids(&self) -> impl Iterator<Item = OpId> + use<> {
        (0..u16::try_from(self.ops.len()).unwrap_or(0)).map(OpId)
    }

    pub(super) fn next_request(&mut self, id: OpId) -> RequestId {
        self.sequence = self.sequence.saturating_add(1);
        RequestId(self.sequence << OP_BITS | u64::from(id.0))
    }

    /// Finds the batch whose current request ID is `request`.
    pub(super) fn op_of(&self, request: RequestId) -> Option<OpId> {
        let [low, high, ..] = request.0.to_le_bytes();
        let id = OpId(u16::from_le_bytes([low, high]) & ((1 << OP_BITS) - 1));
        self.op(id).filter(|op| op.request == request).map(|_| id)
    }

    /// Updates an entry's stage and its membership in the work sets after its copies have changed.
    /// `loss` is the cause to record if no readable copy remains.
    pub(super) fn update_entry(&mut self, id: EntryId, loss: Loss) {
        let dead_slots = self.walk.dead_slots;
        let Some(entry) = self.entry_mut(id) else {
            return;
        };
        let loss = entry.drop_dead_copies(dead_slots).map_or(loss, Loss::HolderDied);
        if entry.stage == Stage::Swapped {
            // Release surplus copies even if the remaining ones are unwanted too. Otherwise the
            // entry might have no room for their replacements.
            let readable = entry.copies.iter().filter(|copy| copy.is_readable()).count();
            let surplus = readable.saturating_sub(usize::from(entry.wanted_copies));
            let is_unwanted = |copy: &&mut PageCopy| copy.stage == CopyStage::Unwanted;
            for copy in entry.copies.iter_mut().filter(is_unwanted).take(surplus) {
                copy.stage = CopyStage::ReleasePending;
            }
        }
        let is_lost = entry.stage == Stage::Swapped && !entry.is_readable();
        if is_lost {
            entry.stage = Stage::Lost(loss);
        }
        let (needs_release, needs_repair) = (entry.has_pending_release(), entry.needs_repair());
        let is_free = entry.stage == Stage::Releasing && !entry.copies.iter().any(PageCopy::exists);
        if is_free {
            self.entries.release(id);
        }
        self.stats.lost = self.stats.lost.saturating_add(u64::from(is_lost));
        if needs_release {
            self.to_release.insert(id.0);
        } else {
            self.to_release.remove(id.0);
        }
        if needs_repair {
            self.unrepaired.insert(id.0);
        } else {
            self.unrepaired.remove(id.0);
            self.to_recall.remove(id.0);
        }
    }

    /// The state of an entry.
    #[must_use]
    pub fn stage(&self, id: EntryId) -> Stage {
        self.entry(id).map_or(Stage::Free, |entry| entry.stage)
    }

    /// The tag that the driver supplied at eviction.
    #[must_use]
    pub fn tag(&self, id: EntryId) -> Option<u64> {
        self.entry(id).map(|entry| entry.tag)
    }

    /// Iterates over an entry's copies, except those on dead holders.
    pub fn copies(&self, id: EntryId) -> impl Iterator<Item = &PageCopy> {
        let dead_slots = self.walk.dead_slots;
        let is_there = move |copy: &&PageCopy| copy.exists() && !dead_slots.contains(copy.slot);
        self.entry(id).into_iter().flat_map(|entry| &entry.copies).filter(is_there)
    }

    /// The tags of the swapped-out pages among `count` entries starting at `first`. `only_at`
    /// restricts them to the pages that would be lost with that holder.
    pub fn tags_of(
        &self,
        (first, count): (u32, u32),
        only_at: Option<Slot>,
    ) -> impl Iterator<Item = u64> + '_ {
        let end = first.saturating_add(count).min(self.entries.size());
        let dead_slots = self.walk.dead_slots;
        (first..end)
            .filter_map(|number| self.entry(EntryId(number)))
            .filter(move |entry| match only_at {
                Some(slot) => entry.is_only_at(slot, dead_slots),
                None => entry.stage == Stage::Swapped,
            })
            .map(|entry| entry.tag)
    }

    /// The current size of the entry table. All entry numbers are below it.
    #[must_use]
    pub const fn table_len(&self) -> u32 {
        self.entries.size()
    }

    /// The number of entries to add so that `min_free` are free, within the table's maximum size.
    #[must_use]
    pub const fn entries_missing(&self, min_free: u32) -> u32 {
        let left = self.entries.max_len().saturating_sub(self.entries.size());
        let missing = min_free.saturating_sub(self.entries.free());
        if missing < left {
            missing
        } else {
            left
        }
    }

    /// Adds a block without allocating. Returns the block if the table has its maximum size.
    pub fn grow(&mut self, block: Block) -> Option<Block> {
        let before = self.entries.size();
        let left = self.entries.grow(block);
        self.walk.extend(self.entries.size().saturating_sub(before));
        left
    }

    /// The value that was stored with [`Self::set_frame`].
    #[must_use]
    pub fn frame(&self, id: EntryId) -> Option<u64> {
        self.entry(id).map(|entry| entry.frame)
    }

    /// Stores an opaque value by which the driver locates a swapped-out page.
    pub fn set_frame(&mut self, id: EntryId, frame: u64) {
        if let Some(entry) = self.entry_mut(id) {
            entry.frame = frame;
        }
    }

    /// The tag word for the device-private page that represents an entry. It changes each time the
    /// entry is reused.
    #[must_use]
    pub fn tag_word(&self, id: EntryId) -> u64 {
        swapped_word(id.0, self.entry(id).map_or(0, |entry| entry.generation))
    }

    /// Looks up the record of a holder.
    #[must_use]
    pub fn holder(&self, slot: Slot) -> Option<&HolderRecord> {
        self.holders.get(slot)
    }

    /// The number of entries in use.
    #[must_use]
    pub fn in_use(&self) -> usize {
        let in_use = self.entries.size().saturating_sub(self.entries.free());
        usize::try_from(in_use).unwrap_or(usize::MAX)
    }

    /// The batch that is fetching an entry, if any.
    #[must_use]
    pub fn fetching_batch(&self, id: EntryId) -> Option<OpId> {
        self.entry(id)?.fetch
    }

    /// Whether one more batch may begin.
    #[must_use]
    pub fn has_free_batch(&self) -> bool {
        self.free_op().is_some()
    }

    /// The operation of an active batch.
    #[must_use]
    pub fn kind(&self, id: OpId) -> Option<OpKind> {
        self.op(id).map(|op| op.kind)
    }

    /// The request ID that replies to a batch must currently carry.
    #[must_use]
    pub fn request(&self, id: OpId) -> Option<RequestId> {
        self.op(id).map(|op| op.request)
    }

    /// The number of active batches.
    #[must_use]
    pub fn batches(&self) -> usize {
        self.ops.iter().flatten().count()
    }

    /// The number of pages that have too few copies, or one that must be handed back.
    #[must_use]
    pub const fn to_repair(&self) -> u32 {
        self.unrepaired.len()
    }

    /// The cumulative counters.
    #[must_use]
    pub const fn stats(&self) -> &Stats {
        &self.stats
    }
}
