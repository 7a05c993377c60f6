//! Keeps services running. `docs/internals/services.md` has the design.

mod admission;
pub(crate) mod change;
mod health;
mod runs;
#[cfg(test)]
mod tests;

pub(super) use admission::admit;
pub(crate) use admission::{check_claims, prepare, scratch};
pub(super) use health::Checks;
pub(crate) use health::{pause_checks, tick};
pub(super) use runs::{begin_run, on_exit, resume_end};
pub(crate) use runs::{hand_back, start_failed};
