//! A replicated log: openraft behind a blocking interface without type parameters.
//!
//! Nodes are addressed by slot, and entries are text that only the [`Machine`] interprets. All
//! timeouts are multiplied by [`Options::second`]. See `docs/internals/log.md`.

mod client;
mod engine;
mod force;
mod format;
mod journal;
mod link;
mod members;
mod monitor;
mod node;
mod rollback;
mod serve;
mod signals;
mod store;
#[cfg(test)]
mod tests;
mod transfer;
mod types;
mod wire;

pub use client::Log;
pub use force::request_force;
pub use journal::{journal_line, preallocate, verified_json};
pub use types::{Error, Identity, LogName, Machine, Network, NodeId, Options, Slots, Status};
