//! What the owner counts besides what the machine does.

use core::fmt::Write;

use super::driver;
use crate::base::stats::counters;

counters! {
    /// Parts of a page that nobody waited for (any more).
    pub(super) static PIECES_STRAY: c"pieces_stray";
    /// Pages that a fault brought back.
    pub(super) static FETCHED_FAULT: c"fetched_fault";
    /// Pages that came along, since they were likely to be wanted next.
    pub(super) static FETCHED_AHEAD: c"fetched_ahead";
    /// Pages that were called back.
    pub(super) static FETCHED_HOME: c"fetched_home";
    /// Faults that waited for a page which was on its way already.
    pub(super) static JOINED: c"faults_joined";
    /// Faults that waited for room among the batches.
    pub(super) static NO_BATCH: c"faults_waited_for_batch";
    /// Accesses that got SIGBUS since the page can't be had.
    pub(super) static LOST: c"pages_lost";
    /// Pages copied and sent.
    pub(super) static COPIED: c"pages_copied";
    /// Bytes that were sent for them.
    pub(super) static PACKED_BYTES: c"packed_bytes";
    /// Pages that went.
    pub(super) static EVICTED: c"pages_evicted";
    /// Pages that were stored, and stayed since they were used meanwhile.
    pub(super) static STAYED: c"pages_stayed";
    /// Batches that no holder took.
    pub(super) static REFUSED: c"batches_refused";
    /// Times that pages stayed since their job has as many elsewhere as it may.
    pub(super) static JOB_FULL: c"job_limit_met";
    /// Address spaces that were being changed when they were to be looked at.
    pub(super) static BUSY_SPACES: c"spaces_busy";
    /// Contents that fit their seal, but make no page.
    pub(super) static NOT_UNPACKED: c"pages_not_unpacked";
    /// Pages to be moved on for which there was no buffer.
    pub(super) static REPAIRS_WITHOUT_BUFFER: c"mends_without_buffer";
    /// Rounds of sampling.
    pub(super) static ROUNDS: c"sample_rounds";
    /// The kernel was about to kill a process for memory.
    pub(super) static LAST_CALLS: c"last_calls";
    /// Calls of the OOM notifier that waited for the memory of an exited process.
    pub(super) static EXITS_AWAITED: c"exits_awaited";
    /// Pages that the kernel's reclaim asked for.
    pub(super) static RECLAIM_ASKED: c"reclaim_asked";
    /// Pages that went while a task waited for room for those that come.
    pub(super) static ROOM_MADE: c"room_made";
    /// Times that none went in such a wait, or that of reclaim.
    pub(super) static WAITED_IN_VAIN: c"waited_in_vain";
}

/// Latencies of faults.
pub(super) fn latency_text(out: &mut dyn Write) {
    let Some(driver) = driver() else { return };
    let (mut count, mut max, mut quantiles) = (0, 0, [0; 4]);
    {
        let state = driver.state.lock();
        for (place, per_mille) in quantiles.iter_mut().zip([500, 900, 990, 999]) {
            *place = state.latency.quantile_ns(per_mille).unwrap_or(0) / 1000;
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

/// What is where.
pub(super) fn owner_text(out: &mut dyn Write) {
    let Some(driver) = driver() else { return };
    let far = driver.far.load(core::sync::atomic::Ordering::Relaxed);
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
