//! Which runs of this home the lapses of its lease have revoked.

use crate::kernel::lease::{Counts, Status};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};

/// Its lock is taken before that of the cluster's state.
#[derive(Default)]
pub(crate) struct Fences(pub(super) Mutex<State>);

#[derive(Default)]
pub(super) struct State {
    /// The module's counts when they were last read.
    pub(super) counts: Option<Counts>,
    /// The jobs that the module fences, each with the count of lapses at which that began.
    pub(super) armed: HashMap<u32, u64>,
    /// The job and run number of each live record of this home that has been without a lease.
    pub(super) revoked: Runs,
}

/// Jobs with their run numbers.
type Runs = BTreeSet<(u32, u32)>;

impl State {
    /// Takes the lease's status, this home's restartable runs, and those of them that are services
    /// being started. Returns whether there has been a lapse or an eviction.
    pub(super) fn observe(&mut self, status: Status, runs: Runs, starting: Runs) -> bool {
        let now = status.counts;
        let before = self.counts.replace(now).unwrap_or(now);
        let has_lapsed = before.lapses != now.lapses;
        self.revoked = if has_lapsed || !status.is_held { runs } else { &self.revoked & &runs };
        if before.evictions != now.evictions {
            self.revoked.extend(starting);
        }
        before != now
    }

    pub(super) fn is_revoked(&self, job: u32) -> bool {
        self.revoked.iter().any(|(it, _)| *it == job)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(lapses: u64) -> Status {
        Status { is_held: true, counts: Counts { lapses, evictions: 0 } }
    }

    fn observe(state: &mut State, status: Status, runs: &[(u32, u32)]) -> bool {
        state.observe(status, runs.iter().copied().collect(), Runs::new())
    }

    #[test]
    fn a_run_does_not_continue_under_the_next_lease() {
        let state = &mut State::default();
        assert!(!observe(state, held(3), &[(7, 0)]), "those lapses preceded this daemon");
        assert!(!state.is_revoked(7));
        assert!(observe(state, held(4), &[(7, 0)]));
        assert!(!observe(state, held(4), &[(7, 0), (8, 0)]));
        assert!(state.is_revoked(7) && !state.is_revoked(8));
        observe(state, held(4), &[(7, 1)]);
        assert!(!state.is_revoked(7), "a takeover may return the job to this node");
    }

    #[test]
    fn a_run_that_was_claimed_without_a_lease_does_not_start() {
        let state = &mut State::default();
        observe(state, Status { is_held: false, ..held(1) }, &[(7, 2)]);
        observe(state, held(1), &[(7, 2)]);
        assert!(state.is_revoked(7));
    }

    #[test]
    fn an_eviction_revokes_only_the_services_that_are_being_started() {
        let (state, runs) = (&mut State::default(), [(7, 2), (8, 0)]);
        let evicted = Status { is_held: true, counts: Counts { lapses: 0, evictions: 1 } };
        assert!(!state.observe(held(0), runs.into(), [(7, 2)].into()) && !state.is_revoked(7));
        assert!(state.observe(evicted, runs.into(), [(7, 2)].into()));
        assert!(!observe(state, evicted, &runs));
        assert!(state.is_revoked(7) && !state.is_revoked(8));
    }
}
