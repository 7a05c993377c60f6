//! The kernel's own reclaim asks for pages, as it asks all who have some: by how many there are,
//! and the more of them the harder memory is to find. So pages go beside files, and not only after
//! all files that are in use.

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
    driver, need,
    nodes::{ByNode, Nodes, GONE},
    state::PAGES,
    stats,
    sysctls::{self, Scope},
    BASE,
};

/// How long a task that looks for memory waits for pages to go, once or until it has what it looks
/// for: else it would take files meanwhile. It may have locks, so it is short.
const WAIT: Duration = Duration::from_millis(20);
/// The kernel asks for so many at a time, and not before there are as many to ask for: with larger
/// numbers it asks rarely, and takes files meanwhile.
pub(super) const ASK_MOST: u32 = 16;
/// But no fewer go then: as many as two batches, for the next ones will be asked for soon.
const GO_LEAST: u64 = 2 * PAGES as u64;
/// Most that kswapd is told at once: it looks for no more before it looks what is free.
const KSWAPD_MOST: u64 = 512;
/// The part of all pages that the kernel asks for when it begins to look.
const FIRST_LOOK_PART: u64 = 2048;
/// After none went, it does not wait for so long.
const NO_WAIT_NS: u64 = 50_000_000;

/// Pages here that may go, as of the last round of sampling; and by memory node.
static HERE: AtomicU64 = AtomicU64::new(0);
static HERE_BY_NODE: ByNode = ByNode::new();
/// Until then it is of no use to wait for pages of a memory node.
static NO_WAIT_UNTIL_NS: ByNode = ByNode::new();
/// Pages that had gone when kswapd was last told.
static TOLD: ByNode = ByNode::new();

/// A round of sampling has found so many, which lie on memory nodes as `by_node` says.
pub(super) fn set_here(pages: u64, by_node: &ByNode) {
    HERE.store(pages, Ordering::Relaxed);
    // Spaces that were busy, and pages that are to stay, are taken to lie as the others do.
    let all = by_node.sum(Nodes::ALL).max(1);
    for (at, node) in (0..).zip(by_node.all()) {
        let share = pages.saturating_mul(node.load(Ordering::Relaxed)) / all;
        HERE_BY_NODE.of(at).store(share, Ordering::Relaxed);
    }
}

/// So many did the last one find.
pub(super) fn here() -> u64 {
    HERE.load(Ordering::Relaxed)
}

/// Pages of programs that may go.
pub(super) struct ColdPages;

/// For the shrinker.
pub(super) static COLD_PAGES: ColdPages = ColdPages;

// kswapd and programs' tasks are answered. Not the kernel's own threads, for pages may need one of
// them to go; and who drops the kernel's caches by hand does not mean programs' pages.
impl Reclaim for ColdPages {
    fn count(&self, node: u32) -> u64 {
        let may_go = is_reclaiming() && driver().is_some() && sysctls::scope() != Scope::None;
        if may_go {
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
        let gone = if is_kswapd() {
            have_some_go(node)
        } else {
            have_go(Nodes::one(node), pages, Mode::Idle)
        };
        Some(gone).filter(|gone| *gone != 0)
    }
}

/// A task needs so many pages for what comes, and finds none free. Pages go for those that are
/// fetched ahead as well: they would be taken from files.
pub(super) fn make_room(pages: u64) {
    if may_make_room() && driver().is_some() && sysctls::scope() != Scope::None {
        stats::ROOM_MADE.add(have_go(Nodes::short(), pages, Mode::Killable));
    }
}

/// Has pages of a memory node go, for kswapd, which does not wait: as many as the kernel asks for
/// in its first look, whatever this one is. How many did since it last asked.
fn have_some_go(node: u32) -> u64 {
    let here = HERE_BY_NODE.of(node).load(Ordering::Relaxed);
    ask(Nodes::one(node), (here / FIRST_LOOK_PART).min(KSWAPD_MOST));
    let gone = GONE.of(node).load(Ordering::Acquire);
    let told = TOLD.of(node).swap(gone, Ordering::AcqRel);
    gone.saturating_sub(told).min(KSWAPD_MOST)
}

fn ask(nodes: Nodes, pages: u64) {
    need::want(nodes, pages.max(GO_LEAST));
    if let Some(base) = BASE.get() {
        base.evict.wake_all();
    }
}

/// Has pages of some memory nodes go, and waits for a moment until so many have gone. How many did.
fn have_go(nodes: Nodes, pages: u64, mode: Mode) -> u64 {
    let (Some(base), Some(first)) = (BASE.get(), nodes.first()) else { return 0 };
    let before = GONE.sum(nodes);
    let gone = || GONE.sum(nodes) - before;
    ask(nodes, pages);
    if clock::now_ns() < NO_WAIT_UNTIL_NS.of(first).load(Ordering::Relaxed) {
        return 0;
    }
    // Whatever ends it, what went by then counts.
    let _ = base.freed.wait(mode, Some(WAIT), || gone() >= pages);
    // Others who wait count the same pages.
    let gone = gone().min(pages.max(GO_LEAST));
    if gone == 0 {
        stats::WAITED_IN_VAIN.add(1);
        let until = clock::now_ns() + NO_WAIT_NS;
        NO_WAIT_UNTIL_NS.of(first).store(until, Ordering::Relaxed);
    }
    gone
}
