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
    mm::{evict::OomNotifier, page::PAGE_LEN, page_fault::sleep_tick},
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
    numa::{AtomicNodeMask, NodeMask, EVICTED},
    reclaim, stats, sysctls, BASE,
};
use crate::{
    net::{now, timescale},
    rswap::stall,
};

/// The maximum number of pages that the pressure policy requests at once.
const STEP_MAX: u32 = 2048;

/// The minimum interval between readings of the memory statistics, unless a request is pending.
const POLL_INTERVAL: Span = Span::from_ms(50);

/// How long the OOM notifier waits for an eviction. `timescale` applies only up to a limit, because
/// the wait holds `oom_lock` and so stalls every other task that is out of memory.
const OOM_WAIT: Duration = Duration::from_millis(1_000);
const OOM_WAIT_SCALE_MAX: u32 = 8;
/// The number of pages that the OOM notifier requests.
const OOM_PAGES: u64 = 1024;

/// The pending request of the OOM notifier, in pages.
static OOM_REQUEST: AtomicU64 = AtomicU64::new(0);

/// The pending request of reclaim and of faults, in pages.
static RECLAIM_REQUEST: AtomicU64 = AtomicU64::new(0);

/// The NUMA nodes to which the pending requests apply.
static REQUESTED_NODES: AtomicNodeMask = AtomicNodeMask::new();

/// The low watermark: eviction starts when fewer pages are available.
pub(super) static LOW_WATERMARK: AtomicU64 = AtomicU64::new(0);

/// The work for one pass of the evictor.
pub(super) struct Demand {
    /// The number of pages that the pressure policy wants evicted.
    pub(super) pages: u64,
    /// The number of pages to evict without waiting for regular sampling rounds.
    pub(super) urgent: u64,
    /// The NUMA nodes to evict from.
    pub(super) nodes: NodeMask,
    /// Whether a sampling round is due because memory is getting low.
    pub(super) sample: bool,
}

/// The eviction policies, and the counter values from their last update.
pub(super) struct DemandMonitor {
    pressure: Pressure,
    reserve: Reserve,
    last_update: Instant,
    rounds: Rounds,
    evicted: u64,
    refaulted: u64,
    file_refaults: u64,
    // The value of `refaults()` at the last update of the reserve.
    reserve_refaults: u64,
}

/// The total number of swapped-out pages that faults and prefetches have mapped again.
fn refaults() -> u64 {
    stats::FETCHED_FAULT.get() + stats::FETCHED_AHEAD.get()
}

impl DemandMonitor {
    pub(super) fn new() -> Self {
        let pressure = Pressure::new(Limits {
            stall_start: 1_000,
            free_low: 0,
            free_high: 0,
            idle_after: Span::from_ms(2_000),
            backoff: Span::from_ms(2_000),
            step_max: STEP_MAX,
            refault_percent_max: 50,
        });
        Self {
            pressure,
            reserve: Reserve::default(),
            last_update: Instant::ZERO,
            rounds: Rounds::new(),
            evicted: 0,
            refaulted: 0,
            file_refaults: Memory::now().file_refaults,
            reserve_refaults: 0,
        }
    }

    /// Takes the pending requests and computes the demand. `forced` is the number of pages that
    /// root requested. Returns `None` if there is no request and the last reading is recent.
    pub(super) fn poll(&mut self, forced: u64) -> Option<Demand> {
        let oom_pages = OOM_REQUEST.swap(0, Ordering::AcqRel);
        let requested = RECLAIM_REQUEST.swap(0, Ordering::AcqRel).max(oom_pages);
        let nodes = REQUESTED_NODES.take();
        if now().since(self.last_update) < POLL_INTERVAL && requested == 0 && forced == 0 {
            return None;
        }
        let memory = Memory::now();
        let free = memory.available / PAGE_LEN as u64;
        // Reread total RAM: ballooning and hotplug change it.
        let total = memory.total / PAGE_LEN as u64;
        // The reserve decays with each update, so frequent requests must not cause more updates.
        if now().since(self.last_update) >= POLL_INTERVAL {
            self.last_update = now();
            self.update_reserve(&memory, total);
        }
        let evicted = stats::EVICTED.get();
        let refaulted = refaults();
        let reading = Reading {
            stall: stall::share(),
            free,
            requested,
            evicted: evicted - self.evicted,
            refaulted: refaulted - self.refaulted,
        };
        (self.evicted, self.refaulted) = (evicted, refaulted);
        let pages = self.pressure.poll(now(), &reading);
        let is_low = free < total / 6 || self.pressure.state() != State::Idle;
        let sample = is_low && self.is_round_due(Cause::Early);
        let is_short = free < LOW_WATERMARK.load(Ordering::Relaxed);
        // A requester posts its nodes before its count, so an earlier poll may have taken the
        // nodes.
        let is_for_all = is_short || requested == 0 || forced != 0 || nodes == NodeMask::NONE;
        let nodes = if is_for_all { NodeMask::ALL } else { nodes };
        Some(Demand { pages: u64::from(pages), urgent: oom_pages.max(forced), nodes, sample })
    }

