//! What this daemon remembers about where the PIDs of jobs were allocated.

use crate::host::cgroup::Instance;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// The most jobs that [`Hosted`] remembers singly.
const HOSTED_MAX: usize = 4096;

/// What this daemon knows about the nodes that can have allocated PIDs of a job.
#[derive(Default)]
pub(crate) struct History {
    pub(super) hosted: Mutex<Hosted>,
    /// For the runs that began here without any PIDs, the life of each peer's daemon at that time.
    pub(super) witnesses: Mutex<BTreeMap<Instance, BTreeMap<u32, u64>>>,
}

/// The jobs for which this daemon may have created an init.
#[derive(Default)]
pub(super) struct Hosted {
    jobs: BTreeSet<u32>,
    /// All jobs up to this number count as well.
    floor: Option<u32>,
}

impl Hosted {
    /// Adds a job, and returns whether it is certainly new.
    pub(super) fn insert(&mut self, job: u32) -> bool {
        let is_new = Some(job) > self.floor && self.jobs.insert(job);
        if self.jobs.len() > HOSTED_MAX {
            self.floor = self.jobs.pop_first();
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forgotten_job_is_never_taken_for_new() {
        let mut hosted = Hosted::default();
        assert!((1..9000).all(|job| hosted.insert(job)));
        assert_eq!(hosted.jobs.len(), HOSTED_MAX);
        assert!((1..9000).all(|job| !hosted.insert(job)));
    }
}
