//! The checkpoints that the cluster stores. `docs/internals/checkpoints.md` explains the
//! protocol.
//!
//! A job's home appends each checkpoint to a file on its [`disk`], has another node keep one of the
//! [`copies`], and then names it in the job's record ([`commit`]). The [`keeper`] does that
//! periodically, and [`resume`] starts a new run from the last one.

pub(crate) mod commit;
mod copies;
pub(crate) mod disk;
pub(crate) mod keeper;
#[cfg(test)]
mod protocol_tests;
pub(crate) mod requests;
pub(crate) mod resume;
mod seed;
pub(crate) mod share;
pub(crate) mod state;

pub(crate) use keeper::{sweep, tick};
pub(crate) use state::State;
