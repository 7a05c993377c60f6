//! The votes on runs in a cluster that has no log yet, as release 0.1.0 holds them.
//!
//! A majority must have seen the old home down for the fencing time, and must then accept the new
//! record. Of two concurrent candidates at most one succeeds, and a later one meets a node that has
//! the record.

use super::failover::lease::FENCE_TIME;
use super::membership::Sets;
use super::nodes::unaware;
use super::record::checkpoints::Stored;
use super::record::{JobRecord, JobState};
use super::requests::{AcceptRun, GetVote};
use super::table::store;
use super::Cluster;
use crate::rpc::QUERY_TIME;
use holon_api::{ApiError, Code};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The timeout for accepting a record, which includes writing it to disk.
const ACCEPT_TIME: Duration = Duration::from_secs(5);

/// One node's vote on whether a run of a job is dead.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Vote {
    /// For how long the voter has seen the job's home down; `None` if it is connected.
    pub(crate) down_ms: Option<u64>,
    /// The home itself has reported that it stopped this run.
    pub(crate) is_fenced: bool,
    /// The voter's record, if it shows a later run or the job's end.
    pub(crate) later: Option<Box<JobRecord>>,
    /// The voter's record, if it shows that the job's home is moving, or that its command has
    /// exited for good.
    #[serde(default)]
    pub(crate) moving: Option<Box<JobRecord>>,
    /// The last checkpoint of the job that the voter knows of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) checkpoint: Option<Stored>,
}

impl Vote {
    /// Whether the vote confirms the failure. The fencing time must have passed before the request
    /// was sent, which was `elapsed` ago.
    fn is_yes(&self, fence: Duration, elapsed: Duration) -> bool {
        let enough = |ms| Duration::from_millis(ms) >= fence.saturating_add(elapsed);
        self.later.is_none() && (self.is_fenced || self.down_ms.is_some_and(enough))
    }
}

/// This node's vote on a run.
pub(crate) fn vote(cluster: &Cluster, job: u32, restarts: u32, home: u32) -> Vote {
    let down = cluster.home_down_for(home).filter(|_| !unaware::has(cluster, home));
    own_vote(cluster.job(job), restarts, home, down)
}

fn own_vote(known: Option<JobRecord>, restarts: u32, home: u32, down: Option<Duration>) -> Vote {
    let down_ms = down.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
    let Some(known) = known.filter(|known| known.restarts >= restarts) else {
        return Vote { down_ms, ..Vote::default() };
    };
    let is_fenced = known.state == JobState::Fenced;
    if known.restarts > restarts || known.home != home || (known.state.is_over() && !is_fenced) {
        return Vote { later: Some(Box::new(known)), ..Vote::default() };
    }
    let checkpoint = known.checkpoints.last.clone();
    let moving =
        (known.moving_to.is_some() || known.has_exited_for_good()).then(|| Box::new(known));
    Vote { down_ms, is_fenced, later: None, moving, checkpoint }
}

/// Asks a majority to confirm that the run in this record is dead. Returns the record with the
/// latest checkpoint that a voter knows of, which cannot precede the last committed one.
pub(crate) fn confirm_gone(cluster: &Arc<Cluster>, record: &JobRecord) -> Option<JobRecord> {
    let JobRecord { job, restarts, home, .. } = *record;
    let begin = Instant::now();
    let fence = cluster.node.time(FENCE_TIME);
    let request = GetVote { job, restarts, home };
    let (mut yes, mut gone) = (Vec::new(), record.clone());
    for (slot, reply) in cluster.call_each(&cluster.all_up(), &request, QUERY_TIME) {
        let Ok(mut vote) = reply else { continue };
        if vote.is_yes(fence, begin.elapsed()) {
            yes.push(slot);
        }
        // A majority has stored the start of a move or a reported exit, so this cannot miss one.
        let moving = vote.moving.take().filter(|it| it.is_newer_than(record));
        if let Some(later) = vote.later.take().or(moving) {
            super::table::merge::take(cluster, vec![*later]);
            return None;
        }
        gone.checkpoints.learn(vote.checkpoint);
    }
    cluster.is_majority(&yes).then_some(gone)
}

/// Whether a majority has stored the record of a new run, of the start of a move, or of a
/// checkpoint. This node has the record already.
pub(crate) fn is_accepted(cluster: &Arc<Cluster>, record: &JobRecord) -> bool {
    if store::commit(cluster).is_err() {
        return false;
    }
    let peers: Vec<u32> =
        cluster.all_up().into_iter().filter(|slot| *slot != cluster.node.own()).collect();
    let sets = cluster.state().membership.ours.sets.clone();
    let request = AcceptRun { record: record.clone(), sets: sets.clone() };
    let replies = cluster.call_each(&peers, &request, ACCEPT_TIME);
    let accepted = replies.iter().filter(|(_, reply)| reply.is_ok());
    let accepted: Vec<u32> = accepted.map(|(slot, _)| *slot).chain([cluster.node.own()]).collect();
    cluster.have_decided(&sets, &accepted)
}

