//! A reliable link to one peer, driven by [`crate::Transport`].
//!
//! Each side chooses its own number for each session. A session is identified by both numbers and
//! both incarnations, and its datagrams carry the numbers and a tag of the incarnations.
//!
//! # States
//! - *Connecting*: the link sends an unaddressed hello at each heartbeat. It records the sender of
//!   such a hello as the *candidate*, and replies with a hello addressed to it. The link comes up
//!   when the peer echoes this node's incarnation and next session number.
//! - *Up*: messages flow. Silence, a goodbye or a protocol violation reports `Down`, and returns
//!   the link to connecting. Hellos are still answered, but the session continues until a new one
//!   is confirmed. That reports `Down` or `Restarted`, and then `Up`.
//! - *Closed*: this node has disconnected, and accepts no further session.
//!
//! # Invariants
//! - Frames from another session are never accepted.
//! - A session is replaced only when the peer echoes a fresh number. Neither an old, replayed
//!   datagram nor an unaddressed hello can end it.
//! - Only datagrams of the current session reset the silence timer, so a path that fails in one
//!   direction takes the link down on both sides.
//!
//! # Data path
//! Each class has an `outbox` that fragments messages, and an `inbox` that reassembles them and
//! grants flow-control credit. `copa` and `pacer` decide when a packet may be sent. The receiver
//! acknowledges packets from `received`, and the sender tracks them in `flight`. The frames of a
//! lost packet are retransmitted under a new packet number.
//!
//! The classes share one congestion window, but each counts only its own bytes in flight and those
//! of higher classes against it. The fault class and short exchanges also bypass the pacer.

mod agenda;
mod byte_ranges;
mod copa;
mod filter;
mod flight;
mod frame;
mod gather;
mod handshake;
mod heartbeat;
mod inbox;
mod offload;
mod outbox;
mod pacer;
mod page_burst;
mod payload;
mod receive;
mod received;
mod rtt;
mod state;
mod timer;
mod transmit;

pub(crate) use agenda::{Agenda, Needs};
pub(crate) use gather::SEGMENTS_MAX;
pub use gather::{Batching, Transmit};
pub(crate) use outbox::Outgoing;
pub use page_burst::PageBurst;
pub use payload::{PayloadPart, SharedBuffer};
pub(crate) use state::{Context, Link};
