//! The Holon daemon, which runs on every node.
//!
//! `holond` implements policy: it creates jobs and their namespaces, configures the module, serves
//! `clusterctl` on a Unix socket, and exchanges RPCs with the other daemons over the module's
//! transport. The mechanisms (migration, remote memory and holonfs) are in the module.
//!
//! ```text
//! clusterctl ─ socket ─ client, run, drain ─┐        ┌─ jobs ─ socket ─ job init (pid 1)
//!                                           ├─ node ─┤
//! other daemons ─ module ─ peer::serve ─────┘        └─ kernel ─ /dev/holon
//! ```

// These panic when nobody reads any more.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod api;
mod attach;
mod cluster;
pub mod config;
pub mod daemon;
mod host;
pub mod init;
mod job;
mod kernel;
pub mod lifecycle;
mod migrate;
mod node;
#[cfg(test)]
mod released_tests;
pub mod restore;
mod rpc;
mod sched;
#[cfg(test)]
mod structure_tests;
mod swap;
pub mod wireguard;

pub use cluster::membership::force_membership;
pub use kernel::restart_block::{sleep_in, Sleep};
