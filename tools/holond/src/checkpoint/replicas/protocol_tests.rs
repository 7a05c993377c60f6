//! Three daemons without a module, each with its own directory, that call each other directly.

mod rivals;
mod streams;
mod vetting;

use super::copies::Missing;
use super::resume::{self, RESTORES_MAX};
use super::state::Work;
use super::{commit, disk, requests::RollBack, seed, share, stream, sweep};
use crate::checkpoint::save::Saved;
use crate::checkpoint::sections::{Clocks, Processes, PROCESSES};
use crate::checkpoint::Checkpoints;
use crate::cluster::failover::evidence;
use crate::cluster::nodes::machines::tests::describe;
use crate::cluster::record::carried::Carried;
use crate::cluster::record::checkpoints::{FileId, LogMark, Stored, Wanted};
use crate::cluster::record::files::Location;
use crate::cluster::record::fit::tests::set;
use crate::cluster::record::fit::Demand;
use crate::cluster::record::life::Event;
use crate::cluster::record::tests::record;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::requests::{ForgetJob, ResumeJob, Resumption, TakeOver};
use crate::cluster::Cluster;
use crate::init::software::Software;
use crate::job::lifecycle::{end, failure};
use crate::job::logs::held;
use crate::job::stdio::session::record::await_outcome;
use crate::job_files::blocked::{Blocked, Cause};
use crate::job_files::software::needs;
use crate::kernel::save::PacketMark;
use crate::rpc::{CallError, Envelope, ACTION_TIME};
use holon_api::request::Restart;
use holon_checkpoint_file::{Content, Reader, Writer};
use parking_lot::Mutex;
use std::os::unix::fs::FileExt;
use std::sync::{mpsc, Arc};
use std::time::{Duration, Instant};

const JOB: u32 = 900_007;
const MIB: usize = 1 << 20;
const ROLL_BACK: RollBack = RollBack { job: JOB, previous: false };

struct Nodes {
    all: Vec<Arc<Checkpoints>>,
    /// The requests that are lost, by their receiver and the start of their name.
    lost: Arc<Mutex<Vec<(u32, &'static str)>>>,
    /// The cleanups that a node has asked another one for.
    cleanups: mpsc::Receiver<ForgetJob>,
    work: Work,
    /// The software of the next checkpoint.
    trees: Option<Vec<Wanted>>,
    software: Software,
    _directories: Vec<tempfile::TempDir>,
}

/// `len` bytes in which no two blocks are equal.
fn memory(seed: u32, len: usize) -> Vec<u8> {
    (0..len as u32 / 8).flat_map(|index| [seed, index]).flat_map(u32::to_le_bytes).collect()
}

impl Nodes {
    /// The job runs in slot 0. Broadcasts are lost, because they would arrive at any time.
    fn new() -> Self {
        let directories: Vec<_> = (0..3).map(|_| tempfile::tempdir().expect("created")).collect();
        let daemon = |(slot, it): (u32, &tempfile::TempDir)| {
            crate::daemon::tests::daemon_storing_in(it.path(), 3, slot).checkpoints.clone()
        };
        let all: Vec<_> = (0..).zip(&directories).map(daemon).collect();
        let lost =
            Arc::new(Mutex::new((0..3).map(|slot| (slot, "UpdateJobs")).collect::<Vec<_>>()));
        let mut job = JobRecord { restart: Restart::Exec, ..record(JOB, 0) };
        job.checkpoints.every_ms = Some(60_000);
        let (asked, cleanups) = mpsc::channel();
        for (from, it) in (0..).zip(&all) {
            let (all, lost, asked) = (all.clone(), lost.clone(), asked.clone());
            let deliver = move |to: u32, request: &[u8], blob: &[u8]| {
                if let Some(json) = request.strip_prefix(b"ForgetJob\n") {
                    let _ = asked.send(serde_json::from_slice(json).expect("valid"));
                }
                if lost.lock().iter().any(|it| it.0 == to && request.starts_with(it.1.as_bytes())) {
                    return Err(CallError::Down);
                }
                let envelope = Envelope { from, blob: blob.into() };
                Ok(all[to as usize].cluster.handlers.handle(request, envelope))
            };
            assert!(it.cluster.fake_peers.set(Box::new(deliver)).is_ok());
            let mut state = it.cluster.state();
            state.jobs.merge(job.clone());
            for peer in (0..3).filter(|slot| *slot != from) {
                state.peer_up(peer);
                state.mark_synced(peer);
            }
        }
        let (work, software) = Default::default();
        Self { all, lost, cleanups, work, trees: None, software, _directories: directories }
    }

