//! Tests of what becomes of a service's record.

use super::{change, control, health, runs, settings, trial};
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::service::{is_held, Service, Verdict};
use crate::job::lifecycle::{end, start};
use crate::job::{address, Jobs};
use holon_api::request::{Restart, RunSpec};
use holon_api::service::{Health, Mode, Policy, ServiceSpec};
use std::sync::Arc;
use std::time::Duration;

const JOB: u32 = 3;
const PID: u32 = 17;

fn service(jobs: &Jobs, policy: Policy, address: &str) -> JobRecord {
    let spec = RunSpec {
        restart: Restart::Exec,
        addresses: vec![address.parse().expect("an address")],
        service: Some(ServiceSpec { policy, ..ServiceSpec::default() }),
        ..RunSpec::default()
    };
    let account = crate::host::users::account("root").expect("everywhere");
    start::record(jobs, JOB, &spec, &account)
        .in_state(JobState::Running)
        .forged(|life| life.main_pid = PID)
}

fn running(policy: Policy) -> (Arc<Jobs>, JobRecord) {
    let jobs = crate::daemon::tests::daemon().jobs.clone();
    let record = service(&jobs, policy, "192.0.2.7/24");
    jobs.cluster.state().jobs.merge(record.clone());
    (jobs, record)
}

/// The state in which the run ends, and the number of failures.
fn outcome(jobs: &Jobs) -> (JobState, u32) {
    let news = jobs.cluster.state().jobs.watch();
    loop {
        if let Some(record) = jobs.cluster.job(JOB).filter(|it| it.state().is_over()) {
            return (record.state(), record.service.expect("a service").failures);
        }
        news.recv_timeout(Duration::from_secs(60)).expect("the run ends");
    }
}

#[test]
fn the_policy_decides_on_an_exit_that_is_reported_twice() {
    for (policy, code, wanted) in [
        (Policy::Always, 0, (JobState::Fenced, 1)),
        (Policy::OnFailure, 1, (JobState::Fenced, 1)),
        (Policy::OnFailure, 0, (JobState::Ended, 0)),
    ] {
        let (jobs, record) = running(policy);
        end::main_ended(&jobs, JOB, PID, code << 8);
        runs::on_exit(&jobs, &record, PID, code);
        assert_eq!(outcome(&jobs), wanted);
    }
}

#[test]
fn a_stopped_service_is_neither_restarted_nor_taken_over() {
    let (jobs, _) = running(Policy::Always);
    assert_eq!(change::stop(&jobs, JOB), Some(false), "there is no quorum");
    let next = jobs.cluster.job(JOB).expect("known").in_run(1);
    assert!(next.runs_again(), "it has to be fenced until it has exited");
    assert!(runs::begin_run(&jobs, &next).is_err());
    end::main_ended(&jobs, JOB, PID, libc::SIGTERM);
    assert_eq!(outcome(&jobs), (JobState::Ended, 0));
}

#[test]
fn a_node_that_cannot_reach_the_home_does_not_end_its_service() {
    let (jobs, record) = running(Policy::Always);
    let elsewhere = JobRecord { home: 1, ..record }.in_run(1);
    jobs.cluster.state().jobs.merge(elsewhere.clone());
    assert_eq!(change::stop(&jobs, JOB), None);
    assert_eq!(jobs.cluster.job(JOB), Some(elsewhere));
}

#[test]
fn a_moving_service_is_left_alone() {
    let (jobs, before) = running(Policy::Always);
    jobs.cluster.change_job(JOB, |it| it.moving_to = Some(1));
    runs::fail(&jobs, &before, "its health check failed".into());
    assert_eq!(change::stop(&jobs, JOB), None);
    assert_eq!(jobs.cluster.job(JOB).expect("known").service, before.service);
}

#[test]
fn a_service_keeps_its_address_between_two_runs() {
    let (jobs, record) = running(Policy::Always);
    runs::hand_back(&jobs, JOB, "drain", Duration::ZERO);
    assert_eq!(outcome(&jobs), (JobState::Fenced, 0));
    assert!(address::check_unused(&jobs, JOB + 1, &record.addresses).is_err());
}

