//! The owner's counters and status texts in `/proc/sys/holon/swap`.

use core::fmt::Write;

use super::driver;
use crate::base::stats::counters;

counters! {
    /// Page fragments that matched no pending request.
    pub(super) static PIECES_STRAY: c"pieces_stray";
    /// Pages mapped by a fault on them.
    pub(super) static FETCHED_FAULT: c"fetched_fault";
    /// Prefetched pages mapped along with a faulting page.
    pub(super) static FETCHED_AHEAD: c"fetched_ahead";
    /// Pages mapped by a recall.
    pub(super) static FETCHED_HOME: c"fetched_home";
    /// Faults on a page that was already in flight.
    pub(super) static JOINED: c"faults_joined";
    /// Faults that found the batch table full.
    pub(super) static NO_BATCH: c"faults_waited_for_batch";
    /// Accesses that raised SIGBUS because the page was lost or timed out.
    pub(super) static LOST: c"pages_lost";
    /// Pages copied for eviction.
    pub(super) static COPIED: c"pages_copied";
    /// The size of those copies after compression.
    pub(super) static PACKED_BYTES: c"packed_bytes";
    /// Pages swapped out.
    pub(super) static EVICTED: c"pages_evicted";
    /// Pages that were stored but stayed resident, usually because they were accessed meanwhile.
    pub(super) static STAYED: c"pages_stayed";
    /// Evictions that could not start for lack of reservations, entries or batches.
    pub(super) static REFUSED: c"batches_refused";
    /// Selections skipped because the job had reached `job_max_mb`.
    pub(super) static JOB_FULL: c"job_limit_met";
    /// Attempts to sample or evict that found the address space busy.
    pub(super) static BUSY_SPACES: c"spaces_busy";
    /// Pages that had the right checksum but did not decompress.
    pub(super) static NOT_UNPACKED: c"pages_not_unpacked";
    /// Failures to find a buffer for a repair.
    pub(super) static REPAIRS_WITHOUT_BUFFER: c"mends_without_buffer";
    /// Sampling rounds.
    pub(super) static ROUNDS: c"sample_rounds";
    /// Calls of the OOM notifier that waited for an eviction.
    pub(super) static LAST_CALLS: c"last_calls";
    /// Calls of the OOM notifier that waited for the memory of an exited process.
    pub(super) static EXITS_AWAITED: c"exits_awaited";
    /// Pages requested through the shrinker.
    pub(super) static RECLAIM_ASKED: c"reclaim_asked";
    /// Pages evicted while a fetch waited for memory.
    pub(super) static ROOM_MADE: c"room_made";
    /// Waits by fetches or direct reclaim during which nothing was evicted.
    pub(super) static WAITED_IN_VAIN: c"waited_in_vain";
}

/// Formats `swap/fault_latency`.
pub(super) fn latency_text(out: &mut dyn Write) {
    let Some(driver) = driver() else { return };
    let (mut count, mut max, mut quantiles) = (0, 0, [0; 4]);
    {
        let state = driver.state.lock();
        for (quantile, per_mille) in quantiles.iter_mut().zip([500, 900, 990, 999]) {
            *quantile = state.latency.quantile_ns(per_mille).unwrap_or(0) / 1000;
        }
        count += state.latency.count();
        max += state.latency.max_ns() / 1000;
    }
    let [half, p90, p99, p999] = quantiles;
    let _ = write!(
        out,
        "count {count} median_us {half} p90_us {p90} p99_us {p99} p999_us {p999} max_us {max}"
    );
}

/// Formats `swap/owner`.
pub(super) fn owner_text(out: &mut dyn Write) {
    let Some(driver) = driver() else { return };
    let far = driver.swapped.load(core::sync::atomic::Ordering::Relaxed);
    let state = driver.state.lock();
    let (in_use, batches) = (state.owner.in_use(), state.owner.batches());
    let (unused, to_repair, stats) =
        (state.owner.unused(), state.owner.to_repair(), *state.owner.stats());
    drop(state);
    let _ = write!(
        out,
        "far {far} entries {in_use} batches {batches} reserved {unused} to_mend {to_repair} \
         lost {} mended {} misread {} other_copy {} stray {} sent_again {} released {}",
        stats.lost,
        stats.repaired,
        stats.misread,
        stats.other_copy,
        stats.stray,
        stats.sent_again,
        stats.released
    );
}
