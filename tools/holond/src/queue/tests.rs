use super::cancel::{cancel, CancelQueued, Which};
use super::requests::{find, list, Found, ListKept};
use super::spool::Spool;
use super::submit::{submit, WAITING_MAX};
use super::sweeps::{self, CloseSweep, GetSweeps};
use super::tickets::{Phase, Ticket};
use super::{archive, Queue};
use crate::cluster::record::tests::record;
use crate::cluster::record::{JobRecord, JobState};
use crate::daemon::tests::daemon_storing_in;
use crate::host::users::account;
use crate::released_tests::{assert_keeps, clusters::json_in};
use holon_api::queue::{Selection, Stage};
use holon_api::request::RunSpec;
use holon_api::ApiError;
use std::path::Path;
use std::sync::Arc;

/// The queue of a daemon that has just started. Its threads do not run.
fn start_in(dir: &Path) -> Arc<Queue> {
    let queue = daemon_storing_in(dir, 1, 0).queue.clone();
    crate::cluster::table::store::load(&queue.cluster);
    queue.reserve_numbers();
    queue
}

fn add(queue: &Queue) -> Result<u32, ApiError> {
    let (argv, env) = (vec!["./sim".into()], vec!["SECRET=1".into()]);
    let spec = RunSpec { argv, env, name: Some("sweep".into()), ..RunSpec::default() };
    submit(queue, spec, account("root")?)
}

/// `None` while the job waits.
fn status(queue: &Queue, job: u32) -> Option<i32> {
    match find(queue, job).expect("the job is known") {
        Found::Waiting(_) => None,
        Found::Recorded(record) => Some(record.outcome().0),
    }
}

fn kill(queue: &Queue, which: Which, signal: i32) -> usize {
    cancel(queue, &CancelQueued { uid: 0, which, signal }).expect("cancelled").count
}

/// The members of the sweep, and the time with which it is closed.
fn sweep(queue: &Queue) -> (Vec<(u32, Stage)>, String) {
    let request = GetSweeps { name: "sweep".into(), uid: Some(0) };
    let part = sweeps::parts(queue, &request).pop().expect("the user has one");
    (part.members.iter().map(|it| (it.job, it.stage)).collect(), part.submitted)
}

#[test]
fn a_job_that_may_have_started_is_lost_and_the_others_wait_on() -> Result<(), ApiError> {
    let dir = tempfile::tempdir().expect("created");
    let before = start_in(dir.path());
    let jobs = [add(&before)?, add(&before)?, add(&before)?];
    before.spool.mark_started(jobs[0]).expect("renamed");
    std::fs::write(before.spool.dir.join("99.new"), "{").expect("a draft");
    for _ in 0..2 {
        let after = start_in(dir.path());
        archive::round(&after).expect("written");
        assert_eq!(jobs.map(|job| status(&after, job)), [Some(245), None, None]);
        assert_eq!(std::fs::read_dir(&after.spool.dir).expect("there").count(), 2);
        let tickets = after.tickets();
        assert_eq!(tickets.first(&tickets.lines[&0]).map(|it| it.job), Some(jobs[1]));
    }
    assert!(!jobs.contains(&add(&start_in(dir.path()))?), "their numbers are still taken");
    Ok(())
}

#[test]
fn the_file_of_a_job_gives_the_next_daemon_its_number() {
    let dir = tempfile::tempdir().expect("created");
    let last = || start_in(dir.path()).cluster.state().jobs.last_number();
    let queue = start_in(dir.path());
    queue.spool.add(7, b"{}").expect("stored");
    assert_eq!(last(), 7);
    queue.spool.mark_started(7).expect("renamed");
    assert_eq!(last(), 7);
}

#[test]
fn a_cancelled_job_stays_cancelled_if_its_file_comes_back() -> Result<(), ApiError> {
    let dir = tempfile::tempdir().expect("created");
    let queue = start_in(dir.path());
    let (job, other) = (add(&queue)?, add(&queue)?);
    let text = std::fs::read(queue.spool.path(job, false)).expect("read");
    assert_eq!(kill(&queue, Which::Named("sweep".into()), libc::SIGUSR1), 0);
    assert_eq!(kill(&queue, Which::Job(job), libc::SIGTERM), 1);
    std::fs::write(queue.spool.path(job, false), text).expect("written");
    let after = start_in(dir.path());
    assert_eq!([job, other].map(|it| status(&after, it)), [Some(143), None]);
    let history = std::fs::read_to_string(dir.path().join("history/0")).expect("read");
    assert!(history.contains("./sim") && !history.contains("SECRET"));
    Ok(())
}

