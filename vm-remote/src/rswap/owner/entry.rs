//! The state of one swapped-out page and its copies.
//!
//! # States
//! | from | to | when |
//! |---|---|---|
//! | `Free` | `Evicting` | an eviction starts, with a new generation |
//! | `Evicting` | `Swapped` | the batch is committed, and the local page was dropped |
//! | `Evicting` | `Releasing` | the batch is committed, and the local page was kept |
//! | `Swapped` | `Lost` | no readable copy remains |
//! | `Swapped`, `Lost` | `Releasing` | the page is mapped again or no longer needed |
//! | `Releasing` | `Free` | no holder can still have a copy |
//!
//! An entry stays `Swapped` during a fetch, because reading changes nothing on the holder.
//!
//! Each copy has its own [`CopyStage`]. It normally passes from `None` through `Sending`, `Held`,
//! `ReleasePending` and `ReleaseSent` back to `None`. A hand-back turns `Held` into `Unwanted`, a
//! failed store skips `Held`, and the holder's death resets any stage to `None`.
//!
//! # Invariants
//! - An entry is freed only when all its copies are `None`, so an old copy cannot be mistaken for
//!   the entry's next use.
//! - An entry has at most one copy on each holder.

use netproto::msg::rswap::PageCheck;
use netproto::Slot;

use crate::rswap::owner::walk::SlotSet;
use crate::rswap::owner::OpId;

/// The index of an entry in the owner's table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId(pub u32);

/// Terminates the free list. It is never a valid index.
pub(super) const NO_ENTRY: EntryId = EntryId(u32::MAX);

/// The reason why a page was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// The last holder was declared dead.
    HolderDied(Slot),
    /// The last holder reported that it does not have the page.
    NotHeld(Slot),
    /// The last copy failed its checksum.
    Corrupt(Slot),
}

/// The state of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Not in use.
    Free,
    /// The page is still resident while its copies are being stored.
    Evicting,
    /// The page exists only on its holders.
    Swapped,
    /// No readable copy remains.
    Lost(Loss),
    /// The entry is no longer needed, and its copies are being released.
    Releasing,
}

/// The state of one copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyStage {
    /// The copy does not exist.
    None,
    /// A STORE may have been sent, but has not been confirmed.
    Sending,
    /// The holder has verified and stored the copy.
    Held,
    /// Like `Held`, but selected for removal because the holder wants its memory back.
    Unwanted,
    /// The copy is waiting to be included in a RELEASE.
    ReleasePending,
    /// The copy is part of a RELEASE that has not been acknowledged.
    ReleaseSent,
}

/// One copy of a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageCopy {
    /// The holder. It is meaningless in [`CopyStage::None`].
    pub slot: Slot,
    /// The state of the copy.
    pub stage: CopyStage,
    /// The number of reads that failed the checksum.
    pub(super) checksum_failures: u8,
}

impl PageCopy {
    /// Whether the copy can be fetched.
    #[must_use]
    pub const fn is_readable(&self) -> bool {
        matches!(self.stage, CopyStage::Held | CopyStage::Unwanted)
    }

    /// Whether the copy counts against the reservation on its holder.
    #[must_use]
    pub const fn exists(&self) -> bool {
        !matches!(self.stage, CopyStage::None)
    }
}

/// The maximum number of copies of an entry: two, and a replacement during a repair.
pub(super) const COPIES_MAX: usize = 3;

/// The owner's record of one page.
#[derive(Debug, Clone, Copy)]
pub(super) struct Entry {
    pub(super) generation: u64,
    /// An opaque value by which the driver identifies the page's process.
    pub(super) tag: u64,
    /// An opaque value by which the driver locates the page in that process.
    pub(super) frame: u64,
    pub(super) check: PageCheck,
    pub(super) stage: Stage,
    pub(super) wanted_copies: u8,
    pub(super) copies: [PageCopy; COPIES_MAX],
    /// The batch that is fetching this entry. `repair` is the batch that is repairing it.
    pub(super) fetch: Option<OpId>,
    pub(super) repair: Option<OpId>,
    /// The next entry in the free list, while this one is free.
    pub(super) next_free: EntryId,
}

