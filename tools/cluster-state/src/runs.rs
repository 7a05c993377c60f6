//! Which nodes may run each restartable job.
//!
//! A job's home changes its record without the log. The log has only the versions that decide where
//! the job runs and from what state it continues.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Identifies one version of a job's record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// When the job was started, which tells it from others with the same number.
    pub started: String,
    /// The number of its run.
    pub run: u32,
    /// Counts the changes to the record.
    pub revision: u32,
    /// The slot of its home.
    pub home: u32,
}

impl Position {
    /// Whether `other` is a later version.
    pub fn precedes(&self, other: &Self) -> bool {
        (&self.started, self.run, self.revision) < (&other.started, other.run, other.revision)
    }
}

/// The right to run a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The version of the record, with the home that has the right.
    pub at: Position,
    /// The slot to which the home may pass the job on, as the next run.
    pub moving_to: Option<u32>,
    /// The number of the job's last checkpoint, or 0.
    pub checkpoint: u64,
    /// The record itself, which only the daemon interprets.
    pub record: String,
}

impl Grant {
    /// The slots that may be running the job, the home first.
    pub fn holders(&self) -> impl Iterator<Item = u32> {
        [self.at.home].into_iter().chain(self.moving_to)
    }

    /// Whether `later` is this version, one that a holder has derived from it, or another job.
    pub fn leads_to(&self, later: &Position) -> bool {
        let has_arrived = self.moving_to == Some(later.home) && later.run > self.at.run;
        !later.precedes(&self.at)
            && (later.home == self.at.home || has_arrived || later.started != self.at.started)
    }
}

/// A request to replace a job's grant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The job's number.
    pub job: u32,
    /// The record whose run is known to be over or, if the run continues, the new record itself.
    pub after: Position,
    /// The new grant.
    pub grant: Grant,
}

/// The grants by job number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Runs(BTreeMap<u32, Grant>);

impl Runs {
    /// A job's grant.
    pub fn get(&self, job: u32) -> Option<&Grant> {
        self.0.get(&job)
    }

    /// All grants, with their job numbers.
    pub fn all(&self) -> impl Iterator<Item = (u32, &Grant)> {
        self.0.iter().map(|(job, grant)| (*job, grant))
    }

    /// Applies a claim, unless it has overlooked a run, a move or a checkpoint. Returns whether its
    /// grant is in force.
    pub fn claim(&mut self, claim: &Claim) -> bool {
        let new = &claim.grant;
        let is_valid = self.get(claim.job).is_none_or(|old| {
            let has_checkpoint =
                new.checkpoint >= old.checkpoint || new.at.started != old.at.started;
            old == new || (old.leads_to(&claim.after) && old.at.precedes(&new.at) && has_checkpoint)
        });
        if is_valid {
            self.0.insert(claim.job, new.clone());
        }
        is_valid
    }

    /// Like [`Self::claim`], but only while the grant is the one that the claimant has `seen`.
    pub(crate) fn renew(&mut self, seen: &Position, claim: &Claim) -> bool {
        self.get(claim.job).is_some_and(|grant| grant.at == *seen) && self.claim(claim)
    }

    pub(crate) fn forget(&mut self, job: u32, at: &Position) -> bool {
        self.get(job).is_some_and(|grant| grant.at == *at) && self.0.remove(&job).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Both positions are a run, a revision and a home.
    fn claim(after: [u32; 3], new: [u32; 3]) -> Claim {
        let [after, at] = [after, new].map(|[run, revision, home]| Position {
            run,
            revision,
            home,
            ..Position::default()
        });
        Claim { job: 7, after, grant: Grant { at, ..Grant::default() } }
    }

    #[test]
    fn only_the_first_of_two_takeovers_succeeds() {
        let mut runs = Runs::default();
        let first = claim([0, 1, 0], [1, 2, 1]);
        assert!(runs.claim(&first) && runs.claim(&first));
        assert!(!runs.claim(&claim([0, 5, 0], [1, 6, 2])));
        assert!(!runs.claim(&claim([1, 7, 2], [2, 8, 2])), "the loser's end is not the winner's");
        assert!(!runs.claim(&claim([3, 9, 0], [3, 9, 0])), "the old home has restarted in place");
        assert!(runs.claim(&claim([1, 3, 1], [2, 4, 2])));
    }

    #[test]
    fn a_renewal_revives_no_job_that_has_ended_meanwhile() {
        let (first, end) = (claim([0, 1, 0], [0, 1, 0]), claim([0, 1, 0], [0, 2, 0]));
        let (mut runs, late) = (Runs::default(), claim([0, 5, 0], [1, 6, 1]));
        let seen = &first.grant.at;
        assert!(runs.claim(&first) && runs.clone().renew(seen, &late));
        assert!(runs.claim(&end) && !runs.renew(seen, &late));
        assert!(runs.forget(7, &end.grant.at) && !runs.renew(seen, &late));
        assert!(runs.claim(&late), "stored claims keep their meaning");
    }

    #[test]
    fn a_takeover_cannot_overlook_a_move() {
        let (mut runs, mut moving) = (Runs::default(), claim([0, 2, 0], [0, 2, 0]));
        moving.grant.moving_to = Some(1);
        assert!(runs.claim(&moving));
        assert!(!runs.claim(&claim([0, 1, 0], [1, 2, 2])));
        assert!(!runs.claim(&claim([0, 2, 0], [0, 2, 0])), "a rival change of the same revision");
        assert!(runs.claim(&claim([1, 2, 1], [1, 2, 1])), "it has arrived");
    }

    #[test]
    fn only_a_new_job_goes_back_before_a_checkpoint() {
        let (mut runs, mut saved) = (Runs::default(), claim([0, 2, 0], [0, 2, 0]));
        saved.grant.checkpoint = 4;
        let mut next = claim([0, 3, 0], [1, 4, 1]);
        assert!(runs.claim(&saved) && !runs.claim(&next));
        next.grant.at.started = "later".into();
        next.after = next.grant.at.clone();
        assert!(runs.claim(&next));
    }
}
