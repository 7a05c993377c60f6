//! The messages, events and peer status that a transport returns to its caller.

use alloc::vec::Vec;

use crate::id::{Incarnation, Slot};
use crate::limits::CLASS_COUNT;
use crate::msg::Kind;
use crate::time::{Duration, Instant};

/// The priority of a reliable message. A higher class overtakes a lower one and never waits for it.
/// The [`crate::Lane`] determines the order within a class.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Class {
    /// Traffic for which a page fault is waiting. It bypasses the pacer.
    Fault,
    /// Hand-off, signals, remote files.
    Control,
    /// Process images and other large transfers.
    Bulk,
}

impl Class {
    /// All classes, highest first.
    pub const ALL: [Self; CLASS_COUNT] = [Self::Fault, Self::Control, Self::Bulk];

    /// The number on the wire.
    #[must_use]
    pub const fn number(self) -> u8 {
        match self {
            Self::Fault => 0,
            Self::Control => 1,
            Self::Bulk => 2,
        }
    }

    /// The class with this number.
    #[must_use]
    pub const fn from_number(number: u8) -> Option<Self> {
        match number {
            0 => Some(Self::Fault),
            1 => Some(Self::Control),
            2 => Some(Self::Bulk),
            _ => None,
        }
    }

    /// This class's element of a per-class array.
    pub(crate) fn of<T>(self, table: &[T; CLASS_COUNT]) -> &T {
        let [fault, control, bulk] = table;
        match self {
            Self::Fault => fault,
            Self::Control => control,
            Self::Bulk => bulk,
        }
    }

    /// Like [`Self::of`], but mutable.
    pub(crate) fn of_mut<T>(self, table: &mut [T; CLASS_COUNT]) -> &mut T {
        let [fault, control, bulk] = table;
        match self {
            Self::Fault => fault,
            Self::Control => control,
            Self::Bulk => bulk,
        }
    }
}

/// A reassembled message from a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The sender.
    pub from: Slot,
    /// The priority with which it was sent.
    pub class: Class,
    /// The message type.
    pub kind: Kind,
    /// The payload, which the caller must still validate.
    pub payload: Vec<u8>,
}

/// Why a session ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DownReason {
    /// The peer was silent for [`crate::Config::silence`], or the caller reset the session.
    Silence,
    /// The peer abandoned the session and started a new one.
    PeerReset,
    /// The peer sent a goodbye.
    Left,
    /// The peer broke the protocol.
    Violation,
}

/// A change in the state of a peer. For each peer, `Up` alternates with `Down` or `Restarted`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// A session with the peer began.
    Up {
        /// The peer.
        slot: Slot,
        /// The peer's current incarnation.
        incarnation: Incarnation,
    },
    /// The session ended. Messages in flight in either direction are discarded.
    Down {
        /// The peer.
        slot: Slot,
        /// The incarnation that the session was with.
        incarnation: Incarnation,
        /// The cause.
        reason: DownReason,
    },
    /// The session ended because the peer has a new incarnation. The peer's state and all messages
    /// in flight are lost. An [`Event::Up`] for the new incarnation follows.
    Restarted {
        /// The peer.
        slot: Slot,
        /// The previous incarnation.
        old: Incarnation,
        /// The new incarnation.
        new: Incarnation,
    },
    /// A send queue that returned [`crate::SendError::Busy`] is now at least half empty.
    Writable {
        /// The peer.
        slot: Slot,
        /// The class.
        class: Class,
    },
}

impl Event {
    /// The peer to which the event refers.
    #[must_use]
    pub const fn slot(&self) -> Slot {
        match self {
            Self::Up { slot, .. }
            | Self::Down { slot, .. }
            | Self::Restarted { slot, .. }
            | Self::Writable { slot, .. } => *slot,
        }
    }
}

/// Whether there is a session with a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerState {
    /// No session has been established yet.
    Connecting,
    /// A session is established.
    Up,
    /// The session has ended, and the link is reconnecting.
    Down,
}

/// A snapshot of the link to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerInfo {
    /// Whether there is a session.
    pub state: PeerState,
    /// The peer's incarnation in the current or most recent session.
    pub incarnation: Option<Incarnation>,
    /// The peer's module version, from the same session.
    pub module_version: u32,
    /// The peer's feature bits, from the same session.
    pub features: u64,
    /// The smoothed round-trip time of the current session.
    pub rtt: Option<Duration>,
    /// When the last datagram of the current or most recent session arrived.
    pub last_heard: Option<Instant>,
    /// Bytes queued or in flight to the peer, by class.
    pub queued_bytes: [u64; CLASS_COUNT],
    /// Longest datagram that is sent to the peer.
    pub mtu_payload: u16,
    /// The congestion window in bytes.
    pub window_bytes: u64,
    /// Bytes in flight.
    pub flight_bytes: u64,
    /// Whether congestion control has detected a competing buffer-filling flow.
    pub is_competing: bool,
}
