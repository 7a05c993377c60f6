//! The end of a session with a peer, as it is reported to the subsystems.

use netproto::{DownReason, Incarnation};

/// Why a session with a peer ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Why {
    /// Nothing was heard for too long.
    Silence,
    /// The peer had given it up.
    PeerReset,
    /// The peer said that it leaves.
    Left,
    /// The peer broke the protocol.
    Violation,
    /// The peer has a new incarnation.
    Restarted,
}

impl From<DownReason> for Why {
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
    /// Why it ended.
    pub(crate) why: Why,
    /// The incarnation that it was with.
    pub(crate) incarnation: Incarnation,
}