/// Accepts the record of a new run, unless there is a rival one or the memberships differ.
pub(crate) fn accept(
    cluster: &Arc<Cluster>,
    record: JobRecord,
    sets: &Sets,
) -> Result<(), ApiError> {
    let JobRecord { job, home, restarts, moving_to, .. } = record;
    let checkpoint = record.checkpoints.number();
    super::table::merge::take(cluster, vec![record]);
    let is_it = |known: JobRecord| {
        (known.home, known.restarts, known.moving_to) == (home, restarts, moving_to)
            && known.checkpoints.number() >= checkpoint
    };
    let refuse = |why: &str| {
        Err(ApiError::new(Code::Refused, format!("cannot accept the record of job {job}"), why))
    };
    if !cluster.job(job).is_some_and(is_it) {
        return refuse("this node has a record of a different run");
    }
    // Check after the merge, so that whoever learns a later membership from us gets this run too.
    if !cluster.state().membership.votes_by(sets) {
        return refuse("the membership is changing; the takeover will be retried");
    }
    // A voter that forgot this in a power failure could accept a rival run.
    store::commit(cluster).or_else(|error| refuse(&format!("cannot write the job table: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;

    const FENCE: Duration = Duration::from_secs(6);

    fn down(seconds: u64) -> Option<Duration> {
        Some(Duration::from_secs(seconds))
    }

    #[test]
    fn one_cut_link_is_no_majority() {
        // Nodes 1 and 2 don't see each other, node 3 sees both; the job is at home on node 1.
        let of_node2 = own_vote(Some(record(7, 0)), 0, 0, down(60));
        let of_node3 = own_vote(Some(record(7, 0)), 0, 0, None);
        let yes = |vote: &Vote| vote.is_yes(FENCE, Duration::ZERO);
        assert_eq!([yes(&of_node2), yes(&of_node3)], [true, false]);
    }

    #[test]
    fn a_vote_is_on_disk_before_it_is_answered() {
        let directory = tempfile::tempdir().expect("a directory");
        let vote = |state_dir: &std::path::Path| {
            let cluster = crate::daemon::tests::daemon_storing_in(state_dir, 3, 0).cluster.clone();
            let sets = cluster.state().membership.ours.sets.clone();
            accept(&cluster, JobRecord { restarts: 1, ..record(7, 1) }, &sets)
        };
        let error = vote(&directory.path().join("missing")).expect_err("it cannot be stored");
        assert!(error.why.starts_with("cannot write the job table"), "{error}");
        vote(directory.path()).expect("accepted");
        let stored = std::fs::read(directory.path().join(store::RECORDS)).expect("written");
        let stored: Vec<JobRecord> = serde_json::from_slice(&stored).expect("valid");
        assert_eq!((stored[0].job, stored[0].home, stored[0].restarts), (7, 1, 1));
    }

    #[test]
    fn the_fence_must_be_over_before_the_question() {
        let vote = own_vote(Some(record(7, 0)), 0, 0, down(7));
        assert!(vote.is_yes(FENCE, Duration::from_secs(1)));
        assert!(!vote.is_yes(FENCE, Duration::from_secs(2)));
    }

    #[test]
    fn later_runs_and_ends_are_told() {
        let mut known = record(7, 2);
        known.restarts = 1;
        let vote = own_vote(Some(known.clone()), 0, 0, down(60));
        assert!(vote.later.is_some() && !vote.is_yes(FENCE, Duration::ZERO));
        let vote = own_vote(Some(known.clone()), 1, 0, down(60));
        assert!(vote.later.is_some(), "the same run with another home");
        assert!(own_vote(Some(known.clone()), 1, 2, down(60)).is_yes(FENCE, Duration::ZERO));
        known.state = JobState::Ended;
        assert!(own_vote(Some(known.clone()), 1, 2, down(60)).later.is_some());
        known.state = JobState::Fenced;
        let vote = own_vote(Some(known), 1, 2, None);
        assert!(vote.is_yes(FENCE, Duration::ZERO), "the home's own word");
        assert!(own_vote(None, 0, 0, down(60)).is_yes(FENCE, Duration::ZERO), "it knows the home");
    }
}