    fn cluster(&self, slot: usize) -> &Arc<Cluster> {
        &self.all[slot].cluster
    }

    fn job(&self, slot: usize) -> JobRecord {
        self.cluster(slot).job(JOB).expect("known")
    }

    fn store(&mut self, bytes: &[u8]) -> Result<Stored, Blocked> {
        let job = self.job(0);
        commit::store(&self.all[0].cluster, &job, &mut self.work, &drop, |chain| {
            let content = chain.writer.store(bytes).expect("written");
            chain.writer.section("memory", &content).expect("written");
            chain.writer.section(needs::SECTION, &self.software).expect("written");
            let commit = chain.writer.commit().expect("written");
            let (len, packets) = (bytes.len() as u64, PacketMark::default());
            let log = LogMark { len, ..LogMark::default() };
            let trees = self.trees.clone();
            let cpu = set("abm aes");
            Ok(Saved {
                commit,
                pause_us: 1,
                total_bytes: len,
                log_len: 0,
                log,
                packets,
                cpu: Demand { seen: cpu, ..Demand::default() },
                trees,
                is_marked: false,
            })
        })
    }

    /// Returns the holders afterwards.
    fn repair(&mut self) -> Vec<u32> {
        commit::repair(&self.all[0], &self.job(0), &mut self.work, true).expect("repaired");
        self.job(0).checkpoints.holders().into()
    }

    fn power_off(&self, slot: u32) {
        self.lost.lock().push((slot, ""));
        let long_ago = Instant::now() - Duration::from_secs(30);
        for it in &self.all {
            let mut state = it.cluster.state();
            state.peer_down(slot, false);
            state.down_since.insert(slot, long_ago);
            state.membership.since = long_ago;
        }
    }

    fn damage(&self, slot: usize, stored: &Stored) {
        let path = disk::path(&self.all[slot].node, JOB, stored.file);
        let file = std::fs::OpenOptions::new().write(true).open(path).expect("a copy");
        file.write_all_at(b"damage", 5000).expect("written");
    }

    fn files_after_sweep(&self, slot: usize) -> usize {
        sweep(&self.all[slot]);
        disk::list(&self.all[slot].node).len()
    }

    /// What a node would restore after the loss of the home.
    fn recover(&self, slot: usize) -> Result<Vec<u8>, Missing> {
        self.power_off(0);
        let before = failure::confirm_loss(&self.all[slot].jobs, JOB, 1).expect("confirmed");
        self.choose(slot, &before, false)
    }

    fn choose(&self, slot: usize, job: &JobRecord, by_hand: bool) -> Result<Vec<u8>, Missing> {
        let sealed = stream::seal(self.cluster(slot), job, by_hand).expect("a checkpoint");
        let (_, reader) = sealed.obtain(self.cluster(slot), &drop)?;
        let content: Content = reader.section("memory").expect("stored");
        Ok(reader.load(&content, usize::MAX).expect("readable"))
    }

    fn change_everywhere(&self, change: impl Fn(&mut JobRecord)) {
        let record = self.cluster(0).state().jobs.change(JOB, change).expect("known");
        for it in &self.all {
            it.cluster.state().jobs.merge(record.clone());
        }
    }

    /// The job has a checkpoint, and its home is moving to slot 1.
    fn moving() -> Self {
        let mut nodes = Self::new();
        nodes.store(b"state").expect("stored");
        nodes.change_everywhere(|it| (it.moving_to, it.both_fence) = (Some(1), true));
        nodes
    }

