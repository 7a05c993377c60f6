//! The messages between nodes, which are encoded as JSON.

use crate::format::{Entry, Position, Vote};
use crate::rollback::Counts;
use crate::transfer::Piece;
use crate::{Identity, LogName, NodeId};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The timeout of a short message.
pub(crate) const CALL_TIME: Duration = Duration::from_secs(2);
/// The longest that a node works on a message.
pub(crate) const SERVE_TIME: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
pub(crate) enum Message {
    Identify,
    /// A node in another slot than `to` passes it on.
    Request {
        log: LogName,
        from: NodeId,
        to: NodeId,
        counts: Counts,
        request: Box<Request>,
    },
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Request {
    Vote {
        vote: Vote,
        last: Option<Position>,
        is_pre_vote: bool,
    },
    Append {
        vote: Vote,
        after: Option<Position>,
        entries: Vec<Entry>,
        commit: Option<Position>,
    },
    Snapshot(Piece),
    /// Asks the leader to prove that it has a quorum.
    Confirm,
    /// Like `Confirm`, but the leader just answers if it knows of nothing wrong.
    Ping {
        applied: u64,
    },
    Propose(String),
    /// The receiver is to check its leader.
    Check,
    /// The receiver is to start a new generation.
    Force,
    /// The receiver's generation has been superseded.
    Discard,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    Identity(Identity),
    /// Wraps each reply of the member that a request was meant for.
    Counted(Counts, Box<Reply>),
    Vote {
        vote: Vote,
        last: Option<Position>,
        is_granted: bool,
    },
    Appended(Option<Position>),
    Conflict(Position),
    /// The receiver's vote, in reply to a snapshot or to the entries of an outdated leader.
    Follows(Vote),
    /// No entry after this index was committed when the request was sent.
    Leading(u64),
    Applied {
        index: u64,
        answer: String,
    },
    Done,
    /// The request had no effect.
    Refused,
    /// The request had no effect, because the receiver has another ID or another log.
    Stranger,
    /// The request may have had an effect.
    Unknown,
}
