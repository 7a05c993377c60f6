//! Lists the jobs and processes of the whole cluster.

use super::requests::ListProcesses;
use super::Jobs;
use crate::cluster::record::JobState;
use crate::host::ps;
use crate::rpc::QUERY_TIME;
use holon_api::rows::{JobRow, List, ProcessRow};
use holon_api::ProcessState;
use std::collections::HashMap;
use std::sync::Arc;

/// The size limit for all command lines in one list. A client accepts messages of up to 16 MiB.
const COMMANDS_LEN_MAX: usize = 4 << 20;

/// All processes of all jobs.
pub(crate) fn processes(jobs: &Arc<Jobs>) -> List<ProcessRow> {
    let mut list = List::new("ProcessList", Vec::new());
    let up = jobs.cluster.all_up();
    for (slot, reply) in jobs.cluster.call_each(&up, &ListProcesses, QUERY_TIME) {
        match reply {
            Ok(rows) => list.items.extend(rows),
            _ => list.missing.push(jobs.node.config.name(slot)),
        }
    }
    list.items = merge(list.items);
    ps::fit(list.items.iter_mut().map(|row| &mut row.command), COMMANDS_LEN_MAX);
    list
}

/// Keeps one row for each process. During a commit, both the source and the target may list it.
fn merge(mut rows: Vec<ProcessRow>) -> Vec<ProcessRow> {
    rows.sort_by_key(|row| (row.id, row.state == ProcessState::Moving));
    rows.dedup_by_key(|row| row.id);
    rows
}

/// The jobs of the cluster.
pub(crate) fn jobs(jobs: &Arc<Jobs>, all: bool) -> List<JobRow> {
    let processes = processes(jobs);
    let mut counts: HashMap<u32, u32> = HashMap::new();
    for row in &processes.items {
        *counts.entry(row.job).or_default() += 1;
    }
    let state = jobs.cluster.state();
    let mut list = List::new("JobList", Vec::new());
    list.missing = processes.missing;
    for record in
        state.jobs.all().filter(|r| all || !r.state.is_over() || r.state == JobState::Fenced)
    {
        let count = counts.get(&record.job).copied().unwrap_or(0);
        let mut row = record.row(jobs.node.config.name(record.home), count);
        let home_is_up = record.home == jobs.node.own() || state.up.contains(&record.home);
        if !home_is_up && !record.state.is_over() {
            row.state = "home-down".into();
        }
        list.items.push(row);
    }
    list
}

#[cfg(test)]
mod tests {
    use super::*;
    use holon_api::ProcessId;

    #[test]
    fn the_row_that_is_not_moving_is_the_bodys() {
        let row = |pid, node: &str, state| ProcessRow {
            parent: 0,
            origin: "node1".into(),
            has_surrogate: false,
            id: ProcessId { job: 3, pid },
            job: 3,
            pid,
            user: "root".into(),
            home: "node1".into(),
            node: node.into(),
            state,
            local_bytes: 0,
            remote_bytes: 0,
            command: "counter".into(),
            cpu_ms: None,
        };
        let rows = vec![
            row(17, "node1", ProcessState::Moving),
            row(17, "node2", ProcessState::Running),
            row(18, "node1", ProcessState::Moving),
        ];
        let shown: Vec<_> = merge(rows).into_iter().map(|r| (r.pid, r.node)).collect();
        assert_eq!(shown, [(17, "node2".to_owned()), (18, "node1".to_owned())]);
    }
}
