//! Determines how many pages to evict, and implements the OOM notifier.
//!
//! Reclaim, faults and the OOM notifier post requests in atomic variables and wake the evictor.
//! Concurrent requests combine to their maximum, not their sum. On each pass, the evictor takes the
//! requests and feeds them, with the memory statistics, to the policies in `vm_remote::cold`.

use core::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use kapi::{
    alloc::Memory,
    mm::{evict::OutOfMemory, page::PAGE_LEN, page_fault::pause},
    wait::Mode,
};
use netproto::{Duration as Span, Instant};
use vm_remote::cold::{
    oom::Progress,
    pressure::{Limits, Pressure, Reading, State},
    reserve::{Pages, Reserve},
    rounds::{Cause, Rounds},
};

use super::{
    driver,
    numa::{Asked, Nodes, GONE},
    reclaim, stats, sysctls, BASE,
};
use crate::{
    net::{now, timescale},
    rswap::stall,
};

/// The maximum number of pages that the pressure policy requests at once.
const STEP_MAX: u32 = 2048;

/// The minimum interval between readings of the memory statistics, unless a request is pending.
const LOOK: Span = Span::from_ms(50);

/// How long the OOM notifier waits for an eviction. `timescale` applies only up to a limit, because
/// the wait holds `oom_lock` and so stalls every other task that is out of memory.
const LAST_CALL: Duration = Duration::from_millis(1_000);
const LAST_CALL_SCALE_MAX: u32 = 8;
/// The number of pages that the OOM notifier requests.
const LAST_CALL_PAGES: u64 = 1024;

/// The pending request of the OOM notifier, in pages.
static ASKED: AtomicU64 = AtomicU64::new(0);

/// The pending request of reclaim and of faults, in pages.
static WANTED: AtomicU64 = AtomicU64::new(0);

/// The NUMA nodes to which the pending requests apply.
static WANTED_OF: Asked = Asked::new();

/// The low watermark: eviction starts when fewer pages are available.
pub(super) static KEPT: AtomicU64 = AtomicU64::new(0);

/// The work for one pass of the evictor.
pub(super) struct Demand {
    /// The number of pages that the pressure policy wants evicted.
    pub(super) pages: u64,
    /// The number of pages to evict without waiting for regular sampling rounds.
    pub(super) at_once: u64,
    /// The NUMA nodes to evict from.
    pub(super) of: Nodes,
    /// Whether a sampling round is due because memory is getting low.
    pub(super) sample: bool,
}

/// The eviction policies, and the counter values from their last update.
pub(super) struct Need {
    pressure: Pressure,
    reserve: Reserve,
    looked: Instant,
    rounds: Rounds,
    went: u64,
    returned: u64,
    files_back: u64,
    // The value of `refaults()` at the last update of the reserve.
    reckoned: u64,
}

/// The total number of swapped-out pages that faults and prefetches have mapped again.
fn came_back() -> u64 {
    stats::FETCHED_FAULT.get() + stats::FETCHED_AHEAD.get()
}

impl Need {
    pub(super) fn new() -> Self {
        let pressure = Pressure::new(Limits {
            stall_start: 1_000,
            free_low: 0,
            free_high: 0,
            calm: Span::from_ms(2_000),
            pause: Span::from_ms(2_000),
            step_max: STEP_MAX,
            returns_max: 50,
        });
        Self {
            pressure,
            reserve: Reserve::default(),
            looked: Instant::ZERO,
            rounds: Rounds::new(),
            went: 0,
            returned: 0,
            files_back: Memory::now().files_back,
            reckoned: 0,
        }
    }

    /// Takes the pending requests and computes the demand. `forced` is the number of pages that
    /// root requested. Returns `None` if there is no request and the last reading is recent.
    pub(super) fn look(&mut self, forced: u64) -> Option<Demand> {
        let oom_pages = ASKED.swap(0, Ordering::AcqRel);
        let requested = WANTED.swap(0, Ordering::AcqRel).max(oom_pages);
        let nodes = WANTED_OF.take();
        if now().since(self.looked) < LOOK && requested == 0 && forced == 0 {
            return None;
        }
        let memory = Memory::now();
        let free = memory.available / PAGE_LEN as u64;
        // Reread total RAM: ballooning and hotplug change it.
        let total = memory.total / PAGE_LEN as u64;
        // The reserve decays with each update, so frequent requests must not cause more updates.
        if now().since(self.looked) >= LOOK {
            self.looked = now();
            self.reckon(&memory, total);
        }
        let evicted = stats::EVICTED.get();
        let refaulted = came_back();
        let reading = Reading {
            stall: stall::share(),
            free,
            asked: requested,
            went: evicted - self.went,
            returned: refaulted - self.returned,
        };
        (self.went, self.returned) = (evicted, refaulted);
        let pages = self.pressure.poll(now(), &reading);
        let is_low = free < total / 6 || self.pressure.state() != State::Calm;
        let sample = is_low && self.is_round_due(Cause::Early);
        let is_short = free < KEPT.load(Ordering::Relaxed);
        // A requester posts its nodes before its count, so an earlier poll may have taken the
        // nodes.
        let is_for_all = is_short || requested == 0 || forced != 0 || nodes == Nodes::NONE;
        let nodes = if is_for_all { Nodes::ALL } else { nodes };
        Some(Demand { pages: u64::from(pages), at_once: oom_pages.max(forced), of: nodes, sample })
    }

