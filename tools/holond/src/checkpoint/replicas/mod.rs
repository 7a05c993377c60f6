//! The checkpoints that the cluster stores. `docs/internals/checkpoints.md` explains the
//! protocol.
//!
//! A job's home appends each checkpoint to a file on its [`disk`], has another node keep one of the
//! [`copies`], and then names it in the job's record ([`commit`]). The [`keeper`] does that
//! periodically, and [`resume`] starts a new run from the last one. Most checkpoints of a tandem
//! job are committed in a [`stream`] instead, by the [`notes`] of both nodes.

pub(crate) mod commit;
pub(crate) mod copies;
pub(crate) mod disk;
pub(crate) mod keeper;
mod notes;
#[cfg(test)]
mod protocol_tests;
pub(crate) mod rehearsal;
#[cfg(test)]
mod released_tests;
pub(crate) mod requests;
pub(crate) mod resume;
mod seed;
pub(crate) mod share;
pub(crate) mod state;
mod stream;
mod vetting;

pub(crate) use keeper::{sweep, tick};
pub(crate) use state::State;