#[test]
fn a_job_whose_start_is_called_off_keeps_its_place() -> Result<(), ApiError> {
    let dir = tempfile::tempdir().expect("created");
    let queue = start_in(dir.path());
    let jobs = [add(&queue)?, add(&queue)?, add(&queue)?];
    let mut tickets = queue.tickets();
    jobs[..2].iter().for_each(|job| tickets.begin(*job, 0, Phase::Launching, 0));
    jobs[..2].iter().for_each(|job| tickets.put_back(*job, 0));
    let line = &tickets.lines[&0];
    assert_eq!((tickets.first(line).map(|it| it.job), line.running), (Some(jobs[0]), 0));
    Ok(())
}

#[test]
fn a_failure_stays_in_its_sweep_until_its_user_has_seen_it() -> Result<(), ApiError> {
    let dir = tempfile::tempdir().expect("created");
    let queue = start_in(dir.path());
    let first = add(&queue)?;
    kill(&queue, Which::Job(first), libc::SIGKILL);
    let second = add(&queue)?;
    assert_eq!(sweep(&queue).0, [(first, Stage::Failed), (second, Stage::Waiting)]);
    kill(&queue, Which::Job(second), libc::SIGKILL);
    let (seen, submitted) = sweep(&queue);
    sweeps::close(&queue, CloseSweep { uid: 0, name: "sweep".into(), submitted })?;
    assert_eq!(sweep(&start_in(dir.path())).0, seen, "a second wait has the same result");
    let third = add(&queue)?;
    assert_eq!(sweep(&queue).0, [(third, Stage::Waiting)]);
    Ok(())
}

#[test]
fn the_jobs_of_a_colleague_do_not_erase_a_status() {
    let dir = tempfile::tempdir().expect("created");
    let (queue, model) = (start_in(dir.path()), record(0, 0).in_state(JobState::Ended));
    for job in 1..300 {
        let mut ended = JobRecord { job, has_log: true, ..model.clone() };
        (ended.account.uid, ended.forge().status) = (1000 + u32::from(job > 1), Some(7));
        queue.cluster.state().jobs.merge(ended);
        if job % 100 == 0 {
            archive::round(&queue).expect("written");
        }
    }
    assert!(queue.cluster.job(1).is_none());
    assert_eq!(status(&start_in(dir.path()), 1), Some(7));
}

/// The kernel's counts of this thread's reads and writes, and of their bytes.
fn io_counts() -> Vec<u64> {
    let text = std::fs::read_to_string("/proc/thread-self/io").expect("read");
    text.lines().take(4).filter_map(|it| it.split_once(' ')?.1.parse().ok()).collect()
}

#[test]
fn a_long_queue_costs_no_more_for_each_job_and_has_a_limit() -> Result<(), ApiError> {
    let dir = tempfile::tempdir().expect("created");
    let queue = start_in(dir.path());
    let model = queue.spool.read(add(&queue)?).expect("stored");
    let mut numbers = 1..;
    let costs = [1000, WAITING_MAX - 1].map(|count| {
        while queue.tickets().line(0).waiting() < count {
            let mut ticket = Ticket::new(&model, 1, &queue.node.config);
            ticket.job = 500_000 + numbers.next().expect("endless");
            queue.tickets().push(ticket, "root");
        }
        let before = io_counts();
        add(&queue).expect("accepted");
        Vec::from_iter(io_counts().iter().zip(before).map(|(now, before)| now - before))
    });
    assert!(costs[1].iter().zip(&costs[0]).all(|(late, early)| *late <= early + 32), "{costs:?}");
    let refusal = add(&queue).expect_err("the queue is full").why;
    assert!(refusal.contains("limit of 10000 waiting jobs"), "{refusal}");

    let mut request = ListKept { selection: Selection::default(), after: 0 };
    let mut count = 0;
    loop {
        let rows = list(&queue, &request);
        let Some(last) = rows.last() else { break };
        (request.after, count) = (last.job, count + rows.len());
    }
    assert_eq!(count, 10_000);
    Ok(())
}

#[test]
fn a_released_queue_keeps_its_jobs_and_its_sweep() {
    let write = |dir: &Path| {
        let queue = start_in(dir);
        let add = || add(&queue).expect("added");
        kill(&queue, Which::Job(add()), libc::SIGTERM);
        let seen = CloseSweep { uid: 0, name: "sweep".into(), submitted: sweep(&queue).1 };
        sweeps::close(&queue, seen).expect("closed");
        queue.spool.mark_started(add()).expect("renamed");
        add();
    };
    holon_simkit::samples::check("queue", write, |dir| {
        let mut stored = Vec::from_iter(Spool::new(dir).list());
        stored.sort_unstable();
        let [(started, true), (waiting, false)] = stored[..] else { panic!("{stored:?}") };
        let queue = start_in(dir);
        archive::round(&queue).expect("written");
        let statuses = [started - 1, started, waiting].map(|job| status(&queue, job));
        assert_eq!(statuses, [Some(143), Some(245), None]);
        assert_eq!(sweep(&queue).0, [(started, Stage::Failed), (waiting, Stage::Waiting)]);
        let file = json_in(&queue.spool.path(waiting, false));
        assert_keeps(&queue.spool.read(waiting).expect("read"), &file);
    });
}
