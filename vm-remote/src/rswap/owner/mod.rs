//! The owner's side of remote swap: tracks this node's swapped-out pages.
//!
//! The owner evicts, fetches, releases and repairs pages in batches, which it retransmits until
//! they are answered or time out. Each page has a [`Stage`], each of its copies a [`CopyStage`],
//! and each holder a [`Reachability`] state. `entry.rs`, `op.rs` and `peers.rs` describe the
//! transitions.
//!
//! The driver passes in events and commands, and calls [`Owner::handle_timeout`]. It then drains
//! [`Owner::poll_transmit`], [`Owner::poll_finished`] and [`Owner::poll_recall`], and sleeps until
//! [`Owner::poll_timeout`].
//!
//! # Invariants
//! - A page may be dropped locally only after all its holders have verified and stored it.
//! - Fetching a lost page fails. It never returns other data.
//! - A holder's `used` counts every copy that it may have, and `used <= limit` unless the holder
//!   has withdrawn the reservation.
//! - A free entry has no copies, and no batch awaits a reply for it.
//! - Only [`Owner::new`] and [`Block::new`] allocate, so eviction never does.
//!   [`Owner::entries_missing`] tells the driver when to add a block.
//! - Each call examines a bounded number of entries, because there may be millions and the driver's
//!   lock disables interrupts. [`Owner::walk`] scans the whole table in steps.

mod drive;
mod entry;
mod evict;
mod fetch;
mod membership;
mod op;
mod peers;
mod release;
mod repair;
mod state;
mod table;
#[cfg(test)]
mod tests;
mod walk;

pub use entry::{CopyStage, EntryId, Loss, PageCopy, Stage};
pub use evict::{EvictRefused, Page};
pub use fetch::{Accepted, FetchRefused};
pub use op::{OpId, OpKind};
pub use peers::{HolderRecord, Reachability};
pub use state::{Config, Owner, Stats};
pub use table::Block;
