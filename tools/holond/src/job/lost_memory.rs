//! Determines whether a command crashed because a node failure destroyed some of its memory. Such a
//! command is restarted, unlike one that crashed by itself.
//!
//! The node that runs a process learns of the loss, but the job's home sees the exit. So each node
//! remembers its victims, and the home asks all nodes when a restartable command has crashed.

use super::requests::HasLostMemory;
use super::{end, restart, Jobs};
use crate::rpc::QUERY_TIME;
use holon_api::ProcessId;
use std::collections::BTreeSet;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How long the module's event about a loss may lag behind the victim's exit.
const EVENT_TIME: Duration = Duration::from_secs(1);

/// An access to a lost page raises `SIGBUS`. If the page is part of the stack or of a signal
/// handler, the process gets `SIGSEGV` instead, and a crash handler often ends with `abort`.
const CRASH_SIGNALS: [i32; 3] = [libc::SIGBUS, libc::SIGSEGV, libc::SIGABRT];

/// Processes that have yet to fetch pages after a move, each with the slot that has the pages.
type Fetching = Vec<(ProcessId, u32)>;

/// The processes on this node that have lost memory.
#[derive(Default)]
pub(crate) struct Victims {
    inner: Mutex<Inner>,
    added: Condvar,
}

#[derive(Default)]
struct Inner {
    victims: BTreeSet<ProcessId>,
    /// The two latest samples. The module's event for a lost source names no process, and a process
    /// that was waiting for a page has died by the time the event is read. The older sample covers
    /// a tick that falls between that death and the event.
    samples: [Fetching; 2],
}

impl Victims {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add(&self, process: ProcessId) {
        self.inner().victims.insert(process);
        self.added.notify_all();
    }

    /// Adds the processes that fetch from `source` according to `now` or to a sample.
    fn add_fetching(&self, source: u32, now: &Fetching) {
        let Inner { victims, samples } = &mut *self.inner();
        let all = samples.iter().flatten().chain(now);
        victims.extend(all.filter(|(_, slot)| *slot == source).map(|(process, _)| *process));
        self.added.notify_all();
    }

    /// Stores a sample, and forgets the victims of all jobs but `present`.
    fn refresh(&self, sample: Fetching, present: &[u32]) {
        let mut inner = self.inner();
        inner.samples.swap(0, 1);
        inner.samples[1] = sample;
        inner.victims.retain(|process| present.contains(&process.job));
    }

    /// Whether `process` is a victim, or becomes known as one within `time`.
    fn contains(&self, process: ProcessId, time: Duration) -> bool {
        let is_unknown = |inner: &mut Inner| !inner.victims.contains(&process);
        let waited = self.added.wait_timeout_while(self.inner(), time, is_unknown);
        waited.unwrap_or_else(PoisonError::into_inner).0.victims.contains(&process)
    }
}

fn fetching(jobs: &Jobs) -> Fetching {
    let records = jobs.node.device.as_ref().and_then(|device| device.processes().ok());
    let records = records.into_iter().flatten().filter(|it| it.remote_pages != 0);
    records.map(|it| (end::process(it.job, it.pid), it.remote_slot)).collect()
}

/// Samples the processes that depend on the source of their move. Called once a second.
pub(crate) fn tick(jobs: &Arc<Jobs>) {
    jobs.memory_victims.refresh(fetching(jobs), &jobs.inits.jobs());
}

/// Records that the pages which moved processes have left on `source` are lost.
pub(crate) fn source_lost(jobs: &Jobs, source: u32) {
    jobs.memory_victims.add_fetching(source, &fetching(jobs));
}

/// Answers [`HasLostMemory`]. A node that has never run the job does not wait for an event.
pub(super) fn is_victim(jobs: &Jobs, process: ProcessId) -> bool {
    jobs.inits.get(process.job).is_some()
        && jobs.memory_victims.contains(process, jobs.node.time(EVENT_TIME))
}

fn is_crash(status: i32) -> bool {
    libc::WIFSIGNALED(status) && CRASH_SIGNALS.contains(&libc::WTERMSIG(status))
}

/// On the home: whether a command that ended with wait status `status` is restartable, and crashed
/// after it had lost memory.
pub(super) fn needs_restart(jobs: &Jobs, process: ProcessId, status: i32) -> bool {
    if !is_crash(status) || !restart::is_wanted(jobs, process.job) {
        return false;
    }
    let (nodes, request) = (jobs.cluster.all_up(), HasLostMemory { process });
    let replies = jobs.cluster.call_each(&nodes, &request, EVENT_TIME + QUERY_TIME);
    replies.into_iter().any(|(_, reply)| matches!(reply, Ok(true)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: ProcessId = ProcessId { job: 3, pid: 7 };
    const SECOND: ProcessId = ProcessId { job: 4, pid: 7 };

    #[test]
    fn only_a_death_by_a_crash_signal_counts() {
        const CORE_DUMPED: i32 = 0x80;
        assert!(is_crash(libc::SIGBUS) && is_crash(libc::SIGSEGV | CORE_DUMPED));
        assert!(!is_crash(libc::SIGKILL) && !is_crash(libc::SIGTERM));
        assert!(!is_crash(0) && !is_crash((128 + libc::SIGBUS) << 8));
    }

    #[test]
    fn a_process_that_died_before_the_event_is_a_victim() {
        let victims = Victims::default();
        victims.refresh(vec![(FIRST, 1), (SECOND, 2)], &[3, 4]);
        victims.refresh(Vec::new(), &[3, 4]);
        victims.add_fetching(1, &Vec::new());
        assert!(victims.contains(FIRST, Duration::ZERO));
        assert!(!victims.contains(SECOND, Duration::ZERO));
    }

    #[test]
    fn a_process_that_has_fetched_all_its_pages_is_no_victim() {
        let victims = Victims::default();
        for sample in [vec![(FIRST, 1)], Vec::new(), Vec::new()] {
            victims.refresh(sample, &[3, 4]);
        }
        victims.add_fetching(1, &vec![(SECOND, 1)]);
        assert!(!victims.contains(FIRST, Duration::ZERO));
        assert!(victims.contains(SECOND, Duration::ZERO));
    }

    #[test]
    fn victims_are_forgotten_with_their_job() {
        let victims = Victims::default();
        victims.add(FIRST);
        victims.add(SECOND);
        victims.refresh(Vec::new(), &[4]);
        assert!(!victims.contains(FIRST, Duration::ZERO));
        assert!(victims.contains(SECOND, Duration::ZERO));
    }

    #[test]
    fn a_request_waits_for_a_late_event() {
        let victims = Victims::default();
        std::thread::scope(|scope| {
            let request = scope.spawn(|| victims.contains(FIRST, Duration::from_secs(600)));
            victims.add(FIRST);
            assert!(request.join().expect("no panic"));
        });
    }
}
