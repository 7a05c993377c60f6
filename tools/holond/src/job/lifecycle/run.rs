//! Questions about the current run of a job.

use crate::cluster::record::{JobRecord, JobState};
use crate::init::proto::{InitReply, InitRequest};
use crate::job::init_handle::InitHandle;
use crate::job::requests::HasProcesses;
use crate::job::Jobs;
use crate::rpc::{CallError, QUERY_TIME};
use anyhow::Result;
use holon_api::request::Restart;
use std::sync::atomic::Ordering;

/// Whether a job is restartable, has not ended, and has not been told to end.
pub(crate) fn is_wanted(jobs: &Jobs, job: u32) -> bool {
    let is_restartable = |it: JobRecord| it.restart == Restart::Exec && !it.state().is_over();
    jobs.cluster.job(job).is_some_and(is_restartable)
        && !jobs.inits.get(job).is_some_and(|init| init.stop_requested.load(Ordering::Acquire))
}

/// Whether the job is still in the restart that began with `record`. During the waits it can be
/// ended, or fenced and taken over, even by this node.
pub(super) fn is_same_run(jobs: &Jobs, record: &JobRecord) -> bool {
    let run = |it: &JobRecord| (it.home, it.restarts());
    let current = jobs.cluster.job(record.job);
    current.is_some_and(|it| it.state() == JobState::Starting && run(&it) == run(record))
}

/// Whether the restart that began with `record` is to continue.
pub(crate) fn is_pending(jobs: &Jobs, record: &JobRecord) -> bool {
    is_same_run(jobs, record) && is_wanted(jobs, record.job)
}

/// Whether another node has processes of a job, or does not reply. A dead node has none.
pub(crate) fn may_run_elsewhere(jobs: &Jobs, job: u32) -> bool {
    let peers: Vec<u32> = jobs.cluster.state().up.iter().copied().collect();
    let replies = jobs.cluster.call_each(&peers, &HasProcesses { job }, QUERY_TIME);
    replies.into_iter().any(|(_, reply)| !matches!(reply, Ok(false) | Err(CallError::Down)))
}

/// The commands that a job's init has started.
#[derive(Default)]
pub(crate) struct Commands {
    /// The PIDs of those that are running.
    pub(crate) running: Vec<i32>,
    /// The PIDs and wait statuses of the latest that have exited, oldest first.
    pub(super) exits: Vec<(i32, i32)>,
}

impl Commands {
    /// The wait status of the last command with this PID, if that has exited.
    pub(super) fn status_of(&self, pid: u32) -> Option<i32> {
        let exit = self.exits.iter().rfind(|it| it.0.unsigned_abs() == pid);
        exit.filter(|_| !self.runs(pid)).map(|it| it.1)
    }

    pub(super) fn runs(&self, pid: u32) -> bool {
        self.running.iter().any(|it| it.unsigned_abs() == pid)
    }
}

pub(crate) fn commands(jobs: &Jobs, init: &InitHandle) -> Result<Commands> {
    match init.call(&InitRequest::Commands, &[], jobs.node.time(QUERY_TIME))? {
        InitReply::Commands { pids, exits } => Ok(Commands { running: pids, exits }),
        _ => anyhow::bail!("unexpected reply from the job's init"),
    }
}
