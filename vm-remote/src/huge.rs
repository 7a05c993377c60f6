//! Tracks the background transfer of a huge page.
//!
//! If the stream reaches a huge page before the process does, it fetches all parts into a local
//! huge page, which is then mapped in one step. If the process faults on it first, the huge page is
//! split so that the fault waits for one base page only. The parts that have already arrived are
//! then mapped as base pages.

use crate::limits::HUGE_PAGES;
use crate::stream::Chunk;

/// The progress of one huge page's transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HugeFetch {
    frame: u64,
    page: u64,
    requested: u64,
    received: u64,
}

impl HugeFetch {
    /// Starts tracking the huge page that contains `page`, which `frame` represents. Returns `None`
    /// if the two have different offsets within a huge page.
    #[must_use]
    pub fn containing(frame: u64, page: u64) -> Option<Self> {
        let offset = page % HUGE_PAGES;
        (frame % HUGE_PAGES == offset).then(|| Self {
            frame: frame.saturating_sub(offset),
            page: page.saturating_sub(offset),
            requested: 0,
            received: 0,
        })
    }

    /// The first frame.
    #[must_use]
    pub const fn frame(&self) -> u64 {
        self.frame
    }

    /// The first page's number in the address space.
    #[must_use]
    pub const fn page(&self) -> u64 {
        self.page
    }

    /// The number of pages, from the first, that have been requested.
    #[must_use]
    pub const fn requested(&self) -> u64 {
        self.requested
    }

    /// Whether `frame` belongs to this huge page.
    #[must_use]
    pub fn contains(&self, frame: u64) -> bool {
        frame.checked_sub(self.frame).is_some_and(|offset| offset < HUGE_PAGES)
    }

    /// Returns up to `max` pages to request next, or `None` if all have been requested.
    pub fn next(&mut self, max: u64) -> Option<Chunk> {
        let pages = HUGE_PAGES.saturating_sub(self.requested).min(max);
        let chunk = Chunk {
            frame: self.frame.saturating_add(self.requested),
            page: self.page.saturating_add(self.requested),
            pages,
        };
        self.requested = self.requested.saturating_add(pages);
        (pages > 0).then_some(chunk)
    }

    /// Undoes the last [`Self::next`], whose request could not be started.
    pub fn undo_next(&mut self, chunk: &Chunk) {
        self.requested = self.requested.saturating_sub(chunk.pages);
    }

    /// Records replies for `pages` pages, and returns whether the huge page is complete.
    pub fn receive(&mut self, pages: u64) -> bool {
        self.received = self.received.saturating_add(pages);
        self.received >= HUGE_PAGES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_found_from_any_of_its_pages() {
        let huge = HugeFetch::containing(1024 + 7, 512 * 9 + 7).expect("equal offsets");
        assert_eq!((huge.frame(), huge.page()), (1024, 512 * 9));
        assert!(
            huge.contains(1024)
                && huge.contains(1535)
                && !huge.contains(1023)
                && !huge.contains(1536)
        );
        assert_eq!(HugeFetch::containing(1024, 7), None);
    }

    #[test]
    fn requests_each_page_once_in_order() {
        let mut huge = HugeFetch::containing(512, 2048).expect("equal offsets");
        let mut next = 0;
        for max in [32, 16, 32, 500] {
            let chunk = huge.next(max).expect("more");
            let expected =
                Chunk { frame: 512 + next, page: 2048 + next, pages: max.min(512 - next) };
            assert_eq!(chunk, expected);
            next += chunk.pages;
        }
        assert_eq!(next, 512);
        assert_eq!(huge.next(32), None);
    }

    #[test]
    fn completes_when_every_page_has_arrived() {
        let mut huge = HugeFetch::containing(0, 0).expect("equal offsets");
        let chunk = huge.next(32).expect("more");
        huge.undo_next(&chunk);
        assert_eq!(huge.next(32), Some(chunk));
        assert!(!huge.receive(480));
        assert!(!huge.receive(31));
        assert!(huge.receive(1));
    }
}
