//! Lists the job processes on this node, counts what remains for a drain, and removes idle job
//! namespaces.

use super::Jobs;
use crate::cluster::nodes::load;
use crate::host::{cgroup, ps};
use holon_api::rows::{ProcessRow, Remaining, WaitsFor};
use holon_api::{ApiError, Code, ProcessId, ProcessState};
use holon_uapi::proc::{ProcInfo, ROLE_HOME};
use nix::errno::Errno;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// The size limit for all command lines in one reply, which is well below that of a message.
pub(crate) const COMMANDS_LEN_MAX: usize = 2 << 20;

/// The job processes that run on this node. A process from another node that the module has no
/// record of is being restored or has just left, and is omitted.
pub(crate) fn rows(jobs: &Jobs) -> Result<Vec<ProcessRow>, ApiError> {
    survey(jobs).map(|survey| survey.rows)
}

/// A node's part of the process list.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Survey {
    pub(crate) rows: Vec<ProcessRow>,
    /// The processes that have left this node or are arriving. Some node should have their rows.
    pub(crate) expected: Vec<ProcessId>,
}

/// Like [`rows`], with the processes that should be running somewhere.
pub(crate) fn survey(jobs: &Jobs) -> Result<Survey, ApiError> {
    let Seen { rows, known, .. } = look(jobs);
    let what = "cannot list processes";
    let known = known.map_err(|errno| ApiError::new(Code::Failure, what, errno))?;
    let is_ours = |id: ProcessId| {
        id.origin_slot() == jobs.node.own()
            || known.iter().any(|it| it.job == id.job && it.pid.unsigned_abs() == id.pid)
    };
    let mut rows: Vec<ProcessRow> = rows.into_values().filter(|row| is_ours(row.id)).collect();
    rows.sort_by_key(|row| row.id);
    rows.iter_mut().for_each(|row| add_wait(jobs, row));
    ps::fit(rows.iter_mut().map(|row| &mut row.command), COMMANDS_LEN_MAX);
    let expected = known
        .iter()
        .filter(|it| it.role != ROLE_HOME)
        .map(|it| ProcessId { job: it.job, pid: it.pid.unsigned_abs() })
        .filter(|id| rows.binary_search_by_key(id, |row| row.id).is_err())
        .collect();
    Ok(Survey { rows, expected })
}

/// Adds what a process of a displaced job waits for.
fn add_wait(jobs: &Jobs, row: &mut ProcessRow) {
    let disk_node = jobs.cluster.state().jobs.get(row.job).and_then(|record| record.disk_node());
    row.waits_for = disk_node.zip(jobs.node.device.as_ref()).and_then(|(slot, device)| {
        let (call, path) = device.waiting_call(row.id)?;
        Some(WaitsFor { node: jobs.node.config.name(slot), call, path })
    });
    if row.waits_for.is_some() && row.state == ProcessState::Sleeping {
        row.state = ProcessState::Waiting;
    }
}

/// All job processes that may run here, by host PID.
pub(crate) fn numbered_rows(jobs: &Jobs) -> HashMap<u32, ProcessRow> {
    look(jobs).rows
}

/// Like [`numbered_rows`] for one job, without reading the processes of the others.
pub(super) fn numbered_rows_of(jobs: &Jobs, job: u32) -> HashMap<u32, ProcessRow> {
    look_at(jobs, &runs_of(jobs, job)).rows
}

fn runs_of(jobs: &Jobs, job: u32) -> Vec<cgroup::Instance> {
    let known = jobs.inits.get(job).map(|init| vec![init.instance]);
    known.unwrap_or_else(|| cgroup::instances_of(job, u32::MAX))
}

/// The processes on this node that would move with `root`, including surrogates.
pub(crate) fn descendants(jobs: &Jobs, root: ProcessId) -> Vec<ProcessId> {
    let (found, _) = ps::find(&runs_of(jobs, root.job));
    ps::descendants(&found, root.pid).into_iter().map(|pid| ProcessId { pid, ..root }).collect()
}

/// The processes of one run of a job on this node.
pub(crate) fn rows_of(jobs: &Jobs, instance: cgroup::Instance) -> Vec<ProcessRow> {
    look_at(jobs, &[instance]).rows.into_values().collect()
}

/// A snapshot of this node's job processes.
struct Seen {
    /// The processes by host PID.
    rows: HashMap<u32, ProcessRow>,
    /// The number of processes whose status could not be read.
    unread: u32,
    /// The module's records of processes.
    known: nix::Result<Vec<ProcInfo>>,
}

fn look(jobs: &Jobs) -> Seen {
    // Search by cgroup, which also finds the jobs that this daemon has no record of.
    look_at(jobs, &cgroup::instances())
}

fn look_at(jobs: &Jobs, instances: &[cgroup::Instance]) -> Seen {
    let (found, unread) = ps::find(instances);
    let swapped =
        jobs.node.device.as_ref().and_then(|d| d.memory_of(None).ok()).unwrap_or_default();
    let known = match jobs.node.device.as_ref().map(|device| device.processes()) {
        // There is no module, or it does not support migration.
        None | Some(Err(Errno::ENOTTY)) => Ok(Vec::new()),
        Some(known) => known,
    };
    let home = |job| {
        let state = jobs.cluster.state();
        state.jobs.get(job).map(|r| ps::JobFacts {
            home: jobs.node.config.name(r.home),
            uid: r.account.uid,
            user: r.account.name.clone(),
        })
    };
    let told = known.as_deref().unwrap_or_default();
    let elsewhere = ps::Elsewhere { known: told, swapped: &swapped };
    let name = |slot| jobs.node.config.name(slot);
    let rows = ps::rows((&name, jobs.node.own()), found, &elsewhere, &jobs.commands, &home);
    Seen { rows, unread, known }
}

/// Counts what remains of the cluster's state on this node.
pub(crate) fn left(jobs: &Jobs) -> Result<Remaining, ApiError> {
    let seen = look(jobs);
    let running = u32::try_from(seen.rows.len()).unwrap_or(u32::MAX).saturating_add(seen.unread);
    let homed = load::count_jobs(jobs.cluster.state().jobs.all(), jobs.node.own());
    let clients = u32::try_from(jobs.sessions.count_remotes()).unwrap_or(u32::MAX);
    let left = Remaining { jobs: homed, running, clients, ..Remaining::default() };
    let what = "cannot determine what remains on the node";
    if jobs.node.is_blind() {
        return Err(ApiError::new(Code::NotReady, what, &jobs.node.module_problem));
    }
    let Some(device) = &jobs.node.device else {
        return Ok(left);
    };
    let counts = device.counts().map_err(|e| ApiError::new(Code::Failure, what, e))?;
    Ok(Remaining {
        bodies: counts.bodies,
        surrogates: counts.surrogates,
        spaces: counts.spaces,
        files: counts.files,
        sockets: served_sockets(jobs),
        attempts: counts.restoring.saturating_add(counts.leaving),
        held_pages: device.memory().map_err(|e| ApiError::new(Code::Failure, what, e))?.held,
        ..left
    })
}

/// Names sockets as `ss -e` and `/proc` do. The verdict of a drain does not depend on this list.
fn served_sockets(jobs: &Jobs) -> Vec<String> {
    let text = std::fs::read_to_string("/proc/sys/holon/files/sockets").unwrap_or_default();
    let name = |line: &str| {
        let (inode, slot) = line.split_once(' ')?;
        Some(format!("socket:[{inode}] is in use by {}", jobs.node.config.name(slot.parse().ok()?)))
    };
    text.lines().filter_map(name).collect()
}
