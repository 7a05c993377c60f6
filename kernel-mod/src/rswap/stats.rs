//! What the area counts besides what the machines do.

use crate::base::stats::counters;

counters! {
    /// Messages that were not what their kind says, or of a kind that nobody takes.
    pub(super) static REFUSED_MESSAGES: c"refused_messages";
    /// Messages that found the link's queue full.
    pub(super) static SEND_BUSY: c"send_busy";
    /// Messages that could not be sent: the peer was down, or has a new incarnation.
    pub(super) static SEND_FAILED: c"send_failed";
    /// Requests for one page that found the queue full.
    pub(super) static GETS_DROPPED: c"gets_dropped";
}
