//! Sysctls and counters for lending memory to other nodes.

use alloc::vec::Vec;
use core::{
    fmt::Write,
    sync::atomic::{AtomicU64, Ordering},
};

use kapi::{
    alloc::Memory,
    sysctl::{Entry, TextFn, Value},
    Result,
};
use vm_remote::rswap::{holder::Stats, lending::Limits};

use crate::base::stats::{counters, counters_of, Counter};

const PAGES_PER_MB: u64 = 256;
/// The defaults of `lend_max_mb` and `lend_keep_mb` are total memory divided by these.
const LEND_DIVISOR: u64 = 4;
const KEEP_DIVISOR: u64 = 8;
const KEEP_MAX_MB: u64 = 4096;
/// The lending limit divided by this is allocated ahead of demand, so that an owner which evicts at
/// full speed is not held up by its reservations.
const PREALLOC_DIVISOR: u64 = 8;
const PREALLOC_MIN: u64 = 4 * PAGES_PER_MB;
const PREALLOC_MAX: u64 = 64 * PAGES_PER_MB;

/// Maximum memory, in MiB, that this node holds for other nodes in total.
static LEND_MAX_MB: AtomicU64 = AtomicU64::new(0);
/// Memory, in MiB, that must stay available on this node. Below it, the node accepts no more pages
/// and asks other nodes to take theirs back.
static LEND_KEEP_MB: AtomicU64 = AtomicU64::new(0);
/// Maximum memory, in MiB, that this node holds for any one other node.
static LEND_OWNER_MAX_MB: AtomicU64 = AtomicU64::new(1 << 24);

counters_of! {
    static MACHINE;
    /// Copies the state machine's counters to their sysctls.
    pub(super) fn publish(Stats) {
        stored => c"lend_stored",
        read => c"lend_read",
        released => c"lend_released",
        dropped => c"lend_dropped",
        refused_no_room => c"lend_refused_no_room",
        refused_stale => c"lend_refused_stale",
        damaged => c"lend_damaged",
        not_held => c"lend_not_held",
        busy => c"lend_busy",
        hand_backs => c"lend_hand_backs",
        stray => c"lend_stray",
    }
}

counters! {
    /// OFFER messages sent.
    pub(super) static OFFERS: c"lend_offers";
    /// Failed frame allocations.
    pub(super) static FRAMES_FAILED: c"lend_frames_failed";
    /// Frames freed by the shrinker.
    pub(super) static FRAMES_SHRUNK: c"lend_frames_shrunk";
}

static FRAMES: TextFn = |out: &mut dyn Write| {
    let seen = super::snapshot();
    let _ = write!(
        out,
        "frames {} promised {} held {} tombs {}",
        seen.frames, seen.reserved, seen.held, seen.tombstones
    );
};

/// Derives the defaults from the size of this node's memory.
pub(super) fn load() {
    let total_mb = Memory::now().total >> 20;
    LEND_MAX_MB.store(total_mb / LEND_DIVISOR, Ordering::Relaxed);
    LEND_KEEP_MB.store((total_mb / KEEP_DIVISOR).min(KEEP_MAX_MB), Ordering::Relaxed);
}

/// Appends the holder's sysctls and counters.
pub(crate) fn entries(entries: &mut Vec<Entry>) -> Result {
    entries.try_reserve(MACHINE.len() + ALL.len() + 4)?;
    entries.extend(MACHINE.iter().chain(ALL.iter().copied()).map(Counter::entry));
    let tunables = [
        (c"lend_max_mb", &LEND_MAX_MB),
        (c"lend_keep_mb", &LEND_KEEP_MB),
        (c"lend_owner_max_mb", &LEND_OWNER_MAX_MB),
    ];
    entries.extend(
        tunables
            .map(|(name, variable)| Entry { name, value: Value::Tunable(variable, 0, 1 << 24) }),
    );
    entries.push(Entry { name: c"lend_frames", value: Value::Text(&FRAMES) });
    Ok(())
}

fn pages(mb: &AtomicU64) -> u32 {
    u32::try_from(mb.load(Ordering::Relaxed).saturating_mul(PAGES_PER_MB)).unwrap_or(u32::MAX)
}

/// The configured limits, capped at the `capacity` of the frame table.
pub(super) fn limits(capacity: u32) -> Limits {
    let max = lend_max().min(capacity);
    let prealloc = (u64::from(max) / PREALLOC_DIVISOR).clamp(PREALLOC_MIN, PREALLOC_MAX);
    Limits {
        max,
        keep: u64::from(pages(&LEND_KEEP_MB)),
        prealloc: u32::try_from(prealloc).unwrap_or(max),
    }
}

/// The maximum number of frames to lend in total.
pub(super) fn lend_max() -> u32 {
    pages(&LEND_MAX_MB)
}

/// The maximum number of frames to grant to one owner.
pub(super) fn owner_max() -> u32 {
    pages(&LEND_OWNER_MAX_MB)
}

pub(super) fn count_offer() {
    OFFERS.add(1);
}
