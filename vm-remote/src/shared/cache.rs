//! The target's copies of shared pages.

use netproto::{msg::page::PageName, Duration, Instant, Slot};

use super::recent::Recent;

/// Memory is short if less than this fraction of it is available apart from the cache.
const RESERVE_DIVISOR: u64 = 16;

/// At its initial priority, reclaim scans a shrinker's size divided by this.
const INITIAL_SCAN_DIVISOR: u64 = 2048;

/// The size that the shrinker reports for `cached` pages, which are among the `available` ones.
///
/// The cache normally shrinks in proportion, like the page cache. Remote swap would meanwhile evict
/// the memory of jobs, so the part that makes memory short is weighted to go in the first pass.
#[must_use]
pub fn shrinker_size(cached: u64, available: u64, total: u64) -> u64 {
    let excess = cached.saturating_add(total / RESERVE_DIVISOR).saturating_sub(available);
    cached.saturating_add(excess.min(cached).saturating_mul(INITIAL_SCAN_DIVISOR))
}

/// The pages that sources have sent as `Shared`. `P` owns the data of one.
#[derive(Debug)]
pub struct PageCache<P>(Recent<P>);

impl<P> PageCache<P> {
    /// An empty cache for up to `capacity` pages.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self(Recent::new(capacity))
    }

    /// The number of pages.
    #[must_use]
    pub const fn pages(&self) -> usize {
        self.0.len()
    }

    /// Whether further pages would be refused.
    #[must_use]
    pub const fn is_full(&self) -> bool {
        self.0.is_full()
    }

    /// Keeps a page if there is room.
    pub fn keep(&mut self, source: Slot, name: PageName, page: P, now: Instant) {
        self.0.insert((source, name.space.0, name.index), page, now);
    }

    /// Looks up a page, and extends its lifetime.
    pub fn get(&mut self, source: Slot, name: PageName, now: Instant) -> Option<&P> {
        self.0.touch((source, name.space.0, name.index), now).map(|page| &*page)
    }

    /// Performs a step of the sweep for pages that have not been used for `lifetime`.
    pub fn expire(&mut self, step: usize, now: Instant, lifetime: Duration) {
        self.0.expire(step, now, lifetime);
    }

    /// Drops the pages of a source whose session has ended.
    pub fn forget(&mut self, source: Slot) {
        self.0.forget(source);
    }

    /// Drops up to `pages` pages without allocating, and returns their number.
    pub fn evict(&mut self, pages: usize) -> usize {
        self.0.evict(pages)
    }
}