#[test]
fn an_update_restarts_only_if_it_has_to() {
    let (jobs, mut record) = running(Policy::Always);
    let mut update = |address| {
        let new = service(&jobs, Policy::OnFailure, address);
        let updated = settings::compare(&record, &new).expect("services");
        settings::apply(&mut record, new, &updated);
        (updated.keys.join(" "), updated.needs_restart)
    };
    assert_eq!(update("192.0.2.7/24"), ("restart".into(), false));
    assert_eq!(update("192.0.2.8/24"), ("addr".into(), true));
    assert_eq!(update("192.0.2.8/24"), (String::new(), false));
}

#[test]
fn only_consecutive_failures_after_the_grace_count() {
    let (mut watch, mut state) = (health::Watch::new(), Health::Starting);
    let misses = [false, false, true, false, false, true, false].map(|passed| {
        let (after, misses) = watch.count(state, passed, Duration::MAX);
        state = after;
        misses
    });
    assert_eq!(misses, [0, 0, 0, 1, 2, 0, 1]);
    let late = health::Watch::new().count(Health::Starting, false, Duration::ZERO);
    assert_eq!(late, (Health::Failing, 1));
}

#[test]
fn a_repeated_update_reports_what_its_first_attempt_has_changed() {
    let (_, old) = running(Policy::Always);
    let mut new = old.clone();
    new.account.groups.push(4711);
    let mut all = settings::compare(&old, &new).expect("services");
    all.add(settings::Updated {
        is_stored: true,
        ..settings::compare(&new, &new).expect("services")
    });
    assert_eq!(all.keys, ["groups"]);
    assert!(all.needs_restart && all.is_stored);
}

#[test]
fn a_command_is_not_repeated_after_an_update_or_a_stop() {
    let (jobs, run) = running(Policy::Always);
    let is_repeated = |change: &dyn Fn(&mut JobRecord)| {
        let mut record = run.clone();
        runs::mark_ending(&mut record);
        change(&mut record);
        runs::cancel_end(&mut record, &run)
    };
    assert!(is_repeated(&|_| {}));
    assert!(!is_repeated(&|it| it.forge().state = JobState::Fenced));
    assert!(!is_repeated(&|it| it.change_service(|it| it.is_stopping = true)));
    assert!(!is_repeated(&|it| it.spec = service(&jobs, Policy::Always, "192.0.2.8/24").spec));
}

#[test]
fn the_exit_of_a_terminated_run_does_not_end_the_next_one() {
    let (jobs, _) = running(Policy::Always);
    let ending = jobs.cluster.change_job(JOB, runs::mark_ending).expect("ours");
    jobs.cluster.state().jobs.command_ended(ending.home, JOB, PID, libc::SIGTERM);
    let next = ending.next_run(ending.home, None);
    jobs.cluster.state().jobs.merge(next.clone());
    runs::begin_run(&jobs, &next).expect("not stopped");
    let started = jobs.cluster.state().jobs.command_started(next.home, JOB, PID);
    assert_eq!(started.expect("ours").1, None);
}

#[test]
fn the_record_alone_says_whether_a_command_may_be_repeated() {
    for (state, has_started) in [(JobState::Running, true), (JobState::Starting, false)] {
        let (jobs, _) = running(Policy::Always);
        let seen = jobs.cluster.change_job(JOB, |it| it.forge().state = state).expect("ours");
        runs::fail(&jobs, &seen, "it has crashed".into());
        let mut stored = jobs.cluster.job(JOB).and_then(|it| it.service).expect("a service");
        stored.note_failure(seen.home, false, "cannot fork".into());
        assert_eq!([0, 1].map(|run| stored.may_repeat(run)), [has_started, false]);
    }
}

fn service_of(jobs: &Jobs) -> Service {
    *jobs.cluster.job(JOB).and_then(|it| it.service).expect("a service")
}

