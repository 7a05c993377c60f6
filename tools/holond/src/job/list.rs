//! Lists the jobs and processes of the whole cluster.

use super::inventory::Survey;
use super::requests::SurveyProcesses;
use super::Jobs;
use crate::cluster::nodes::vitals;
use crate::cluster::record::checkpoints::unprotected;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::service::waits_for;
use crate::cluster::state::State;
use crate::host::ps;
use crate::rpc::QUERY_TIME;
use holon_api::rows::{JobRow, List, ProcessRow};
use holon_api::{ProcessId, ProcessState};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// The size limit for all command lines in one list. A client accepts messages of up to 16 MiB.
const COMMANDS_LEN_MAX: usize = 4 << 20;
/// How often the nodes are asked at most for one list.
const SURVEYS_MAX: usize = 4;

/// All processes of all jobs.
pub(crate) fn processes(jobs: &Arc<Jobs>) -> List<ProcessRow> {
    let mut list = List::new("ProcessList", Vec::new());
    list.items = merge(gather(|| {
        let mut up = jobs.cluster.all_up();
        up.retain(|slot| !list.missing.contains(&jobs.node.config.name(*slot)));
        let mut all = Survey::default();
        for (slot, reply) in jobs.cluster.call_each(&up, &SurveyProcesses, QUERY_TIME) {
            match reply {
                Ok(survey) => {
                    all.rows.extend(survey.rows);
                    all.expected.extend(survey.expected);
                }
                _ => list.missing.push(jobs.node.config.name(slot)),
            }
        }
        all
    }));
    ps::fit(list.items.iter_mut().map(|row| &mut row.command), COMMANDS_LEN_MAX);
    list
}

/// Collects the rows of all nodes. They do not reply at the same instant, so the target of a move
/// may reply before the commit and the source after it, and neither lists the process. In that case
/// they are asked again, until the process has been found or has exited.
fn gather(mut survey: impl FnMut() -> Survey) -> Vec<ProcessRow> {
    let Survey { mut rows, expected } = survey();
    let mut sought: HashSet<ProcessId> = expected.into_iter().collect();
    for _ in 1..SURVEYS_MAX {
        for row in &rows {
            sought.remove(&row.id);
        }
        if sought.is_empty() {
            break;
        }
        let again = survey();
        rows.extend(trees(again.rows, &sought));
        sought.retain(|id| again.expected.contains(id));
    }
    rows
}

/// The rows of `roots` and of their descendants. These leave no surrogate, so no node expects them
/// until the target has forked them.
fn trees(mut rows: Vec<ProcessRow>, roots: &HashSet<ProcessId>) -> Vec<ProcessRow> {
    let link = |row: &ProcessRow| (row.id, ProcessId { pid: row.parent, ..row.id });
    let parents: HashMap<ProcessId, ProcessId> = rows.iter().map(link).collect();
    rows.retain(|row| {
        let line = std::iter::successors(Some(row.id), |id| parents.get(id).copied());
        // The rows were not read at one instant, so they may form a cycle.
        line.take(parents.len() + 1).any(|id| roots.contains(&id))
    });
    rows
}

/// Keeps one row for each process. During a commit, both the source and the target may list it.
fn merge(mut rows: Vec<ProcessRow>) -> Vec<ProcessRow> {
    rows.sort_by_key(|row| (row.id, row.state == ProcessState::Moving));
    rows.dedup_by_key(|row| row.id);
    rows
}

/// The jobs of the cluster. With `brief`, no node is asked, and all have 0 processes.
pub(crate) fn jobs(jobs: &Arc<Jobs>, all: bool, brief: bool) -> List<JobRow> {
    let processes = if brief { List::new("ProcessList", Vec::new()) } else { processes(jobs) };
    let mut counts: HashMap<u32, u32> = HashMap::new();
    for row in &processes.items {
        *counts.entry(row.job).or_default() += 1;
    }
    let state = jobs.cluster.state();
    let mut list = List::new("JobList", Vec::new());
    list.missing = processes.missing;
    for record in
        state.jobs.all().filter(|r| all || !r.state().is_over() || r.state() == JobState::Fenced)
    {
        let count = counts.get(&record.job).copied().unwrap_or(0);
        let mut row = record.row(&jobs.node.config, count);
        let home_is_up = record.home == jobs.node.own() || state.up.contains(&record.home);
        if !home_is_up && !record.state().is_over() {
            row.state = "home-down".into();
        }
        if let Some(service) = &mut row.service {
            vitals::correct(&state, record.home, service);
            service.waits_for = waits_for(&state, record).map(|it| it.to_string());
        }
        row.unprotected = unprotected(&state, &jobs.node.config, record).map(|it| it.to_string());
        row.waits_for_cpu = cpu_wait(&state, jobs.node.own(), record);
        list.items.push(row);
    }
    list
}

/// Why processes of a job wait for another CPU. A node that is down has lost those that did.
pub(crate) fn cpu_wait(state: &State, own: u32, record: &JobRecord) -> Option<String> {
    let is_live =
        |slot: u32| !record.state().is_over() && (slot == own || state.up.contains(&slot));
    let waits = record.cpu.waiting.iter().filter(|(slot, _)| is_live(*slot));
    waits.map(|(_, why)| why.clone()).reduce(|all, why| all + "; " + &why)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The PIDs that `gather` finds in these surveys, all of which it must take. Each has the PIDs
    /// of its rows, and those that are expected.
    fn gathered(surveys: &[(&[u32], &[u32])]) -> Vec<u32> {
        let id = |pid: &u32| ProcessId { job: 3, pid: *pid };
        let row = |pid| ProcessRow { id: id(pid), ..ProcessRow::default() };
        let mut surveys = surveys.iter();
        let rows = gather(|| {
            let (rows, expected) = surveys.next().expect("no further survey is needed");
            Survey {
                rows: rows.iter().map(row).collect(),
                expected: expected.iter().map(id).collect(),
            }
        });
        assert_eq!(surveys.len(), 0);
        rows.iter().map(|row| row.id.pid).collect()
    }

    #[test]
    fn a_process_between_two_nodes_is_listed() {
        assert_eq!(gathered(&[(&[2], &[17]), (&[2], &[17]), (&[2, 17, 18], &[17])]), [2, 17]);
        assert_eq!(gathered(&[(&[2, 17], &[17])]), [2, 17], "its body has a row");
        assert_eq!(gathered(&[(&[2], &[17]), (&[2], &[])]), [2], "it has exited");
        assert_eq!(gathered(&[(&[2][..], &[17][..]); SURVEYS_MAX]), [2], "its node is silent");
    }

    #[test]
    fn descendants_between_two_nodes_are_listed_with_their_root() {
        let id = |pid| ProcessId { job: 3, pid };
        let row = |(pid, parent)| ProcessRow { id: id(pid), parent, ..ProcessRow::default() };
        let arrived = [(19, 18), (18, 17), (17, 0), (20, 21), (21, 20)].map(row).to_vec();
        let mut surveys = [Vec::new(), arrived].into_iter();
        let rows = gather(|| Survey {
            rows: surveys.next().expect("no further survey is needed"),
            expected: vec![id(17)],
        });
        assert_eq!(rows.iter().map(|row| row.id.pid).collect::<Vec<_>>(), [19, 18, 17]);
    }

    #[test]
    fn the_row_that_is_not_moving_is_the_bodys() {
        let row = |pid, node: &str, state| ProcessRow {
            id: ProcessId { job: 3, pid },
            pid,
            node: node.into(),
            state,
            ..ProcessRow::default()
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
