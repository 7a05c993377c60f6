//! A node's agent.
//!
//! `holond` is policy: it makes jobs and their namespaces, tells the module what it needs to know,
//! talks to the other nodes' daemons over the module's transport and to `clusterctl` over a Unix
//! socket. Mechanism (moving, pages, files) is the module's.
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
