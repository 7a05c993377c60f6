//! The counters in `/proc/sys/holon/tree`.

use crate::base::stats::counters;

counters! {
    /// Requests that this node sent to homes.
    pub(super) static CALLS: c"calls";
    /// The lookups, reads and writes among them.
    pub(super) static LOOKUPS: c"lookups";
    pub(super) static READS: c"reads";
    pub(super) static WRITES: c"writes";
    /// Bytes that these reads returned.
    pub(super) static READ_BYTES: c"read_bytes";
    /// Bytes of pages that had been requested before a sequential reader needed them.
    pub(super) static AHEAD_BYTES: c"ahead_bytes";
    /// Page faults on mapped files that had to wait for a read.
    pub(super) static MAJOR_FAULTS: c"major_faults";
    /// Instructions and futex calls on uncached mappings that this node forwarded.
    pub(super) static MEMORY_ACCESSES: c"memory_accesses";
    pub(super) static FUTEX_CALLS: c"futex_calls";
    /// Bytes of pages that jobs took over from the content cache, without a copy.
    pub(super) static REUSED_BYTES: c"reused_bytes";
    /// Bytes of pages that were copied from the content cache or from another job.
    pub(super) static CACHED_BYTES: c"cached_bytes";
    /// Bytes of pages that came from this node's own files, after the home confirmed their digest.
    pub(super) static LOCAL_BYTES: c"local_bytes";
    /// Files whose local copy has the same size as the home's, but other content.
    pub(super) static LOCAL_DIFFERS: c"local_differs";
    /// Names that were looked up in batches, ahead of their use.
    pub(super) static PREFETCHED: c"prefetched";
    /// Lookups that were answered from such a batch.
    pub(super) static PREFETCH_HITS: c"prefetch_hits";
    /// Failed lookups that were answered from a cached directory listing.
    pub(super) static MISSING_KNOWN: c"missing_known";
    /// Requests of other nodes that were executed.
    pub(super) static SERVED: c"served";
    /// Reads among them whose digest did not have to be computed again.
    pub(super) static DIGESTS_REUSED: c"digests_reused";
    /// Requests that were refused: unknown export or handle, invalid arguments, or queue full.
    pub(super) static REFUSED: c"refused";
    /// Requests with credentials that their job does not have.
    pub(super) static SQUASHED: c"squashed";
    /// Shared mappings that were refused, because the file has a writer on another node.
    pub(super) static MAPPINGS_REFUSED: c"mappings_refused";
    /// Leases that were granted, and recalls that were sent.
    pub(super) static LEASES_GRANTED: c"grants";
    pub(super) static RECALLS: c"recalls";
    /// Renames and inotify events that a node did not acknowledge within a term.
    pub(super) static ACKS_LATE: c"receipts_late";
    /// Exports that were fenced because they did not acknowledge a recall.
    pub(super) static EXPORTS_REVOKED: c"views_revoked";
    /// inotify events for other nodes that were dropped because the queue was full.
    pub(super) static EVENTS_LOST: c"events_lost";
    /// Messages that could not be decoded.
    pub(super) static MALFORMED: c"malformed";
}
