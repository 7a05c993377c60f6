//! Pinned trees that a system call has forced home, and that go back to their node afterwards.

use holon_api::ProcessId;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long a first visit lasts, at timescale 1. Calls that need the home tend to come in bursts.
pub(super) const VISIT_TIME: Duration = Duration::from_secs(10);
/// Each further visit or failed attempt doubles that time, this often at most.
const DOUBLINGS_MAX: u32 = 6;

struct Visit {
    /// The node that the tree is pinned to.
    node: u32,
    began: Instant,
    doublings: u32,
    is_over: bool,
}

/// The current and recent visits to this node, by the root of the tree.
pub(super) struct Visits {
    first_time: Duration,
    all: BTreeMap<ProcessId, Visit>,
}

impl Visits {
    pub(super) fn new(first_time: Duration) -> Self {
        Self { first_time, all: BTreeMap::new() }
    }

    /// A tree that is pinned to `node` comes home.
    pub(super) fn begin(&mut self, now: Instant, process: ProcessId, node: u32) {
        // Several threads can report the same return.
        let doublings = self.all.get(&process).map_or(0, |it| it.doublings + u32::from(it.is_over));
        let doublings = doublings.min(DOUBLINGS_MAX);
        self.all.insert(process, Visit { node, began: now, doublings, is_over: false });
    }

    /// A tree has failed to go back, and tries again later. Returns whether it gives up instead.
    pub(super) fn fail(&mut self, now: Instant, process: ProcessId) -> bool {
        let Some(&Visit { node, doublings, .. }) = self.all.get(&process) else { return false };
        if doublings < DOUBLINGS_MAX {
            self.begin(now, process, node);
        }
        doublings == DOUBLINGS_MAX
    }

    pub(super) fn is_cancelled(&self, process: ProcessId) -> bool {
        !self.all.contains_key(&process)
    }

    pub(super) fn cancel(&mut self, process: ProcessId) {
        self.all.remove(&process);
    }

    /// Ends the visits whose time is up, and returns their trees and nodes.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<(ProcessId, u32)> {
        let has_lasted = |it: &Visit, doublings: u32| {
            now.duration_since(it.began) >= self.first_time * (1 << doublings)
        };
        self.all.retain(|_, it| !it.is_over || !has_lasted(it, DOUBLINGS_MAX + 1));
        let mut due = Vec::new();
        for (process, visit) in &mut self.all {
            if !visit.is_over && has_lasted(visit, visit.doublings) {
                visit.is_over = true;
                due.push((*process, visit.node));
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROCESS: ProcessId = ProcessId { job: 3, pid: 17 };
    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_tree_that_keeps_coming_home_stays_ever_longer() {
        let (mut visits, mut now) = (Visits::new(VISIT_TIME), Instant::now());
        for seconds in [10, 20, 40, 80, 160, 320, 640, 640] {
            visits.begin(now, PROCESS, 2);
            visits.begin(now, PROCESS, 2);
            assert_eq!(visits.take_due(now + SECOND * (seconds - 1)), []);
            now += SECOND * seconds;
            assert_eq!(visits.take_due(now), [(PROCESS, 2)]);
            assert_eq!(visits.take_due(now), []);
        }
        visits.take_due(now + SECOND * 640);
        assert!(visits.all.is_empty());
    }

    #[test]
    fn a_failed_move_is_repeated_a_few_times_unless_the_visit_was_cancelled() {
        let (mut visits, now) = (Visits::new(Duration::ZERO), Instant::now());
        visits.begin(now, PROCESS, 2);
        for failures in 0..=DOUBLINGS_MAX {
            assert_eq!(visits.take_due(now), [(PROCESS, 2)]);
            assert_eq!(visits.fail(now, PROCESS), failures == DOUBLINGS_MAX);
        }
        visits.cancel(PROCESS);
        assert!(visits.is_cancelled(PROCESS) && !visits.fail(now, PROCESS));
        assert_eq!(visits.take_due(now), []);
    }
}
