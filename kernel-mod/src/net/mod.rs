//! The UDP transport between nodes, which drives `netproto` with two kernel sockets.
//!
//! Reliable messages use the *links* of [`netproto::Transport`], under one lock. A sender transmits
//! in its own context as far as congestion control allows. Page faults bypass the links and the
//! lock ([`urgent`]).
//!
//! Three threads do the remaining work, so that heartbeats never wait for a subsystem or for
//! memory: `holon-net` ([`receive`]), `holon-driver` ([`driver`]) and `holon-stock` ([`refill`]).

mod burst;
mod driver;
mod endpoint;
mod pages;
mod paths;
mod peers;
mod receive;
pub(crate) mod rpc;
#[cfg(feature = "selftest")]
pub(crate) mod selftest;
mod send;
pub(crate) mod session;
mod setup;
mod stock;
mod transport;
mod urgent;
mod wakeup;

pub(crate) use endpoint::Wire;
pub(crate) use pages::{each_page, page_checksum, send_page_data};
pub(crate) use peers::{add_peer, by_slot, end_session, incarnation_of, is_up, peer};
pub(crate) use send::{errno_of, send, send_in, send_surely, send_to, send_waiting};
pub(crate) use setup::{clear, leave, start, stop};
pub(crate) use transport::{now, own_slot, recycle, timescale, wire, Line, Piece};
pub(crate) use urgent::{open_inlet, send_answer, send_get, Answer, Content, Takers};

pub(crate) use crate::base::peer::{Down, Why};
