//! The sysctls in `/proc/sys/holon/postcopy`. The alias `/proc/sys/holon/memory` exists for
//! compatibility with earlier releases.

use alloc::vec::Vec;
use core::{
    fmt::Write,
    sync::atomic::{AtomicU64, Ordering},
};

use kapi::{
    mm::page::{pool_stat, PoolStat},
    sysctl::{Entry, Table, TextFn, Value},
    Result,
};
use netproto::Duration;
use vm_remote::retry::Policy;

use super::{get, stats};
use crate::{net, pager::pool};

/// Time, in milliseconds, before the first retransmission of a request for a page.
static RETRY_FIRST_MS: AtomicU64 = AtomicU64::new(20);
/// Maximum time, in milliseconds, between later retransmissions of a page fault's request. The
/// background stream waits up to eight times as long.
static RETRY_LONGEST_MS: AtomicU64 = AtomicU64::new(250);
/// Time, in milliseconds, after which an unanswered request for a page fails and the access raises
/// SIGBUS.
static GIVE_UP_MS: AtomicU64 = AtomicU64::new(30_000);
/// If 1, a moved process's memory is fetched in the background. If 0, only page faults fetch it.
static STREAM: AtomicU64 = AtomicU64::new(1);
/// Time, in milliseconds, for which a page that forked processes share is kept after its last use,
/// so that it need not be sent again. If 0, each process fetches its own copy.
static SHARED_KEEP_MS: AtomicU64 = AtomicU64::new(60_000);

static LATENCY: TextFn = stats::latency_text;
static POOL: TextFn = |out| {
    let PoolStat { chunks, pages, used } = pool_stat();
    let _ = write!(out, "chunks {chunks} pages {pages} used {used}");
};
static SPACES: TextFn = |out: &mut dyn Write| {
    if let Ok(postcopy) = get() {
        let (targets, sources) = (postcopy.targets.count(), postcopy.sources.count());
        let remote = postcopy.targets.outstanding_total();
        let _ = write!(out, "targets {targets} sources {sources} pages_outstanding {remote}");
    }
};

/// Registers the sysctls, which exist until the table is dropped.
pub(super) fn table() -> Result<Table> {
    let mut entries = Vec::new();
    entries.try_reserve(stats::ALL.len() + 9)?;
    entries.extend(stats::ALL.iter().map(|counter| counter.entry()));
    let texts = [(c"fault_latency", &LATENCY), (c"pool", &POOL), (c"spaces", &SPACES)];
    entries.extend(texts.map(|(name, text)| Entry { name, value: Value::Text(text) }));
    let tunables = [
        (c"pool_max_mb", &pool::MAX_MB, 0, 1 << 32),
        (c"retry_first_ms", &RETRY_FIRST_MS, 1, 10_000),
        (c"retry_longest_ms", &RETRY_LONGEST_MS, 1, 60_000),
        (c"give_up_ms", &GIVE_UP_MS, 100, 3_600_000),
        (c"stream", &STREAM, 0, 1),
        (c"shared_keep_ms", &SHARED_KEEP_MS, 0, 3_600_000),
    ];
    entries.extend(
        tunables
            .map(|(name, value, min, max)| Entry { name, value: Value::Tunable(value, min, max) }),
    );
    Table::with_alias(c"holon/postcopy", c"holon/memory", &entries)
}

/// The configured retransmission timeouts, multiplied by the time scale.
pub(super) fn policy() -> Policy {
    let ms = |value: &AtomicU64| Duration::from_ms(value.load(Ordering::Relaxed));
    Policy { first: ms(&RETRY_FIRST_MS), longest: ms(&RETRY_LONGEST_MS), give_up: ms(&GIVE_UP_MS) }
        .scaled(u64::from(net::timescale()))
}

pub(super) fn shared_lifetime() -> Duration {
    Duration::from_ms(SHARED_KEEP_MS.load(Ordering::Relaxed))
}

pub(super) fn is_stream_enabled() -> bool {
    STREAM.load(Ordering::Relaxed) != 0
}
