//! Restarts the jobs of a failed home on another node, without ever running a job twice.
//!
//! Every second the lowest-numbered node with a responsive daemon checks all records and acts on
//! those that are due. A lost message or a failed coordinator therefore only causes a delay.
//!
//! A home counts as failed when a majority of the nodes has seen it down for the fencing time. By
//! then it has noticed that it lacks a quorum and has killed its restartable jobs. A single cut
//! link does not qualify, because other nodes still see the home. A home's own report that it has
//! stopped a job ([`JobState::Fenced`]) replaces these votes.
//!
//! The new home collects the votes itself, and then needs a majority to accept its new record. Of
//! two concurrent candidates at most one succeeds, and a later one meets a node that has the
//! record. Only then does the new home start the command.

use super::checkpoints::Stored;
use super::membership::Sets;
use super::peers::FENCE_TIME;
use super::record::{JobRecord, JobState};
use super::requests::{AcceptRun, GetVote, ResumeJob, Resumption, TakeOver};
use super::{evidence, load, reconcile, store, Cluster};
use crate::host::tasks;
use crate::rpc::{ACTION_TIME, QUERY_TIME};
use holon_api::rows::EventRow;
use holon_api::{ApiError, Code};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The most takeovers that are in progress at once.
const DECIDING_MAX: usize = 8;
/// The pause between two attempts to decide on one job.
const RETRY_TIME: Duration = Duration::from_secs(3);

/// The timeout for accepting a record, which includes writing it to disk.
const ACCEPT_TIME: Duration = Duration::from_secs(5);
/// The timeout of [`ResumeJob`], which may have to copy gigabytes.
pub(crate) const RESUME_TIME: Duration = Duration::from_secs(3600);

/// One node's vote on whether a run of a job is dead.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Vote {
    /// For how long the voter has seen the job's home down; `None` if it is connected.
    pub(crate) down_ms: Option<u64>,
    /// The home itself has reported that it stopped this run.
    pub(crate) is_fenced: bool,
    /// The voter's record, if it shows a later run or the job's end.
    pub(crate) later: Option<Box<JobRecord>>,
    /// The voter's record, if it shows that the job's home is moving.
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
    let down = cluster.home_down_for(home);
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
    let moving = known.moving_to.map(|_| Box::new(known));
    Vote { down_ms, is_fenced, later: None, moving, checkpoint }
}

/// Starts the takeovers that are due, if this node is the coordinator. Called every second.
pub(crate) fn tick(cluster: &Arc<Cluster>) {
    if decider(cluster) != Some(cluster.node.own()) || !cluster.has_quorum() || !cluster.is_synced()
    {
        return;
    }
    for record in due(cluster) {
        let job = record.job;
        {
            let mut state = cluster.state();
            if state.deciding.len() >= DECIDING_MAX || !state.deciding.insert(job) {
                continue;
            }
        }
        let cluster = cluster.clone();
        tasks::spawn(move || {
            decide(&cluster, &record);
            std::thread::sleep(cluster.node.time(RETRY_TIME));
            cluster.state().deciding.remove(&job);
        });
    }
    reconcile::homes(cluster);
}

/// The coordinator: the lowest voting node whose daemon responds. Being connected is not enough,
/// because the module runs without a daemon.
fn decider(cluster: &Cluster) -> Option<u32> {
    let voters = cluster.voters();
    let state = cluster.state();
    voters.into_iter().find(|slot| state.loads.contains_key(slot))
}

/// The jobs that are fenced or whose home has been down for the fencing time.
pub(crate) fn due(cluster: &Cluster) -> Vec<JobRecord> {
    let fence = cluster.node.time(FENCE_TIME);
    // Take the homes from the records, because one may have been removed from nodes.toml.
    let mut gone: BTreeSet<u32> = {
        let state = cluster.state();
        state.jobs.all().filter(|r| !r.state.is_over()).map(|r| r.home).collect()
    };
    gone.retain(|home| cluster.home_down_for(*home).is_some_and(|down| down >= fence));
    let state = cluster.state();
    let is_due = |r: &&JobRecord| {
        r.state == JobState::Fenced || (!r.state.is_over() && gone.contains(&r.home))
    };
    state.jobs.all().filter(is_due).cloned().collect()
}

fn decide(cluster: &Arc<Cluster>, record: &JobRecord) {
    if !record.runs_again() {
        if let Some(record) = confirm_gone(cluster, record) {
            give_up(cluster, record, "its home failed");
        }
    } else if let Some(to) = record.moving_to {
        evidence::close_move(cluster, record, to);
    } else if record.checkpoints.is_unused() {
        propose(cluster, record);
    } else {
        propose_restore(cluster, record);
    }
}

/// Publishes that a job is permanently lost.
pub(crate) fn give_up(cluster: &Arc<Cluster>, mut record: JobRecord, reason: &str) {
    let (job, home) = (record.job, record.home);
    record.state = JobState::Lost;
    record.revision += 1;
    record.status = Some(holon_api::EXIT_NODE_LOST);
    record.note_end();
    if !cluster.publish(record) {
        return;
    }
    cluster.node.note(EventRow {
        kind: holon_api::EventKind::JobLost.into(),
        job: Some(job),
        from: Some(cluster.node.config.name(home)),
        reason: Some(reason.into()),
        ..EventRow::default()
    });
}

