//! The tag word of a device-private page, which identifies the remote page that it represents.

use crate::limits::{PAGE_NUMBER_BITS, TARGETS_MAX};

/// A target address space's number on this node; never zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Handle(u32);

impl Handle {
    /// Creates a handle, if `number` is in `1..=`[`TARGETS_MAX`].
    #[must_use]
    pub const fn new(number: u32) -> Option<Self> {
        if number == 0 || number > TARGETS_MAX {
            None
        } else {
            Some(Self(number))
        }
    }

    /// The index into a table of [`TARGETS_MAX`] entries.
    #[must_use]
    pub fn index(self) -> usize {
        usize::try_from(self.0.saturating_sub(1)).unwrap_or(usize::MAX)
    }
}

/// A handle and a page number, packed into a nonzero word.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tag(u64);

impl Tag {
    const PAGE_MASK: u64 = (1 << PAGE_NUMBER_BITS) - 1;

    /// The tag of page number `page` in the address space `handle`; `None` if the number is too
    /// big.
    #[must_use]
    pub fn new(handle: Handle, page: u64) -> Option<Self> {
        (page <= Self::PAGE_MASK).then(|| Self(u64::from(handle.0) << PAGE_NUMBER_BITS | page))
    }

    /// Decodes a tag word. Returns `None` if it contains no valid handle.
    #[must_use]
    pub fn from_word(word: u64) -> Option<Self> {
        let handle = u32::try_from(word >> PAGE_NUMBER_BITS).ok()?;
        Handle::new(handle).map(|_| Self(word))
    }

    /// The word to store in the device-private page.
    #[must_use]
    pub const fn word(self) -> u64 {
        self.0
    }

    /// The page's number in its address space.
    #[must_use]
    pub const fn page(self) -> u64 {
        self.0 & Self::PAGE_MASK
    }

    /// The address space's handle.
    #[must_use]
    pub fn handle(self) -> Handle {
        Handle(u32::try_from(self.0 >> PAGE_NUMBER_BITS).unwrap_or(u32::MAX))
    }
}

/// The handle value that marks swapped-out pages. It is the highest, and no address space uses it.
const SWAPPED: u64 = (1 << (64 - PAGE_NUMBER_BITS)) - 1;

/// The number of generation bits that fit beside the entry number.
const GENERATION_BITS: u32 = PAGE_NUMBER_BITS - u32::BITS;

/// The tag word for a swap entry. It includes the low bits of the generation, so that data fetched
/// for an earlier use of the entry does not match the current page.
#[must_use]
pub const fn swapped_word(entry: u32, generation: u64) -> u64 {
    // u64::from() is not const.
    let [a, b, c, d] = entry.to_le_bytes();
    let entry = u64::from_le_bytes([a, b, c, d, 0, 0, 0, 0]);
    let generation = generation & ((1 << GENERATION_BITS) - 1);
    SWAPPED << PAGE_NUMBER_BITS | generation << u32::BITS | entry
}

/// The swap entry in a tag word, or `None` if the word is not that of a swapped-out page.
#[must_use]
pub fn swapped_entry(word: u64) -> Option<u32> {
    let number = u32::try_from(word & u64::from(u32::MAX)).ok()?;
    (word >> PAGE_NUMBER_BITS == SWAPPED).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_keeps_both_parts() {
        let handle = Handle::new(TARGETS_MAX).expect("last handle");
        let tag = Tag::new(handle, (1 << 44) - 1).expect("last page");
        assert_eq!((tag.handle(), tag.page()), (handle, (1 << 44) - 1));
        assert_eq!(Tag::from_word(tag.word()), Some(tag));
        assert_ne!(tag.word(), 0);
    }

    #[test]
    fn swap_tags_and_postcopy_tags_are_distinct() {
        for (entry, generation) in [(0, 0), (1, 4095), (u32::MAX, 77), (5, u64::MAX)] {
            let word = swapped_word(entry, generation);
            assert_eq!(swapped_entry(word), Some(entry));
            assert_eq!(Tag::from_word(word), None);
            assert_ne!(word, swapped_word(entry, generation.wrapping_add(1)));
        }
        let tag = Tag::new(Handle::new(TARGETS_MAX).expect("last"), 7).expect("a tag");
        assert_eq!(swapped_entry(tag.word()), None);
    }

    #[test]
    fn invalid_handles_and_page_numbers_are_rejected() {
        assert_eq!(Handle::new(0), None);
        assert_eq!(Handle::new(TARGETS_MAX + 1), None);
        assert_eq!(Tag::from_word(12), None, "no handle");
        assert_eq!(Tag::from_word(u64::MAX), None, "no such handle");
        let handle = Handle::new(1).expect("a handle");
        assert_eq!(Tag::new(handle, 1 << 44), None);
    }
}
