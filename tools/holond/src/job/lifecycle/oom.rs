//! Reports processes of a job that the kernel's OOM killer has killed.
//!
//! Without this, a user would only see exit status 137. Each node reads the `oom_kill` counter of
//! the job's cgroup and reports a change to the job's home. The home stores the counts in the job
//! record and logs the event, so a repeated report, for example after a daemon restart, is ignored.

use crate::cluster::record::life::{Event, CURRENT_RUN};
use crate::host::cgroup;
use crate::job::requests::{OomKilled, ReportOom};
use crate::job::Jobs;
use crate::rpc::QUERY_TIME;
use holon_api::rows::EventRow;
use holon_api::EventKind;
use std::sync::Arc;

/// Whether [`report_all`] has anything to do. This does not block.
pub(crate) fn has_news(jobs: &Jobs) -> bool {
    jobs.inits.jobs().into_iter().filter_map(|job| jobs.inits.get(job)).any(|init| {
        let reported = init.oom_kills.try_lock();
        reported.is_some_and(|count| cgroup::oom_kills(init.instance) > *count)
    })
}

/// Reports new kills of all jobs that have an init on this node.
pub(crate) fn report_all(jobs: &Arc<Jobs>) {
    for job in jobs.inits.jobs() {
        report(jobs, job);
    }
}

/// Reports new kills of one job on this node, and returns when the home has recorded them.
pub(crate) fn report(jobs: &Arc<Jobs>, job: u32) {
    let Some(init) = jobs.inits.get(job) else { return };
    let mut reported = init.oom_kills.lock();
    let count = cgroup::oom_kills(init.instance);
    if count > *reported {
        let request = OomKilled { job, count };
        // After an error the next tick tries again.
        if jobs.cluster.call(init.home, &request, QUERY_TIME).is_ok() {
            *reported = count;
        }
    }
}

/// On the home: records that `count` processes of a job have been killed so far on node `slot`.
pub(crate) fn record(jobs: &Arc<Jobs>, job: u32, slot: u32, count: u64) {
    if jobs.cluster.apply((job, CURRENT_RUN), Event::OomKilled { slot, count }).is_some() {
        jobs.node.note(EventRow {
            kind: EventKind::OutOfMemory.into(),
            job: Some(job),
            from: Some(jobs.node.config.name(slot)),
            reason: Some(describe(jobs, slot, count)),
            ..EventRow::default()
        });
    }
}

/// On the home, after the job's command died of SIGKILL: the note for its client, if the OOM killer
/// has struck the job on any node.
pub(crate) fn collect(jobs: &Arc<Jobs>, job: u32) -> Option<String> {
    jobs.cluster.call_each(&jobs.cluster.all_up(), &ReportOom { job }, QUERY_TIME);
    let (slot, count) = *jobs.cluster.job(job)?.oom_kills().last()?;
    Some(describe(jobs, slot, count))
}

fn describe(jobs: &Jobs, slot: u32, count: u64) -> String {
    let name = jobs.node.config.name(slot);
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
        let jobs = crate::daemon::tests::daemon().jobs.clone();
        jobs.cluster.state().jobs.merge(crate::cluster::record::tests::record(3, 0));
        assert_eq!(collect(&jobs, 3), None);
        for (slot, count) in [(1, 1), (1, 1), (2, 1), (1, 3)] {
            record(&jobs, 3, slot, count);
        }
        assert_eq!(jobs.node.events.after(0).0.len(), 3);
        assert_eq!(jobs.cluster.job(3).expect("known").row(&jobs.node.config, 0).oom_kills, 4);
        assert!(collect(&jobs, 3).expect("a note").contains("on node2 has killed 3 processes"));
    }
}
