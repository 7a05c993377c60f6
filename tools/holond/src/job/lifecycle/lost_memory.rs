//! Determines whether a command crashed because a node failure destroyed some of its memory. Such a
//! command is restarted, unlike one that crashed by itself.
//!
//! The node that runs a process learns of the loss, but the job's home sees the exit. So each node
//! remembers its victims, and the home asks all nodes when a restartable command has crashed.
//! Unlike [`super::loss`], that also works with release 0.3.0.

pub(in crate::job) mod victims;

use super::run;
use crate::host::cgroup::Instance;
use crate::job::requests::HasLostMemory;
use crate::job::Jobs;
use crate::rpc::QUERY_TIME;
use holon_api::ProcessId;
use std::time::Duration;

/// How long the module's event about a loss may lag behind the victim's exit.
const EVENT_TIME: Duration = Duration::from_secs(1);

/// An access to a lost page raises `SIGBUS`. If the page is part of the stack or of a signal
/// handler, the process gets `SIGSEGV` instead, and a crash handler often ends with `abort`.
const CRASH_SIGNALS: [i32; 3] = [libc::SIGBUS, libc::SIGSEGV, libc::SIGABRT];

fn current_run(jobs: &Jobs, job: u32) -> Option<Instance> {
    jobs.inits.get(job).map(|init| init.instance)
}

/// Records the module's report that a process has accessed a lost page.
pub(crate) fn record(jobs: &Jobs, process: ProcessId) {
    if let Some(run) = current_run(jobs, process.job) {
        jobs.memory_victims.add(run, process.pid, |run| current_run(jobs, run.job) == Some(run));
    }
}

/// Whether any process of a run has accessed a lost page on this node.
pub(crate) fn has_victim(jobs: &Jobs, run: Instance) -> bool {
    jobs.memory_victims.by_run().contains_key(&run)
}

/// Answers [`HasLostMemory`]. A node that has never run the job does not wait for an event.
pub(crate) fn is_victim(jobs: &Jobs, process: ProcessId) -> bool {
    let time = jobs.node.time(EVENT_TIME);
    current_run(jobs, process.job)
        .is_some_and(|run| jobs.memory_victims.contains(run, process.pid, time))
}

fn is_crash(status: i32) -> bool {
    libc::WIFSIGNALED(status) && CRASH_SIGNALS.contains(&libc::WTERMSIG(status))
}

/// On the home: whether a command that ended with wait status `status` is restartable, and crashed
/// after an access to a lost page.
pub(crate) fn needs_restart(jobs: &Jobs, process: ProcessId, status: i32) -> bool {
    is_crash(status) && run::is_wanted(jobs, process.job) && is_victim_anywhere(jobs, process)
}

/// Asks all nodes. On the job's home, it takes [`EVENT_TIME`] to return `false`.
fn is_victim_anywhere(jobs: &Jobs, process: ProcessId) -> bool {
    let (nodes, request) = (jobs.cluster.all_up(), HasLostMemory { process });
    let replies = jobs.cluster.call_each(&nodes, &request, EVENT_TIME + QUERY_TIME);
    replies.into_iter().any(|(_, reply)| matches!(reply, Ok(true)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_death_by_a_crash_signal_counts() {
        const CORE_DUMPED: i32 = 0x80;
        assert!(is_crash(libc::SIGBUS) && is_crash(libc::SIGSEGV | CORE_DUMPED));
        assert!(!is_crash(libc::SIGKILL) && !is_crash(libc::SIGTERM));
        assert!(!is_crash(0) && !is_crash((128 + libc::SIGBUS) << 8));
    }
}
