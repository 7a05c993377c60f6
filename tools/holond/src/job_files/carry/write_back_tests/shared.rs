//! Three jobs that work in one copy.

use super::{sh, Bench, JOB};
use crate::cluster::record::files::Location;
use crate::cluster::record::group::Group;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::table::store;
use crate::job_files::carry::moving;
use crate::job_files::carry::results::{retry, tick};

const JOBS: [u32; 3] = [JOB, JOB + 1, JOB + 2];

fn sweep() -> Bench {
    let mut bench = Bench::new(true, "echo head >table");
    let cluster = bench.it.cluster.clone();
    cluster.state().jobs_whole_since = Some("2026".into());
    cluster.change_job(JOB, |it| it.group = Some(Group::new(JOB, "2027", 0, 0)));
    bench.copy = bench.place().copy();
    bench.leave("true");
    for job in JOBS {
        let member = JobRecord { job, ..bench.record() };
        cluster.state().jobs.merge(member);
    }
    bench
}

impl Bench {
    fn set_state(&self, job: u32, state: JobState) {
        self.it.cluster.change_job(job, |it| it.forge().state = state);
    }

    fn finish(&self, job: u32) {
        while !self.it.jobs.deliver_results.get().expect("registered")(job) {}
        self.set_state(job, JobState::Ended);
    }

    /// The original table after a tick, and the jobs whose records still name the copy.
    fn outcome(&self) -> (String, Vec<u32>) {
        for _ in 0..2 {
            store::write(&self.it.cluster);
            tick(&self.it);
        }
        let has_copies = |job: &u32| self.it.cluster.job(*job).is_some_and(|it| it.has_copies());
        let holders: Vec<u32> = JOBS.into_iter().filter(has_copies).collect();
        assert_eq!(self.copy.exists(), !holders.is_empty());
        (sh(&self.original, "echo $(cat table)").trim().into(), holders)
    }
}

#[test]
fn the_last_job_to_end_writes_back_the_lines_of_all() {
    holon_simkit::needs_root!();
    for [first, second, last] in [[3, 4, 5], [5, 4, 3], [4, 3, 5]] {
        let bench = sweep();
        for job in [first, second, last] {
            assert_eq!(bench.outcome().0, "head");
            sh(&bench.copy, &format!("echo {job} >>table"));
            bench.finish(job);
        }
        assert_eq!(bench.outcome(), (format!("head {first} {second} {last}"), vec![]));
        let note = bench.it.cluster.job(second).and_then(|it| it.results_note());
        assert!(note.is_some_and(|it| it.ends_with(&format!("with those of job {last}"))));
    }
}

#[test]
fn jobs_that_end_at_once_do_not_leave_the_copy_to_each_other() {
    holon_simkit::needs_root!();
    for _ in 0..10 {
        let bench = &sweep();
        sh(&bench.copy, "echo line >>table");
        std::thread::scope(|scope| drop(JOBS.map(|job| scope.spawn(move || bench.finish(job)))));
        assert_eq!(bench.outcome(), ("head line".into(), vec![]));
    }
}

#[test]
fn after_a_power_cut_one_job_keeps_the_copy_until_its_user_asks() {
    holon_simkit::needs_root!();
    let bench = sweep();
    sh(&bench.copy, "echo line >>table");
    bench.finish(3);
    [4, 5].into_iter().for_each(|job| bench.set_state(job, JobState::Lost));
    assert_eq!(bench.outcome(), ("head".into(), vec![4]));
    retry(&bench.it, 4).expect("written");
    assert_eq!(sh(&bench.original, "cat table"), "head\nline\n");
}

#[test]
fn a_failed_sync_of_one_job_keeps_the_copy_of_all_from_being_written_back() {
    holon_simkit::needs_root!();
    let bench = sweep();
    sh(&bench.copy, "echo line >>table");
    bench.it.cluster.change_job(3, |it| it.forge().ending.sync_error = Some((0, "EIO".into())));
    bench.set_state(3, JobState::Lost);
    assert_eq!(bench.outcome().1, [4, 5]);
    [4, 5].into_iter().for_each(|job| bench.finish(job));
    let (table, holders) = bench.outcome();
    assert_eq!((&*table, holders.len()), ("head", 1));
}

#[test]
fn a_conflict_keeps_the_lines_of_all_with_the_last_job() {
    holon_simkit::needs_root!();
    let bench = sweep();
    sh(&bench.copy, "echo line >>table");
    sh(&bench.original, "echo other >>table");
    JOBS.into_iter().for_each(|job| bench.finish(job));
    assert_eq!(bench.outcome(), ("head other".into(), vec![5]));
    assert!(bench.it.cluster.job(5).is_some_and(|it| it.has_conflict()));
}

#[test]
fn a_table_that_has_lost_records_removes_no_copy() {
    holon_simkit::needs_root!();
    let bench = sweep();
    bench.it.cluster.state().jobs = Default::default();
    bench.it.cluster.state().jobs_whole_since = Some("2028".into());
    store::write(&bench.it.cluster);
    tick(&bench.it);
    assert!(bench.copy.exists());
}

#[test]
fn a_job_follows_the_others_only_to_a_copy_that_they_still_use() {
    holon_simkit::needs_root!();
    let bench = sweep();
    let mut late = JobRecord { job: 6, home: 1, files: Location::Leaving, ..bench.record() };
    late.group.iter_mut().for_each(|it| it.held = Some(Vec::new()));
    assert_eq!(moving::prepare(&bench.it, &late).expect("mounted").len(), 1);
    assert_eq!(sh(&bench.copy, "cat table"), "head\n");
    JOBS.into_iter().for_each(|job| bench.finish(job));
    assert!(moving::prepare(&bench.it, &late).is_err());
}
