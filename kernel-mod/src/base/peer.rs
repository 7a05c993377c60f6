//! The end of a session with a peer, as it is reported to the subsystems.

use netproto::{DownReason, Incarnation};

/// Why a session with a peer ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DownCause {
    /// The peer was silent for too long, or this node reset the session.
    Silence,
    /// The peer abandoned the session and started a new one.
    PeerReset,
    /// The peer sent a goodbye.
    Left,
    /// The peer broke the protocol.
    Violation,
    /// The peer has a new incarnation.
    Restarted,
}

impl From<DownReason> for DownCause {
    fn from(reason: DownReason) -> Self {
        match reason {
            DownReason::Silence => Self::Silence,
            DownReason::PeerReset => Self::PeerReset,
            DownReason::Left => Self::Left,
            DownReason::Violation => Self::Violation,
        }
    }
}

/// The end of a session.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Down {
    pub(crate) cause: DownCause,
    /// The peer's incarnation during the session.
    pub(crate) incarnation: Incarnation,
}
