//! The error types, one small `Copy` enum for each kind of operation.

use thiserror::Error;

/// Why a [`crate::Config`] is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ConfigError {
    /// The node's incarnation is all zero.
    #[error("incarnation is zero")]
    Incarnation,
    /// `mtu_payload` is out of its range.
    #[error("mtu_payload out of range")]
    MtuPayload,
    /// `timescale` is zero or too large.
    #[error("timescale out of range")]
    Timescale,
    /// `heartbeat` is too short, or `silence` is less than four heartbeats.
    #[error("heartbeat and silence do not fit together")]
    Heartbeat,
    /// The retransmission times are not ordered, or `ack_delay` is longer than the shortest.
    #[error("retransmission times are not in order")]
    Retransmission,
    /// A buffer count exceeds the maximum.
    #[error("too many buffers")]
    Buffers,
    /// Allocation failed.
    #[error("no memory")]
    NoMemory,
}

/// The reason why an operation on a peer failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum PeerError {
    /// The slot is this node's own.
    #[error("the slot is this node's own")]
    OwnSlot,
    /// There is a peer in that slot.
    #[error("the slot has a peer already")]
    Exists,
    /// There is no peer in that slot.
    #[error("no peer in that slot")]
    Unknown,
    /// The datagram length is out of its range.
    #[error("mtu_payload out of range")]
    MtuPayload,
    /// Allocation failed.
    #[error("no memory")]
    NoMemory,
}

/// The reason why a message could not be queued. No part of it was queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum SendError {
    /// There is no such peer.
    #[error("no peer in that slot")]
    UnknownPeer,
    /// There is no session with the peer.
    #[error("peer is down")]
    Down,
    /// The class's queue is full; an [`crate::Event::Writable`] follows when there is room.
    #[error("send queue is full")]
    Busy,
    /// Longer than [`crate::limits::MESSAGE_LEN_MAX`].
    #[error("message too long")]
    TooLong,
    /// No buffer was available.
    #[error("no memory")]
    NoMemory,
}

/// The reason why a message could not be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// The input ends before the last field.
    #[error("truncated")]
    Truncated,
    /// The input continues after the last field.
    #[error("trailing bytes")]
    Trailing,
    /// A field has an invalid value.
    #[error("bad value in {field}")]
    BadValue {
        /// The field's name.
        field: &'static str,
    },
}

impl DecodeError {
    /// Creates a [`Self::BadValue`] error for `field`.
    #[must_use]
    pub const fn value(field: &'static str) -> Self {
        Self::BadValue { field }
    }
}

/// The reason why a datagram was rejected. The variants roughly follow the order of the checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum DatagramError {
    /// Shorter than a header.
    #[error("too short")]
    TooShort,
    /// Longer than [`crate::limits::DATAGRAM_LEN_MAX`].
    #[error("too long")]
    TooLong,
    /// The magic number is not Holon's.
    #[error("bad magic")]
    BadMagic,
    /// The protocol version is not supported.
    #[error("bad version")]
    BadVersion,
    /// The length field does not match the datagram's size.
    #[error("bad length")]
    BadLength,
    /// The checksum does not match.
    #[error("bad checksum")]
    BadChecksum,
    /// An unknown kind of datagram.
    #[error("bad datagram kind")]
    BadKind,
    /// A slot out of range, source and destination the same, or a reserved field not zero.
    #[error("bad header field")]
    BadField,
    /// Addressed to another slot.
    #[error("not for this node")]
    NotForUs,
    /// From a slot that has no peer.
    #[error("unknown peer")]
    UnknownPeer,
    /// Passed to the wrong decoder, such as a page request passed to the transport.
    #[error("page datagram on the link path")]
    WrongPath,
    /// From or to an incarnation that is not (or no longer) in session.
    #[error("stale incarnation")]
    StaleIncarnation,
    /// From or to a session that has ended.
    #[error("stale session")]
    StaleSession,
    /// The header is valid, but the body is malformed.
    #[error("malformed content")]
    Malformed,
    /// Acknowledges a packet that was never sent.
    #[error("bad acknowledgement")]
    BadAck,
    /// A fragment that contradicts those before it; the session was ended.
    #[error("protocol violation")]
    Violation,
    /// The event queue is nearly full because the local caller has not drained it.
    #[error("events not taken")]
    Overrun,
}

impl DatagramError {
    /// Number of variants.
    pub const COUNT: usize = 17;

    /// All variants, in the order of [`DatagramError::index`].
    pub const ALL: [Self; Self::COUNT] = [
        Self::TooShort,
        Self::TooLong,
        Self::BadMagic,
        Self::BadVersion,
        Self::BadLength,
        Self::BadChecksum,
        Self::BadKind,
        Self::BadField,
        Self::NotForUs,
        Self::UnknownPeer,
        Self::WrongPath,
        Self::StaleIncarnation,
        Self::StaleSession,
        Self::Malformed,
        Self::BadAck,
        Self::Violation,
        Self::Overrun,
    ];

    /// The variant's index in a table of counters.
    #[must_use]
    pub const fn index(self) -> usize {
        match self {
            Self::TooShort => 0,
            Self::TooLong => 1,
            Self::BadMagic => 2,
            Self::BadVersion => 3,
            Self::BadLength => 4,
            Self::BadChecksum => 5,
            Self::BadKind => 6,
            Self::BadField => 7,
            Self::NotForUs => 8,
            Self::UnknownPeer => 9,
            Self::WrongPath => 10,
            Self::StaleIncarnation => 11,
            Self::StaleSession => 12,
            Self::Malformed => 13,
            Self::BadAck => 14,
            Self::Violation => 15,
            Self::Overrun => 16,
        }
    }
}
