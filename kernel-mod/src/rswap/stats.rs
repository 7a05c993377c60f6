//! Counters for the messages of remote swap.

use crate::base::stats::counters;

counters! {
    /// Messages that were malformed or of an unknown kind.
    pub(super) static REFUSED_MESSAGES: c"refused_messages";
    /// Messages that found the link's queue full.
    pub(super) static SEND_BUSY: c"send_busy";
    /// Messages that could not be sent: the peer was down, or has a new incarnation.
    pub(super) static SEND_FAILED: c"send_failed";
    /// GET requests dropped because the holder's queue was full.
    pub(super) static GETS_DROPPED: c"gets_dropped";
}
