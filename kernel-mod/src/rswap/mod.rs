//! Pages of this node's processes that other nodes hold, and other nodes' pages that are held
//! here: drives the machines of `vm_remote::rswap`.
//!
//! ```text
//!  net's thread ── message ──> area ──RESERVE, STORE, FETCH, RELEASE──────────> holder
//!                                └────GRANT, STORED, PAGES, RELEASED, ...─────> owner
//!  net's softirq ── swap_get ──> holder, swap_piece ──> owner: what a task waits for
//!  session, verdict ─> peers (one order of facts for both) ─> holder, owner
//!                                                             both ── wire ──> the peer
//! ```
//! Locks, outermost first: `Peers`; the holder's or the owner's; the transport's.

mod content;
mod holder;
mod ioctl;
mod membership;
mod owner;
mod peers;
mod report;
mod stall;
mod stats;
mod subsystem;
mod sysctls;
mod wire;

pub(crate) use holder::{gate, set_gate, with_held};
pub(crate) use owner::{held as frames, kept_by, make_room, page_fault, page_freed};
pub(crate) use subsystem::{swap_get, swap_piece, SUBSYSTEM};
