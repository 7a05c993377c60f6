//! Recognizes a client whose PID is that of a task that only represents it.
//!
//! A job's init connects on behalf of processes on other nodes, and a process that moves after it
//! has connected leaves its PID to a surrogate. Neither has the restrictions of the real client.

use crate::host::caller::Caller;
use crate::job::Jobs;
use crate::rpc::QUERY_TIME;
use holon_api::{ApiError, Code};
use holon_uapi::proc::{ProcInfo, ROLE_RESTORING, ROLE_SURROGATE};
use std::time::{Duration, Instant};

const PAUSE: Duration = Duration::from_millis(50);

/// Like [`refuse_now`], after a short wait. A process that has just returned home resumes a moment
/// before the module stops listing it as being restored.
pub(crate) fn refuse(jobs: &Jobs, caller: Caller, what: &str) -> Result<(), ApiError> {
    let end = Instant::now() + jobs.node.time(QUERY_TIME);
    loop {
        match refuse_now(jobs, caller, what) {
            Err(_) if Instant::now() < end => std::thread::sleep(PAUSE),
            result => return result,
        }
    }
}

/// Fails if `/proc` describes a stand-in, and not the caller itself.
pub(super) fn refuse_now(jobs: &Jobs, caller: Caller, what: &str) -> Result<(), ApiError> {
    // Callers outside of jobs must be served even if the module has failed.
    let device = jobs.node.device.as_ref().filter(|_| caller.may_be_in_job());
    let moved = device.map(|device| device.processes()).transpose();
    let moved = moved.map_err(|error| {
        ApiError::new(Code::Failure, what, format!("cannot identify the caller: {error}"))
    })?;
    if caller.is_kernel_thread()
        || is_stand_in(caller.pid, &jobs.inits.pids(), &moved.unwrap_or_default())
    {
        let why = "the caller runs on another node, so its restrictions cannot be checked";
        return Err(ApiError::new(Code::Permission, what, why)
            .fix("move it back with `clusterctl migrate JOB --to home`, and try again"));
    }
    Ok(())
}

fn is_stand_in(pid: i32, inits: &[i32], moved: &[ProcInfo]) -> bool {
    let is_absent = |it: &ProcInfo| matches!(it.role, ROLE_SURROGATE | ROLE_RESTORING);
    inits.contains(&pid) || moved.iter().any(|it| it.host_pid == pid && is_absent(it))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holon_uapi::proc::ROLE_BODY;

    #[test]
    fn inits_surrogates_and_restore_helpers_are_not_callers() {
        let moved = [(11, ROLE_SURROGATE), (12, ROLE_RESTORING), (13, ROLE_BODY)]
            .map(|(host_pid, role)| ProcInfo { host_pid, role, ..ProcInfo::default() });
        let refused: Vec<i32> = (9..15).filter(|pid| is_stand_in(*pid, &[10], &moved)).collect();
        assert_eq!(refused, [10, 11, 12]);
    }
}
