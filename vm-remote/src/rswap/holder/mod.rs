//! The holder's side of remote swap: stores pages for other nodes.
//!
//! The holder grants reservations, maps pages to frames, and asks for its memory back when needed.
//! It answers each request immediately, and retransmits only HAND_BACK.
//!
//! # States
//! Each record is identified by its owner and entry number, and is in one of three states:
//!
//! - `Filling`: a STORE was accepted, and the driver is copying the data into a frame. The record
//!   becomes `Held` if the checksum matches, and is removed otherwise.
//! - `Held`: the page can be fetched. It is kept until its owner releases it, stores a newer
//!   generation or is declared dead.
//! - `Tombstone`: the page was released, and a delayed STORE must not restore it. The record can be
//!   removed once the owner's *horizon*, its oldest pending STORE, has reached the RELEASE.
//!
//! # Invariants
//! - The sum of all limits is at most the number of frames, so a STORE within its owner's limit
//!   always finds a frame.
//! - The number of pages held for an owner is at most its limit.
//! - A frame is either free or belongs to exactly one record.
//! - Nothing is allocated after [`Holder::new`].
//! - No request scans the whole table. [`Holder::walk`] does that in bounded steps.

mod lend;
mod pages;
mod state;
mod table;
mod walk;

pub use pages::StoreAction;
pub use state::{Config, Holder, Stats};
pub use table::Frame;
