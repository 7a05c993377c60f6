//! The entries of the log, and the state that results from them.

use crate::nodes::{self, Nodes};
use crate::notices::{self, Notices};
use crate::runs::{Claim, Position, Runs};
use crate::volumes::{self, Volumes};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The last job number that the log assigns before it starts again at 1.
pub const JOB_NUMBER_MAX: u32 = 999_999;

/// Whether the job number `job` follows `last`, by at most half of the wrapping range.
pub fn is_ahead(job: u32, last: u32) -> bool {
    let distance = || (job + JOB_NUMBER_MAX - last % JOB_NUMBER_MAX) % JOB_NUMBER_MAX;
    (1..=JOB_NUMBER_MAX).contains(&job)
        && (last == 0 || (1..=JOB_NUMBER_MAX / 2).contains(&distance()))
}

/// What the nodes have agreed on.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Agreed {
    /// Whether the log has all decisions that were made before it existed.
    pub is_open: bool,
    /// The job number that was assigned last.
    pub last_job: u32,
    /// The slots that are about to become the voters; empty if no change is planned.
    pub next_voters: BTreeSet<u32>,
    /// Who may run each restartable job.
    pub runs: Runs,
    /// The volumes and their owners.
    pub volumes: Volumes,
    /// The nodes of a cluster that was formed with `clusterctl init`.
    pub nodes: Nodes,
    /// What has been reported, and what awaits the administrator's hook.
    #[serde(default, skip_serializing_if = "Notices::is_unused")]
    pub notices: Notices,
    /// The lowest cluster version that can apply all entries so far, unless every version can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version_min: Option<u32>,
}

/// A change of the agreed state. It may take effect long after its proposer has stopped waiting.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Entry {
    /// Ends the import of earlier decisions.
    Open {
        /// The last job number that was assigned without the log.
        last_job: u32,
    },
    /// Assigns this job number or, if the counter has passed it, the next one.
    JobNumber(u32),
    /// Sets [`Agreed::next_voters`].
    NextVoters(BTreeSet<u32>),
    /// Replaces the grant of a job.
    Claim(Box<Claim>),
    /// A claim that cannot revive a job, however late it is. It needs cluster version 10 on all
    /// nodes; an older one would ignore a mere field of [`Claim`], and apply it differently.
    Renew {
        /// The position of the grant in which the claimant has found that the job has not ended.
        seen: Position,
        /// What replaces that grant, and no other.
        claim: Box<Claim>,
    },
    /// Drops the grant of a job that has ended.
    Forget {
        /// The job's number.
        job: u32,
        /// The position of that grant.
        at: Position,
    },
    /// Changes a volume.
    Volume(volumes::Change),
    /// Changes the list of nodes.
    Node(nodes::Change),
    /// Changes the notices. It needs cluster version 10 on all nodes.
    Notice(notices::Change),
}

impl Entry {
    /// The cluster version that has added this kind of entry, unless the log has always had it.
    fn version(&self) -> Option<u32> {
        use volumes::Action::{Accept, Close, Grow, Open, Stamp};
        let is_recent = match self {
            Self::Volume(change) => matches!(
                change.action,
                Stamp { .. } | Accept { .. } | Grow { .. } | Open { .. } | Close { .. }
            ),
            other => matches!(other, Self::Renew { .. } | Self::Notice(_)),
        };
        is_recent.then_some(10)
    }
}

/// The result of an entry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    /// It has taken effect.
    Done,
    /// The number of the new job.
    JobNumber(u32),
    /// Another entry came first.
    Superseded,
    /// The change of a volume was refused.
    Volume(volumes::Refusal),
    /// The change of the nodes was refused.
    Node(nodes::Refusal),
}

impl Agreed {
    /// Applies a committed entry.
    pub fn apply(&mut self, entry: &Entry) -> Outcome {
        let done_if = |is_done| if is_done { Outcome::Done } else { Outcome::Superseded };
        self.version_min = self.version_min.max(entry.version());
        match entry {
            Entry::Open { .. } if self.is_open => Outcome::Superseded,
            Entry::Open { last_job } => {
                (self.is_open, self.last_job) = (true, *last_job);
                Outcome::Done
            }
            Entry::JobNumber(wanted) => {
                let next = self.last_job % JOB_NUMBER_MAX + 1;
                self.last_job = if is_ahead(*wanted, self.last_job) { *wanted } else { next };
                Outcome::JobNumber(self.last_job)
            }
            Entry::NextVoters(slots) => {
                self.next_voters.clone_from(slots);
                Outcome::Done
            }
            Entry::Claim(claim) => done_if(self.runs.claim(claim)),
            Entry::Renew { seen, claim } => done_if(self.runs.renew(seen, claim)),
            Entry::Forget { job, at } => done_if(self.runs.forget(*job, at)),
            Entry::Volume(change) => {
                self.volumes.apply(change, &self.runs).err().map_or(Outcome::Done, Outcome::Volume)
            }
            Entry::Node(change) => {
                self.nodes.apply(change).err().map_or(Outcome::Done, Outcome::Node)
            }
            Entry::Notice(change) => done_if(self.notices.apply(change)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_numbers_are_unique_and_wrap_around() {
        let mut agreed = Agreed::default();
        agreed.apply(&Entry::Open { last_job: JOB_NUMBER_MAX - 1 });
        let wanted = [JOB_NUMBER_MAX, JOB_NUMBER_MAX, 5, 2, u32::MAX];
        let assigned = wanted.map(|job| agreed.apply(&Entry::JobNumber(job)));
        assert_eq!(assigned, [JOB_NUMBER_MAX, 1, 5, 6, 7].map(Outcome::JobNumber));
        agreed.apply(&Entry::Open { last_job: 3 });
        assert_eq!(agreed.last_job, 7, "a second leader has opened the log too");
    }

    #[test]
    fn only_a_new_kind_of_entry_shuts_older_versions_out() {
        let mut agreed = Agreed::default();
        let entries = [
            Entry::JobNumber(1),
            Entry::Notice(notices::Change::Listen(0, true)),
            Entry::JobNumber(2),
        ];
        let versions = entries.map(|entry| {
            agreed.apply(&entry);
            agreed.version_min
        });
        assert_eq!(versions, [None, Some(10), Some(10)]);
    }

    #[test]
    fn stored_entries_keep_their_meaning() {
        let stored = r#"[{"Open":{"last_job":6}}, {"JobNumber":7}, {"NextVoters":[0,2]},
            {"Claim":{"job":7,"after":{"started":"t","run":0,"revision":1,"home":0},
                "grant":{"at":{"started":"t","run":1,"revision":2,"home":2},
                    "moving_to":null,"checkpoint":0,"record":"{}"}}},
            {"Forget":{"job":7,"at":{"started":"t","run":0,"revision":1,"home":0}}}]"#;
        let mut agreed = Agreed::default();
        for entry in serde_json::from_str::<Vec<Entry>>(stored).expect("readable") {
            agreed.apply(&entry);
        }
        assert_eq!((agreed.is_open, agreed.last_job, agreed.next_voters.len()), (true, 7, 2));
        assert_eq!(agreed.runs.get(7).map(|it| it.at.home), Some(2));
        let snapshot = serde_json::to_string(&agreed).expect("encoded");
        assert_eq!(serde_json::from_str::<Agreed>(&snapshot).expect("decoded"), agreed);
    }
}
