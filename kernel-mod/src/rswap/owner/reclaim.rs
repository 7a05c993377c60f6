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
    mm::shrinker::{is_kswapd, is_reclaim_done, may_make_room, Reclaim},
    thread::is_reclaiming,
    wait::Mode,
};

use super::{
    demand, driver,
    numa::{ByNode, Nodes, GONE},
    state::PAGES,
    stats,
    sysctls::{self, Scope},
    BASE,
};

/// How long a task waits for evictions. Without a wait it would reclaim file pages instead, but it
/// may hold locks, so the wait is short.
const WAIT: Duration = Duration::from_millis(20);
/// The shrinker's batch size. The kernel defers scans until a whole batch is due, so with a large
/// value it would call rarely, and reclaim file pages in between.
pub(super) const ASK_MOST: u32 = 16;
/// The minimum request is two batches, because further requests usually follow.
const GO_LEAST: u64 = 2 * PAGES as u64;
/// The cap on the pages requested for kswapd, or reported to it, in one call.
const KSWAPD_MOST: u64 = 512;
/// At its initial priority, reclaim scans a shrinker's size divided by this.
const FIRST_LOOK_PART: u64 = 2048;
/// How long no task waits after a wait during which nothing was evicted.
const NO_WAIT_NS: u64 = 50_000_000;

/// The evictable pages found by the last sampling round, in total and per NUMA node.
static HERE: AtomicU64 = AtomicU64::new(0);
static HERE_BY_NODE: ByNode = ByNode::new();
/// The end of the backoff for each NUMA node.
static NO_WAIT_UNTIL_NS: ByNode = ByNode::new();
/// The eviction count of each NUMA node at the last report to kswapd.
static TOLD: ByNode = ByNode::new();

/// Publishes the number of evictable pages, split between NUMA nodes in the ratio of `by_node`.
pub(super) fn set_here(pages: u64, by_node: &ByNode) {
    HERE.store(pages, Ordering::Relaxed);
    // The totals differ because of busy address spaces and protected pages. Assume that those are
    // distributed like the rest.
    let all = by_node.sum(Nodes::ALL).max(1);
    for (at, node) in (0..).zip(by_node.all()) {
        let share = pages.saturating_mul(node.load(Ordering::Relaxed)) / all;
        HERE_BY_NODE.of(at).store(share, Ordering::Relaxed);
    }
}

/// The number of evictable pages found by the last sampling round.
pub(super) fn here() -> u64 {
    HERE.load(Ordering::Relaxed)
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
            HERE_BY_NODE.of(node).load(Ordering::Relaxed)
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
            have_some_go(node)
        } else {
            have_go(Nodes::one(node), pages, Mode::Idle)
        };
        Some(evicted).filter(|evicted| *evicted != 0)
    }
}

/// Waits briefly for evictions because a fetch found no free memory. Prefetches do this too, or
/// their pages would come out of the page cache.
pub(super) fn make_room(pages: u64) {
    if may_make_room() && driver().is_some() && sysctls::scope() != Scope::None {
        stats::ROOM_MADE.add(have_go(Nodes::short(), pages, Mode::Killable));
    }
}

/// Posts a request for kswapd, sized for the initial reclaim priority whatever the current one is.
/// Does not wait, and returns the number of pages evicted since kswapd's previous call.
fn have_some_go(node: u32) -> u64 {
    let resident = HERE_BY_NODE.of(node).load(Ordering::Relaxed);
    ask(Nodes::one(node), (resident / FIRST_LOOK_PART).min(KSWAPD_MOST));
    let evicted = GONE.of(node).load(Ordering::Acquire);
    let reported = TOLD.of(node).swap(evicted, Ordering::AcqRel);
    evicted.saturating_sub(reported).min(KSWAPD_MOST)
}

fn ask(nodes: Nodes, pages: u64) {
    demand::want(nodes, pages.max(GO_LEAST));
    if let Some(base) = BASE.get() {
        base.evict.wake_all();
    }
}

/// Posts a request and waits up to [`WAIT`] for it. Returns the number of pages evicted meanwhile.
fn have_go(nodes: Nodes, pages: u64, mode: Mode) -> u64 {
    let (Some(base), Some(first)) = (BASE.get(), nodes.first()) else { return 0 };
    let before = GONE.sum(nodes);
    let evicted = || GONE.sum(nodes) - before;
    ask(nodes, pages);
    if clock::now_ns() < NO_WAIT_UNTIL_NS.of(first).load(Ordering::Relaxed) {
        return 0;
    }
    // After a timeout or a fatal signal, the pages evicted so far still count.
    let _ = base.freed.wait(mode, Some(WAIT), || evicted() >= pages);
    // Concurrent waiters see the same evictions, so claim no more than was requested.
    let evicted = evicted().min(pages.max(GO_LEAST));
    if evicted == 0 {
        stats::WAITED_IN_VAIN.add(1);
        let until = clock::now_ns() + NO_WAIT_NS;
        NO_WAIT_UNTIL_NS.of(first).store(until, Ordering::Relaxed);
    }
    evicted
}
