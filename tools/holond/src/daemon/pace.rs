//! Decides which periodic work a tick can skip, so that an idle node uses almost no CPU time.
//!
//! Polling the load of every peer costs an RPC to each of them, and the result is only needed while
//! programs are being placed or a job needs a new home. Job housekeeping is only needed while there
//! are jobs. Work that sends nothing still runs every [`SLOW_TICKS`], which retries anything that
//! failed.

use crate::cluster::failover::takeover;
use crate::cluster::record::JobState;
use crate::job::Jobs;

/// The interval of work that has no reason to run sooner.
pub(super) const SLOW_TICKS: u64 = 15;
/// For how many ticks a change of a job is followed up. A worker may be busy during the first.
const FOLLOW_UP_TICKS: u64 = 3;

/// The work that one tick has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Due {
    /// Poll the load of all nodes.
    pub(crate) loads: bool,
    /// Poll the free capacity of all nodes.
    pub(crate) capacity: bool,
    /// Update the placement weights.
    pub(crate) weights: bool,
    /// Trim logs and clean up after jobs.
    pub(crate) jobs: bool,
    /// As part of that, advance the jobs that are finishing or changing their home.
    pub(crate) transitions: bool,
}

/// What the previous tick saw.
#[derive(Default)]
pub(crate) struct Pace {
    generation: u64,
    /// The last tick at which a job had changed or was in a transition.
    changed_at: u64,
    /// The nodes whose load was known, and whether they refused guests.
    known: Vec<(u32, bool)>,
}

impl Pace {
    /// The work of tick number `count`.
    pub(crate) fn due(&mut self, jobs: &Jobs, count: u64) -> Due {
        let is_slow_tick = count.is_multiple_of(SLOW_TICKS);
        let has_inits = !jobs.inits.jobs().is_empty();
        let needs_home = !takeover::due(&jobs.cluster).is_empty();
        let is_active = jobs.take_active_tick();
        let state = jobs.cluster.state();
        let known: Vec<_> =
            state.loads.iter().map(|(slot, info)| (*slot, info.refuses_guests)).collect();
        let is_stale = self.known != known;
        let has_jobs =
            state.jobs.all().any(|it| it.home == jobs.node.own() && !it.state().is_over());
        let has_changed = self.generation != state.jobs.generation();
        let in_transition = state.jobs.all().filter(|it| !it.state().is_over()).any(|it| {
            it.state() == JobState::Finishing || it.moving_to.is_some() || it.disk_node().is_some()
        });
        let is_confirming = state.jobs.all().any(|it| it.is_unconfirmed());
        let changed_at =
            if has_changed || in_transition || is_confirming { count } else { self.changed_at };
        *self = Self { generation: state.jobs.generation(), changed_at, known };
        Due {
            loads: needs_home,
            capacity: is_active,
            weights: is_slow_tick || is_active || is_stale || needs_home,
            jobs: is_slow_tick || has_inits || has_jobs || has_changed || is_confirming,
            transitions: is_slow_tick || count < changed_at + FOLLOW_UP_TICKS,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::files::Location;
    use crate::cluster::record::tests::record;
    use crate::cluster::record::JobRecord;
    use std::sync::Arc;

    /// A node after its first tick, with all peers up.
    fn settled() -> (Arc<Jobs>, Pace) {
        let (jobs, mut pace) = (crate::daemon::tests::daemon().jobs.clone(), Pace::default());
        jobs.cluster.state().up.extend([1, 2]);
        jobs.cluster.state().loads = (0..3).map(|slot| (slot, Default::default())).collect();
        assert!(pace.due(&jobs, 1).weights);
        (jobs, pace)
    }

    /// How many ticks of one minute poll peers, and how many do job housekeeping.
    fn minute(jobs: &Jobs, pace: &mut Pace) -> (usize, usize) {
        let all: Vec<Due> = (1..=60).map(|count| pace.due(jobs, count)).collect();
        (
            all.iter().filter(|it| it.loads || it.capacity).count(),
            all.iter().filter(|it| it.jobs).count(),
        )
    }

    #[test]
    fn an_idle_node_skips_most_ticks() {
        let (jobs, mut pace) = settled();
        assert_eq!(minute(&jobs, &mut pace), (0, 4));
        jobs.cluster.state().jobs.merge(record(3, 0).in_state(JobState::Ended));
        assert_eq!(
            minute(&jobs, &mut pace),
            (0, 5),
            "the log of a job that has just ended is trimmed"
        );
        jobs.cluster.state().jobs.merge(record(4, 0));
        assert_eq!(minute(&jobs, &mut pace), (0, 60), "a quiet job needs no load figures");
        jobs.note_activity();
        assert_eq!(minute(&jobs, &mut pace), (10, 60));
    }

    #[test]
    fn a_new_job_causes_polls_only_where_it_can_place_programs() {
        for (balance, home, polls) in [(true, 0, 10), (false, 1, 10), (true, 1, 0)] {
            let (jobs, mut pace) = settled();
            jobs.note_namespaces(&JobRecord { balance, ..record(3, home) }, home);
            assert_eq!(minute(&jobs, &mut pace).0, polls);
        }
    }

    #[test]
    fn a_queued_job_causes_polls_only_if_it_places_more_than_its_command() {
        let (jobs, mut pace) = settled();
        let queued = JobRecord { balance: true, queued: Some(Box::default()), ..record(3, 0) };
        let process = |pid| holon_api::ProcessId { job: 3, pid };
        jobs.cluster.state().jobs.merge(queued.clone());
        jobs.note_namespaces(&queued, 0);
        jobs.note_placement(process(queued.main_pid()));
        assert_eq!(minute(&jobs, &mut pace).0, 0);
        jobs.note_placement(process(queued.main_pid() + 1));
        assert_eq!(minute(&jobs, &mut pace).0, 10);
    }

    #[test]
    fn only_jobs_in_transition_are_advanced_on_every_tick() {
        for (job, ticks) in [
            (record(3, 0), 7),
            (record(3, 0).in_state(JobState::Finishing), 60),
            (JobRecord { moving_to: Some(0), ..record(3, 1) }, 60),
            (JobRecord { files: Location::Displaced(1), ..record(3, 0) }, 60),
        ] {
            let (jobs, mut pace) = settled();
            jobs.cluster.state().jobs.merge(job);
            assert_eq!((1..=60).filter(|it| pace.due(&jobs, *it).transitions).count(), ticks);
        }
    }

    #[test]
    fn failures_are_followed_on_every_tick() {
        let (jobs, mut pace) = settled();
        jobs.cluster.state().peer_down(2, false);
        assert!(pace.due(&jobs, 2).weights, "its weight is removed at once");
        assert!(!pace.due(&jobs, 3).weights);
        jobs.cluster.state().jobs.merge(record(3, 2).in_state(JobState::Fenced));
        assert_eq!(minute(&jobs, &mut pace).0, 60, "a job needs a new home");
    }
}
