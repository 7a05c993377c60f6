//! Moves ordinary jobs that share a directory to one node and one copy, and back.
//! `docs/internals/drains.md` explains the rules.
//!
//! Each member moves by the usual protocol. All are stopped ([`stop`]) from the last pass over
//! their files until they are on one node again, which [`hold`] decides from their records.

mod checks;
mod hold;
mod procedure;
pub(crate) mod reunion;
mod stop;

pub(super) use checks::{check_together, check_with_companions};
pub(super) use procedure::{leave_together, leave_with_companions, relocate};

use super::HomeMoves;
use crate::cluster::record::JobRecord;

/// The members of the group `id` that run on this node, in the order of their numbers.
fn here(it: &HomeMoves, id: &str) -> Vec<JobRecord> {
    let mut all = it.cluster.state().jobs.members(id);
    all.retain(|member| member.home == it.node.own() && !member.state().is_over());
    all
}

/// The job whose return brings this one along, which may be the same.
pub(super) fn leader(it: &HomeMoves, record: &JobRecord) -> u32 {
    let first = record.group.as_ref().and_then(|group| here(it, &group.id).into_iter().next());
    first.map_or(record.job, |first| first.job)
}
