//! Reports processes of a job that the kernel's OOM killer has killed.
//!
//! Without this, a user would only see exit status 137. Each node reads the `oom_kill` counter of
//! the job's cgroup and reports a change to the job's home. The home stores the counts in the job
//! record and logs the event, so a repeated report, for example after a daemon restart, is ignored.

use super::requests::{OomKilled, ReportOom};
use crate::cluster::record::JobRecord;
use crate::host::cgroup;
use crate::node::Node;
use crate::rpc::QUERY_TIME;
use holon_api::rows::EventRow;
use holon_api::EventKind;
use std::sync::{Arc, PoisonError};

/// Reports new kills of all jobs that have an init on this node.
pub(crate) fn report_all(node: &Arc<Node>) {
    for job in node.inits.jobs() {
        report(node, job);
    }
}

/// Reports new kills of one job on this node, and returns when the home has recorded them.
pub(crate) fn report(node: &Arc<Node>, job: u32) {
    let Some(init) = node.inits.get(job) else { return };
    let mut reported = init.oom_kills.lock().unwrap_or_else(PoisonError::into_inner);
    let count = cgroup::oom_kills(init.instance);
    if count > *reported {
        let request = OomKilled { job, count };
        // After an error the next tick tries again.
        if node.call(init.home, &request, QUERY_TIME).is_ok() {
            *reported = count;
        }
    }
}

/// On the home: records that `count` processes of a job have been killed so far on node `slot`.
pub(crate) fn record(node: &Arc<Node>, job: u32, slot: u32, count: u64) {
    let is_new = |record: JobRecord| !record.oom_kills.contains(&(slot, count));
    if !node.job(job).is_some_and(is_new) {
        return;
    }
    let update = |record: &mut JobRecord| {
        record.oom_kills.retain(|(of, _)| *of != slot);
        record.oom_kills.push((slot, count));
    };
    if node.change_job(job, update).is_some() {
        node.note(EventRow {
            kind: EventKind::OutOfMemory.into(),
            job: Some(job),
            from: Some(node.config.name(slot)),
            reason: Some(describe(node, slot, count)),
            ..EventRow::default()
        });
    }
}

/// On the home, after the job's command died of SIGKILL: the note for its client, if the OOM killer
/// has struck the job on any node.
pub(crate) fn collect(node: &Arc<Node>, job: u32) -> Option<String> {
    node.call_each(&node.all_up(), &ReportOom { job }, QUERY_TIME);
    let (slot, count) = *node.job(job)?.oom_kills.last()?;
    Some(describe(node, slot, count))
}

fn describe(node: &Node, slot: u32, count: u64) -> String {
    let name = node.config.name(slot);
    let processes = if count == 1 { "process" } else { "processes" };
    format!(
        "out of memory: the OOM killer on {name} has killed {count} {processes} of the job; see \
         `clusterctl mem status`, and `journalctl -k` on {name}, which shows the node's own PIDs"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kill_is_one_event_however_often_it_is_reported() {
        let node = crate::node::tests::node();
        node.state().jobs.merge(crate::cluster::record::tests::record(3, 0));
        assert_eq!(collect(&node, 3), None);
        for (slot, count) in [(1, 1), (1, 1), (2, 1), (1, 3)] {
            record(&node, 3, slot, count);
        }
        assert_eq!(node.events.after(0).0.len(), 3);
        assert_eq!(node.job(3).expect("known").row(String::new(), 0).oom_kills, 4);
        assert!(collect(&node, 3).expect("a note").contains("on node2 has killed 3 processes"));
    }
}