    /// Adapts the watermarks to the refaults since the last update.
    fn reckon(&mut self, memory: &Memory, total: u64) {
        let anon_refaults = came_back();
        let refaulted = Pages {
            files: memory.files_back.saturating_sub(self.files_back),
            ours: anon_refaults - self.reckoned,
        };
        (self.files_back, self.reckoned) = (memory.files_back, anon_refaults);
        let resident = Pages { files: memory.files, ours: reclaim::here() };
        let marks =
            self.reserve.turn(total, memory.available / PAGE_LEN as u64, resident, refaulted);
        KEPT.store(marks.low, Ordering::Relaxed);
        self.pressure.set_free(marks.low, marks.high);
    }

    /// Whether another round of sampling is due.
    pub(super) fn is_round_due(&self, cause: Cause) -> bool {
        self.rounds.is_due(now(), cause)
    }

    /// Records whether the last round found any candidates.
    pub(super) fn found(&mut self, any: bool) {
        self.rounds.found(any);
    }

    /// Records a sampling round that has just ended.
    pub(super) fn sampled(&mut self, began: Instant) {
        self.rounds.made(began, now());
    }
}

/// Wakes the tasks that are waiting for an eviction.
pub(super) fn made_free() {
    if let Some(base) = BASE.get() {
        base.freed.wake_all();
    }
}

/// The OOM notifier. Unless it returns zero, the allocator retries instead of killing a process. It
/// runs in any task that allocates, under the kernel's `oom_lock`.
///
/// The kernel does not pass the allocation's node mask, so this evicts from the NUMA nodes that
/// have almost no free pages.
pub(super) fn out_of_memory() -> u64 {
    let Some(base) = BASE.get() else { return 0 };
    let (nodes, scale) = (Nodes::short(), timescale().min(LAST_CALL_SCALE_MAX));
    let is_exit_pending = OutOfMemory::is_exit_pending();
    if base.patience.lock().awaits_exit(now(), is_exit_pending, scale.into()) {
        stats::EXITS_AWAITED.add(1);
        pause();
        return 1;
    }
    if driver().is_none() || sysctls::scope() == sysctls::Scope::None || nodes == Nodes::NONE {
        return 0;
    }
    let progress = || Progress { at: now(), nodes: nodes.bits(), evicted: GONE.sum(nodes) };
    let before = progress();
    if !base.patience.lock().should_wait(before, scale.into()) {
        return 0;
    }
    WANTED_OF.add(nodes);
    ASKED.fetch_max(LAST_CALL_PAGES, Ordering::AcqRel);
    base.evict.wake_all();
    let has_evicted = || GONE.sum(nodes) != before.evicted;
    // A timeout needs no handling: the eviction count shows whether the wait helped.
    let _ = base.freed.wait(Mode::Awake, Some(LAST_CALL * scale), has_evicted);
    stats::LAST_CALLS.add(1);
    base.patience.lock().waited(before, progress(), scale.into())
}

/// Requests the eviction of pages from the given NUMA nodes. The caller wakes the evictor.
pub(super) fn want(nodes: Nodes, pages: u64) {
    WANTED_OF.add(nodes);
    WANTED.fetch_max(pages, Ordering::AcqRel);
}

/// Drops the pending requests, which would otherwise keep waking an evictor that has no driver.
pub(super) fn forget() {
    WANTED.store(0, Ordering::Release);
    ASKED.store(0, Ordering::Release);
}

/// Whether a request is pending. Does not sleep, so wait conditions may call it.
pub(super) fn is_asked() -> bool {
    ASKED.load(Ordering::Acquire) != 0 || WANTED.load(Ordering::Acquire) != 0
}
