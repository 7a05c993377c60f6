//! How losses reach a job's home, and what the home makes of them.

use super::*;
use crate::cluster::record::tests::record as job_record;
use crate::cluster::record::{JobRecord, JobState};
use crate::job::requests::ReportOrphans;
use holon_api::rows::ProcessRow;
use holon_api::{ProcessState, EXIT_NODE_LOST};
use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Weak;

const JOB: u32 = 3;
const MAIN: u32 = 2;
const STARTED: &str = "2001-01-01T00:00:00.000Z";

fn home() -> Arc<Jobs> {
    let jobs = crate::daemon::tests::daemon().jobs.clone();
    jobs.cluster.state().jobs.merge(JobRecord { started: STARTED.into(), ..job_record(JOB, 0) });
    jobs
}

fn lost(pid: u32) -> LostProcess {
    let process = Some(ProcessId { job: JOB, pid });
    LostProcess { process, node: Some("node3".into()), cause: LossCause::Node }
}

fn report_of(pid: u32) -> ReportLoss {
    ReportLoss { job: JOB, run: 0, processes: vec![lost(pid)] }
}

fn current(jobs: &Jobs) -> JobRecord {
    jobs.cluster.job(JOB).expect("known")
}

#[test]
fn only_a_reported_loss_turns_a_kill_into_245() {
    for (pid, status) in [(MAIN, EXIT_NODE_LOST), (MAIN + 1, 137)] {
        let jobs = home();
        record(&jobs, report_of(pid));
        end::main_ended(&jobs, JOB, MAIN, libc::SIGKILL);
        assert_eq!(current(&jobs).outcome().0, status);
    }
}

#[test]
fn an_exit_does_not_overtake_the_report_of_another_node() {
    let jobs = home();
    let handle: Weak<Jobs> = Arc::downgrade(&jobs);
    let is_back = AtomicBool::new(false);
    let peer = move |_: u32, request: &[u8], _: &[u8]| {
        // Its daemon misses the first request.
        if request.starts_with(b"CollectLosses") && is_back.swap(true, Ordering::Relaxed) {
            record(&handle.upgrade().expect("the home"), report_of(12));
            return Ok(br#"{"Ok": null}"#.to_vec());
        }
        // Its other requests fail, so the job cannot end, and a client gets the status at the exit.
        Err(CallError::TimedOut)
    };
    assert!(jobs.cluster.fake_peers.set(Box::new(peer)).is_ok());
    jobs.cluster.state().up.insert(1);
    jobs.cluster.state().down_since.insert(2, Instant::now());
    jobs.losses.spread.lock().insert(JOB);
    end::main_ended(&jobs, JOB, MAIN, 0);
    let job = current(&jobs);
    let note = Some("it lost process 3.12 when node3 failed".into());
    assert_eq!((job.state(), job.outcome()), (JobState::Finishing, (EXIT_NODE_LOST, note)));
}

#[test]
fn a_report_of_an_earlier_run_is_dropped_and_one_of_release_0_3_counts() {
    let jobs = home();
    jobs.cluster.state().jobs.change(JOB, |it| it.forge().restarts = 1);
    record(&jobs, report_of(12));
    assert_eq!(current(&jobs).lost(), None);
    record(&jobs, serde_json::from_str(r#"{"job": 3, "run": 1}"#).expect("decoded"));
    assert!(current(&jobs).lost().is_some());
}

#[test]
fn a_loss_stays_in_its_file_until_the_home_has_it() {
    let (jobs, directory) = (home(), tempfile::tempdir().expect("a directory"));
    let path = directory.path().join("3.0.lost");
    for pid in [12, 12] {
        save(&jobs, &path, &lost(pid)).expect("saved");
    }
    assert!(!deliver(&jobs, &path, |_| false));
    // Another daemon goes on, and a further loss comes during its request.
    let (jobs, sent) = (home(), RefCell::new(Vec::new()));
    let send = |all| {
        sent.borrow_mut().push(all);
        save(&jobs, &path, &lost(13)).is_ok()
    };
    assert!(deliver(&jobs, &path, send) && !path.exists());
    assert_eq!(sent.take(), [vec![lost(12)], vec![lost(12), lost(13)]]);
}

#[test]
fn orphans_are_lost_unless_their_node_has_seen_them_exit() {
    for (last, status) in [(vec![], 0), (vec![131_080], EXIT_NODE_LOST)] {
        let jobs = home();
        for pids in [vec![131_080, 131_081], last] {
            orphans::record(&jobs, 2, ReportOrphans { job: JOB, run: 0, pids });
        }
        end::main_ended(&jobs, JOB, MAIN, 0);
        let job = current(&jobs);
        assert_eq!((job.state(), job.outcome().0), (JobState::Ended, status));
        assert_eq!((job.has_lost(131_080), job.has_lost(131_081)), (status != 0, false));
    }
}

#[test]
fn an_orphan_has_neither_a_parent_nor_a_surrogate() {
    let row = |pid| ProcessRow { job: JOB, pid, ..ProcessRow::default() };
    let rows = [
        ProcessRow { has_surrogate: true, ..row(5) },
        row(6),
        ProcessRow { parent: 6, ..row(7) },
        ProcessRow { state: ProcessState::Zombie, ..row(8) },
        ProcessRow { job: JOB + 1, ..row(9) },
        ProcessRow { parent: 4, ..row(10) },
    ];
    assert_eq!(orphans::among(&rows, JOB), [6, 10]);
}

#[test]
fn a_rollback_that_a_move_has_prevented_is_repeated_before_any_checkpoint() {
    let (jobs, run) = (home(), Instance { job: JOB, restarts: 0 });
    let news = jobs.cluster.state().jobs.watch();
    require_intact(&jobs, run).expect("nothing is lost");
    jobs.cluster.change_job(JOB, |it| {
        (it.restart, it.checkpoints.every_ms) = (holon_api::request::Restart::Exec, Some(1000));
        // That is also the state of a job whose rollback was refused.
        it.note(Event::ProcessesLost(vec![lost(12)]));
    });
    require_intact(&jobs, run).expect_err("it would preserve the loss");
    end::finish_jobs(&jobs);
    while current(&jobs).state() == JobState::Running {
        news.recv_timeout(Duration::from_secs(600)).expect("its run is replaced");
    }
}
