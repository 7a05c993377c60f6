//! Every pair of state and event, and the rules that depend on more than the state.

use super::*;
use crate::cluster::record::checkpoints::Lent;
use crate::cluster::record::tests::record;
use holon_api::rows::LossCause;
use holon_api::ProcessId;
use JobState::{Ended, Fenced, Finishing, Lost, Running, Starting};

const STATES: [JobState; 6] = [Starting, Running, Finishing, Ended, Lost, Fenced];
const PID: u32 = 2;
const RUN: u32 = 4;

/// A job in its run [`RUN`], whose home is slot 0.
fn job(restart: Restart, state: JobState) -> JobRecord {
    JobRecord { restart, ..record(3, 0) }.in_state(state).in_run(RUN)
}

/// For each of [`STATES`], the first letter of the next state, with `n` for finishing, or `-` if
/// the event is refused. The first string is for an ordinary job, the second for a restartable one.
/// A new event does not compile without its row.
fn expected(event: &Event) -> (&'static str, &'static str) {
    let both = |row| (row, row);
    match event {
        Event::Started { .. } => both("r-----"),
        Event::StartFailed { .. } | Event::Killed { .. } => both("eee-ee"),
        Event::Exited { .. } | Event::ExitedAtLender { .. } => both("-n----"),
        Event::ExitedInMaintenance { .. } => both("-r----"),
        Event::Replacing { .. } => both("-ss---"),
        Event::Respawning => both("s-----"),
        Event::RestartFailed { .. } => both("n-----"),
        Event::Stopping { .. } => both("ss----"),
        Event::Finished => both("--e---"),
        Event::Terminated { .. } | Event::Forgotten => both("eee---"),
        Event::Failed => both("lll---"),
        Event::Fenced => both("ff----"),
        Event::Abandoned | Event::Unclaimed | Event::Vanished => ("lll---", "ffl---"),
        Event::GivenUp => both("lll--l"),
        Event::Homeless | Event::MoveClosed => both("fff--f"),
        Event::Revoked => both("eee--e"),
        Event::Moved => both("srn--f"),
        Event::ProcessesLost(_) | Event::Orphans { .. } => both("srn---"),
        Event::Confirmed => both("--nel-"),
        Event::SyncFailed(_) | Event::LogFailed(_) | Event::OomKilled { .. } => both("srnelf"),
    }
}

fn events() -> Vec<Event> {
    vec![
        Event::Started { pid: PID },
        Event::StartFailed { status: 127 },
        Event::Exited { pid: PID, status: 0, survives: false },
        Event::ExitedAtLender { status: 0 },
        Event::ExitedInMaintenance { pid: PID },
        Event::Replacing { pid: PID },
        Event::Respawning,
        Event::RestartFailed { status: 1 },
        Event::Stopping { status: None },
        Event::Finished,
        Event::Terminated { status: KILLED },
        Event::Killed { by: 0 },
        Event::Killed { by: 1 },
        Event::Failed,
        Event::Fenced,
        Event::Abandoned,
        Event::Unclaimed,
        Event::Vanished,
        Event::GivenUp,
        Event::Homeless,
        Event::Forgotten,
        Event::Revoked,
        Event::Moved,
        Event::MoveClosed,
        Event::Confirmed,
        Event::SyncFailed("EIO".into()),
        Event::LogFailed("ENOSPC".into()),
        Event::OomKilled { slot: 1, count: 1 },
        loss([12]),
        Event::Orphans { node: "node2".into(), pids: vec![65_540] },
    ]
}

fn loss(pids: impl IntoIterator<Item = u32>) -> Event {
    let lost = |pid| LostProcess {
        process: Some(ProcessId { job: 3, pid }),
        node: Some("node3".into()),
        cause: LossCause::Node,
    };
    Event::ProcessesLost(pids.into_iter().map(lost).collect())
}

fn after(mut job: JobRecord, events: impl IntoIterator<Item = Event>) -> JobRecord {
    for event in events {
        assert!(job.note(event.clone()), "{event:?} in {:?}", job.state());
    }
    job
}

fn exit(status: i32) -> Event {
    Event::Exited { pid: PID, status, survives: false }
}

/// A job to which only its state can keep `event` from applying.
fn ready_for(event: &Event, restart: Restart, state: JobState) -> JobRecord {
    let mut job = job(restart, state);
    match event {
        Event::ExitedAtLender { .. } => {
            job.checkpoints.lent = Some(Lent { run: RUN, lender: "laptop".into() });
        }
        Event::Confirmed => job.forge().ending.unconfirmed_run = Some(RUN),
        _ => {}
    }
    job
}

