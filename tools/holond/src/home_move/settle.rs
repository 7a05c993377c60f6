//! Ends a move of a job's home on the old home, according to what the module has decided.
//!
//! No timeout decides where the job runs. While the module has not decided, or the new home's
//! daemon does not answer, the record keeps saying that the home is moving, and [`tick`] asks
//! again. That also completes a move whose coordinator has died.

use super::requests::BecomeHome;
use super::{handover, target, HomeMoves};
use crate::cluster::nodes::vitals;
use crate::cluster::record::life::Event;
use crate::cluster::record::{log_path, JobRecord, JobState};
use crate::cluster::table::{merge, store};
use crate::host::tasks;
use crate::job::inits;
use crate::job::lifecycle::{end, failure};
use crate::job::stdio::session::SessionOutput;
use crate::job_files::carry::moving;
use crate::job_files::disk_node::{self, Uptime};
use crate::job_files::etc;
use crate::kernel::relocation::Relocation;
use crate::rpc::{CallError, ACTION_TIME};
use holon_api::rows::EventRow;
use holon_api::{EventKind, EXIT_NODE_LOST};
use nix::errno::Errno;
use std::sync::Arc;

/// The outcome of a move.
pub(crate) enum Settled {
    Moved,
    Stayed,
    /// The processes have left, and have not survived on the new home.
    Lost,
    /// Like `Lost`, for a job that is going to be restarted.
    Fenced,
    Undecided,
}

/// A migration that has committed.
#[derive(Clone, Copy)]
pub(crate) struct Departure {
    /// How often the job's home had moved before.
    pub(crate) moves: u32,
    /// The job has changed no file of this node since then.
    at: Uptime,
    freeze_us: u64,
}

impl Departure {
    pub(crate) fn now(record: &JobRecord, freeze_us: u64) -> Self {
        Self { moves: record.moves, at: Uptime::now(), freeze_us }
    }
}

/// Settles the moves that no thread attends to, and removes what abandoned ones have left here.
pub(crate) fn tick(it: &Arc<HomeMoves>) {
    let ours = it.cluster.state().jobs.alive_at(it.node.own());
    for record in ours.iter().filter(|record| record.moving_to.is_some()) {
        if let Some(_turn) = it.transfers.outgoing.take_turn(record.job) {
            now(it, record.job, 0);
        }
    }
    target::remove_abandoned(it);
    it.files.etc.drop_idle_snapshots(it.node.time(etc::IDLE_TIME));
}

/// The caller has the job's turn. `freeze_us` is the downtime for the event, or 0 if it is unknown.
pub(crate) fn now(it: &HomeMoves, job: u32, freeze_us: u64) -> Settled {
    let Some(record) = it.cluster.job(job) else { return Settled::Stayed };
    let Some(to) = record.moving_to.filter(|_| record.home == it.node.own()) else {
        // It may also have been fenced here and restarted elsewhere.
        let has_moved = record.home != it.node.own() && record.has_just_moved();
        return if has_moved { Settled::Moved } else { Settled::Stayed };
    };
    match it.node.device.as_ref().map(|device| device.end_relocation(job)) {
        Some(Ok(Relocation::Left)) => hand_over(it, &record, to, freeze_us),
        Some(Ok(Relocation::Here)) => {
            stay(it, &record);
            Settled::Stayed
        }
        // A handover removes the job from this node before the new home resumes it.
        Some(Err(Errno::ENOENT)) if handover::applies_to(&record) => match record.state() {
            JobState::Running => hand_over(it, &record, to, freeze_us),
            JobState::Fenced => Settled::Fenced,
            _ => Settled::Stayed,
        },
        // The job's init has died, which ends the job on both nodes.
        Some(Err(Errno::ENOENT)) => Settled::Stayed,
        Some(Ok(Relocation::Undecided) | Err(_)) | None => Settled::Undecided,
    }
}

fn stay(it: &HomeMoves, record: &JobRecord) {
    let (job, init) = (record.job, it.jobs.inits.get(record.job));
    it.jobs.sessions.resume_input(job);
    moving::resume_originals(&it.files, record);
    let mut exit = None;
    it.cluster.change_job(job, |record| {
        record.cancel_move();
        let init = init.filter(|_| record.state() == JobState::Running);
        exit = init.and_then(|init| inits::noted_exit(init.instance, record.main_pid()));
    });
    // The quorum may have been lost while the job was not restartable.
    failure::fence_own(&it.jobs);
    if let Some(status) = exit {
        // A restart of the command takes long, and the caller holds up other moves.
        let (jobs, pid) = (it.jobs.clone(), record.main_pid());
        tasks::spawn(move || end::main_ended(&jobs, job, pid, status));
    }
}

fn hand_over(it: &HomeMoves, record: &JobRecord, to: u32, freeze_us: u64) -> Settled {
    let (job, name) = (record.job, it.node.config.name(to));
    moving::hold_locks(&it.files, record);
    let known = it.departed.lock().get(&job).copied();
    let Departure { at, freeze_us, .. } =
        known.unwrap_or_else(|| Departure::now(record, freeze_us));
    // Until the move is confirmed, the job ends if this node fails, and so cannot miss a write.
    if record.uses_home_disk() && it.cluster.is_up(to) {
        if let Err(error) = disk_node::persist(&it.files, record, at) {
            log::warn!("job {job} has moved to {name}, but its files are not safe yet: {error:#}");
            return Settled::Undecided;
        }
    }
    if !moving::sync_originals(&it.files, record) && it.cluster.is_up(to) {
        return Settled::Undecided;
    }
    // The takeover evicts a service from a new home whose daemon has failed.
    let reply = match record.is_service() && record.runs_again() {
        true if vitals::still_fails(&it.cluster, to) => Err(CallError::Down),
        _ => it.cluster.call(to, &BecomeHome(record.clone()), ACTION_TIME),
    };
    match reply {
        Ok(Some(next)) => {
            merge::take(&it.cluster, vec![next]);
            store::write(&it.cluster);
            // Wait for this, so that a drain finds nothing left.
            end::forget_logged(&it.jobs, job, record.restarts());
            let _ = std::fs::remove_file(log_path(job));
            it.node.note(EventRow {
                kind: EventKind::JobMoved.into(),
                job: Some(job),
                from: Some(it.node.name().into()),
                to: Some(name),
                freeze_us: Some(freeze_us).filter(|us| *us != 0),
                ..EventRow::default()
            });
            Settled::Moved
        }
        // If the new home is only cut off and has stored its record, that record wins later.
        Ok(None) | Err(CallError::Down) => {
            let why = Some(format!("its new home {name} failed"));
            end::handle(&it.jobs, (job, record.restarts()), Event::Vanished, why.clone());
            let again = record.runs_again();
            let last = SessionOutput::Exited { status: EXIT_NODE_LOST, note: why, again };
            it.jobs.sessions.release_terminal(&it.jobs, job, Some(last));
            if again {
                Settled::Fenced
            } else {
                Settled::Lost
            }
        }
        Err(error) => {
            log::warn!("job {job} has moved to {name}, which has not confirmed it: {error}");
            Settled::Undecided
        }
    }
}
