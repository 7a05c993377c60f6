//! Changes a user's directory so that no crash, error or concurrent program loses data.
//!
//! A [`Transaction`] stages new content in a hidden directory, syncs it, and then applies a list of
//! [`Change`]s under a journal. What it replaces or removes goes to the user's [`Store`], which
//! also holds the journal. See `docs/internals/file-transactions.md`.
//!
//! Every function acts with the rights of the calling thread, which must be those of the user. No
//! function starts a thread, and dropping a value other than a [`publish::Draft`] only closes
//! descriptors.

#![deny(unsafe_code)]

mod capacity;
mod change;
mod codec;
mod commit;
pub mod discard;
mod earlier;
mod entry;
mod error;
pub mod fs;
mod held;
mod inode;
mod journal;
mod keep;
mod log;
pub mod names;
mod patch;
mod plan;
pub mod publish;
#[cfg(test)]
mod released_tests;
mod restore;
mod room;
mod site;
mod staging;
mod store;
mod swap;
mod transaction;
mod tree;
mod undo;
mod unsynced;

pub use capacity::Capacity;
pub use change::{Attributes, Change, Expected, New, Outcome, Problem, Staged};
pub use entry::Origin;
pub use error::{Error, Result};
pub use fs::{Fs, Identity, Kind, Real, Stat, Time};
pub use store::{Deposit, Kept, Recovered, Retention, Store};
pub use transaction::{Applied, Options, Transaction};
