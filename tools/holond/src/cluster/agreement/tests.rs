//! Three daemons in one process, with real logs on disk.

mod released;

use super::*;
use crate::cluster::failover::evidence;
use crate::cluster::failover::takeover::{self, Unclaimed};
use crate::cluster::peers;
use crate::cluster::record::checkpoints::Stored;
use crate::cluster::record::tests::record;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::upkeep;
use crate::rpc::{CallError, Envelope};
use holon_api::request::Restart;
use holon_raft::Options;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;

const JOB: u32 = 7;

#[derive(Default)]
struct Nodes {
    running: Arc<Mutex<BTreeMap<u32, Arc<Cluster>>>>,
    directories: Vec<tempfile::TempDir>,
}

fn eventually(what: &str, is_done: impl Fn() -> bool) {
    let end = Instant::now() + Duration::from_secs(60);
    while !is_done() {
        assert!(Instant::now() < end, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn awaits_finish(cluster: &Cluster) -> bool {
    cluster.state().membership.awaits_finish()
}

impl Nodes {
    fn new() -> Self {
        let mut nodes = Self::default();
        (0..3).for_each(|slot| nodes.start(slot, false));
        nodes.await_voters();
        nodes
    }

    fn get(&self, slot: u32) -> Arc<Cluster> {
        self.running.lock()[&slot].clone()
    }

    /// Starts a node on an empty disk, or on one that release 0.1.0 has used.
    fn start(&mut self, from: u32, is_upgraded: bool) {
        let directory = tempfile::tempdir().expect("created");
        if is_upgraded {
            let all = r#"[[0,"node1"],[1,"node2"],[2,"node3"]]"#;
            let members = format!(r#"{{"file":{all},"ids":[],"sets":[[65536,{all}]]}}"#);
            std::fs::write(directory.path().join("members.json"), members).expect("written");
        }
        self.start_in(from, directory);
    }

    fn start_in(&mut self, from: u32, directory: tempfile::TempDir) {
        let new =
            crate::daemon::tests::daemon_storing_in(directory.path(), 3, from).cluster.clone();
        self.directories.push(directory);
        let running = self.running.clone();
        let sender = new.clone();
        let deliver = move |to: u32, request: &[u8], blob: &[u8]| {
            let peer = running.lock().get(&to).cloned();
            let peer = peer.filter(|it| it.is_up(from) && sender.is_up(to));
            let envelope = Envelope { from, blob: blob.into() };
            Ok(peer.ok_or(CallError::Down)?.handlers.handle(request, envelope))
        };
        assert!(new.fake_peers.set(Box::new(deliver)).is_ok());
        open(&new).expect("opened");
        upkeep::spawn(&new, "follow", upkeep::follow).expect("started");
        upkeep::spawn(&new, "upkeep", upkeep::maintain).expect("started");
        let others = self.running.lock().clone();
        self.running.lock().insert(from, new.clone());
        for (slot, other) in others {
            peers::on_peer_up(&other, from);
            peers::on_peer_up(&new, slot);
        }
    }

    fn power_off(&self, slot: u32) {
        self.running.lock().remove(&slot).expect("running").state().up.clear();
        for other in self.running.lock().values() {
            other.state().peer_down(slot, false);
            peer_changed(other, slot);
        }
    }

    fn await_voters(&self) {
        let all = [0, 1, 2].map(|slot| self.get(slot));
        eventually("three voters", || {
            all.iter().all(|it| {
                is_open(it)
                    && it.voters().len() == 3
                    && it.is_synced()
                    && status(it).voters.len() == 1
            })
        });
    }

    fn number(&self, slot: u32) -> u32 {
        number::next(&self.get(slot), Restart::Never, Instant::now() + number::TIME)
    }

    /// Allocates a number as the start of a job does.
    fn start_job(&self, slot: u32) -> u32 {
        let job = self.number(slot);
        number::draw_ahead(&self.get(slot), job);
        job
    }

    fn await_spare(&self, slot: u32, job: u32) {
        let cluster = self.get(slot);
        eventually("the next number", || *cluster.agreement.series.spare.lock() == Some(job));
    }

    /// Gives all nodes the record of a restartable job in slot 0.
    fn add_job(&self, state: JobState) -> JobRecord {
        let job = JobRecord { restart: Restart::Exec, ..record(JOB, 0) }.in_state(state);
        for cluster in self.running.lock().values() {
            cluster.state().jobs.merge(job.clone());
        }
        job
    }
}

#[test]
fn job_numbers_survive_the_loss_of_the_leader_and_of_its_disk() {
    let mut nodes = Nodes::new();
    assert_eq!([0, 1, 2].map(|slot| nodes.number(slot)), [1, 2, 3]);
    let leader = status(&nodes.get(2)).leader.expect("elected");
    let [second, third] = [1, 2].map(|step| (leader + step) % 3);
    nodes.power_off(leader);
    assert_eq!(nodes.number(second), 4);
    nodes.start(leader, false);
    nodes.await_voters();
    nodes.power_off(second);
    assert_eq!(nodes.number(leader), 5);
    nodes.power_off(third);
    assert!(nodes.number(leader) > holon_cluster_state::JOB_NUMBER_MAX, "it needs no quorum");
}

#[test]
fn a_series_of_jobs_does_not_wait_for_the_log_and_numbers_stay_in_order() {
    let nodes = Nodes::new();
    assert_eq!([0, 1, 0, 0].map(|slot| nodes.start_job(slot)), [1, 2, 3, 4]);
    nodes.await_spare(0, 5);
    // The peers still count as up, but no message reaches them.
    let all = nodes.running.lock().clone();
    nodes.running.lock().retain(|slot, _| *slot == 0);
    assert_eq!(nodes.number(0), 5);
    *nodes.running.lock() = all;
    number::draw_ahead(&nodes.get(0), 5);
    nodes.await_spare(0, 6);
    assert_eq!(nodes.start_job(1), 7);
    sync(&nodes.get(0)).expect("applied");
    assert_eq!([0, 1].map(|slot| nodes.start_job(slot)), [8, 9]);
}

#[test]
fn an_upgraded_cluster_switches_on_request_and_keeps_its_decisions() {
    let mut nodes = Nodes::default();
    (0..2).for_each(|slot| nodes.start(slot, true));
    assert_eq!(found(&nodes.get(1)).expect_err("refused").why, "node3 is down");
    nodes.start(2, false);
    eventually("the reminder", || (0..3).all(|slot| awaits_finish(&nodes.get(slot))));
    let job = nodes.add_job(JobState::Fenced);
    assert!(nodes.number(0) > holon_cluster_state::JOB_NUMBER_MAX, "it has no quorum");
    assert!(nodes.get(0).others_may_decide(None), "nor a lease");
    let hello = serde_json::to_value(peers::own_hello(&nodes.get(0), 1)).expect("JSON");
    assert_eq!(hello["config"]["member"]["sets"], serde_json::json!([]), "nor a vote for 0.2.0");
    eventually("the exchanges", || nodes.get(1).state().membership.is_unanimous());
    assert_eq!(require(&nodes.get(0)).expect_err("no log").code, Code::Refused);

    found(&nodes.get(1)).expect("switched");
    nodes.await_voters();
    found(&nodes.get(2)).expect("it can be repeated");
    assert!(!awaits_finish(&nodes.get(2)));
    assert!(grants::of(&nodes.get(2), &job).is_some());
    assert_eq!(nodes.number(2), JOB + 1);
}

#[test]
fn a_node_that_has_left_its_members_out_needs_a_forced_membership() {
    let directory = tempfile::tempdir().expect("created");
    let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/format-3/members.json");
    std::fs::copy(sample, directory.path().join("members.json")).expect("copied");
    let cluster = crate::daemon::tests::daemon_storing_in(directory.path(), 1, 0).cluster.clone();
    open(&cluster).expect("opened");
    assert!(found(&cluster).expect_err("refused").why.contains("former members are missing"));
    persist::force(directory.path(), cluster.node.config.members()).expect("forced");
    persist::load(&cluster).expect("loaded");
    upkeep::spawn(&cluster, "upkeep", upkeep::maintain).expect("started");
    found(&cluster).expect("created");
}

#[test]
fn a_single_node_has_a_log_and_keeps_it_for_a_service() {
    let directory = tempfile::tempdir().expect("created");
    let cluster = crate::daemon::tests::daemon_storing_in(directory.path(), 1, 0).cluster.clone();
    open(&cluster).expect("opened");
    assert!(cluster.has_quorum() && !cluster.others_may_decide(None));
    upkeep::spawn(&cluster, "upkeep", upkeep::maintain).expect("started");
    assert_eq!(propose(&cluster, Entry::JobNumber(1)).expect("committed"), Outcome::JobNumber(1));
    assert_eq!(cluster.state().membership.stage, Stage::Alone);
    require(&cluster).expect("it exists");
    assert_eq!(cluster.state().membership.stage, Stage::Sealed);
}

#[test]
fn machines_that_were_tried_alone_become_a_cluster() {
    let mut nodes = Nodes::default();
    for slot in 0..3 {
        let directory = tempfile::tempdir().expect("created");
        let (dir, second) = (directory.path().join(DIRECTORY), Duration::from_secs(1));
        let (options, peers) = (Options { dir, slot, second }, replica::Peers(Weak::new()));
        let log = Log::open(options, Arc::<replica::Replica>::default(), Arc::new(peers));
        let log = log.expect("opened");
        log.initialize(&[log.status().id]).expect("created");
        drop(log);
        std::fs::write(directory.path().join("log-stage"), "alone\n").expect("written");
        nodes.start_in(slot, directory);
    }
    nodes.await_voters();
}

#[test]
fn one_of_two_rivals_gets_a_run() {
    let nodes = Nodes::new();
    let job = nodes.add_job(JobState::Fenced);
    let claim = |slot| takeover::claim(&nodes.get(slot), &job.next_run(slot, None)).is_ok();
    let results = std::thread::scope(|scope| {
        let rival = scope.spawn(|| claim(1));
        BTreeSet::from([claim(2), rival.join().expect("no panic")])
    });
    assert_eq!(results, [false, true].into());
}

#[test]
fn the_end_of_a_failed_claim_does_not_prove_the_end_of_the_granted_run() {
    let nodes = Nodes::new();
    let (job, loser) = (nodes.add_job(JobState::Fenced), nodes.get(2));
    takeover::claim(&nodes.get(1), &job.next_run(1, None)).expect("granted");
    // The winner's daemon stops, while its module stays connected.
    nodes.running.lock().remove(&1).expect("running").state().up.clear();
    let failed = job.next_run(2, None).in_state(JobState::Fenced).forged(|life| life.revision = 9);
    loser.state().jobs.merge(failed.clone());
    let before = evidence::confirm_gone(&loser, &failed).expect("its own report");
    assert_eq!(takeover::claim(&loser, &before.next_run(2, None)), Err(Unclaimed::Contested));
}

#[test]
fn a_takeover_finds_the_last_checkpoint_in_the_log() {
    let nodes = Nodes::new();
    let (job, home, next) = (nodes.add_job(JobState::Running), nodes.get(0), nodes.get(2));
    eventually("the grant of the first run", || grants::of(&next, &job).is_some());
    let last = Some(Stored { number: 4, ..Stored::default() });
    let saved = home.state().jobs.change(JOB, |it| it.checkpoints.last = last).expect("known");
    assert!(takeover::is_accepted(&home, &saved));
    nodes.power_off(0);
    let stale = job.in_state(JobState::Fenced).forged(|life| life.revision = 9);
    next.state().jobs.merge(stale.clone());
    let before = evidence::confirm_gone(&next, &stale).expect("fenced");
    assert_eq!((before.checkpoints.number(), &*before.command), (4, "true"));
    takeover::claim(&next, &before.next_run(2, None)).expect("granted");
}

#[test]
fn a_service_without_a_grant_is_ended_instead_of_restarted() {
    let nodes = Nodes::new();
    let (mut old, node) = (nodes.add_job(JobState::Fenced), nodes.get(0));
    (old.service, old.forge().revision) = (Some(Box::default()), 1);
    node.state().jobs.merge(old.clone());
    assert_eq!(takeover::claim(&node, &old.next_run(0, None)), Err(Unclaimed::Revoked));
    assert!(!takeover::is_accepted(&node, &old), "a change must not renew its grant");
    crate::cluster::nodes::load::refresh_loads(&node);
    eventually("its end", || {
        takeover::tick(&node);
        node.job(JOB).is_some_and(|it| it.state() == JobState::Ended)
    });
}

#[test]
fn neither_a_late_claim_nor_a_returning_home_renews_the_grant_of_a_service() {
    let nodes = Nodes::new();
    let node = nodes.get(0);
    let old = JobRecord { service: Some(Box::default()), ..record(JOB, 0) };
    assert!(!grants::claim(&node, grants::position(&old), &old.next_run(0, None)));
    for job in 100..400 {
        node.state().jobs.merge(record(job, 1).in_state(JobState::Ended));
    }
    assert!(!takeover::is_accepted(&node, &old));
    assert!(takeover::is_accepted(&node, &old.in_state(JobState::Starting)));
}

#[test]
fn a_claim_is_tied_to_its_grant_once_all_nodes_can_apply_that() {
    let nodes = Nodes::new();
    let (node, service) = (nodes.get(0), Some(Box::default()));
    let old = JobRecord { service, ..record(JOB, 0) }.in_state(JobState::Starting);
    let (at, next) = (grants::position(&old), old.next_run(0, None));
    let claim_among = |cluster: &Cluster, version: &str| {
        cluster.state().versions.extend([(1, "10".into()), (2, version.into())]);
        grants::renewal(cluster, at.clone(), grants::entry(at.clone(), &next).expect("encoded"))
    };
    // Nothing else changes the versions that this node knows.
    let directory = tempfile::tempdir().expect("created");
    let lone = crate::daemon::tests::daemon_storing_in(directory.path(), 3, 0);
    assert!(matches!(claim_among(&lone.cluster, "9"), Entry::Claim(_)));
    let late = claim_among(&lone.cluster, "10");
    assert!(takeover::is_accepted(&node, &old));
    assert_eq!(propose(&node, late.clone()).ok(), Some(Outcome::Done));
    let forget = Entry::Forget { job: JOB, at: grants::position(&next) };
    assert_eq!(propose(&node, forget).ok(), Some(Outcome::Done));
    assert_eq!(propose(&node, late).ok(), Some(Outcome::Superseded));
}

#[test]
fn an_outdated_copy_of_the_log_is_no_proof_of_a_grant() {
    let nodes = Nodes::new();
    let (late, others) = (nodes.get(0), [1, 2].map(|slot| (slot, nodes.get(slot))));
    let service = Some(Box::default());
    let old = JobRecord { service, ..record(JOB, 0) }.in_state(JobState::Starting);
    assert!(takeover::is_accepted(&late, &old));
    for (slot, other) in &others {
        for (cluster, peer) in [(&late, *slot), (other, 0)] {
            cluster.state().peer_down(peer, false);
            peer_changed(cluster, peer);
        }
    }
    let at = grants::position(&old);
    let forget = || propose(&others[0].1, Entry::Forget { job: JOB, at: at.clone() });
    eventually("the grant to be dropped", || forget().is_ok());
    std::thread::scope(|scope| {
        let claim = scope.spawn(|| grants::claim(&late, at.clone(), &old.next_run(0, None)));
        std::thread::sleep(Duration::from_millis(200));
        for (slot, other) in &others {
            peers::on_peer_up(other, 0);
            peers::on_peer_up(&late, *slot);
        }
        assert!(!claim.join().expect("no panic"));
    });
}

#[test]
fn another_job_needs_a_grant_once_its_end_may_have_been_forgotten() {
    let nodes = Nodes::new();
    let (old, node) = (nodes.add_job(JobState::Fenced), nodes.get(1));
    assert!(!grants::is_revoked(&node, &old));
    for job in 100..400 {
        node.state().jobs.merge(record(job, 1).in_state(JobState::Ended));
    }
    assert_eq!(takeover::claim(&node, &old.next_run(1, None)), Err(Unclaimed::Revoked));
}

#[test]
fn a_higher_revision_from_the_old_home_does_not_undo_an_end() {
    let nodes = Nodes::new();
    let (job, node) = (nodes.add_job(JobState::Fenced), nodes.get(1));
    let ended = job.clone().in_state(JobState::Ended).forged(|life| life.revision = 1);
    assert!(takeover::is_accepted(&node, &ended));
    let old = job.forged(|life| life.revision = 5);
    node.state().jobs.merge(old.clone());
    assert_eq!(takeover::claim(&node, &old.next_run(1, None)), Err(Unclaimed::Revoked));
}