/// Gives the running service another directory, and lets a run with it begin on this node.
fn update_to(jobs: &Jobs, cwd: &str, may_roll_back: bool) -> JobRecord {
    let mut new = service(jobs, Policy::Always, "192.0.2.7/24");
    new.spec.as_mut().expect("a command").cwd = cwd.into();
    let change = |it: &mut JobRecord| {
        let updated = settings::compare(it, &new).expect("services");
        settings::note_update(it, &updated, may_roll_back);
        settings::apply(it, new, &updated);
        (it.forge().restarts, it.forge().state, it.forge().main_pid) =
            (it.restarts() + 1, JobState::Running, PID);
    };
    jobs.cluster.change_job(JOB, change).expect("ours")
}

/// Lets the command fail, and returns the directory of the next run.
fn cwd_after_failure(jobs: &Arc<Jobs>) -> String {
    end::main_ended(jobs, JOB, PID, 1 << 8);
    assert_eq!(outcome(jobs).0, JobState::Fenced);
    jobs.cluster.job(JOB).and_then(|it| it.spec).expect("a command").cwd.to_lossy()
}

#[test]
fn a_failed_update_returns_to_the_last_settings_that_have_worked() {
    let (jobs, _) = running(Policy::Always);
    trial::pass(&jobs, &update_to(&jobs, "/good", true));
    update_to(&jobs, "/bad", true);
    // The record is all that a new home has.
    let json = serde_json::to_string(&update_to(&jobs, "/worse", true)).expect("encoded");
    let jobs = crate::daemon::tests::daemon().jobs.clone();
    jobs.cluster.state().jobs.merge(serde_json::from_str(&json).expect("decoded"));
    let history = service_of(&jobs).history;
    assert_eq!([1, 2].map(|it| history.verdict(it)), [Verdict::Replaced, Verdict::OnTrial]);
    assert_eq!(cwd_after_failure(&jobs), "/good");
    let history = service_of(&jobs).history;
    let undone = [1, 2, 3, 4].map(|it| matches!(history.verdict(it), Verdict::Undone(_)));
    assert_eq!(undone, [false, true, true, false]);
}

#[test]
fn an_update_that_exits_with_0_before_it_was_healthy_is_rolled_back() {
    for (health, wanted) in
        [(Health::Starting, (JobState::Fenced, true)), (Health::Healthy, (JobState::Ended, false))]
    {
        let (jobs, _) = running(Policy::Always);
        trial::pass(&jobs, &update_to(&jobs, "/good", true));
        update_to(&jobs, "/bad", true);
        jobs.cluster.change_job(JOB, |it| {
            it.change_service(|it| (it.settings.policy, it.health) = (Policy::OnFailure, health));
        });
        end::main_ended(&jobs, JOB, PID, 0);
        assert_eq!((outcome(&jobs).0, service_of(&jobs).history.undone.is_some()), wanted);
    }
}

#[test]
fn settings_that_have_worked_or_came_from_run_are_not_rolled_back() {
    let (jobs, _) = running(Policy::Always);
    trial::pass(&jobs, &update_to(&jobs, "/good", true));
    assert_eq!(cwd_after_failure(&jobs), "/good");
    update_to(&jobs, "/bad", false);
    assert_eq!(cwd_after_failure(&jobs), "/bad");
    update_to(&jobs, "/worse", true);
    assert_eq!(service_of(&jobs).history.fallback, None, "/bad has never worked");
}

#[test]
fn a_service_that_has_rested_is_not_rolled_back() {
    use Mode::{Active, Maintenance, Stopped};
    for (from, to) in
        [(Active, Stopped), (Active, Maintenance), (Stopped, Active), (Active, Active)]
    {
        let (jobs, _) = running(Policy::Always);
        let mut record = update_to(&jobs, "/new", true);
        record.change_service(|it| it.mode = from);
        control::set_mode(&mut record, to, false);
        let is_on_trial = record.service.expect("a service").history.fallback.is_some();
        assert_eq!(is_on_trial, from == to, "from {from:?} to {to:?}");
    }
}

