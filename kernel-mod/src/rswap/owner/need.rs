//! How many pages are to go, and when: by what is known of this node's memory.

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
    patience::Progress,
    pressure::{Limits, Pressure, Reading, State},
    reserve::{Pages, Reserve},
    rounds::{Cause, Rounds},
};

use super::{
    driver,
    nodes::{Asked, Nodes, GONE},
    reclaim, stats, sysctls, BASE,
};
use crate::{
    net::{now, timescale},
    rswap::stall,
};

/// Pages at once at most.
const STEP_MAX: u32 = 2048;

/// Between two looks at memory.
const LOOK: Span = Span::from_ms(50);

/// For pages to go before the kernel kills, times the time scale up to a limit: nobody else who
/// needs memory can be helped meanwhile.
const LAST_CALL: Duration = Duration::from_millis(1_000);
const LAST_CALL_SCALE_MAX: u32 = 8;
/// Pages that are asked for then.
const LAST_CALL_PAGES: u64 = 1024;

/// Pages that are wanted before a process is killed.
static ASKED: AtomicU64 = AtomicU64::new(0);

/// Pages that the kernel's reclaim wants, or who needs room for what comes.
static WANTED: AtomicU64 = AtomicU64::new(0);

/// The memory nodes of which they are wanted, and those of `ASKED`.
static WANTED_OF: Asked = Asked::new();

/// Available pages below which some are to go.
pub(super) static KEPT: AtomicU64 = AtomicU64::new(0);

/// What is wanted now.
pub(super) struct Demand {
    /// Pages that are to go.
    pub(super) pages: u64,
    /// Pages that are to go without a wait for better knowledge.
    pub(super) at_once: u64,
    /// Where they lie: others would be of no use.
    pub(super) of: Nodes,
    /// A round of sampling is due.
    pub(super) sample: bool,
}

/// What is known.
pub(super) struct Need {
    pressure: Pressure,
    reserve: Reserve,
    looked: Instant,
    rounds: Rounds,
    went: u64,
    returned: u64,
    files_back: u64,
    // What had come back when the reserve was last reckoned.
    reckoned: u64,
}

/// Pages of ours, so far.
fn came_back() -> u64 {
    stats::FETCHED_FAULT.get() + stats::FETCHED_AHEAD.get()
}

impl Need {
    /// Nothing yet.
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

    /// Looks at everything, if it is time for it. `forced` pages are wanted by root.
    pub(super) fn look(&mut self, forced: u64) -> Option<Demand> {
        let asked = ASKED.swap(0, Ordering::AcqRel);
        let wanted = WANTED.swap(0, Ordering::AcqRel).max(asked);
        let of = WANTED_OF.take();
        if now().since(self.looked) < LOOK && wanted == 0 && forced == 0 {
            return None;
        }
        let memory = Memory::now();
        let free = memory.available / PAGE_LEN as u64;
        // A balloon or an unplugged bank makes the machine another one.
        let total = memory.total / PAGE_LEN as u64;
        // The kernel may ask far more often than the reserve is to fade.
        if now().since(self.looked) >= LOOK {
            self.looked = now();
            self.reckon(&memory, total);
        }
        let went = stats::EVICTED.get();
        let returned = came_back();
        let reading = Reading {
            stall: stall::share(),
            free,
            asked: wanted,
            went: went - self.went,
            returned: returned - self.returned,
        };
        (self.went, self.returned) = (went, returned);
        let pages = self.pressure.poll(now(), &reading);
        let is_near = free < total / 6 || self.pressure.state() != State::Calm;
        let sample = is_near && self.is_round_due(Cause::Early);
        let is_short = free < KEPT.load(Ordering::Relaxed);
        // Who asks names its nodes first: these may have been taken along with others' before.
        let is_for_all = is_short || wanted == 0 || forced != 0 || of == Nodes::NONE;
        let of = if is_for_all { Nodes::ALL } else { of };
        Some(Demand { pages: u64::from(pages), at_once: asked.max(forced), of, sample })
    }

    /// How much is to be kept available.
    fn reckon(&mut self, memory: &Memory, total: u64) {
        let came_back = came_back();
        let back = Pages {
            files: memory.files_back.saturating_sub(self.files_back),
            ours: came_back - self.reckoned,
        };
        (self.files_back, self.reckoned) = (memory.files_back, came_back);
        let here = Pages { files: memory.files, ours: reclaim::here() };
        let marks = self.reserve.turn(total, memory.available / PAGE_LEN as u64, here, back);
        KEPT.store(marks.low, Ordering::Relaxed);
        self.pressure.set_free(marks.low, marks.high);
    }

    /// Whether another round of sampling is due.
    pub(super) fn is_round_due(&self, cause: Cause) -> bool {
        self.rounds.is_due(now(), cause)
    }

    /// Whether the last round found anything.
    pub(super) fn found(&mut self, any: bool) {
        self.rounds.found(any);
    }

    /// A round was made, begun then.
    pub(super) fn sampled(&mut self, began: Instant) {
        self.rounds.made(began, now());
    }
}

/// Pages have gone.
pub(super) fn made_free() {
    if let Some(base) = BASE.get() {
        base.freed.wake_all();
    }
}

/// The OOM notifier. Unless it returns zero, the allocator retries instead of killing a process.
/// It runs in any task that allocates, under the kernel's `oom_lock`.
///
/// The kernel does not say which memory nodes the task may use: but these have hardly a page free.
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
    // A timeout shows in the count.
    let _ = base.freed.wait(Mode::Awake, Some(LAST_CALL * scale), has_evicted);
    stats::LAST_CALLS.add(1);
    base.patience.lock().waited(before, progress(), scale.into())
}

/// Reclaim, or who needs room, wants so many pages of these memory nodes to go.
pub(super) fn want(of: Nodes, pages: u64) {
    WANTED_OF.add(of);
    WANTED.fetch_max(pages, Ordering::AcqRel);
}

/// Nothing can be done about what was asked for.
pub(super) fn forget() {
    WANTED.store(0, Ordering::Release);
    ASKED.store(0, Ordering::Release);
}

/// Whether somebody asked. For wait conditions.
pub(super) fn is_asked() -> bool {
    ASKED.load(Ordering::Acquire) != 0 || WANTED.load(Ordering::Acquire) != 0
}
