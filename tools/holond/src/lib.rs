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

mod caller;
mod cgroup;
mod client;
mod clock;
pub mod config;
mod cordons;
pub mod daemon;
mod drain;
mod events;
mod events_all;
mod gather;
mod hidepid;
pub mod init;
mod input;
mod jobs;
mod kernel;
pub mod leave;
mod local;
pub mod members;
mod memory;
mod moves;
mod nfs_cleanup;
mod node;
mod nodes;
mod pace;
mod peer;
mod procs;
#[cfg(test)]
mod released_tests;
pub mod restarts;
pub mod restore;
mod run;
pub mod shutdown;
mod stays;
mod sys;
mod tasks;
mod text;
mod tick;
mod whereabouts;
pub mod wire;
