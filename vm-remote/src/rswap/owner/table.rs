//! The table of swap entries. Its memory is unavailable to programs, so it grows in blocks with the
//! peak number of swapped-out pages instead of being sized for all of RAM.

use alloc::collections::TryReserveError;
use alloc::vec::Vec;

use netproto::Slot;

use crate::rswap::owner::entry::{Entry, EntryId, Stage, NO_ENTRY};

/// The number of entries in a block (28 KiB).
const BLOCK_LEN: u32 = 512;

/// A block of unused entries for [`Owner::grow`](super::Owner::grow).
#[derive(Debug)]
pub struct Block(Vec<Entry>);

impl Block {
    /// Allocates a block. The owner's lock need not be held.
    ///
    /// # Errors
    /// Allocation failed.
    pub fn new() -> Result<Self, TryReserveError> {
        let len = usize::try_from(BLOCK_LEN).unwrap_or(0);
        let mut block = Vec::new();
        block.try_reserve_exact(len)?;
        if let Some(none) = Slot::new(0) {
            block.resize(len, Entry::new(none));
        }
        Ok(Self(block))
    }
}

/// The entries, with a free list.
#[derive(Debug)]
pub(super) struct EntryTable {
    /// All but the last have [`BLOCK_LEN`] entries.
    blocks: Vec<Vec<Entry>>,
    max_len: u32,
    size: u32,
    /// The head of the free list, which is linked through `next_free`.
    free: EntryId,
    free_count: u32,
    /// Counts accesses, so that tests can bound the work of a call.
    #[cfg(test)]
    pub(super) accesses: core::cell::Cell<u32>,
}

impl EntryTable {
    /// Allocates the first block of a table that can grow to `max_len` entries.
    pub(super) fn new(max_len: u32) -> Result<Self, TryReserveError> {
        let mut blocks = Vec::new();
        blocks.try_reserve_exact(
            usize::try_from(max_len.div_ceil(BLOCK_LEN)).unwrap_or(usize::MAX),
        )?;
        let mut entries = Self {
            blocks,
            max_len,
            size: 0,
            free: NO_ENTRY,
            free_count: 0,
            #[cfg(test)]
            accesses: core::cell::Cell::new(0),
        };
        entries.grow(Block::new()?);
        Ok(entries)
    }

    /// Adds a block without allocating. Returns the block if the table has its maximum size.
    pub(super) fn grow(&mut self, block: Block) -> Option<Block> {
        let Block(mut block) = block;
        let left = self.max_len.saturating_sub(self.size);
        if left == 0 || self.blocks.len() == self.blocks.capacity() {
            return Some(Block(block));
        }
        block.truncate(usize::try_from(left).unwrap_or(usize::MAX));
        let first = self.size;
        self.size = first.saturating_add(u32::try_from(block.len()).unwrap_or(0));
        self.blocks.push(block);
        (first..self.size).rev().for_each(|number| self.release(EntryId(number)));
        None
    }

    pub(super) fn get(&self, id: EntryId) -> Option<&Entry> {
        #[cfg(test)]
        self.accesses.update(|accesses| accesses.saturating_add(1));
        let block = self.blocks.get(usize::try_from(id.0 / BLOCK_LEN).ok()?)?;
        block.get(usize::try_from(id.0 % BLOCK_LEN).ok()?)
    }

    pub(super) fn get_mut(&mut self, id: EntryId) -> Option<&mut Entry> {
        #[cfg(test)]
        self.accesses.update(|accesses| accesses.saturating_add(1));
        let block = self.blocks.get_mut(usize::try_from(id.0 / BLOCK_LEN).ok()?)?;
        block.get_mut(usize::try_from(id.0 % BLOCK_LEN).ok()?)
    }

    /// The current size of the table. All entry numbers are below it.
    pub(super) const fn size(&self) -> u32 {
        self.size
    }

    /// The maximum size of the table.
    pub(super) const fn max_len(&self) -> u32 {
        self.max_len
    }

    /// The number of free entries.
    pub(super) const fn free(&self) -> u32 {
        self.free_count
    }

    /// Takes a free entry.
    pub(super) fn allocate(&mut self) -> Option<EntryId> {
        let id = self.free;
        self.free = self.get(id)?.next_free;
        self.free_count = self.free_count.saturating_sub(1);
        Some(id)
    }

    /// Returns an entry to the free list.
    pub(super) fn release(&mut self, id: EntryId) {
        let next_free = self.free;
        if let Some(entry) = self.get_mut(id) {
            (entry.stage, entry.next_free) = (Stage::Free, next_free);
            self.free = id;
            self.free_count = self.free_count.saturating_add(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn taken(entries: &mut EntryTable) -> Vec<u32> {
        core::iter::from_fn(|| entries.allocate()).map(|id| id.0).collect()
    }

    #[test]
    fn growth_stops_at_the_maximum() {
        let max_len = 2 * BLOCK_LEN + 10;
        let mut entries = EntryTable::new(max_len).expect("memory");
        assert_eq!((entries.size(), entries.free()), (BLOCK_LEN, BLOCK_LEN));
        assert!(entries.get(EntryId(BLOCK_LEN)).is_none());
        for size in [2 * BLOCK_LEN, max_len] {
            assert!(entries.grow(Block::new().expect("memory")).is_none());
            assert_eq!(entries.size(), size);
        }
        assert!(entries.grow(Block::new().expect("memory")).is_some());
        assert!(entries.get(EntryId(max_len)).is_none());
        let mut all = taken(&mut entries);
        all.sort_unstable();
        assert_eq!(all, (0..max_len).collect::<Vec<_>>(), "each once");
        assert_eq!(entries.free(), 0);
    }

    #[test]
    fn released_entries_are_reused() {
        let mut entries = EntryTable::new(4).expect("memory");
        assert_eq!(taken(&mut entries), [0, 1, 2, 3]);
        entries.release(EntryId(2));
        entries.release(EntryId(0));
        entries.release(EntryId(4));
        assert_eq!(entries.free(), 2, "entry 4 does not exist");
        assert_eq!(taken(&mut entries), [0, 2]);
    }

    #[test]
    fn an_entry_has_the_documented_size() {
        assert_eq!(size_of::<Entry>(), 56);
    }
}
