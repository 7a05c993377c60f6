//! `clusterctl blast`: finds the processes and jobs that the failure of a node would affect.

use super::requests::ListAffected;
use crate::host::ps;
use crate::job::{inventory, list, Jobs};
use crate::rpc::QUERY_TIME;
use holon_api::rows::{Hurt, Impact, ProcessRow};
use holon_api::{ApiError, Code, ProcessId, API_VERSION};
use holon_uapi::proc::ProcInfo;
use std::collections::HashMap;
use std::fs;
use std::sync::Arc;

const PAGE_BYTES: u64 = 4096;

/// The ID and command of a local process, for messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Named {
    /// Its cluster-wide ID, if it belongs to a job.
    pub(crate) process: Option<ProcessId>,
    /// Its command.
    pub(crate) command: String,
}

impl Named {
    /// The process as it is named in a message.
    pub(crate) fn text(&self, pid: u32) -> String {
        match self.process {
            Some(process) => format!("{process} {}", self.command),
            None => format!("pid {pid} {}", self.command),
        }
    }
}

fn of_row(row: Option<&ProcessRow>, pid: u32) -> Named {
    match row {
        Some(row) => Named { process: Some(row.id), command: row.command.clone() },
        None => {
            let name = fs::read(format!("/proc/{pid}/comm")).unwrap_or_default();
            Named { process: None, command: format!("[{}]", String::from_utf8_lossy(&name).trim()) }
        }
    }
}

/// The names and byte counts of the local processes that have pages only on `slot`, or on any other
/// node if that is `None`.
pub(crate) fn names(jobs: &Jobs, slot: Option<u32>) -> HashMap<u32, (Named, u64)> {
    let Some(device) = &jobs.node.device else { return HashMap::new() };
    let pages = match device.memory_of(slot) {
        Ok(pages) if pages.is_empty() => return HashMap::new(),
        Ok(pages) => pages,
        Err(errno) => {
            log::warn!("cannot list the processes with remote pages: {errno}");
            return HashMap::new();
        }
    };
    let rows = inventory::numbered_rows(jobs);
    let named = |(pid, pages): (u32, u64)| {
        (pid, (of_row(rows.get(&pid), pid), pages.saturating_mul(PAGE_BYTES)))
    };
    pages.into_iter().map(named).collect()
}

/// The local processes with memory that exists only on `slot`, because it was swapped out there or
/// has not been fetched since a move.
pub(crate) fn own(jobs: &Jobs, slot: u32) -> Vec<Hurt> {
    let hurt = |(pid, (named, bytes)): (u32, (Named, u64))| Hurt {
        process: named.process,
        node: jobs.node.name().into(),
        node_pid: named.process.is_none().then_some(pid),
        command: named.command,
        why: "memory".into(),
        bytes,
    };
    let mut found = names(jobs, Some(slot));
    let mut others = Vec::new();
    let left = left_behind(&records(jobs), slot);
    if !left.is_empty() {
        let rows = inventory::numbered_rows(jobs);
        for (process, pages) in left {
            let bytes = pages.saturating_mul(PAGE_BYTES);
            match rows.iter().find(|(_, row)| row.id == process) {
                Some((pid, row)) => {
                    let (_, sum) =
                        found.entry(*pid).or_insert_with(|| (of_row(Some(row), *pid), 0));
                    *sum = sum.saturating_add(bytes);
                }
                // The process has exited, or is not listed at this moment.
                None => {
                    others.push((0, (Named { process: Some(process), ..Named::default() }, bytes)))
                }
            }
        }
    }
    let mut all: Vec<Hurt> = found.into_iter().chain(others).map(hurt).collect();
    ps::fit(all.iter_mut().map(|hurt| &mut hurt.command), inventory::COMMANDS_LEN_MAX);
    all
}

fn records(jobs: &Jobs) -> Vec<ProcInfo> {
    let Some(device) = &jobs.node.device else { return Vec::new() };
    device.processes().unwrap_or_else(|errno| {
        log::warn!("cannot list the processes with unfetched memory: {errno}");
        Vec::new()
    })
}

/// The local processes that have yet to fetch pages from `slot`, with the numbers of pages.
fn left_behind(records: &[ProcInfo], slot: u32) -> Vec<(ProcessId, u64)> {
    let is_hurt = |it: &&ProcInfo| it.remote_slot == slot && it.remote_pages != 0;
    let id = |it: &ProcInfo| ProcessId { job: it.job, pid: it.pid.unsigned_abs() };
    records.iter().filter(is_hurt).map(|it| (id(it), it.remote_pages)).collect()
}

/// Collects from all nodes what the failure of the node `name` would affect.
pub(crate) fn all(jobs: &Arc<Jobs>, name: &str) -> Result<Impact, ApiError> {
    let found = jobs.node.config.by_name(name).map(|config| config.slot);
    let slot = found.ok_or_else(|| {
        let what = "cannot show the effect of a node failure";
        ApiError::new(Code::NotFound, what, format!("no node is named \"{name}\""))
            .fix("see `clusterctl node list`")
    })?;
    let listed = list::processes(jobs);
    let mut processes = by_place(&listed.items, name);
    let mut missing = listed.missing;
    let up = jobs.cluster.all_up();
    for (peer, reply) in jobs.cluster.call_each(&up, &ListAffected { slot }, QUERY_TIME) {
        match reply {
            Ok(hurt) => processes.extend(hurt),
            _ => missing.push(jobs.node.config.name(peer)),
        }
    }
    processes.sort();
    missing.sort();
    missing.dedup();
    let homes =
        list::jobs(jobs, false, false).items.into_iter().filter(|job| job.home == name).collect();
    let (api_version, kind) = (API_VERSION.into(), "Blast".into());
    Ok(Impact { api_version, kind, node: name.into(), processes, homes, missing })
}

/// The processes that run on the node `name`, or have it as their origin.
fn by_place(rows: &[ProcessRow], name: &str) -> Vec<Hurt> {
    let why = |row: &ProcessRow| {
        if row.node == name {
            Some("body")
        } else {
            (row.origin == name).then_some("surrogate")
        }
    };
    let hurt = |row: &ProcessRow| {
        Some(Hurt {
            process: Some(row.id),
            node: row.node.clone(),
            node_pid: None,
            command: row.command.clone(),
            why: why(row)?.into(),
            bytes: 0,
        })
    };
    rows.iter().filter_map(hurt).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_left_memory_behind() {
        let record = |pid, remote_slot, remote_pages| ProcInfo {
            job: 3,
            pid,
            remote_slot,
            remote_pages,
            ..ProcInfo::default()
        };
        let records = [record(7, 1, 300), record(8, 2, 5), record(9, 1, 0)];
        assert_eq!(left_behind(&records, 1), [(ProcessId { job: 3, pid: 7 }, 300)]);
    }

    #[test]
    fn who_runs_there_and_who_comes_from_there() {
        let row = |pid, node: &str| ProcessRow {
            id: ProcessId { job: 3, pid },
            origin: format!("node{}", pid / 65_536 + 1),
            node: node.into(),
            ..ProcessRow::default()
        };
        let rows = [row(17, "node1"), row(65_537, "node1"), row(18, "node2"), row(65_538, "node2")];
        let hurt = by_place(&rows, "node2");
        let told: Vec<_> = hurt.iter().map(|h| (h.process.expect("one").pid, &h.why[..])).collect();
        assert_eq!(told, [(65_537, "surrogate"), (18, "body"), (65_538, "body")]);
    }
}
