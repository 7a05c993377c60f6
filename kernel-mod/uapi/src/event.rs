//! The events that the daemon reads from `/dev/holon`. A read returns whole records without
//! padding, each a [`Header`] followed by its payload.

use zerocopy::{native_endian::U16, native_endian::U32};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// A peer came up: [`PeerUp`].
pub const PEER_UP: u16 = 1;
/// A peer's session ended: [`PeerDown`].
pub const PEER_DOWN: u16 = 2;
/// The payload is a message from the daemon of the node in `slot`.
pub const MESSAGE: u16 = 3;
/// The node in `slot` has evicted a job. The payload is the request's token, a `u64`.
pub const EVICTED: u16 = 4;

/// Set in [`Header::flags`] if events before this one were dropped.
pub const FLAG_LOST: u16 = 1;

/// The header of an event.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub struct Header {
    /// Length of the payload that follows.
    pub len: U32,
    /// The event type.
    pub kind: U16,
    /// `FLAG_*`.
    pub flags: U16,
    /// The node to which the event refers.
    pub slot: U32,
}

/// Payload of [`PEER_UP`].
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub struct PeerUp {
    /// The peer's incarnation.
    pub incarnation: [u8; 16],
}

/// The peer was silent for too long, or this node reset the session.
pub const DOWN_SILENCE: u32 = 1;
/// The peer abandoned the session and started a new one.
pub const DOWN_RESET: u32 = 2;
/// The peer sent a goodbye.
pub const DOWN_LEFT: u32 = 3;
/// The peer violated the protocol.
pub const DOWN_VIOLATION: u32 = 4;
/// The peer restarted. A [`PEER_UP`] with its new incarnation follows.
pub const DOWN_RESTARTED: u32 = 5;

/// Payload of [`PEER_DOWN`].
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub struct PeerDown {
    /// `DOWN_*`.
    pub reason: U32,
    /// The incarnation that the session was with.
    pub incarnation: [u8; 16],
}
