//! Finds PIDs from this node's range that a job still uses on other nodes.
//!
//! Migrated descendants and threads leave no surrogate, so a newly created init must ask the peers
//! to avoid allocating their PIDs again.

use super::requests::ListPids;
use super::Jobs;
use crate::cluster::record::{JobRecord, JobState};
use crate::host::cgroup::{self, Instance};
use crate::host::proc_status;
use holon_api::id::{pid_range, SLOTS_MAX};
use procfs::process::Status;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

/// The timeout of the query. It must fit into the 2 s that a placed exec waits for its target.
const ASK_TIME: Duration = Duration::from_millis(500);
/// Only one PID is reported for each block of this size, because the init gets them all in one
/// argument.
const BLOCK: u32 = 64;

/// Asks all peers at once. A node cannot know whether the job ran on it before its last boot.
pub(crate) fn ask(jobs: &Arc<Jobs>, record: &JobRecord) -> Vec<u32> {
    // A run ends with the init on its home, so a new init there has no earlier PIDs to avoid.
    if record.home == jobs.node.own() || record.state == JobState::Starting {
        return Vec::new();
    }
    let (instance, slot) =
        (Instance { job: record.job, restarts: record.restarts }, jobs.node.own());
    let peers: Vec<u32> = jobs.cluster.state().up.iter().copied().collect();
    let mut all = Vec::new();
    for (peer, answer) in jobs.cluster.call_each(&peers, &ListPids { instance, slot }, ASK_TIME) {
        match answer {
            Ok(numbers) => all.extend(numbers),
            _ => log::info!(
                "{} did not report the PIDs of job {instance}",
                jobs.node.config.name(peer)
            ),
        }
    }
    thinned(all, slot)
}

/// The IDs from a slot's range that the job's threads, groups and sessions use on this node.
pub(crate) fn here(jobs: &Jobs, instance: Instance, slot: u32) -> Vec<u32> {
    if slot >= SLOTS_MAX || jobs.inits.get(instance.job).is_none() {
        return Vec::new();
    }
    let threads = |pid| fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let all = cgroup::processes(instance).unwrap_or_default().into_iter().flat_map(threads);
    let statuses = all.filter_map(|thread| fs::read(thread.path().join("status")).ok());
    let statuses = statuses.filter_map(|bytes| proc_status::parse(&bytes).ok());
    thinned(statuses.flat_map(|status| numbers(&status)).collect(), slot)
}

/// The thread's own ID, its process group and its session, as the job sees them.
fn numbers(status: &Status) -> Vec<u32> {
    let lists = [&status.nspid, &status.nspgid, &status.nssid];
    lists.into_iter().filter_map(|ids| proc_status::in_job(ids.as_deref())).collect()
}

fn thinned(mut numbers: Vec<u32>, slot: u32) -> Vec<u32> {
    let (first, last) = pid_range(slot);
    numbers.retain(|number| (first..=last).contains(number));
    numbers.sort_unstable();
    numbers.dedup_by_key(|number| *number / BLOCK);
    numbers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_holds_three_numbers() {
        let status =
            b"Name:\t\xd0\nNStgid:\t8\t70\nNSpid:\t9\t71\t1\nNSpgid:\t7\t60\nNSsid:\t5\t0\n";
        let status = proc_status::parse(&proc_status::tests::sample(status)).expect("parsed");
        assert_eq!(numbers(&status), [71, 60, 0]);
    }

    #[test]
    fn whatever_peers_say_fits_into_an_argument() {
        let told = thinned((0..300_000).rev().collect(), 1);
        assert_eq!((told.len(), told[0]), (1024, pid_range(1).0));
    }
}
