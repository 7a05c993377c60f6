//! Has the module fence the restartable jobs, and records what it has done when the lease lapsed.
//!
//! The module knows a job only once it has an init, but other nodes can restart it as soon as it
//! has a record. A lapse therefore also revokes the runs that are still being started.

use super::init_handle::InitHandle;
use super::{failure, Jobs};
use crate::cluster::lease;
use crate::cluster::record::JobRecord;
use crate::host::tasks;
use crate::kernel::lease::Status;
use anyhow::{bail, ensure, Context, Result};
use holon_api::request::Restart;
use nix::errno::Errno;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// Why a job was fenced.
pub(crate) const REASON: &str = "this node lost the quorum";

/// Its lock is taken before that of the cluster's state.
#[derive(Default)]
pub(crate) struct Fences(Mutex<State>);

#[derive(Default)]
struct State {
    /// The module's count of lapses when it was last read.
    lapses: Option<u64>,
    /// The jobs that the module fences, each with the count at which that began.
    armed: HashMap<u32, u64>,
    /// The job and run number of each live record of this home that has been without a lease.
    revoked: BTreeSet<(u32, u32)>,
}

impl State {
    /// Takes the lease's status and this home's restartable runs. Returns whether it has lapsed.
    fn observe(&mut self, status: Status, runs: BTreeSet<(u32, u32)>) -> bool {
        let has_lapsed = self.lapses.replace(status.lapses).is_some_and(|it| it != status.lapses);
        self.revoked = if has_lapsed || !status.is_held { runs } else { &self.revoked & &runs };
        has_lapsed
    }

    fn is_revoked(&self, job: u32) -> bool {
        self.revoked.iter().any(|(it, _)| *it == job)
    }
}

fn needs_fence(record: &JobRecord) -> bool {
    record.restart == Restart::Exec && (!record.has_exited_for_good() || record.is_unconfirmed())
}

/// Reads the lease, and ends this home's restartable jobs if it has lapsed since the last time.
fn catch_up(jobs: &Arc<Jobs>) -> MutexGuard<'_, State> {
    let mut state = jobs.fences.0.lock();
    let Some(status) = lease::refresh(&jobs.cluster) else { return state };
    let is_ours = |it: &&JobRecord| it.home == jobs.node.own() && !it.state.is_over();
    let run = |it: &JobRecord| it.runs_again().then_some((it.job, it.restarts));
    let runs = jobs.cluster.state().jobs.all().filter(is_ours).filter_map(run).collect();
    if state.observe(status, runs) {
        state.revoked.iter().for_each(|(job, _)| end(jobs, *job));
    }
    state
}

fn end(jobs: &Arc<Jobs>, job: u32) {
    log::warn!("job {job} is fenced, because this node's lease has lapsed");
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
    let lapses = state.lapses.unwrap_or(0);
    match device.job_fence(job, Some(lapses)) {
        // Without a transport, no other node learns of the job.
        Ok(()) | Err(Errno::ENOTCONN) => state.armed.insert(job, lapses),
        Err(Errno::ENOLCK) => bail!(NO_LEASE),
        Err(errno) => return Err(errno).context("the module cannot fence the job"),
    };
    Ok(())
}

/// Whether the lease has lapsed under the current run of a job of this home.
pub(crate) fn is_revoked(jobs: &Arc<Jobs>, job: u32) -> bool {
    let state = catch_up(jobs);
    // An arriving job is killed too, although this node is not its home yet.
    let was_killed = state.armed.get(&job).zip(state.lapses).is_some_and(|(then, now)| *then < now);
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
    let is_ours = |it: &JobRecord| it.home == jobs.node.own() && !it.state.is_over();
    state
        .armed
        .retain(|job, _| present.contains(job) || cluster.jobs.get(*job).is_some_and(is_ours));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(lapses: u64) -> Status {
        Status { is_held: true, lapses }
    }

    #[test]
    fn a_run_does_not_continue_under_the_next_lease() {
        let mut state = State::default();
        assert!(!state.observe(held(3), [(7, 0)].into()), "those lapses preceded this daemon");
        assert!(!state.is_revoked(7));
        assert!(state.observe(held(4), [(7, 0)].into()));
        assert!(!state.observe(held(4), [(7, 0), (8, 0)].into()));
        assert!(state.is_revoked(7) && !state.is_revoked(8));
        state.observe(held(4), [(7, 1)].into());
        assert!(!state.is_revoked(7), "a takeover may return the job to this node");
    }

    #[test]
    fn a_run_that_was_claimed_without_a_lease_does_not_start() {
        let mut state = State::default();
        state.observe(Status { is_held: false, lapses: 1 }, [(7, 2)].into());
        state.observe(held(1), [(7, 2)].into());
        assert!(state.is_revoked(7));
    }
}