    /// Adapts the watermarks to the refaults since the last update.
    fn update_reserve(&mut self, memory: &Memory, total: u64) {
        let anon_refaults = refaults();
        let refaulted = Pages {
            files: memory.file_refaults.saturating_sub(self.file_refaults),
            anon: anon_refaults - self.reserve_refaults,
        };
        (self.file_refaults, self.reserve_refaults) = (memory.file_refaults, anon_refaults);
        let resident = Pages { files: memory.file_pages, anon: reclaim::evictable() };
        let marks =
            self.reserve.update(total, memory.available / PAGE_LEN as u64, resident, refaulted);
        LOW_WATERMARK.store(marks.low, Ordering::Relaxed);
        self.pressure.set_watermarks(marks.low, marks.high);
    }

    /// Whether another round of sampling is due.
    pub(super) fn is_round_due(&self, cause: Cause) -> bool {
        self.rounds.is_due(now(), cause)
    }

    /// Records whether the last round found any candidates.
    pub(super) fn record_found(&mut self, any: bool) {
        self.rounds.record_found(any);
    }

    /// Records a sampling round that has just ended.
    pub(super) fn record_round(&mut self, began: Instant) {
        self.rounds.record_round(began, now());
    }
}

/// Wakes the tasks that are waiting for an eviction.
pub(super) fn notify_evicted() {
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
    let (nodes, scale) = (NodeMask::low_on_memory(), timescale().min(OOM_WAIT_SCALE_MAX));
    let is_exit_pending = OomNotifier::is_exit_pending();
    if base.oom_policy.lock().awaits_exit(now(), is_exit_pending, scale.into()) {
        stats::EXITS_AWAITED.add(1);
        sleep_tick();
        return 1;
    }
    if driver().is_none() || sysctls::scope() == sysctls::Scope::None || nodes == NodeMask::NONE {
        return 0;
    }
    let progress = || Progress { at: now(), nodes: nodes.bits(), evicted: EVICTED.sum(nodes) };
    let before = progress();
    if !base.oom_policy.lock().should_wait(before, scale.into()) {
        return 0;
    }
    REQUESTED_NODES.add(nodes);
    OOM_REQUEST.fetch_max(OOM_PAGES, Ordering::AcqRel);
    base.evict.wake_all();
    let has_evicted = || EVICTED.sum(nodes) != before.evicted;
    // A timeout needs no handling: the eviction count shows whether the wait helped.
    let _ = base.freed.wait(Mode::Unfreezable, Some(OOM_WAIT * scale), has_evicted);
    stats::LAST_CALLS.add(1);
    base.oom_policy.lock().record_wait(before, progress(), scale.into())
}

/// Requests the eviction of pages from the given NUMA nodes. The caller wakes the evictor.
pub(super) fn request(nodes: NodeMask, pages: u64) {
    REQUESTED_NODES.add(nodes);
    RECLAIM_REQUEST.fetch_max(pages, Ordering::AcqRel);
}

/// Drops the pending requests, which would otherwise keep waking an evictor that has no driver.
pub(super) fn clear_requests() {
    RECLAIM_REQUEST.store(0, Ordering::Release);
    OOM_REQUEST.store(0, Ordering::Release);
}

/// Whether a request is pending. Does not sleep, so wait conditions may call it.
pub(super) fn has_request() -> bool {
    OOM_REQUEST.load(Ordering::Acquire) != 0 || RECLAIM_REQUEST.load(Ordering::Acquire) != 0
}
