//! The settings in `/proc/sys/holon/tree`.

use core::sync::atomic::{AtomicU64, Ordering};

use kapi::{
    alloc::Memory,
    fs::client::content,
    mm::page::PAGE_LEN,
    sysctl::{Entry, OnWriteFn, Table, TextFn, Value},
    Result,
};
use netproto::Duration;

use super::counters;
use crate::{base::stats::directory, net};

/// How long a node may neither acknowledge the recall of a file nor write its pages back, before
/// this home fences the job's file access on that node. Multiplied by `timescale`.
static RECALL_TIMEOUT_MS: AtomicU64 = AtomicU64::new(30_000);
/// Longer than a term, so that a node that is cut off has stopped using its leases by then.
const RECALL_TIMEOUT_MS_MIN: u64 = 1100;

/// The most memory for file pages that this node keeps from one job to the next. It starts as
/// half of the node's memory, but at most 4096. 0 turns the content cache off and empties it.
static CACHE_MAX_MB: AtomicU64 = AtomicU64::new(0);
const CACHE_DEFAULT_MB_MAX: u64 = 4096;
/// Whether this node reads pages from its own copy of a file where the home confirms that they are
/// equal. Turn it off if the node's disk is slower than the network.
static LOCAL_COPIES: AtomicU64 = AtomicU64::new(1);
/// The pages that the content cache holds now, without those that jobs are using.
static CACHE_PAGES: TextFn = |out| {
    let _ = write!(out, "{}", content::cache_pages());
};

static LIMIT_CACHE: OnWriteFn =
    || content::set_cache_limit((CACHE_MAX_MB.load(Ordering::Relaxed) << 20) / PAGE_LEN as u64);

pub(super) fn uses_local_copies() -> bool {
    LOCAL_COPIES.load(Ordering::Relaxed) != 0
}

pub(super) fn recall_timeout() -> Duration {
    Duration::from_ms(RECALL_TIMEOUT_MS.load(Ordering::Relaxed)).times(net::timescale().into())
}

/// Registers the settings and the counters.
pub(super) fn table(#[cfg(feature = "selftest")] forged: &'static TextFn) -> Result<Table> {
    let timeout = Value::Tunable(&RECALL_TIMEOUT_MS, RECALL_TIMEOUT_MS_MIN, 3_600_000);
    let half_mb = (Memory::now().total / 2) >> 20;
    CACHE_MAX_MB.store(half_mb.min(CACHE_DEFAULT_MB_MAX), Ordering::Relaxed);
    LIMIT_CACHE();
    let more = [
        Entry {
            name: c"cache_max_mb",
            value: Value::Notifying(&CACHE_MAX_MB, 0, 1 << 20, &LIMIT_CACHE),
        },
        Entry { name: c"cache_pages", value: Value::Text(&CACHE_PAGES) },
        Entry { name: c"local_copies", value: Value::Tunable(&LOCAL_COPIES, 0, 1) },
        Entry { name: c"recall_timeout_ms", value: timeout },
        #[cfg(feature = "selftest")]
        Entry { name: c"forged", value: Value::Text(forged) },
    ];
    directory(c"holon/tree", counters::ALL.iter().copied(), &more)
}
