//! The pages of an address space that have become names.

use alloc::vec::Vec;

/// The words of a block's bitmap, which covers the pages of one page table.
const WORDS: usize = 8;
const BLOCK_PAGES: u64 = 512;

/// Bounds the size of the set, and thus the cost of an insertion. The blocks span 32 GiB.
const BLOCKS_MAX: usize = 1 << 14;

/// A set of pages that only grows.
///
/// It consists of bitmaps, because writes after a fork scatter the shared pages and faults request
/// them in any order. In a list of runs, each such page would move all later ones.
#[derive(Debug, Default)]
pub struct NamedPages {
    /// Sorted by block number.
    blocks: Vec<(u64, [u64; WORDS])>,
}

impl NamedPages {
    /// The empty set.
    #[must_use]
    pub const fn new() -> Self {
        Self { blocks: Vec::new() }
    }

    /// Adds a page. Returns `None` if it is already in the set, or there is no room or no memory.
    pub(super) fn insert(&mut self, page: u64) -> Option<()> {
        let block = page / BLOCK_PAGES;
        let at = self.blocks.partition_point(|(number, _)| *number < block);
        if self.blocks.get(at).is_none_or(|(number, _)| *number != block) {
            if self.blocks.len() == BLOCKS_MAX {
                return None;
            }
            self.blocks.try_reserve(1).ok()?;
            self.blocks.insert(at, (block, [0; WORDS]));
        }
        let (_, words) = self.blocks.get_mut(at)?;
        let word = words.get_mut(usize::try_from(page % BLOCK_PAGES / 64).ok()?)?;
        let bit = 1 << (page % 64);
        (*word & bit == 0).then(|| *word |= bit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A list of runs would move terabytes.
    #[test]
    fn scattered_pages_are_named_once_in_any_order() {
        let mut named = NamedPages::new();
        assert!((0..1 << 19).rev().all(|half| named.insert(2 * half).is_some()));
        assert!((0..1 << 20).all(|page| named.insert(page).is_some() == (page % 2 == 1)));
    }

    #[test]
    fn a_full_set_refuses_new_blocks_and_forgets_nothing() {
        let mut named = NamedPages::new();
        let added = (0..).take_while(|block| named.insert(block * BLOCK_PAGES).is_some());
        assert_eq!(added.count(), BLOCKS_MAX);
        assert_eq!((named.insert(0), named.insert(1)), (None, Some(())));
    }
}
