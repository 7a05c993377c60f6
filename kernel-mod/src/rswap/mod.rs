//! Remote swap: evicts cold pages to other nodes, and stores their pages here.
//!
//! Each node is both the [`owner`] of its own pages and a [`holder`] for its peers. Both halves
//! drive a state machine of `vm_remote::rswap`, and neither uses the other. The protocol is
//! described in `docs/internals/remote-memory.md`.
//!
//! | context | to the holder | to the owner |
//! |---|---|---|
//! | transport thread | RESERVE, STORE, FETCH, RELEASE | their replies, OFFER, HAND_BACK |
//! | softirq | GET, for a page fault | the fragments of its reply |
//! | transport thread, ioctl | [`membership`] changes | the same changes, in the same order |
//!
//! # Locking
//! The lock of the [`peers`] table comes first, then the locks of the holder or of the owner, and
//! then those of the transport.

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

pub(crate) use holder::{lending_mode, set_lending_mode, with_held};
pub(crate) use owner::{held as frames, held_by, make_room, page_fault, page_freed};
pub(crate) use subsystem::{swap_fragment, swap_get, SUBSYSTEM};