fn letter(state: JobState) -> char {
    match state {
        Starting => 's',
        Running => 'r',
        Finishing => 'n',
        Ended => 'e',
        Lost => 'l',
        Fenced => 'f',
    }
}

#[test]
fn every_pair_of_state_and_event() {
    for event in events() {
        let row = |restart| {
            String::from_iter(STATES.map(|state| {
                let before = ready_for(&event, restart, state);
                let mut job = before.clone();
                assert_eq!(job.apply(RUN - 1, event.clone()), Err(Refusal::EarlierRun));
                assert_eq!(job, before, "{event:?} of an earlier run in {state:?}");
                let Ok(effects) = job.apply(RUN, event.clone()) else {
                    assert_eq!(job, before, "refused {event:?} in {state:?}");
                    return '-';
                };
                check_effects(&before, &job, effects);
                letter(job.state())
            }))
        };
        let found = (row(Restart::Never), row(Restart::Exec));
        assert_eq!((found.0.as_str(), found.1.as_str()), expected(&event), "{event:?}");
    }
}

/// What has to hold after any event.
fn check_effects(before: &JobRecord, after: &JobRecord, effects: Effects) {
    let case = format!("{:?} to {:?}: {effects:?}", before.state(), after.state());
    let has = |effect| effects.contains(&effect);
    let clean_up = if has(Effect::CleanUp) { Effect::CleanUp } else { Effect::CleanUpEarlier };
    let order = [Effect::Kill, Effect::Store, clean_up, Effect::Confirm, Effect::Report];
    assert!(order.iter().filter(|it| has(**it)).eq(effects), "{case}");
    assert!(!has(clean_up) || has(Effect::Store) && after.state().is_over(), "{case}");
    assert!(!has(Effect::Report) || !after.is_unconfirmed(), "{case}");
    assert_eq!(has(Effect::Kill), has(clean_up) && after.state() == Fenced, "{case}");
    let is_hidden = after.is_unconfirmed() && !before.is_unconfirmed();
    assert_eq!(has(Effect::Confirm), is_hidden, "{case}");
    assert!(after.restarts() >= before.restarts(), "{case}");
    assert!(before.state() != Ended || after.status() == before.status(), "{case}");
}

#[test]
fn only_the_exit_of_the_command_counts() {
    let mut job = job(Restart::Never, Running);
    assert!(!job.note(Event::Exited { pid: PID + 1, status: 0, survives: false }));
    assert!(!job.note(Event::Replacing { pid: PID + 1 }));
    assert!(job.note(Event::Exited { pid: PID, status: 7, survives: false }));
    assert!(job.note(Event::Terminated { status: KILLED }));
    assert_eq!((job.state(), job.status()), (Ended, Some(7)));
}

#[test]
fn only_an_unconfirmed_exit_can_be_fenced() {
    let mut job = job(Restart::Exec, Running);
    let exit = Event::Exited { pid: PID, status: 0, survives: false };
    assert_eq!(job.apply(RUN, exit), Ok(&[Effect::Confirm][..]));
    let mut confirmed = job.clone();
    assert!(confirmed.note(Event::Confirmed) && !confirmed.note(Event::Fenced));
    let effects = job.apply(RUN, Event::Fenced).expect("nobody has seen the exit");
    assert_eq!(effects[0], Effect::Kill, "before others may start it");
    assert!(job.runs_again() && job.status().is_none());
}

#[test]
fn a_restart_and_a_restore_begin_alike() {
    let mut lost = job(Restart::Exec, Running);
    for event in [
        Event::OomKilled { slot: 1, count: 1 },
        Event::SyncFailed("EIO".into()),
        Event::LogFailed("ENOSPC".into()),
        loss([12]),
        Event::Failed,
    ] {
        assert!(lost.note(event));
    }
    lost.revise(|| "2027-01-01T00:00:00.000Z".into());
    let fresh = Fields { restarts: RUN + 1, revision: 2, ..Fields::default() };
    assert_eq!(lost.next_run(1, None).life.0, fresh);
    let mut restored = lost.next_run(1, Some(Stored::default()));
    assert!(restored.is_restored_run() && restored.checkpoints.holders() == [1]);
    assert!(restored.forge().ending.log_error.take().is_some(), "it continues the same log");
    assert_eq!(restored.life.0, fresh);
}

