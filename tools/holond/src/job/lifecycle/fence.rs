//! Has the module fence the restartable jobs, and records what it has done when the lease lapsed.
//!
//! The module knows a job only once it has an init, but other nodes can restart it as soon as it
//! has a record. A lapse therefore also revokes the runs that are still being started. So does
//! an eviction, for services: the count does not tell which one the peer has meant.

pub(in crate::job) mod state;

use super::failure;
use crate::cluster::failover::lease;
use crate::cluster::record::{JobRecord, JobState};
use crate::host::tasks;
use crate::job::init_handle::InitHandle;
use crate::job::Jobs;
use anyhow::{bail, ensure, Context, Result};
use holon_api::request::Restart;
use nix::errno::Errno;
use parking_lot::MutexGuard;
use state::State;
use std::sync::Arc;

/// Why a job was fenced.
pub(crate) const REASON: &str = "this node lost the quorum";

fn needs_fence(record: &JobRecord) -> bool {
    record.restart == Restart::Exec && (!record.has_exited_for_good() || record.is_unconfirmed())
}

/// Reads the lease, and ends this home's restartable jobs if it has lapsed since the last time.
fn catch_up(jobs: &Arc<Jobs>) -> MutexGuard<'_, State> {
    let mut state = jobs.fences.0.lock();
    let Some(status) = lease::refresh(&jobs.cluster) else { return state };
    let is_ours = |it: &&JobRecord| it.home == jobs.node.own() && !it.state().is_over();
    let run = |it: &JobRecord| it.runs_again().then_some((it.job, it.restarts()));
    let is_starting = |it: &&JobRecord| it.is_service() && it.state() == JobState::Starting;
    let (runs, starting) = {
        let table = &jobs.cluster.state().jobs;
        let ours = || table.all().filter(is_ours);
        (ours().filter_map(run).collect(), ours().filter(is_starting).filter_map(run).collect())
    };
    if state.observe(status, runs, starting) {
        state.revoked.iter().for_each(|(job, _)| end(jobs, *job));
    }
    state
}

fn end(jobs: &Arc<Jobs>, job: u32) {
    log::warn!("job {job} is fenced, because other nodes may restart it");
    let jobs = jobs.clone();
    tasks::spawn(move || {
        // Another thread may have been faster, and the next run may have begun here.
        let is_same_run = catch_up(&jobs).is_revoked(job);
        if is_same_run {
            failure::fence(&jobs, job, REASON);
        }
    });
}

/// Has the module fence a job that it has just registered, if that is restartable.
pub(crate) fn arm(jobs: &Arc<Jobs>, init: &InitHandle, record: &JobRecord) -> Result<()> {
    match needs_fence(record) {
        true => arm_locked(jobs, &mut catch_up(jobs), init.instance.job),
        false => Ok(()),
    }
}

fn arm_locked(jobs: &Jobs, state: &mut State, job: u32) -> Result<()> {
    const NO_LEASE: &str = "no quorum: too few nodes have answered this node's heartbeats";
    let Some(device) = &jobs.node.device else { return Ok(()) };
    ensure!(!state.is_revoked(job), NO_LEASE);
    let counts = state.counts.unwrap_or_default();
    match device.job_fence(job, Some(counts)) {
        // Without a transport, no other node learns of the job.
        Ok(()) | Err(Errno::ENOTCONN) => state.armed.insert(job, counts.lapses),
        Err(Errno::ENOLCK) => bail!(NO_LEASE),
        Err(errno) => return Err(errno).context("the module cannot fence the job"),
    };
    Ok(())
}

/// Whether the lease has lapsed under the current run of a job of this home.
pub(crate) fn is_revoked(jobs: &Arc<Jobs>, job: u32) -> bool {
    let state = catch_up(jobs);
    // An arriving job is killed too, although this node is not its home yet.
    let was_killed =
        state.armed.get(&job).zip(state.counts).is_some_and(|(then, now)| *then < now.lapses);
    was_killed || state.is_revoked(job)
}

/// Brings the module and the records into agreement. Called every second, and when a peer or the
/// voters have changed.
pub(crate) fn review(jobs: &Arc<Jobs>) {
    let Some(device) = &jobs.node.device else { return };
    let mut state = catch_up(jobs);
    let present = jobs.inits.jobs();
    for job in present.iter().copied().filter(|job| jobs.inits.get(*job).is_some()) {
        let is_needed = jobs.cluster.state().jobs.get(job).map(needs_fence);
        match (is_needed, state.armed.contains_key(&job)) {
            // An earlier daemon has started it.
            (Some(true), false) if state.is_revoked(job) => end(jobs, job),
            (Some(true), false) => {
                if let Err(error) = arm_locked(jobs, &mut state, job) {
                    log::info!("job {job}: {error:#}");
                }
            }
            (Some(false), true) => {
                // This fails only if the module does not know the job.
                let _ = device.job_fence(job, None);
                state.armed.remove(&job);
            }
            _ => {}
        }
    }
    let cluster = jobs.cluster.state();
    let is_ours = |it: &JobRecord| it.home == jobs.node.own() && !it.state().is_over();
    state
        .armed
        .retain(|job, _| present.contains(job) || cluster.jobs.get(*job).is_some_and(is_ours));
}