/// Chooses a new home for a job and asks it to take over.
fn propose(cluster: &Arc<Cluster>, record: &JobRecord) {
    let job = record.job;
    let home = match record.carried.is_empty() || record.is_carried_away() {
        true => candidate(cluster, record.home),
        false => record.node_with_directories(cluster.state().targets().map(|(slot, _)| slot)),
    };
    let Some(home) = home else {
        log::info!("job {job} cannot be restarted yet: no node takes guests or has its files");
        return;
    };
    let mut record = record.clone();
    record.home = home;
    record.restarts += 1;
    record.revision += 1;
    record.state = JobState::Starting;
    record.main_pid = 0;
    record.status = None;
    // The new run writes to a new log file on its new home.
    (record.has_log, record.output_dropped) = (true, false);
    (record.has_terminal, record.hostname) = (false, None);
    record.oom_kills.clear();
    let request = TakeOver { record };
    if let Err(error) = cluster.call(home, &request, ACTION_TIME) {
        log::info!("the takeover of job {job} failed: {error}");
    }
}

/// Asks one node after the other to continue a job from its last checkpoint.
fn propose_restore(cluster: &Cluster, record: &JobRecord) {
    let JobRecord { job, restarts, .. } = *record;
    for slot in restorers(cluster, record) {
        match cluster.call(slot, &ResumeJob { job, restarts }, RESUME_TIME) {
            Ok(Resumption::Settled) => return,
            Ok(Resumption::Unable) => {}
            Err(error) => log::info!("the takeover of job {job} failed: {error}"),
        }
        if cluster.job(job).is_none_or(|now| now.restarts != restarts) {
            return;
        }
    }
}

/// The possible new homes of a job with checkpoints, best first. A node that has a copy needs no
/// transfer, and one on which the restore has just failed is the last resort.
fn restorers(cluster: &Cluster, record: &JobRecord) -> Vec<u32> {
    let bytes = record.checkpoints.last.as_ref().map_or(0, |last| last.total_bytes);
    let has_failed = record.is_restored_run() && record.main_pid == 0;
    let mut nodes: Vec<_> = cluster.state().targets().collect();
    nodes.retain(|(slot, info)| !info.refuses_guests || *slot == record.home);
    nodes.sort_by_key(|(slot, info)| {
        let has_copy = record.checkpoints.holders().contains(slot);
        let is_old_home = *slot == record.home;
        (has_failed && is_old_home, info.mem_free < bytes, !has_copy, !is_old_home, info.jobs)
    });
    nodes.into_iter().map(|(slot, _)| slot).collect()
}

/// The new home for a job of `old_home`, on which the job is no guest. `None` if it has to wait for
/// a node that takes guests.
fn candidate(cluster: &Cluster, old_home: u32) -> Option<u32> {
    let (state, own) = (cluster.state(), cluster.node.own());
    let candidates: Vec<_> = state
        .targets()
        .map(|(slot, mut info)| {
            info.refuses_guests &= slot != old_home;
            let jobs = info.jobs;
            (slot, info, jobs)
        })
        .collect();
    // A drained node may have reported that it is safe to power off.
    let is_open = !state.cordons.is_drained(own) && (own == old_home || !state.refuses_guests(own));
    load::best(&candidates, 0).or(is_open.then_some(own))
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
        // A majority has stored the start of a move, so this cannot miss one.
        let moving = vote.moving.take().filter(|it| it.is_newer_than(record));
        if let Some(later) = vote.later.take().or(moving) {
            super::merge::take(cluster, vec![*later]);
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
    super::merge::take(cluster, vec![record]);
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
    fn a_node_whose_daemon_is_stopped_keeps_no_other_from_deciding() {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        cluster.state().up.extend([1, 2]);
        let answer = |slots: &[u32]| {
            let loads = slots.iter().map(|slot| (*slot, load::NodeInfo::default()));
            cluster.state().loads = loads.collect();
            decider(&cluster)
        };
        assert_eq!(answer(&[0, 1, 2]), Some(0));
        assert_eq!(answer(&[1, 2]), Some(1));
        assert_eq!(answer(&[]), None);
    }

    #[test]
    fn a_node_that_refuses_guests_restarts_only_its_own_jobs() {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        let report = |slot, load, refuses_guests| {
            let info = load::NodeInfo { load, refuses_guests, mem_free: 1, ..Default::default() };
            cluster.state().note_load(slot, info);
        };
        cluster.state().up.insert(1);
        cluster.state().refusal = Some(crate::cluster::guests::Refusal::OwnerActive);
        report(0, 0.0, true);
        report(1, 9.0, false);
        assert_eq!(candidate(&cluster, 2), Some(1));
        report(1, 9.0, true);
        assert_eq!([0, 1, 2].map(|home| candidate(&cluster, home)), [Some(0), Some(1), None]);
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
    fn a_holder_restores_a_job_unless_it_has_just_failed_to() {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        cluster.state().loads = (0..3).map(|slot| (slot, load::NodeInfo::default())).collect();
        let mut job = record(7, 2);
        job.checkpoints.last = Some(Stored { holders: vec![1, 2], ..Stored::default() });
        assert_eq!(restorers(&cluster, &job), [2, 1, 0]);
        let restored = crate::cluster::checkpoints::Restored { run: 0, number: 0, log_len: 0 };
        (job.checkpoints.restored, job.main_pid) = (Some(restored), 0);
        assert_eq!(restorers(&cluster, &job), [1, 0, 2]);
    }

    #[test]
    fn a_drained_node_restarts_no_job() {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        assert_eq!(candidate(&cluster, 0), Some(0));
        let cordon = cluster.state().cordons.next(0, Some("fan".into()));
        cluster.state().cordons.hear(0, cordon);
        assert_eq!(candidate(&cluster, 0), None);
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
