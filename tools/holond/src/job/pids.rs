//! Finds PIDs from this node's range that a job still uses on other nodes.
//!
//! Migrated descendants and threads leave no surrogate, so a newly created init must ask the peers
//! to avoid allocating their PIDs again.
//!
//! Asking all of them would cost n² requests when a job spreads to n nodes, but a node's first
//! init for a run has nothing to avoid. A daemon remembers its own inits, but not those of earlier
//! daemons in its slot. The home therefore notes which daemons it knew when the run began. One that
//! is among them, and has not had the job, needs only that confirmation. In any doubt, such as
//! after a restart of either daemon, all peers are asked.

pub(super) mod history;

use super::requests::{ListPids, PrecedesRun};
use super::Jobs;
use crate::cluster::record::{JobRecord, JobState};
use crate::host::cgroup::{self, Instance};
use crate::host::proc_status;
use holon_api::id::{pid_range, SLOTS_MAX};
use procfs::process::Status;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

/// The timeout of each query. Two must fit into the 2 s that a placed exec waits for its target.
const ASK_TIME: Duration = Duration::from_millis(500);
/// Only one PID is reported for each block of this size, because the init gets them all in one
/// argument.
const BLOCK: u32 = 64;

/// Called on the home after [`ask`], before a run's command is started. It must not be called for a
/// run that is restored or arrives, because that brings PIDs of any slot with it.
pub(super) fn note_fresh_run(jobs: &Jobs, instance: Instance) {
    let (lives, present) = (jobs.cluster.state().lives.clone(), jobs.inits.jobs());
    let mut witnesses = jobs.pids.witnesses.lock();
    witnesses.retain(|run, _| present.contains(&run.job));
    witnesses.insert(instance, lives);
}

/// Whether the daemon with this life is known to have run in `slot` before the run had any PID.
pub(super) fn precedes(jobs: &Jobs, instance: Instance, slot: u32, life: u64) -> bool {
    jobs.pids.witnesses.lock().get(&instance).is_some_and(|lives| lives.get(&slot) == Some(&life))
}

/// The PIDs that a new init of a job has to avoid. Called before each init is created.
pub(crate) fn ask(jobs: &Arc<Jobs>, record: &JobRecord) -> Vec<u32> {
    let is_new = jobs.pids.hosted.lock().insert(record.job);
    jobs.pids.witnesses.lock().retain(|run, _| run.job != record.job);
    // A run ends with the init on its home, so a new init there has no earlier PIDs to avoid.
    if record.home == jobs.node.own() || record.state() == JobState::Starting {
        return Vec::new();
    }
    let (instance, slot) =
        (Instance { job: record.job, restarts: record.restarts() }, jobs.node.own());
    let request = PrecedesRun { instance, life: jobs.node.life };
    if is_new && matches!(jobs.cluster.call(record.home, &request, ASK_TIME), Ok(true)) {
        return Vec::new();
    }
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
    use crate::cluster::record::tests::record;
    use crate::daemon::tests::daemon_in;
    use crate::rpc::{CallError, Envelope, Request};
    use std::sync::atomic::{AtomicUsize, Ordering};

    const RUN: Instance = Instance { job: 7, restarts: 0 };

    /// A daemon in a cluster of 64 nodes, in which node 0 is the job's home.
    struct Guest {
        jobs: Arc<Jobs>,
        requests: Arc<AtomicUsize>,
    }

    impl Guest {
        /// `home` answers for node 0, and every other peer reports the first PID of `slot`.
        fn new(
            slot: u32,
            home: impl Fn(&[u8]) -> Result<Vec<u8>, CallError> + Send + Sync + 'static,
        ) -> Self {
            let jobs = daemon_in(SLOTS_MAX, slot).jobs.clone();
            let requests = Arc::new(AtomicUsize::new(0));
            let count = requests.clone();
            let answer = move |peer: u32, request: &[u8], _: &[u8]| {
                count.fetch_add(1, Ordering::Relaxed);
                match peer {
                    0 => home(request),
                    _ => Ok(serde_json::json!({ "Ok": [pid_range(slot).0] }).to_string().into()),
                }
            };
            assert!(jobs.cluster.fake_peers.set(Box::new(answer)).is_ok());
            jobs.cluster.state().up.extend((0..SLOTS_MAX).filter(|peer| *peer != slot));
            Self { jobs, requests }
        }

        /// A daemon that has greeted `home`.
        fn of(home: &Arc<Jobs>, slot: u32) -> Self {
            let cluster = home.cluster.clone();
            let guest = Self::new(slot, move |request| {
                Ok(cluster.handlers.handle(request, Envelope { from: slot, blob: Vec::new() }))
            });
            home.cluster.state().lives.insert(slot, guest.jobs.node.life);
            guest
        }

        /// Whether a new init learns of the PID that the other nodes use.
        fn finds_stray(&self) -> bool {
            ask(&self.jobs, &record(RUN.job, 0)) == [pid_range(self.jobs.node.own()).0]
        }
    }

    fn home() -> Arc<Jobs> {
        daemon_in(SLOTS_MAX, 0).jobs.clone()
    }

    #[test]
    fn a_job_spreads_to_64_nodes_with_one_request_from_each() {
        let home = home();
        let guests: Vec<Guest> = (1..SLOTS_MAX).map(|slot| Guest::of(&home, slot)).collect();
        note_fresh_run(&home, RUN);
        assert!(guests.iter().all(|guest| !guest.finds_stray()));
        let requests: usize = guests.iter().map(|it| it.requests.load(Ordering::Relaxed)).sum();
        assert_eq!(requests, 63);
    }

    #[test]
    fn a_node_that_may_have_had_the_job_asks_all_peers() {
        let home = home();
        let [first, second] = [1, 2].map(|slot| Guest::of(&home, slot));
        note_fresh_run(&home, RUN);
        assert!(!first.finds_stray());
        assert!(first.finds_stray(), "the job has returned");
        assert!(Guest::of(&home, 1).finds_stray(), "its daemon or the node has restarted");
        assert!(Guest::of(&home, 3).finds_stray(), "the home did not know it");
        assert!(ask(&home, &record(RUN.job, 0)).is_empty());
        assert!(second.finds_stray(), "the run was restored with its PIDs");
    }

    #[test]
    fn all_peers_are_asked_unless_the_home_confirms() {
        assert!(Guest::of(&home(), 1).finds_stray(), "the home's daemon has restarted");
        assert!(Guest::new(1, |_| Err(CallError::TimedOut)).finds_stray());
        let cluster = home().cluster.clone();
        let older = move |request: &[u8]| {
            let is_known = !request.starts_with(PrecedesRun::NAME.as_bytes());
            let request: &[u8] = if is_known { request } else { b"Unknown\n{}" };
            Ok(cluster.handlers.handle(request, Envelope { from: 1, blob: Vec::new() }))
        };
        assert!(Guest::new(1, older).finds_stray(), "the home has the previous release");
    }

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
