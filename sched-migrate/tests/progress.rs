//! A move on busy nodes continues while its steps advance, and ends when they stall.

use netproto::id::{AttemptId, Epoch, GlobalPid, RequestId, Slot};
use netproto::msg::migrate::{ImageKind, Prepared, Progress};
use netproto::time::{Duration, Instant};
use sched_migrate::{
    attempt::Issuer, Config, Effect, Failure, Message, Mover, Offer, Purpose, Request, Timing, Work,
};

const TARGET: u8 = 1;
const SOURCE: u8 = 1;
const STRANGER: u8 = 2;

fn slot(number: u8) -> Slot {
    Slot::new(number).expect("a slot")
}

fn at(seconds: u64) -> Instant {
    Instant::ZERO.after(Duration::from_ms(seconds * 1000))
}

fn process() -> GlobalPid {
    GlobalPid::new(1, 10)
}

fn progress(attempt: AttemptId) -> Message {
    Message::Progress(Progress { attempt })
}

fn mover() -> Mover {
    let (own, timing) = (slot(0), Timing::standard());
    let config = Config { own, sources_max: 1, targets_max: 1, timing, numbers_from: 0 };
    let mut mover = Mover::new(config);
    mover.handle_peer_up(slot(1));
    mover.handle_peer_up(slot(STRANGER));
    mover
}

fn effects(node: &mut Mover) -> Vec<Effect> {
    std::iter::from_fn(|| node.poll_effect()).collect()
}

/// Lets the time pass, and returns why the move has failed by then.
fn failure_at(node: &mut Mover, seconds: u64) -> Option<Failure> {
    node.handle_timeout(at(seconds));
    effects(node).into_iter().find_map(|effect| match effect {
        Effect::Report(report) => report.result.err(),
        _ => None,
    })
}

/// A node that began to prepare a move at second 0.
fn source(is_patient: bool) -> (Mover, AttemptId) {
    let mut node = mover();
    let request = Request {
        request: RequestId(1),
        process: process(),
        work: Work::Running,
        target: slot(TARGET),
        purpose: Purpose::Spread,
        fetching: false,
        freezes_first: false,
        is_patient,
        pages: 0,
        copied: 0,
        threads: 0,
        descriptors: 0,
    };
    let attempt = node.start(at(0), request).expect("started");
    effects(&mut node);
    (node, attempt)
}

/// A node that began to restore at second 0.
fn target(kind: ImageKind) -> (Mover, AttemptId) {
    let (mut node, attempt) = (mover(), Issuer::Mover(slot(SOURCE)).attempt(1));
    let offer = Offer {
        attempt,
        process: process(),
        kind,
        origin: slot(SOURCE),
        epoch: Epoch(5),
        is_of_own_job: false,
        pages: 0,
        copied: 0,
        threads: 0,
        descriptors: 0,
    };
    node.handle_offer(at(0), slot(SOURCE), offer);
    effects(&mut node);
    (node, attempt)
}

fn prepared(node: &mut Mover, seconds: u64, attempt: AttemptId) {
    node.handle_message(at(seconds), slot(TARGET), Message::Prepared(Prepared { attempt }));
    effects(node);
}

/// Finds the tree changed at the freeze, and returns the next attempt.
fn prepare_again(node: &mut Mover, seconds: u64, attempt: AttemptId) -> AttemptId {
    prepared(node, seconds, attempt);
    node.incompatible(at(seconds), attempt);
    match effects(node).last() {
        Some(&Effect::Prepare { attempt, .. }) => attempt,
        other => panic!("no preparation: {other:?}"),
    }
}

#[test]
fn a_slow_source_does_not_use_up_the_time_of_its_target() {
    let (mut node, _) = source(true);
    node.dump_progressed(at(8), process());
    assert_eq!(failure_at(&mut node, 17), None);
    assert_eq!(failure_at(&mut node, 18), Some(Failure::Timeout));
}

#[test]
fn a_frozen_preparation_lasts_while_the_target_advances_but_not_for_ever() {
    for (advances_until, fails_at) in [(0, 2), (20, 22), (1000, 62)] {
        let (mut node, first) = source(true);
        let second = prepare_again(&mut node, 0, first);
        let third = prepare_again(&mut node, 0, second);
        for now in 1..fails_at {
            assert_eq!(failure_at(&mut node, now), None, "at {now} s");
            if now <= advances_until {
                node.handle_message(at(now), slot(TARGET), progress(third));
            }
        }
        assert_eq!(failure_at(&mut node, fails_at), Some(Failure::ChangesTooFast));
    }
}