#[test]
fn the_fields_are_stored_at_the_top_of_the_record() {
    let stored = serde_json::to_value(job(Restart::Never, Running)).expect("encoded");
    let expected = serde_json::json!({
        "state": "running", "main_pid": PID, "ended": null, "restarts": RUN, "revision": 0,
        "status": null, "oom_kills": [],
    });
    for (name, value) in expected.as_object().expect("an object") {
        assert_eq!(stored.get(name), Some(value), "{name}");
    }
    let read: JobRecord = serde_json::from_value(stored).expect("decoded");
    assert!(read.unknown.is_empty() && read.restarts() == RUN);
}

#[test]
fn a_loss_replaces_only_success_whether_it_comes_before_or_after_the_exit() {
    for (own, expected) in [(0, EXIT_NODE_LOST), (2, 2)] {
        for events in [[loss([12]), exit(own)], [exit(own), loss([12])]] {
            let job = after(after(job(Restart::Never, Running), events), [Event::Finished]);
            let note = Some("it lost process 3.12 when node3 failed".into());
            assert_eq!((job.status(), job.outcome()), (Some(expected), (expected, note)));
        }
    }
}

#[test]
fn logins_services_and_jobs_that_accept_losses_keep_their_status() {
    let plain = || job(Restart::Exec, Running);
    assert!(after(plain(), [loss([12])]).has_work_to_repeat());
    for job in [
        JobRecord { is_login: true, ..plain() },
        JobRecord { accepts_loss: true, ..plain() },
        JobRecord { service: Some(Box::default()), ..plain() },
    ] {
        let job = after(job, [loss([12]), exit(0)]);
        assert!(job.lost().is_some() && !job.has_work_to_repeat());
        assert_eq!(job.outcome().0, 0);
    }
}

#[test]
fn a_loss_is_forgotten_only_if_its_work_is_repeated() {
    let damaged = || after(job(Restart::Exec, Running), [loss([12])]);
    let status = |events: &[Event]| after(damaged(), events.to_vec()).status();
    let (replace, start) = (Event::Replacing { pid: PID }, Event::Started { pid: PID });
    assert_eq!(status(&[replace.clone(), Event::Respawning, start, exit(0)]), Some(0));
    let failed = Event::RestartFailed { status: 0 };
    assert_eq!(status(&[replace, Event::Respawning, failed]), Some(EXIT_NODE_LOST));
    assert_eq!(status(&[Event::Moved, exit(0)]), Some(EXIT_NODE_LOST));
    assert_eq!(damaged().in_run(RUN + 1).lost(), None, "release 0.3.0 has restarted it");
}

#[test]
fn a_job_whose_home_has_moved_has_left_no_orphans() {
    let orphans = Event::Orphans { node: "node2".into(), pids: vec![65_540] };
    assert_eq!(after(job(Restart::Never, Running), [orphans, Event::Moved]).orphans().count(), 0);
}

#[test]
fn a_checkpoint_after_a_loss_does_not_repair_it() {
    let stored = |number| Some(Stored { number, ..Stored::default() });
    let mut job = job(Restart::Exec, Running);
    job.checkpoints.last = stored(1);
    let mut job = after(job, [loss([12])]);
    assert!(job.has_work_to_repeat() && job.next_run(0, stored(1)).lost().is_none());
    job.checkpoints.last = stored(2);
    let restored = job.next_run(0, stored(2));
    assert!(restored.lost().is_some() && !restored.has_work_to_repeat());
}

#[test]
fn a_job_with_periodic_checkpoints_goes_back_at_once() {
    let mut job = job(Restart::Exec, Running);
    job.checkpoints.every_ms = Some(1000);
    assert_eq!(job.apply(RUN, loss([12])), Ok(&[Effect::RollBack, Effect::Store][..]));
    assert_eq!(job.apply(RUN, loss([12])), Err(Refusal::Inapplicable));
}

#[test]
fn many_losses_leave_the_record_small_and_keep_that_of_the_command() {
    let job = after(job(Restart::Never, Running), [loss(PID..PID + 1000)]);
    let lost = job.lost().expect("losses");
    assert_eq!((lost.processes.len(), lost.omitted as usize), (NAMED_MAX, 1000 - NAMED_MAX));
    assert!(job.has_lost(PID) && job.has_lost(PID + 999));
    let stored = serde_json::to_value(&job).expect("encoded");
    assert!(stored["losses"].is_object(), "release 0.3.0 keeps only the new fields at the top");
    assert_eq!(serde_json::from_value::<JobRecord>(stored).expect("decoded"), job);
}
