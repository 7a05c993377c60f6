//! The processes on this node that have accessed a lost page.

use crate::host::cgroup::Instance;
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Stands for all processes of a job in `HasLostMemory`. Only release 0.3.0 asks for it.
/// Only for cluster version 10.
const ANY_PID: u32 = 0;

/// PIDs by the run of their job, since a later run may use the same PIDs again.
type ByRun = BTreeMap<Instance, BTreeSet<u32>>;

#[derive(Default)]
pub(crate) struct Victims {
    by_run: Mutex<ByRun>,
    added: Condvar,
}

impl Victims {
    pub(super) fn by_run(&self) -> MutexGuard<'_, ByRun> {
        self.by_run.lock()
    }

    /// Adds a victim, and forgets those of the runs that are no longer on this node.
    pub(super) fn add(&self, run: Instance, pid: u32, is_present: impl Fn(Instance) -> bool) {
        let mut by_run = self.by_run();
        by_run.retain(|run, _| is_present(*run));
        by_run.entry(run).or_default().insert(pid);
        self.added.notify_all();
    }

    /// Whether a process is a victim, or becomes known as one within `time`.
    pub(super) fn contains(&self, run: Instance, pid: u32, time: Duration) -> bool {
        let is_among = |pids: &BTreeSet<u32>| pid == ANY_PID || pids.contains(&pid);
        let is_known = |by_run: &ByRun| by_run.get(&run).is_some_and(is_among);
        let mut by_run = self.by_run();
        self.added.wait_while_for(&mut by_run, |it| !is_known(it), time);
        is_known(&by_run)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Instance = Instance { job: 3, restarts: 0 };
    const SECOND: Instance = Instance { job: 3, restarts: 1 };

    #[test]
    fn a_victim_belongs_to_one_run_and_is_forgotten_with_it() {
        let victims = Victims::default();
        let known = |run| [7, 8].map(|pid| victims.contains(run, pid, Duration::ZERO));
        victims.add(FIRST, 7, |_| true);
        assert_eq!([FIRST, SECOND].map(known), [[true, false], [false, false]]);
        let has_any = |run| victims.contains(run, ANY_PID, Duration::ZERO);
        assert_eq!([FIRST, SECOND].map(has_any), [true, false]);
        victims.add(SECOND, 8, |run| run == SECOND);
        assert_eq!([FIRST, SECOND].map(known), [[false, false], [false, true]]);
    }

    #[test]
    fn a_request_waits_for_a_late_event() {
        let victims = Victims::default();
        std::thread::scope(|scope| {
            let request = scope.spawn(|| victims.contains(FIRST, 7, Duration::from_secs(600)));
            victims.add(FIRST, 7, |_| true);
            assert!(request.join().expect("no panic"));
        });
    }
}
