//! Tells a job's home of the processes that the job has lost to a failure of the cluster.
//!
//! The module reports a loss on the node that notices it, before any program can. That node saves
//! it in a file until the home has recorded it. An exit can still overtake the report, so the home
//! [`collect`]s all reports before it decides on a status, and no node says that it has no
//! processes of a job while it has something to [`report`].

pub(crate) mod orphans;
#[cfg(test)]
mod tests;
pub(in crate::job) mod watch;

use super::{end, lost_memory};
use crate::cluster::record::life::{Event, CURRENT_RUN};
use crate::host::cgroup::Instance;
use crate::host::tasks;
use crate::host::time::age;
use crate::job::init_handle::InitHandle;
use crate::job::requests::{CollectLosses, ReportLoss};
use crate::job::{inits, inventory, Jobs};
use crate::rpc::{CallError, ACTION_TIME, QUERY_TIME};
use holon_api::rows::{LossCause, LostProcess};
use holon_api::ProcessId;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The pause between attempts to reach a home.
const RETRY_TIME: Duration = Duration::from_millis(500);

/// Notes that a process of a job may have left this node.
pub(crate) fn note_departure(jobs: &Arc<Jobs>, job: u32) {
    if jobs.inits.get(job).is_some() {
        jobs.losses.spread.lock().insert(job);
        orphans::review(jobs, job);
    }
}

/// Assumes the worst of a job about which this daemon has missed events.
pub(crate) fn catch_up(jobs: &Arc<Jobs>, job: u32) {
    orphans::doubt(jobs, job);
    note_departure(jobs, job);
    report_later(jobs, job);
}

/// Forgets a job that no longer has an init on this node.
pub(super) fn forget(jobs: &Jobs, job: u32) {
    jobs.losses.spread.lock().remove(&job);
    orphans::forget(jobs, job);
}

/// Handles the loss of a process with the node in `slot`. It does not block.
pub(crate) fn note(jobs: &Arc<Jobs>, process: ProcessId, slot: Option<u32>, cause: LossCause) {
    let Some(init) = jobs.inits.get(process.job) else { return };
    // A home sees for itself what it loses with a node, and may repeat that work.
    if cause == LossCause::Node && slot == Some(init.home) && init.home != jobs.node.own() {
        return;
    }
    let node = slot.map(|slot| jobs.node.config.name(slot));
    let lost = LostProcess { process: Some(process), node, cause };
    if let Err(error) = save(jobs, &inits::losses_path(init.instance), &lost) {
        log::warn!("cannot save the loss of {process}: {error}");
        let jobs = jobs.clone();
        tasks::spawn(move || _ = send(&jobs, init.instance, vec![lost]));
        return;
    }
    report_later(jobs, process.job);
}

/// Notes that a forced drain is about to end the processes of another home's job on this node.
pub(crate) fn note_forced_drain(jobs: &Arc<Jobs>, job: u32) {
    for row in inventory::rows(jobs).unwrap_or_default().iter().filter(|it| it.job == job) {
        note(jobs, row.id, Some(jobs.node.own()), LossCause::Drain);
    }
    let known = jobs.node.device.as_ref().and_then(|device| device.processes().ok());
    for it in known.iter().flatten().filter(|it| it.job == job) {
        if it.role == holon_uapi::proc::ROLE_SURROGATE {
            note(jobs, end::process(job, it.pid), Some(jobs.node.own()), LossCause::Drain);
        }
    }
}

/// Adds a loss to a file, unless it is there. A process can access a lost page again and again.
fn save(jobs: &Jobs, path: &Path, lost: &LostProcess) -> std::io::Result<()> {
    let _files = jobs.losses.files.lock();
    if read(path).contains(lost) {
        return Ok(());
    }
    let line = serde_json::to_string(lost)? + "\n";
    File::options().create(true).append(true).open(path)?.write_all(line.as_bytes())
}

