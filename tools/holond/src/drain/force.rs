//! `drain --force`: ends what has not left the node.

use super::homes::{outcome, LOOK_TIME};
use super::observer::Observer;
use crate::cluster::record::JobRecord;
use crate::job::lifecycle::{end, loss};
use crate::job::requests::SignalJob;
use crate::job::Jobs;
use crate::rpc::QUERY_TIME;
use crate::service;
use holon_api::rows::{JobFate, JobOutcome};
use holon_api::ApiError;
use holon_uapi::proc::{Kill, ROLE_SURROGATE};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long jobs may take to exit after `SIGTERM`, and again after `SIGKILL`.
const EXIT_TIME: Duration = Duration::from_secs(10);

/// What a forced drain does to a job that still has its home or a process on this node.
pub(super) fn fate(jobs: &Jobs, record: &JobRecord) -> JobFate {
    match record.home == jobs.node.own() {
        true if record.runs_again() => JobFate::Restarted,
        true => JobFate::Ended,
        false => JobFate::ProcessesKilled,
    }
}

/// Ends the jobs of this home, and the local processes of other jobs.
pub(super) fn end_all(
    jobs: &Arc<Jobs>,
    observer: &dyn Observer,
) -> Result<Vec<JobOutcome>, ApiError> {
    let victims = || {
        let is_here = |record: &JobRecord| {
            let has_processes = jobs.inits.get(record.job).is_some_and(|init| !init.is_empty());
            // A job whose home is moving may already be running elsewhere.
            !record.state().is_over()
                && record.moving_to.is_none()
                && (record.home == jobs.node.own() || has_processes)
        };
        let all: Vec<JobRecord> = jobs.cluster.state().jobs.all().cloned().collect();
        all.into_iter().filter(is_here).collect::<Vec<_>>()
    };
    let outcomes = victims().iter().map(|record| outcome(record, fate(jobs, record))).collect();
    let news = jobs.cluster.state().jobs.watch();
    for (signal, name) in [(libc::SIGTERM, "SIGTERM"), (libc::SIGKILL, "SIGKILL")] {
        for record in victims() {
            observer.progress(format!(
                "job {}: {}",
                record.job,
                stop(jobs, &record, signal, name)
            ))?;
        }
        let end = Instant::now() + jobs.node.time(EXIT_TIME);
        while !victims().is_empty() && Instant::now() < end {
            let _ = news.recv_timeout(LOOK_TIME);
            observer.pause(Duration::ZERO)?;
        }
    }
    Ok(outcomes)
}

/// Returns what it has done.
fn stop(jobs: &Arc<Jobs>, record: &JobRecord, signal: i32, name: &str) -> String {
    let job = record.job;
    match fate(jobs, record) {
        // A command that exited on a signal would count as finished, and would not be restarted.
        JobFate::Restarted => {
            let limit = jobs.node.time(EXIT_TIME);
            service::hand_back(jobs, job, "its home was drained with --force", limit);
            "stopped; it will be restarted on another node".into()
        }
        JobFate::Ended => {
            jobs.cluster.call_each(&jobs.cluster.all_up(), &SignalJob { job, signal }, QUERY_TIME);
            format!("sent {name}")
        }
        _ => {
            loss::note_forced_drain(jobs, job);
            signal_surrogates(jobs, job, signal);
            match end::signal(jobs, job, signal) {
                Ok(_) => format!("sent {name} to its processes on this node"),
                Err(error) => format!("cannot send {name}: {error:#}"),
            }
        }
    }
}

/// Signals the processes that will die with their surrogates on this node. A surrogate does not
/// forward the init's signal, which comes second so that this one cannot merge into it.
fn signal_surrogates(jobs: &Jobs, job: u32, signal: i32) {
    let Some(device) = &jobs.node.device else { return };
    let (signal, slot) = (signal.unsigned_abs(), jobs.node.own());
    let known = device.processes().unwrap_or_default();
    for it in known.iter().filter(|it| it.job == job && it.role == ROLE_SURROGATE) {
        let pid = it.pid.unsigned_abs();
        // It may have exited since.
        let _ = device.kill(Kill { job, pid, signal, slot, ..Kill::default() });
    }
}
