//! The counters in `/proc/sys/holon/files`.

use core::fmt::Write;

use kapi::{
    sysctl::{Entry, Table, TextFn, Value},
    Result,
};

use super::state::FILES;
use crate::base::stats::{counters, directory};

counters! {
    /// Requests of other nodes, by operation.
    pub(super) static SERVED_READ: c"served_read";
    pub(super) static SERVED_WRITE: c"served_write";
    pub(super) static SERVED_POLL: c"served_poll";
    pub(super) static SERVED_IOCTL: c"served_ioctl";
    pub(super) static SERVED_SOCKET: c"served_socket";
    pub(super) static SERVED_OTHER: c"served_other";
    /// Bytes read and written for other nodes.
    pub(super) static SERVED_READ_BYTES: c"served_read_bytes";
    pub(super) static SERVED_WRITE_BYTES: c"served_write_bytes";
    /// Requests that had to wait.
    pub(super) static PARKED: c"parked";
    /// Requests that their senders cancelled.
    pub(super) static CANCELLED: c"cancelled";
    /// Requests refused: unknown file, too many, unknown operation.
    pub(super) static REFUSED: c"refused";
    /// Requests that were dropped because their node was lost.
    pub(super) static ORPHANED: c"orphaned";
    /// Replies, events, cancels and closes that could not be sent.
    pub(super) static REPLY_LOST: c"reply_lost";
    /// Messages that could not be decoded.
    pub(super) static MALFORMED: c"malformed";
    /// Notifications that a polled file has become ready.
    pub(super) static EVENT_SENT: c"event_sent";
    pub(super) static EVENT_RECEIVED: c"event_got";
    /// Requests of this node's programs.
    pub(super) static CALLS: c"calls";
    /// Those of them that a signal interrupted.
    pub(super) static CALLS_CANCELLED: c"calls_cancelled";
    /// Those of them that failed because the holder was lost.
    pub(super) static CALLS_LOST: c"calls_lost";
    /// Replies that matched no pending request.
    pub(super) static REPLY_UNKNOWN: c"reply_unknown";
    /// Leases on TCP connections that this node has granted.
    pub(super) static STREAM_LEASES: c"stream_leases";
    /// Transfers that this node's programs have made under a lease.
    pub(super) static STREAM_RECEIVES: c"stream_receives";
    pub(super) static STREAM_SENDS: c"stream_sends";
    /// How often such a transfer had to wait for the holder.
    pub(super) static STREAM_WAITS: c"stream_waits";
    /// Messages that this node has sent about leased connections.
    pub(super) static STREAM_MESSAGES: c"stream_messages";
}

static SERVED: TextFn = |out: &mut dyn Write| {
    let _ = write!(out, "{}", FILES.get().map_or(0, |files| files.table.len()));
};

static REMOTE: TextFn = |out: &mut dyn Write| {
    let _ = write!(out, "{}", FILES.get().map_or(0, |files| files.clients.len()));
};

static SOCKETS: TextFn = |out: &mut dyn Write| {
    let _ = FILES.get().map(|files| files.table.list_sockets(out));
};

/// Registers the counters. `served` counts this node's served files, and `remote` its proxies.
pub(super) fn table() -> Result<Table> {
    let more = [(c"served", &SERVED), (c"remote", &REMOTE), (c"sockets", &SOCKETS)];
    let more = more.map(|(name, text)| Entry { name, value: Value::Text(text) });
    directory(c"holon/files", ALL.iter().copied(), &more)
}