impl Entry {
    pub(super) fn new(none: Slot) -> Self {
        let copy = PageCopy { slot: none, stage: CopyStage::None, checksum_failures: 0 };
        Self {
            generation: 0,
            tag: 0,
            frame: 0,
            check: PageCheck::NONE,
            stage: Stage::Free,
            wanted_copies: 1,
            copies: [copy; COPIES_MAX],
            fetch: None,
            repair: None,
            next_free: NO_ENTRY,
        }
    }

    /// The copy at a holder.
    pub(super) fn copy_at(&mut self, slot: Slot) -> Option<&mut PageCopy> {
        self.copies.iter_mut().find(|copy| copy.slot == slot && copy.stage != CopyStage::None)
    }

    pub(super) fn has_copy_at(&self, slot: Slot) -> bool {
        self.copies.iter().any(|copy| copy.slot == slot && copy.stage != CopyStage::None)
    }

    /// Adds a copy in the `Sending` stage. Returns false if the entry has no room for it.
    pub(super) fn add_copy(&mut self, slot: Slot) -> bool {
        let unused = self.copies.iter_mut().find(|copy| copy.stage == CopyStage::None);
        unused.is_some_and(|unused| {
            *unused = PageCopy { slot, stage: CopyStage::Sending, checksum_failures: 0 };
            true
        })
    }

    pub(super) fn count(&self, stage: CopyStage) -> usize {
        self.copies.iter().filter(|copy| copy.stage == stage).count()
    }

    pub(super) fn is_readable(&self) -> bool {
        self.copies.iter().any(PageCopy::is_readable)
    }

    /// Forgets the copies on the dead holders in `dead_slots`, and returns one of the holders
    /// affected.
    pub(super) fn drop_dead_copies(&mut self, dead_slots: SlotSet) -> Option<Slot> {
        let mut dropped = None;
        for copy in
            self.copies.iter_mut().filter(|copy| copy.exists() && dead_slots.contains(copy.slot))
        {
            copy.stage = CopyStage::None;
            dropped = Some(copy.slot);
        }
        dropped
    }

    /// Whether `slot` has the only readable copy, ignoring the dead holders in `dead_slots`.
    pub(super) fn is_only_at(&self, slot: Slot, dead_slots: SlotSet) -> bool {
        let is_readable = |copy: &&PageCopy| copy.is_readable() && !dead_slots.contains(copy.slot);
        let mut readable = self.copies.iter().filter(is_readable).peekable();
        self.stage == Stage::Swapped
            && readable.peek().is_some()
            && readable.all(|copy| copy.slot == slot)
    }

    /// Chooses the holder to read from. In order of priority, it should satisfy `good`, differ from
    /// `avoid`, and have had no checksum failure for this copy.
    pub(super) fn source(&self, avoid: Option<Slot>, good: impl Fn(Slot) -> bool) -> Option<Slot> {
        let readable = || self.copies.iter().filter(|copy| copy.is_readable());
        let rank = |copy: &&PageCopy| {
            (good(copy.slot), Some(copy.slot) != avoid, copy.checksum_failures == 0)
        };
        readable().max_by_key(rank).map(|copy| copy.slot)
    }

    /// Whether the page has too few copies, or one that must be handed back.
    pub(super) fn needs_repair(&self) -> bool {
        let is_short = self.count(CopyStage::Held) < usize::from(self.wanted_copies);
        self.stage == Stage::Swapped && (is_short || self.count(CopyStage::Unwanted) > 0)
    }

    pub(super) fn has_pending_release(&self) -> bool {
        self.count(CopyStage::ReleasePending) > 0
    }

    /// Schedules all copies for release.
    pub(super) fn release_all(&mut self) {
        for copy in &mut self.copies {
            if !matches!(copy.stage, CopyStage::None | CopyStage::ReleaseSent) {
                copy.stage = CopyStage::ReleasePending;
            }
        }
    }
}
