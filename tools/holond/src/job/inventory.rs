//! Operations on this node: reports its load and processes, applies cordons, and removes idle job
//! namespaces.

use super::end;
use crate::cluster::load;
use crate::host::{cgroup, ps};
use crate::node::Node;
use holon_api::rows::{Left, ProcessRow};
use holon_api::{ApiError, Code, ProcessId};
use holon_uapi::proc::ProcInfo;
use nix::errno::Errno;
use std::collections::HashMap;
use std::sync::Arc;

/// What the commands in one answer may take up: a part of what a message can have.
pub(crate) const COMMANDS_LEN_MAX: usize = 2 << 20;

/// Processes that run here. One of another node's that the module does not know is being made, or
/// has just left; an error if it does not tell which it knows.
pub(crate) fn rows(node: &Node) -> Result<Vec<ProcessRow>, ApiError> {
    let Seen { rows, known, .. } = look(node);
    let what = "cannot list processes";
    let known = known.map_err(|errno| ApiError::new(Code::Failure, what, errno))?;
    let is_ours = |id: ProcessId| {
        id.origin_slot() == node.own()
            || known.iter().any(|it| it.job == id.job && it.pid.unsigned_abs() == id.pid)
    };
    let mut rows: Vec<ProcessRow> = rows.into_values().filter(|row| is_ours(row.id)).collect();
    rows.sort_by_key(|row| row.id);
    ps::fit(rows.iter_mut().map(|row| &mut row.command), COMMANDS_LEN_MAX);
    Ok(rows)
}

/// All that may run here, by their numbers here.
pub(crate) fn numbered_rows(node: &Node) -> HashMap<u32, ProcessRow> {
    look(node).rows
}

/// What a look at this node's processes gave.
struct Seen {
    /// By their numbers here.
    rows: HashMap<u32, ProcessRow>,
    /// Processes that are there, and of which no more is known.
    unread: u32,
    /// What the module knows.
    known: nix::Result<Vec<ProcInfo>>,
}

fn look(node: &Node) -> Seen {
    // By their cgroups: those of a job that this daemon has no record of run as well.
    let (found, unread) = ps::find(&cgroup::instances());
    let swapped = node.device.as_ref().and_then(|d| d.memory_of(None).ok()).unwrap_or_default();
    let known = match node.device.as_ref().map(|device| device.processes()) {
        // A module that moves none.
        None | Some(Err(Errno::ENOTTY)) => Ok(Vec::new()),
        Some(known) => known,
    };
    let home = |job| {
        let state = node.state();
        state.jobs.get(job).map(|r| ps::JobFacts {
            home: node.config.name(r.home),
            uid: r.account.uid,
            user: r.account.name.clone(),
        })
    };
    let told = known.as_deref().unwrap_or_default();
    let elsewhere = ps::Elsewhere { known: told, swapped: &swapped };
    let name = |slot| node.config.name(slot);
    let rows = ps::rows((&name, node.own()), found, &elsewhere, &node.commands, &home);
    Seen { rows, unread, known }
}

/// What of Holon's is here; counted by the module, jobs and running processes by us.
pub(crate) fn left(node: &Node) -> Result<Left, ApiError> {
    let seen = look(node);
    let running = u32::try_from(seen.rows.len()).unwrap_or(u32::MAX).saturating_add(seen.unread);
    let jobs = load::count_jobs(node.state().jobs.all(), node.own());
    let clients = u32::try_from(node.sessions.count_remotes()).unwrap_or(u32::MAX);
    let left = Left { jobs, running, clients, ..Left::default() };
    let what = "cannot determine what remains on the node";
    if node.is_blind() {
        return Err(ApiError::new(Code::NotReady, what, &node.module_problem));
    }
    let Some(device) = &node.device else {
        return Ok(left);
    };
    let counts = device.counts().map_err(|e| ApiError::new(Code::Failure, what, e))?;
    Ok(Left {
        bodies: counts.bodies,
        surrogates: counts.surrogates,
        spaces: counts.spaces,
        files: counts.files,
        attempts: counts.restoring.saturating_add(counts.leaving),
        held_pages: device.memory().map_err(|e| ApiError::new(Code::Failure, what, e))?.held,
        ..left
    })
}

/// Ends the inits of other homes' jobs that have no process here.
pub(crate) fn tidy(node: &Arc<Node>) {
    for job in node.inits.jobs() {
        let is_home = node.job(job).is_some_and(|r| r.home == node.own());
        if let Some(init) = node.inits.get(job).filter(|init| !is_home && init.is_empty()) {
            end::forget_logged(node, job, init.instance.restarts);
        }
    }
}
