//! The connection between a client outside the cluster and `clusterctl serve`, over one `ssh`.
//!
//! ```text
//! command ── proxy ── mux ── ssh ══ sshd ── mux ── serve ── holond
//! ```

pub(crate) mod files;
pub(crate) mod mux;
#[cfg(test)]
mod mux_tests;
pub(crate) mod protocol;
mod proxy;
mod session;
mod ssh;

pub(crate) use protocol::Service;
pub(crate) use session::Session;
