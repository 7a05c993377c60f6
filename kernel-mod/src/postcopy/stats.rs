//! The counters and the fault latency histogram in `/proc/sys/holon/postcopy`.

use core::{
    fmt::Write,
    sync::atomic::{AtomicU64, Ordering},
};

use vm_remote::{
    histogram::{bound_us, bucket},
    limits::HISTOGRAM_BUCKETS,
};

use crate::base::stats::counters;

counters! {
    /// Remote pages that were inserted into page tables.
    pub(super) static PAGES_INSERTED: c"pages_inserted";
    /// Remote huge pages that were inserted.
    pub(super) static HUGE_INSERTED: c"huge_inserted";
    /// Huge pages that were fetched and installed without being split.
    pub(super) static HUGE_HOME: c"huge_home";
    /// Pages that faults fetched and installed.
    pub(super) static PAGES_FETCHED_FAULT: c"pages_fetched_fault";
    /// Hot pages that were fetched and installed before their process resumed.
    pub(super) static PAGES_FETCHED_HOT: c"pages_fetched_hot";
    /// The microseconds for which frozen processes have waited for their hot pages.
    pub(super) static HOT_WAIT_US: c"hot_wait_us";
    /// Pages that the stream fetched and installed.
    pub(super) static PAGES_FETCHED_STREAM: c"pages_fetched_stream";
    /// Fetched pages that the source reported as zero-filled.
    pub(super) static PAGES_ZERO: c"pages_zero";
    /// Accesses that failed because their page could not be fetched.
    pub(super) static PAGES_LOST: c"pages_lost";
    /// Address spaces whose outstanding pages were lost.
    pub(super) static SPACES_LOST: c"spaces_lost";
    /// Pages that the stream fetched but did not install, usually because a fault was faster or the
    /// page had been unmapped.
    pub(super) static PAGES_NOT_NEEDED: c"pages_not_needed";
    /// Retransmitted requests.
    pub(super) static REQUESTS_AGAIN: c"requests_again";
    /// Replies that were ignored, such as duplicates and late replies.
    pub(super) static ANSWERS_STRAY: c"answers_stray";
    /// Reassembled pages with a wrong checksum.
    pub(super) static ANSWERS_DAMAGED: c"answers_damaged";
    /// Pages that were served with data.
    pub(super) static SERVED_DATA: c"served_data";
    /// Pages that were served without being copied into the reply buffer.
    pub(super) static SERVED_IN_PLACE: c"served_in_place";
    /// Pages that were not sent because they are swapped out to the requester.
    pub(super) static SERVED_HELD: c"served_held";
    /// Pages that needed no transfer because the source had swapped them out to this node.
    pub(super) static PAGES_HELD: c"pages_held";
    /// Pages that were not sent because the requester had received them for a forked process.
    pub(super) static SERVED_CACHED: c"served_cached";
    /// Pages that were copied from the cache of pages that forked processes share.
    pub(super) static PAGES_CACHED: c"pages_cached";
    /// Replies that referred to a page which was not in that cache.
    pub(super) static PAGES_MISSED: c"pages_missed";
    /// The current number of pages in that cache.
    pub(super) static SHARED_CACHED: c"shared_cached";
    /// The current number of pages that this node expects in the caches of other nodes.
    pub(super) static SHARED_SENT: c"shared_sent";
    /// Pages that were reported as zero-filled.
    pub(super) static SERVED_ZERO: c"served_zero";
    /// Pages that were reported as gone.
    pub(super) static SERVED_GONE: c"served_gone";
    /// Requests that came before the freeze, or were dropped because pages were not resident.
    pub(super) static SERVED_BUSY: c"served_busy";
    /// Requests from a node other than the target of the address space.
    pub(super) static SERVE_REFUSED: c"serve_refused";
    /// Moves of a home that froze their job while this node still kept the memory of other
    /// processes, and so paused their streams.
    pub(super) static STREAM_PAUSES: c"stream_pauses";
    /// Requests that were dropped because the queue was full.
    pub(super) static SERVE_DROPPED: c"serve_dropped";
}

static LATENCY: [AtomicU64; HISTOGRAM_BUCKETS] = [const { AtomicU64::new(0) }; HISTOGRAM_BUCKETS];

pub(super) fn record_fault_latency(us: u64) {
    LATENCY[bucket(us)].fetch_add(1, Ordering::Relaxed);
}

/// Formats the histogram as `<64us 17 <128us 3 …`, omitting empty buckets.
pub(super) fn latency_text(out: &mut dyn Write) {
    for (at, count) in LATENCY.iter().enumerate() {
        let count = count.load(Ordering::Relaxed);
        let _ = match (count, bound_us(at)) {
            (0, _) => Ok(()),
            (_, Some(bound)) => write!(out, "<{bound}us {count} "),
            (_, None) => write!(out, "more {count} "),
        };
    }
}