#[test]
fn a_rollback_takes_no_address_from_another_job() {
    let (jobs, old) = running(Policy::Always);
    update_to(&jobs, "/bad", true);
    jobs.cluster.change_job(JOB, |it| it.addresses.clear());
    jobs.cluster.state().jobs.merge(JobRecord { job: JOB + 1, name: Some("other".into()), ..old });
    assert_eq!(cwd_after_failure(&jobs), "/bad");
    assert_eq!(service_of(&jobs).history.verdict(1), Verdict::Kept);
}

#[test]
fn a_stopped_service_keeps_its_record_and_gets_no_run() {
    let (jobs, _) = running(Policy::Always);
    let stop = |it: &mut JobRecord| assert!(control::set_mode(it, Mode::Stopped, false));
    let ending = jobs.cluster.change_job(JOB, stop).expect("ours");
    // Its home has failed before the run was over, so a takeover follows.
    assert!(!is_held(&jobs.cluster.state(), &ending));
    let next = ending.next_run(ending.home, None);
    jobs.cluster.state().jobs.merge(next.clone());
    assert_eq!(runs::begin_run(&jobs, &next), Ok(false));
    let mut stopped = jobs.cluster.job(JOB).expect("known");
    assert!(is_held(&jobs.cluster.state(), &stopped) && stopped.spec.is_some());
    assert_eq!(stopped.row(&jobs.node.config, 0).state, "stopped");
    assert!(address::check_unused(&jobs, JOB + 1, &stopped.addresses).is_err());
    assert!(!control::set_mode(&mut stopped, Mode::Active, false));
    assert!(!is_held(&jobs.cluster.state(), &stopped));
}

#[test]
fn maintenance_keeps_the_run_and_ends_with_a_restart_only_if_one_is_needed() {
    let is_restarted = |during: &dyn Fn(&Arc<Jobs>, &JobRecord)| {
        let (jobs, _) = running(Policy::Always);
        let begin = |it: &mut JobRecord| assert!(!control::set_mode(it, Mode::Maintenance, false));
        during(&jobs, &jobs.cluster.change_job(JOB, begin).expect("ours"));
        let mut record = jobs.cluster.job(JOB).expect("known");
        assert_eq!((record.state(), service_of(&jobs).history.fallback), (JobState::Running, None));
        control::set_mode(&mut record, Mode::Active, false)
    };
    assert!(!is_restarted(&|jobs, it| runs::fail(jobs, it, "its link is down".into())));
    assert!(is_restarted(&|jobs, _| end::main_ended(jobs, JOB, PID, 0)));
    assert!(is_restarted(&|jobs, _| drop(update_to(jobs, "/new", true))));
}

#[test]
fn a_service_without_its_command_can_be_removed() {
    let (jobs, _) = running(Policy::Always);
    jobs.cluster.change_job(JOB, |it| assert!(!control::set_mode(it, Mode::Maintenance, false)));
    end::main_ended(&jobs, JOB, PID, 0);
    assert_eq!(change::stop(&jobs, JOB), Some(false), "there is no quorum");
    assert_eq!(outcome(&jobs), (JobState::Ended, 0));
}

#[test]
fn a_change_by_another_node_outlasts_what_the_cut_off_home_has_recorded() {
    let (jobs, record) = running(Policy::Always);
    let elsewhere = JobRecord { home: 1, ..record }.in_run(1).in_state(JobState::Fenced);
    jobs.cluster.state().jobs.merge(elsewhere.clone());
    let changed = settings::amend(&jobs, &elsewhere, |_| ()).expect("unchanged");
    assert!(changed.is_newer_than(&elsewhere.clone().forged(|life| life.revision = 20)));
    assert_eq!(settings::amend(&jobs, &elsewhere, |_| ()), None, "a rival change");
}

#[test]
fn an_exit_names_the_first_mistakes() {
    let (_, mut record) = running(Policy::Always);
    assert!(runs::describe_exit(&record, 0, true).contains("must stay in the foreground"));
    for (path, is_named) in [("/home/ann/app.pl", true), ("/vol/home/app.pl", false)] {
        record.command = format!("sh -c 'perl {path}'");
        assert_eq!(runs::describe_exit(&record, 2, false).contains("home directory"), is_named);
    }
}
