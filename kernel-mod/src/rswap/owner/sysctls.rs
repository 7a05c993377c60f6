//! Sysctls for swapping this node's pages out to other nodes.

use alloc::{collections::TryReserveError, vec::Vec};
use core::sync::atomic::{AtomicU64, Ordering};

use kapi::{
    mm::page::PAGE_LEN,
    sysctl::{Entry, OnWriteFn, TextFn, Value},
};
use netproto::Duration;
use vm_remote::retry::Policy;

use super::{demand, evict, stats};
use crate::net;

/// The maximum number of swapped-out pages. Each needs an entry of 56 bytes.
pub(super) const ENTRIES_MAX: u32 = 1 << 24;

/// Whose pages may be swapped out to other nodes: 0 no process, 1 processes in jobs, 2 all
/// processes on this node.
static SCOPE: AtomicU64 = AtomicU64::new(1);
/// Maximum memory, in MiB, that one job may have swapped out to other nodes. 0 means no limit.
static JOB_MAX_MB: AtomicU64 = AtomicU64::new(0);
/// Number of nodes that store each swapped-out page: 1 or 2.
static COPIES: AtomicU64 = AtomicU64::new(1);
/// Write a number to evict that many of the coldest pages now. It returns to 0 when the evictor has
/// taken the request.
static FORCE_PAGES: AtomicU64 = AtomicU64::new(0);
/// Number of pages for which room is reserved on other nodes ahead of eviction.
static RESERVE_PAGES: AtomicU64 = AtomicU64::new(2048);
/// Write 1 to fetch all swapped-out pages back. It returns to 0 when they have arrived.
static RECALL: AtomicU64 = AtomicU64::new(0);
/// If 1, a fault also fetches the pages that the process is likely to access next.
static PREFETCH: AtomicU64 = AtomicU64::new(1);
/// If 1, evicted pages are compressed with LZ4 when that saves enough space.
static PACK: AtomicU64 = AtomicU64::new(1);
/// Maximum time, in milliseconds, before the first retransmission of a request for a page.
static FETCH_FIRST_MS: AtomicU64 = AtomicU64::new(100);
/// Minimum time, in milliseconds, before a page fault retransmits its request. Between this and
/// `fetch_first_ms`, the measured round-trip time decides.
static FETCH_LEAST_MS: AtomicU64 = AtomicU64::new(5);
/// Time, in milliseconds, after which an unanswered request for a swapped-out page fails and the
/// access raises SIGBUS.
static GIVE_UP_MS: AtomicU64 = AtomicU64::new(30_000);

/// A write to `force_pages` wakes the evictor.
static FORCED: OnWriteFn = evict::wake;

static LATENCY: TextFn = stats::latency_text;
static OWNER: TextFn = stats::owner_text;

/// Which processes' pages may be swapped out.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    None,
    Jobs,
    All,
}

pub(super) fn scope() -> Scope {
    match SCOPE.load(Ordering::Relaxed) {
        0 => Scope::None,
        1 => Scope::Jobs,
        _ => Scope::All,
    }
}

/// The maximum number of swapped-out pages per job, or zero for no limit.
pub(super) fn job_max_pages() -> u64 {
    JOB_MAX_MB.load(Ordering::Relaxed) * ((1 << 20) / PAGE_LEN as u64)
}

pub(super) fn copies() -> u8 {
    if COPIES.load(Ordering::Relaxed) == 2 {
        2
    } else {
        1
    }
}

pub(super) fn reserve_pages() -> u32 {
    u32::try_from(RESERVE_PAGES.load(Ordering::Relaxed)).unwrap_or(u32::MAX)
}

pub(super) fn is_prefetch_enabled() -> bool {
    PREFETCH.load(Ordering::Relaxed) != 0
}

pub(super) fn is_compression_enabled() -> bool {
    PACK.load(Ordering::Relaxed) != 0
}

/// Whether root has requested that all pages be fetched back.
pub(super) fn is_recall_requested() -> bool {
    RECALL.load(Ordering::Relaxed) != 0
}

pub(super) fn end_recall() {
    RECALL.store(0, Ordering::Relaxed);
}

/// Reads and clears `force_pages`.
pub(super) fn take_force_pages() -> u64 {
    FORCE_PAGES.swap(0, Ordering::Relaxed)
}

fn scaled(first: u64, longest: u64, give_up: u64) -> Policy {
    let (first, longest) = (Duration::from_ms(first), Duration::from_ms(longest));
    let policy = Policy { first, longest, give_up: Duration::from_ms(give_up) };
    policy.scaled(u64::from(net::timescale()))
}

/// The timeouts for fetches. Links retransmit lost packets themselves, so these cover GETs,
/// messages that could not be queued, and those lost at the end of a session.
pub(super) fn fetch_policy() -> Policy {
    let first = FETCH_FIRST_MS.load(Ordering::Relaxed);
    scaled(first, 10 * first, GIVE_UP_MS.load(Ordering::Relaxed))
}

/// The lower bound of a fault's retransmission timeout, which follows the round-trip time.
pub(super) fn fetch_timeout_min() -> Duration {
    let min = Duration::from_ms(FETCH_LEAST_MS.load(Ordering::Relaxed));
    min.times(u64::from(net::timescale()))
}

/// The timeouts for STOREs. They are long, because STOREs queue behind each other on the link.
pub(super) fn evict_policy() -> Policy {
    scaled(1_000, 2_000, 10_000)
}

/// Appends the owner's sysctls and counters.
pub(super) fn entries(entries: &mut Vec<Entry>) -> Result<(), TryReserveError> {
    let tunables = [
        (c"scope", &SCOPE, 0, 2),
        (c"job_max_mb", &JOB_MAX_MB, 0, 1 << 24),
        (c"copies", &COPIES, 1, 2),
        (c"reserve_pages", &RESERVE_PAGES, 0, 1 << 24),
        (c"recall", &RECALL, 0, 1),
        (c"prefetch", &PREFETCH, 0, 1),
        (c"pack", &PACK, 0, 1),
        (c"fetch_first_ms", &FETCH_FIRST_MS, 1, 10_000),
        (c"fetch_least_ms", &FETCH_LEAST_MS, 1, 10_000),
        (c"give_up_ms", &GIVE_UP_MS, 100, 3_600_000),
    ];
    entries.try_reserve(stats::ALL.len() + tunables.len() + 5)?;
    entries.extend(stats::ALL.iter().map(|counter| counter.entry()));
    entries.extend(tunables.map(|(name, variable, min, max)| Entry {
        name,
        value: Value::Tunable(variable, min, max),
    }));
    let value = Value::Notifying(&FORCE_PAGES, 0, 1 << 32, &FORCED);
    entries.push(Entry { name: c"force_pages", value });
    entries.push(Entry { name: c"kept_pages", value: Value::Counter(&demand::LOW_WATERMARK) });
    // `lodged_latency` is the former name of `fault_latency`.
    let texts = [(c"fault_latency", &LATENCY), (c"lodged_latency", &LATENCY), (c"owner", &OWNER)];
    entries.extend(texts.map(|(name, text)| Entry { name, value: Value::Text(text) }));
    Ok(())
}
