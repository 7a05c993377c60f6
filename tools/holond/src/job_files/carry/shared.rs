//! Keeps the one copy in which the jobs of a group work.
//!
//! The record of each member names the copy. A member that ends cedes its share to the others, so
//! that the last one writes back the results of all, like a job with a private copy.

use super::results::{has_ended, update_all};
use super::{locks, lost, moving};
use crate::cluster::record::group::Group;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::table::store;
use crate::job::carried::{Place, DIR};
use crate::job_files::JobFiles;
use anyhow::{ensure, Result};
use std::cmp::Reverse;

/// Creates a directory of the copy for the first member that is about to arrive.
pub(super) fn prepare(it: &JobFiles, record: &JobRecord, index: usize) -> Result<()> {
    let place = Place::of(&it.node, record, index);
    if record.is_held() {
        // It follows the others, and no file is sent for it.
        let is_in_use = others(it, record).iter().any(|other| !has_ended(other));
        ensure!(is_in_use && place.copy().exists(), "the jobs that share its files have ended");
    } else if !place.copy().exists() {
        moving::create_copy(it, record, index)?;
    }
    Ok(())
}

/// The other members whose records name this node's copy.
pub(super) fn others(it: &JobFiles, record: &JobRecord) -> Vec<JobRecord> {
    let mut all = record.group.as_ref().map_or_else(Vec::new, |group| holders(it, &group.id));
    all.retain(|other| other.job != record.job);
    all
}

fn holders(it: &JobFiles, id: &str) -> Vec<JobRecord> {
    let mut all = it.cluster.state().jobs.members(id);
    all.retain(|member| member.has_copy_on(it.node.own()));
    all
}

/// Those of the `holders` that keep the copy: all that still run, or else one. A lost run comes
/// first, because a copy with its incomplete writes is written back only on request.
fn heirs(holders: &[JobRecord], emptied: Option<u32>) -> Vec<u32> {
    let is_emptied = |it: &JobRecord| Some(it.job) == emptied;
    let running = holders.iter().filter(|it| !has_ended(it) && !is_emptied(it));
    let mut heirs: Vec<u32> = running.map(|it| it.job).collect();
    if heirs.is_empty() {
        let rank = |it: &&JobRecord| (it.has_lost_copies(), is_emptied(it), Reverse(it.job));
        heirs.extend(holders.iter().max_by_key(rank).map(|it| it.job));
    }
    heirs
}

/// Has the members that have ended cede their shares. The job `emptied` has no processes, and is
/// about to end.
pub(crate) fn cede(it: &JobFiles, id: &str, emptied: Option<u32>) {
    // Two members that end at once must not each leave the copy to the other.
    let _ceding = it.carried.ceding.lock();
    let holders = holders(it, id);
    let heirs = heirs(&holders, emptied);
    let named: Vec<String> = heirs.iter().map(u32::to_string).collect();
    let jobs = if named.len() == 1 { "job" } else { "jobs" };
    let note = format!("its changes are written back with those of {jobs} {}", named.join(", "));
    for member in holders.iter().filter(|member| !heirs.contains(&member.job)) {
        // A sync reports an error only once, and it may have concerned the files of any member.
        let is_damaged = member.sync_error().is_some();
        let mark =
            |heir| update_all(it, heir, |all| all.iter_mut().for_each(|it| it.is_lost = true));
        let mut others = holders.iter().filter(|it| is_damaged && heirs.contains(&it.job));
        if let Err(error) = others.try_for_each(mark) {
            log::warn!("job {}: {error:#}", member.job);
            continue;
        }
        let mut note = Some(note.clone());
        let ceded = update_all(it, member, |all| {
            for carried in all {
                (carried.copy_on, carried.is_lost) = (None, false);
                (carried.problem, carried.changes) = (None, note.take());
            }
        });
        if let Err(error) = ceded {
            log::warn!("job {}: {error:#}", member.job);
        }
    }
}

/// The same for the group of a job, if it has one.
pub(super) fn cede_around(it: &JobFiles, job: u32, emptied: Option<u32>) {
    if let Some(group) = it.cluster.job(job).and_then(|record| record.group) {
        cede(it, &group.id, emptied);
    }
}

/// Whether a member needs what the node in slot `own` stores for its group.
fn is_needed(member: &JobRecord, own: u32) -> bool {
    // A job that counts as lost is still running if its home was only cut off.
    let may_write_back = member.has_copies() || member.state() != JobState::Ended;
    member.has_copy_on(own)
        || member.moving_to.is_some() && !has_ended(member)
        || member.group.as_ref().is_some_and(|it| it.disk == own) && may_write_back
}

/// Brings this node's directory for the group `id` in line with the records of its members.
pub(super) fn tidy(it: &JobFiles, id: &str) {
    cede(it, id, None);
    let members = it.cluster.state().jobs.members(id);
    let claims: Vec<_> = members.iter().filter_map(|one| it.carried.try_claim(one.job)).collect();
    claims.iter().for_each(|claim| locks::update(it, claim.1));
    if claims.len() < members.len() || members.iter().any(|m| it.carried.destinations.has(m.job)) {
        return;
    }
    let is_unneeded = {
        let state = it.cluster.state();
        // A table that has lost records may lack the one that names the copy.
        state.jobs_whole_since.as_ref().is_some_and(|since| Group::is_younger(id, since))
            && !state.jobs.members(id).iter().any(|member| is_needed(member, it.node.own()))
    };
    // The records must be on the disk, or older ones could name the copy again after a crash.
    let tidied = match is_unneeded && store::is_current(&it.cluster) {
        true => lost::dispose_all(it, &it.node.state_dir.join(DIR).join(id), &members),
        false => members.iter().try_for_each(|member| lost::follow_run(it, member)),
    };
    if let Err(error) = tidied {
        log::debug!("group {id}: {error:#}");
    }
}
