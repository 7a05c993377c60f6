//! What is counted: `/proc/sys/holon/tree`.

use crate::control::stats::counters;

counters! {
    /// Questions of this node's programs to their homes.
    pub(super) static CALLS: c"calls";
    /// Those of them that were look-ups, reads and writes.
    pub(super) static LOOKUPS: c"lookups";
    pub(super) static READS: c"reads";
    pub(super) static WRITES: c"writes";
    /// Bytes that these reads brought.
    pub(super) static READ_BYTES: c"read_bytes";
    /// Names that were known to be missing without a question.
    pub(super) static MISSING_KNOWN: c"missing_known";
    /// Requests of other nodes that were carried out.
    pub(super) static SERVED: c"served";
    /// Those that were not: unknown view or handle, wrong arguments, too many.
    pub(super) static REFUSED: c"refused";
    /// Those that named rights which their job has not, and got nobody's.
    pub(super) static SQUASHED: c"squashed";
    /// Shared mappings that were refused, for the file is written elsewhere too.
    pub(super) static MAPPINGS_REFUSED: c"mappings_refused";
    /// Copies that were lent, and recalled.
    pub(super) static GRANTS: c"grants";
    pub(super) static RECALLS: c"recalls";
    /// Renames and inotify events that a node did not acknowledge within a term.
    pub(super) static RECEIPTS_LATE: c"receipts_late";
    /// Views that were fenced because they did not acknowledge a recall.
    pub(super) static VIEWS_REVOKED: c"views_revoked";
    /// Events for watchers on other nodes that found no room.
    pub(super) static EVENTS_LOST: c"events_lost";
    /// Messages that are not what they should be.
    pub(super) static MALFORMED: c"malformed";
}