    fn close_move(&self) -> bool {
        evidence::close_move(self.cluster(2), &self.job(2), 1).is_some()
    }

    fn resume(&self, slot: u32) -> Result<Resumption, CallError> {
        self.cluster(slot as usize).call(slot, &ResumeJob { job: JOB, restarts: 0 }, ACTION_TIME)
    }
}

#[test]
fn a_node_that_missed_every_commit_restores_the_last_one() {
    let mut nodes = Nodes::new();
    nodes.lost.lock().push((2, "AppendLog"));
    let mut bytes = memory(1, 2 * MIB);
    nodes.store(&bytes).expect("stored");
    bytes[MIB] ^= 1;
    let second = nodes.store(&bytes).expect("stored");
    assert_eq!((second.number, second.holders), (2, vec![0, 1]));
    assert!(second.new_bytes < 32 << 10 && nodes.job(2).checkpoints.last.is_none());
    assert!(nodes.recover(2).expect("fetched") == bytes);
}

#[test]
fn output_is_released_only_by_a_commit() {
    for step in ["WriteReplica", "AppendLog"] {
        let mut nodes = Nodes::new();
        nodes.store(b"1").expect("stored");
        nodes.lost.lock().extend([(1, step), (2, step)]);
        assert!(nodes.store(b"12").is_err());
        assert_eq!(nodes.job(0).checkpoints.released.len, 1, "{step}");
        nodes.lost.lock().retain(|it| it.1 != step);
        nodes.store(b"123").expect("stored");
        assert_eq!(nodes.job(0).checkpoints.released.len, 3, "{step}");
    }
}

#[test]
fn a_tandem_job_releases_nothing_until_its_lost_replica_is_replaced() {
    let mut nodes = Nodes::new();
    nodes.change_everywhere(|it| it.checkpoints.tandem = true);
    nodes.store(b"1").expect("stored");
    nodes.power_off(1);
    nodes.lost.lock().push((2, "WriteReplica"));
    assert!(nodes.store(b"12").is_err() && nodes.job(0).checkpoints.released.len == 1);
    nodes.lost.lock().pop();
    assert_eq!(nodes.store(b"12").expect("stored").holders, [0, 2]);
}

#[test]
fn the_first_checkpoint_after_a_takeover_is_an_increment() -> anyhow::Result<()> {
    let (file, mut bytes) = (tempfile::tempfile()?, memory(1, MIB));
    let mut writer = Writer::create(Box::new(file.try_clone()?))?;
    writer.store(&memory(2, MIB))?;
    let processes = Processes {
        manifests: Content::default(),
        freeze_image: Content::default(),
        memory: vec![writer.store(&bytes)?],
        clocks: Clocks { monotonic_ns: 0, boottime_ns: 0, realtime_ns: 0 },
    };
    writer.section(PROCESSES, &processes)?;
    let reader = Reader::open_received(file, &writer.commit()?)?;
    bytes[5000] ^= 1;
    for is_seed_lost in [false, true] {
        let mut nodes = Nodes::new();
        nodes.change_everywhere(|it| it.checkpoints.tandem = true);
        let ((), chain) = seed::during(nodes.cluster(0), &nodes.job(0), &reader, || ());
        let chain = chain.expect("prepared");
        assert!(nodes.job(0).checkpoints.last.is_none() && nodes.files_after_sweep(1) == 1);
        if is_seed_lost {
            disk::cut(&nodes.all[1].node, JOB, chain.file, 0);
        }
        nodes.work.chain = Some(chain);
        nodes.lost.lock().extend([(1, "WriteReplica"), (2, "WriteReplica")]);
        nodes.store(b"refused").expect_err("it has no replica");
        nodes.lost.lock().retain(|it| it.1 != "WriteReplica");
        let stored = nodes.store(&bytes).expect("stored");
        assert!(stored.new_bytes < 64 << 10 && stored.len < 2 << 20, "{stored:?}");
        assert!(nodes.recover(1).expect("intact") == bytes);
    }
    Ok(())
}

#[test]
fn a_later_checkpoint_of_a_tandem_job_shows_that_its_file_is_committed() {
    let mut nodes = Nodes::new();
    nodes.change_everywhere(|it| it.checkpoints.tandem = true);
    nodes.store(b"1").expect("stored");
    nodes.work.chain = None;
    // The majority then includes the replica.
    nodes.lost.lock().push((2, "AppendLog"));
    for files in [2, 1] {
        nodes.store(b"2").expect("stored");
        assert_eq!(nodes.files_after_sweep(1), files);
    }
}

#[test]
fn the_last_output_waits_until_a_majority_knows_of_the_exit() {
    let nodes = Nodes::new();
    nodes.change_everywhere(|it| it.checkpoints.hold_output = true);
    nodes.cluster(0).state().jobs.change(JOB, |it| it.forge().state = JobState::Finishing);
    assert!(nodes.job(0).runs_again(), "only its home has the end of its log");
    nodes.lost.lock().extend([(1, "AppendLog"), (2, "AppendLog")]);
    assert!(!held::release_rest(&nodes.all[0].jobs, JOB) && nodes.job(0).holds_output());
    nodes.lost.lock().pop();
    assert!(held::release_rest(&nodes.all[0].jobs, JOB) && !nodes.job(0).holds_output());
    assert!(!nodes.job(2).runs_again());
}

#[test]
fn a_job_that_survives_its_command_is_restartable_until_a_majority_knows_of_its_end() {
    let mut nodes = Nodes::new();
    nodes.change_everywhere(|it| {
        (it.forge().state, it.forge().status) = (JobState::Finishing, Some(7));
        it.checkpoints.surviving_run = Some(0);
    });
    nodes.store(b"1").expect("stored");
    assert!(nodes.job(2).runs_again());
    assert!(!nodes.job(2).in_run(1).runs_again(), "no node fences that run");

    nodes.lost.lock().extend([(1, "AppendLog"), (2, "AppendLog")]);
    end::finish_if_empty(&nodes.all[0].jobs, JOB);
    assert_eq!(nodes.job(0).state(), JobState::Finishing);
    let pid = nodes.job(0).main_pid();
    assert!(nodes.cluster(0).state().jobs.run_is_replaced(0, JOB, pid).is_none());

    nodes.lost.lock().pop();
    end::finish_if_empty(&nodes.all[0].jobs, JOB);
    assert_eq!((nodes.job(0).state(), nodes.job(0).status()), (JobState::Ended, Some(7)));
    assert!(!nodes.job(2).runs_again());
}

#[test]
fn an_exit_is_reported_only_when_no_node_would_restart_the_job() {
    let nodes = Nodes::new();
    nodes.change_everywhere(|it| {
        (it.forge().state, it.files) = (JobState::Running, Location::Portable)
    });
    let (jobs, config) = (&nodes.all[0].jobs, &nodes.all[0].node.config);
    nodes.lost.lock().extend([(1, "AppendLog"), (2, "AppendLog")]);
    end::main_ended(jobs, JOB, nodes.job(0).main_pid(), 0);
    let row = nodes.job(0).row(config, 0);
    assert_eq!((&*row.state, row.status), ("running", None));

    nodes.lost.lock().pop();
    end::finish_jobs(jobs);
    assert_eq!(nodes.job(0).row(config, 0).state, "ended");
    assert_eq!(await_outcome(&jobs.cluster, JOB, 0), Some((0, None)));
    nodes.power_off(0);
    assert!(nodes.resume(1).is_err(), "the node that has missed the exit learns of it");
    assert!(!nodes.job(1).runs_again());
}

#[test]
fn a_kill_is_reported_only_when_a_majority_knows_of_it() {
    for state in [JobState::Starting, JobState::Fenced] {
        let mut nodes = Nodes::new();
        nodes.store(b"1").expect("stored");
        nodes.change_everywhere(|it| it.forge().state = state);
        nodes.lost.lock().extend([(1, "AppendLog"), (2, "AppendLog")]);
        end::killed(&nodes.all[0].jobs, JOB);
        assert!(nodes.job(0).is_unconfirmed() && nodes.files_after_sweep(0) == 1);
        nodes.lost.lock().pop();
        end::finish_jobs(&nodes.all[0].jobs);
        assert!(!nodes.job(0).is_unconfirmed() && nodes.files_after_sweep(0) == 0);
        assert_eq!(nodes.job(2).state(), JobState::Ended);
    }
}

#[test]
fn the_checkpoint_outlasts_results_that_are_not_safe() {
    let mut nodes = Nodes::new();
    nodes.store(b"1").expect("stored");
    nodes.change_everywhere(|it| {
        (it.forge().state, it.forge().status, it.files) =
            (JobState::Finishing, Some(0), Location::Portable);
        it.forge().ending.sync_error = Some((0, "Input/output error".into()));
    });
    end::finish_if_empty(&nodes.all[0].jobs, JOB);
    assert!(nodes.job(0).can_be_revived() && nodes.files_after_sweep(0) == 1);

    for (copy_on, files) in [(Some(2), 1), (None, 0)] {
        let carried = Carried { copy_on, ..Carried::new("/work".as_ref(), 0, false) };
        let change =
            |it: &mut JobRecord| (it.forge().state, it.carried) = (JobState::Ended, vec![carried]);
        nodes.cluster(0).state().jobs.change(JOB, change);
        assert_eq!(nodes.files_after_sweep(0), files);
        assert_eq!(nodes.job(0).checkpoints.holders().len(), 2 * files);
    }
}

#[test]
fn a_job_whose_last_process_was_lost_does_not_end() {
    let mut nodes = Nodes::new();
    nodes.change_everywhere(|it| {
        (it.forge().state, it.forge().status) = (JobState::Finishing, Some(0));
        it.checkpoints.surviving_run = Some(0);
    });
    nodes.store(b"1").expect("stored");
    nodes.change_everywhere(|it| assert!(it.note(Event::ProcessesLost(vec![Default::default()]))));
    end::finish_if_empty(&nodes.all[0].jobs, JOB);
    let job = nodes.job(0);
    assert!(job.state() != JobState::Ended && job.checkpoints.emptied_run.is_none());
}

#[test]
fn a_failure_at_any_step_leaves_the_previous_checkpoint() {
    for step in ["WriteReplica", "AppendLog"] {
        for is_new_file in [false, true] {
            let mut nodes = Nodes::new();
            nodes.store(&memory(1, MIB)).expect("stored");
            nodes.work.chain.take_if(|_| is_new_file);
            nodes.lost.lock().extend([(1, step), (2, step)]);
            nodes.store(&memory(2, MIB)).expect_err("it is not committed");
            let files = if is_new_file && step == "AppendLog" { 2 } else { 1 };
            assert_eq!([0, 1].map(|slot| nodes.files_after_sweep(slot)), [files; 2]);
            assert!(nodes.recover(1).expect("intact") == memory(1, MIB), "{step}");
        }
    }
}

#[test]
fn a_refused_first_checkpoint_leaves_no_file() {
    let mut nodes = Nodes::new();
    let (job, why) = (nodes.job(0), Blocked::new(Cause::Job, "it has a socket"));
    assert!(
        commit::store(&nodes.all[0].cluster, &job, &mut nodes.work, &drop, |_| Err(why)).is_err()
    );
    assert!(disk::list(&nodes.all[0].node).is_empty());
}

#[test]
fn garbage_is_bounded_and_goes_with_the_job() {
    let mut nodes = Nodes::new();
    for seed in 1..10 {
        assert!(nodes.store(&memory(seed, 2 * MIB)).expect("stored").len < 15 << 20);
        assert_eq!(nodes.files_after_sweep(0), 1);
    }
    for (state, files) in [(JobState::Fenced, 1), (JobState::Lost, 1), (JobState::Ended, 0)] {
        nodes.cluster(0).state().jobs.change(JOB, |it| it.forge().state = state);
        assert_eq!(nodes.files_after_sweep(0), files);
    }
}

#[test]
fn an_unnamed_file_is_removed_only_when_nobody_writes_it() {
    let mut nodes = Nodes::new();
    let named = nodes.store(b"state").expect("stored").file;
    let job = nodes.job(0);
    let verdicts = |slot, file| {
        [1, 3600].map(|idle| disk::is_garbage(Some(&job), slot, file, Duration::from_secs(idle)))
    };
    assert_eq!(verdicts(1, named), [false, false]);
    assert_eq!(verdicts(2, named), [false, true]);
    assert_eq!(verdicts(1, FileId { first: 2, ..named }), [false, true]);
}

#[test]
fn a_damaged_drained_or_lost_copy_is_replaced() {
    let mut nodes = Nodes::new();
    let stored = nodes.store(&memory(1, MIB)).expect("stored");
    nodes.damage(0, &stored);
    assert_eq!(nodes.repair(), [0, 1]);
    assert!(nodes.work.chain.is_none(), "the next checkpoint does not build on a damaged file");
    let cordon = nodes.cluster(0).state().cordons.next(1, Some("drain".into()));
    nodes.cluster(0).state().cordons.hear(1, cordon);
    assert_eq!(nodes.repair(), [0, 2]);
    let uncordon = nodes.cluster(0).state().cordons.next(1, None);
    nodes.cluster(0).state().cordons.hear(1, uncordon);
    nodes.damage(1, &stored);
    nodes.power_off(2);
    assert_eq!(nodes.repair(), [0, 1]);
    assert!(nodes
        .all
        .iter()
        .all(|it| disk::verify(&it.node, JOB, &stored, &drop).expect("read").is_some()));
}

#[test]
fn a_job_whose_replica_is_damaged_waits_for_its_home() {
    let mut nodes = Nodes::new();
    let stored = nodes.store(&memory(1, MIB)).expect("stored");
    assert!(nodes.resume(1).is_err(), "its home is up");
    nodes.damage(1, &stored);
    assert!(matches!(nodes.recover(2), Err(Missing::ForNow(_))));
    assert_eq!((nodes.resume(1), nodes.job(1).restarts()), (Ok(Resumption::Unable), 0));
}

#[test]
fn a_rollback_without_an_intact_copy_leaves_the_job_running() {
    let mut nodes = Nodes::new();
    let stored = nodes.store(&memory(1, MIB)).expect("stored");
    (0..2).for_each(|slot| nodes.damage(slot, &stored));
    let before = nodes.job(0);
    let error = nodes.cluster(0).call(0, &ROLL_BACK, ACTION_TIME).expect_err("damaged");
    assert!(error.to_string().contains("damaged or gone"), "{error}");
    assert_eq!(nodes.job(0), before);
}

#[test]
fn a_job_without_a_checkpoint_is_not_started_again() {
    let nodes = Nodes::new();
    nodes.power_off(0);
    let record = JobRecord { home: 1, ..nodes.job(1) }.in_run(1);
    nodes.cluster(1).call(1, &TakeOver { record }, ACTION_TIME).expect("decided");
    assert_eq!((nodes.job(1).state(), nodes.job(1).restarts()), (JobState::Lost, 0));
}

#[test]
fn restores_from_one_checkpoint_are_limited() {
    let mut nodes = Nodes::new();
    let last = Stored { restores: RESTORES_MAX, ..nodes.store(b"state").expect("stored") };
    nodes.cluster(1).state().jobs.change(JOB, |it| it.checkpoints.last = Some(last));
    nodes.power_off(0);
    assert_eq!((nodes.resume(1), nodes.job(1).state()), (Ok(Resumption::Settled), JobState::Lost));
    evidence::require_stopped(nodes.cluster(1), &nodes.job(1)).expect("it was fenced");
}

#[test]
fn a_lost_job_is_restored_only_when_its_home_has_stopped_it() {
    let mut nodes = Nodes::new();
    nodes.store(b"state").expect("stored");
    let lost = nodes.job(0).in_state(JobState::Lost).forged(|life| life.revision = 99);
    nodes.cluster(1).state().jobs.merge(lost.clone());
    let refusal = || {
        let reply = nodes.cluster(1).call(1, &ROLL_BACK, ACTION_TIME);
        reply.expect_err("refused").to_string()
    };
    assert!(refusal().contains("has continued on"));
    nodes.cluster(0).state().jobs.merge(lost.clone());
    evidence::require_stopped(nodes.cluster(1), &lost).expect("its home confirms it");
    nodes.power_off(0);
    assert!(refusal().contains("may still be running it"));
}

#[test]
fn a_job_survives_the_loss_of_either_node_of_a_move() {
    for failed in [0, 1] {
        let nodes = Nodes::moving();
        assert!(!nodes.close_move(), "the old home runs it");
        if failed == 1 {
            nodes.change_everywhere(|it| assert!(it.note(Event::Abandoned)));
            nodes.lost.lock().push((1, ""));
            assert!(!nodes.close_move(), "the target is only silent");
        }
        nodes.power_off(failed);
        assert!(nodes.close_move());
        nodes.cluster(1 - failed as usize).state().jobs.merge(nodes.job(2));
        let before = failure::confirm_loss(&nodes.all[2].jobs, JOB, 2).expect("confirmed");
        assert!(before.runs_again() && before.checkpoints.number() == 1);
    }
}

#[test]
fn a_job_that_has_arrived_is_not_restarted() {
    let nodes = Nodes::moving();
    let arrived = JobRecord { home: 1, moving_to: None, ..nodes.job(1) }.in_run(1);
    nodes.change_everywhere(|it| it.forge().state = JobState::Fenced);
    nodes.cluster(1).state().jobs.merge(arrived.clone());
    assert!(!nodes.close_move());
    assert_eq!(nodes.job(2), arrived);
}

#[test]
fn one_user_leaves_room_for_the_others() {
    let mut nodes = Nodes::new();
    let free = nodes.store(&memory(1, MIB)).expect("stored").len / 4;
    let fits = |job, uid| {
        let mut other = record(job, 0);
        other.account.uid = uid;
        nodes.cluster(0).state().jobs.merge(other);
        share::require_within(nodes.cluster(0), job, 4096, free).is_ok()
    };
    assert_eq!([fits(1, 0), fits(2, 1000)], [false, true]);
}

#[test]
fn the_replica_goes_to_the_best_cpu_that_is_up() {
    let mut nodes = Nodes::new();
    describe(nodes.cluster(0), &["abm aes", "abm", "abm aes"]);
    assert_eq!(nodes.store(&memory(1, MIB)).expect("stored").holders, [0, 2]);
    nodes.cluster(0).state().up.remove(&2);
    assert_eq!(nodes.store(&memory(2, MIB)).expect("stored").holders, [0, 1]);
    nodes.cluster(0).state().up.insert(2);
    assert_eq!(nodes.store(&memory(3, MIB)).expect("stored").holders, [0, 1]);
    nodes.cluster(0).state().loads.insert(2, Default::default());
    assert_eq!(nodes.repair(), [0, 2]);
}

#[test]
fn a_node_that_cannot_run_a_checkpoint_does_not_fetch_it() {
    let mut nodes = Nodes::new();
    assert_eq!(nodes.store(&memory(1, MIB)).expect("stored").holders, [0, 1]);
    describe(nodes.cluster(2), &["abm aes", "abm aes", "aes"]);
    nodes.power_off(0);
    let mut work = Work::default();
    let result = resume::take_over(&nodes.all[2], (JOB, 0), &mut work, &drop);
    assert_eq!(result.ok(), Some(Resumption::Unable));
    assert!(work.refusal.is_some_and(|it| it.1.starts_with("node3 lacks the CPU feature abm")));
    assert!(disk::list(&nodes.all[2].node).is_empty());
}
