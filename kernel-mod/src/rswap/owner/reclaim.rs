//! The shrinker through which kernel reclaim requests evictions.
//!
//! The kernel scans a shrinker in proportion to its size and to the memory pressure. Cold anonymous
//! pages are thus evicted along with the page cache, rather than after all of it is gone.
//!
//! The shrinker evicts nothing itself, because its caller may hold arbitrary locks. It posts a
//! request for the evictor. A task in direct reclaim then waits briefly, and kswapd does not wait.

use core::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use kapi::{
    clock,
    mm::shrinker::{is_kswapd, is_reclaim_done, may_wait_for_eviction, Reclaim},
    thread::is_reclaiming,
    wait::Mode,
};

use super::{
    demand, driver,
    numa::{NodeMask, PerNode, EVICTED},
    state::BATCH_PAGES,
    stats,
    sysctls::{self, Scope},
    BASE,
};

/// How long a task waits for evictions. Without a wait it would reclaim file pages instead, but it
/// may hold locks, so the wait is short.
const WAIT: Duration = Duration::from_millis(20);
/// The shrinker's batch size. The kernel defers scans until a whole batch is due, so with a large
/// value it would call rarely, and reclaim file pages in between.
pub(super) const SHRINKER_BATCH: u32 = 16;
/// The minimum request is two batches, because further requests usually follow.
const REQUEST_MIN: u64 = 2 * BATCH_PAGES as u64;
/// The cap on the pages requested for kswapd, or reported to it, in one call.
const KSWAPD_MAX: u64 = 512;
/// At its initial priority, reclaim scans a shrinker's size divided by this.
const INITIAL_SCAN_DIVISOR: u64 = 2048;
/// How long no task waits after a wait during which nothing was evicted.
const BACKOFF_NS: u64 = 50_000_000;

/// The evictable pages found by the last sampling round, in total and per NUMA node.
static EVICTABLE: AtomicU64 = AtomicU64::new(0);
static EVICTABLE_BY_NODE: PerNode = PerNode::new();
/// The end of the backoff for each NUMA node.
static BACKOFF_UNTIL_NS: PerNode = PerNode::new();
/// The eviction count of each NUMA node at the last report to kswapd.
static REPORTED: PerNode = PerNode::new();

/// Publishes the number of evictable pages, split between NUMA nodes in the ratio of `by_node`.
pub(super) fn set_evictable(pages: u64, by_node: &PerNode) {
    EVICTABLE.store(pages, Ordering::Relaxed);
    // The totals differ because of busy address spaces and protected pages. Assume that those are
    // distributed like the rest.
    let all = by_node.sum(NodeMask::ALL).max(1);
    for (at, node) in (0..).zip(by_node.all()) {
        let share = pages.saturating_mul(node.load(Ordering::Relaxed)) / all;
        EVICTABLE_BY_NODE.get(at).store(share, Ordering::Relaxed);
    }
}

/// The number of evictable pages found by the last sampling round.
pub(super) fn evictable() -> u64 {
    EVICTABLE.load(Ordering::Relaxed)
}

/// The shrinker for evictable anonymous pages.
pub(super) struct ColdPages;

pub(super) static COLD_PAGES: ColdPages = ColdPages;

// Only kswapd and user tasks in reclaim are served. Other kernel threads must not wait, because
// eviction may depend on them, and a write to `drop_caches` is not meant to swap anything out.
impl Reclaim for ColdPages {
    fn count(&self, node: u32) -> u64 {
        let may_evict = is_reclaiming() && driver().is_some() && sysctls::scope() != Scope::None;
        if may_evict {
            EVICTABLE_BY_NODE.get(node).load(Ordering::Relaxed)
        } else {
            0
        }
    }

    fn scan(&self, node: u32, pages: u64) -> Option<u64> {
        if !is_reclaiming() || is_reclaim_done() {
            return None;
        }
        stats::RECLAIM_ASKED.add(pages);
        let evicted = if is_kswapd() {
            request_for_kswapd(node)
        } else {
            request_and_wait(NodeMask::one(node), pages, Mode::Idle)
        };
        Some(evicted).filter(|evicted| *evicted != 0)
    }
}

/// Waits briefly for evictions because a fetch found no free memory. Prefetches do this too, or
/// their pages would come out of the page cache.
pub(super) fn make_room(pages: u64) {
    if may_wait_for_eviction() && driver().is_some() && sysctls::scope() != Scope::None {
        stats::ROOM_MADE.add(request_and_wait(NodeMask::low_on_memory(), pages, Mode::Killable));
    }
}

/// Posts a request for kswapd, sized for the initial reclaim priority whatever the current one is.
/// Does not wait, and returns the number of pages evicted since kswapd's previous call.
fn request_for_kswapd(node: u32) -> u64 {
    let resident = EVICTABLE_BY_NODE.get(node).load(Ordering::Relaxed);
    request(NodeMask::one(node), (resident / INITIAL_SCAN_DIVISOR).min(KSWAPD_MAX));
    let evicted = EVICTED.get(node).load(Ordering::Acquire);
    let reported = REPORTED.get(node).swap(evicted, Ordering::AcqRel);
    evicted.saturating_sub(reported).min(KSWAPD_MAX)
}

fn request(nodes: NodeMask, pages: u64) {
    demand::request(nodes, pages.max(REQUEST_MIN));
    if let Some(base) = BASE.get() {
        base.evict.wake_all();
    }
}

/// Posts a request and waits up to [`WAIT`] for it. Returns the number of pages evicted meanwhile.
fn request_and_wait(nodes: NodeMask, pages: u64, mode: Mode) -> u64 {
    let (Some(base), Some(first)) = (BASE.get(), nodes.first()) else { return 0 };
    let before = EVICTED.sum(nodes);
    let evicted = || EVICTED.sum(nodes) - before;
    request(nodes, pages);
    if clock::now_ns() < BACKOFF_UNTIL_NS.get(first).load(Ordering::Relaxed) {
        return 0;
    }
    // After a timeout or a fatal signal, the pages evicted so far still count.
    let _ = base.freed.wait(mode, Some(WAIT), || evicted() >= pages);
    // Concurrent waiters see the same evictions, so claim no more than was requested.
    let evicted = evicted().min(pages.max(REQUEST_MIN));
    if evicted == 0 {
        stats::WAITED_IN_VAIN.add(1);
        let until = clock::now_ns() + BACKOFF_NS;
        BACKOFF_UNTIL_NS.get(first).store(until, Ordering::Relaxed);
    }
    evicted
}
