//! Size limits, and compile-time checks of the relations between them.

use netproto::limits::PAGE_COUNT_MAX;

/// The maximum number of pages in a request. Each takes one bit of a `u32` mask.
pub const FETCH_PAGES_MAX: u16 = 32;

/// The number of base pages in a 2 MiB huge page.
pub const HUGE_PAGES: u64 = 512;

/// The maximum number of address spaces that a node can be fetching at once.
pub const TARGETS_MAX: u32 = 4096;

/// The width of a page number: a user address has at most 56 bits, of which 12 are the offset.
pub const PAGE_NUMBER_BITS: u32 = 44;

/// The maximum number of times that a retransmission timeout doubles.
pub const RETRY_DOUBLINGS_MAX: u32 = 4;

/// The number of power-of-two latency buckets. The last one counts everything from 2^22 us (4 s).
pub const HISTOGRAM_BUCKETS: usize = 24;

const _: () = {
    assert!(FETCH_PAGES_MAX == 32, "a fetch keeps its pages' state in u32 masks");
    assert!(FETCH_PAGES_MAX <= PAGE_COUNT_MAX, "a fetch is one request");
    assert!(TARGETS_MAX < 1 << (64 - PAGE_NUMBER_BITS), "a handle and a page number fit a tag");
};