#[test]
fn only_the_progress_of_this_attempt_counts() {
    let (mut node, first) = source(true);
    let second = prepare_again(&mut node, 0, first);
    node.handle_message(at(5), slot(TARGET), progress(first));
    node.handle_message(at(5), slot(STRANGER), progress(second));
    assert_eq!((node.poll_timeout(), effects(&mut node)), (Some(at(10)), vec![]));

    let (mut node, attempt) = target(ImageKind::Live);
    node.restored(at(0), attempt);
    node.handle_message(at(5), slot(STRANGER), progress(attempt));
    assert_eq!(node.poll_timeout(), Some(at(15)));
}

#[test]
fn an_optional_move_gets_no_more_time() {
    let (mut node, attempt) = source(false);
    node.dump_progressed(at(5), process());
    node.handle_message(at(5), slot(TARGET), progress(attempt));
    assert_eq!(node.poll_timeout(), Some(at(10)));
    node.expire(at(6), process());
    assert_eq!(failure_at(&mut node, 6), Some(Failure::Timeout));

    let (mut node, attempt) = target(ImageKind::Exec);
    node.restore_progressed(at(5), attempt);
    assert_eq!((node.poll_timeout(), effects(&mut node)), (Some(at(8)), vec![]));
}

#[test]
fn the_deadline_of_the_requester_allows_overtime_after_progress() {
    let (mut node, _) = source(true);
    node.expire(at(1), process());
    assert_eq!(failure_at(&mut node, 1), Some(Failure::Timeout), "nothing has advanced");

    let (mut node, first) = source(true);
    node.dump_progressed(at(1), process());
    node.expire(at(2), process());
    let second = prepare_again(&mut node, 5, first);
    for now in 6..62 {
        assert_eq!(failure_at(&mut node, now), None, "at {now} s");
        node.handle_message(at(now), slot(TARGET), progress(second));
    }
    assert_eq!(failure_at(&mut node, 62), Some(Failure::Timeout));
}

#[test]
fn a_slow_freeze_keeps_the_target_waiting() {
    let (mut node, attempt) = source(true);
    prepared(&mut node, 0, attempt);
    node.dump_progressed(at(2), process());
    let told = Effect::Send { to: slot(TARGET), message: progress(attempt) };
    assert_eq!((node.poll_timeout(), effects(&mut node)), (Some(at(5)), vec![told]));

    let (mut node, attempt) = target(ImageKind::Live);
    node.restored(at(0), attempt);
    node.handle_message(at(14), slot(SOURCE), progress(attempt));
    assert_eq!(node.poll_timeout(), Some(at(29)));
}

#[test]
fn after_final_a_stall_still_leaves_the_decision_to_the_origin() {
    let (mut node, attempt) = source(true);
    prepared(&mut node, 0, attempt);
    node.frozen(at(0), attempt);
    node.handle_message(at(1), slot(TARGET), progress(attempt));
    assert_eq!(failure_at(&mut node, 2), None);
    assert_eq!(failure_at(&mut node, 3), Some(Failure::Timeout));
    assert_eq!(node.stats().reclaimed, 1);
}

#[test]
fn a_target_reports_progress_until_it_claims_the_process() {
    let (mut node, attempt) = target(ImageKind::Live);
    let told = || vec![Effect::Send { to: slot(SOURCE), message: progress(attempt) }];
    node.restore_progressed(at(7), attempt);
    assert_eq!((node.poll_timeout(), effects(&mut node)), (Some(at(15)), told()));

    node.restored(at(10), attempt);
    node.handle_freeze_image(at(10), slot(SOURCE), attempt);
    effects(&mut node);
    node.restore_progressed(at(11), attempt);
    assert_eq!((node.poll_timeout(), effects(&mut node)), (Some(at(13)), told()));

    node.applied(at(12), attempt, 0);
    effects(&mut node);
    node.restore_progressed(at(12), attempt);
    node.handle_message(at(12), slot(SOURCE), progress(attempt));
    assert_eq!((node.poll_timeout(), effects(&mut node)), (None, vec![]));
}
