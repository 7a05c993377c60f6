//! Keeps services running. `docs/internals/services.md` has the design.

mod admission;
pub(crate) mod change;
pub(crate) mod control;
mod health;
mod runs;
#[cfg(test)]
mod tests;
mod trial;
mod volumes;

pub(super) use admission::admit;
pub(crate) use admission::{check_claims, check_relations, prepare, scratch};
pub(crate) use health::pause_checks;
pub(super) use health::Checks;
pub(super) use runs::{begin_run, on_exit, resume_end};
pub(crate) use runs::{fail, hand_back, start_failed};

/// Looks after the services of this home. Called every second.
pub(crate) fn tick(jobs: &std::sync::Arc<super::Jobs>) {
    health::tick(jobs);
    trial::tick(jobs);
    crate::cluster::service::note_upgrade(&jobs.cluster);
}