fn read(path: &Path) -> Vec<LostProcess> {
    let text = fs::read_to_string(path).unwrap_or_default();
    text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

/// Passes the losses in a file to `send`, and removes the file if that succeeds and nothing has
/// been added meanwhile. Returns whether all have been sent.
fn deliver(jobs: &Jobs, path: &Path, send: impl Fn(Vec<LostProcess>) -> bool) -> bool {
    let mut sent = 0;
    loop {
        let files = jobs.losses.files.lock();
        let all = read(path);
        if all.len() == sent || all.is_empty() {
            // This fails if there has been no loss.
            let _ = fs::remove_file(path);
            return true;
        }
        drop(files);
        sent = all.len();
        if !send(all) {
            return false;
        }
    }
}

fn report_saved(jobs: &Arc<Jobs>, job: u32) -> bool {
    jobs.inits.get(job).is_none_or(|init| {
        deliver(jobs, &inits::losses_path(init.instance), |all| send(jobs, init.instance, all))
    })
}

/// Reports in the background, until the home has replied or the job has left this node.
fn report_later(jobs: &Arc<Jobs>, job: u32) {
    if !jobs.losses.reporting.lock().insert(job) {
        return;
    }
    let handle = jobs.clone();
    let work = move || loop {
        let is_done = report_saved(&handle, job);
        let mut reporting = handle.losses.reporting.lock();
        let has_more = |init: Arc<InitHandle>| inits::losses_path(init.instance).exists();
        if !handle.inits.get(job).is_some_and(has_more) {
            reporting.remove(&job);
            return;
        }
        drop(reporting);
        if !is_done {
            std::thread::sleep(handle.node.time(RETRY_TIME));
        }
    };
    // Without a thread, the report waits for the home's request.
    if !tasks::spawn(work) {
        jobs.losses.reporting.lock().remove(&job);
    }
}

/// Returns whether the home has answered.
fn send(jobs: &Arc<Jobs>, instance: Instance, processes: Vec<LostProcess>) -> bool {
    let Instance { job, restarts: run } = instance;
    let Some(record) = jobs.cluster.job(job).filter(|it| !it.state().is_over()) else {
        return true;
    };
    is_answered(jobs.cluster.call(record.home, &ReportLoss { job, run, processes }, QUERY_TIME))
}

/// An older release refuses a request that it does not know, and would do so again.
fn is_answered(reply: Result<(), CallError>) -> bool {
    !matches!(reply, Err(CallError::Down | CallError::TimedOut | CallError::Busy(_)))
}

/// Reports every loss that a program on this node can have noticed by now, and the job's orphans.
/// Returns whether the home has them.
pub(crate) fn report(jobs: &Arc<Jobs>, job: u32) -> bool {
    let time = jobs.node.time(ACTION_TIME);
    let is_current = jobs.node.device.as_ref().is_none_or(|device| device.await_handled(time));
    report_saved(jobs, job) && orphans::report(jobs, job) && is_current
}

/// On the home: whether a report from the init of this run concerns the current one. A command that
/// is restarted at home keeps its namespaces.
fn is_current(jobs: &Jobs, job: u32, run: u32) -> bool {
    let first = jobs.inits.get(job).map(|init| init.instance.restarts);
    jobs.cluster.job(job).is_some_and(|it| run >= first.unwrap_or(it.restarts()))
}

/// On the home: handles [`ReportLoss`].
pub(crate) fn record(jobs: &Arc<Jobs>, ReportLoss { job, run, mut processes }: ReportLoss) {
    if processes.is_empty() {
        // Release 0.3.0 does not say what was lost. Only for cluster version 10.
        processes.push(LostProcess::default());
    }
    if is_current(jobs, job, run) {
        end::handle(jobs, (job, CURRENT_RUN), Event::ProcessesLost(processes), None);
    }
}

/// On the home: brings a job's record up to date with all losses that can have caused an exit.
/// Returns a note for the client if a node that may know of one has not replied. That node keeps
/// the job from ending, and reports its losses by then.
pub(super) fn collect(jobs: &Arc<Jobs>, job: u32) -> Option<String> {
    report(jobs, job);
    let record = jobs.cluster.job(job).filter(|_| jobs.losses.spread.lock().contains(&job))?;
    let (mut silent, has_failure) = {
        let (state, age) = (jobs.cluster.state(), age(&record.started));
        let has_failure = state.down_since.values().any(|since| since.elapsed() < age);
        (Vec::from_iter(state.up.iter().copied()), has_failure)
    };
    // Without a failure, a stopped daemon must not hold up the status of every job.
    let is_patient = has_failure && !record.keeps_status();
    let end = Instant::now() + jobs.node.time(ACTION_TIME);
    loop {
        let replies = jobs.cluster.call_each(&silent, &CollectLosses { job }, QUERY_TIME);
        let is_silent = |it: &_| matches!(it, Err(CallError::TimedOut | CallError::Busy(_)));
        silent = replies.into_iter().filter(|it| is_silent(&it.1)).map(|it| it.0).collect();
        if silent.is_empty() || !is_patient || Instant::now() >= end {
            break;
        }
        log::info!("job {job}: waiting for the slots {silent:?} to report its losses");
        std::thread::sleep(RETRY_TIME);
    }
    let name = |slot| jobs.node.config.name(slot);
    let up = Vec::from_iter(jobs.cluster.all_up().into_iter().map(name));
    orphans::lose(jobs, job, |node| !up.iter().any(|it| it == node));
    let slot = silent.first().filter(|_| is_patient)?;
    Some(format!(
        "holond on {} does not say whether it has lost a process; see `clusterctl job wait {job}`",
        name(*slot)
    ))
}

/// Fails if a checkpoint of a run would preserve damage, and replace one that predates it.
pub(crate) fn require_intact(jobs: &Jobs, run: Instance) -> anyhow::Result<()> {
    anyhow::ensure!(
        !lost_memory::has_victim(jobs, run),
        "one of its processes has lost memory with another node"
    );
    anyhow::ensure!(
        !jobs.cluster.job(run.job).is_some_and(|it| it.awaits_rollback()),
        "it has lost a process with another node"
    );
    Ok(())
}
