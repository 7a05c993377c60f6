//! Records what the threads of a job do, for `clusterctl job trace`.
//!
//! The client's node ([`serve`]) starts a sampler thread on every node, collects their records once
//! a second, and passes them on. Nothing exists or runs for a job that is not being traced.

mod account;
mod buffer;
mod classify;
mod requests;
mod sampler;
pub(crate) mod serve;
mod thread;

pub(crate) use requests::register;
pub(crate) use serve::serve;
