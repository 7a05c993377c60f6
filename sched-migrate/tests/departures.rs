//! A node that is going down stops departures, including those that are under way.

use netproto::id::{AttemptId, Epoch, GlobalPid, RequestId, Slot};
use netproto::msg::migrate::{Cas, CasOutcome, CasResult, ImageKind, Prepared};
use netproto::time::Instant;
use sched_migrate::{
    attempt::Issuer, Config, Departures, Effect, Failure, Message, Mover, Offer, Purpose, Request,
    Route, Timing, Work,
};

const NOW: Instant = Instant::ZERO;
const TARGET: u8 = 1;
const OTHER: u8 = 2;
const PURPOSES: [Purpose; 3] = [Purpose::Spread, Purpose::Evacuation, Purpose::Need];
/// For each state, whether a move with each of `PURPOSES` may leave.
const ALLOWED: [(Departures, [bool; 3]); 3] = [
    (Departures::Open, [true, true, true]),
    (Departures::Evacuating, [false, true, true]),
    (Departures::Closed, [false, false, true]),
];

fn slot(number: u8) -> Slot {
    Slot::new(number).expect("a slot")
}

fn mover() -> Mover {
    let (own, timing) = (slot(0), Timing::standard());
    let config = Config { own, sources_max: 4, targets_max: 1, timing, numbers_from: 0 };
    let mut mover = Mover::new(config);
    mover.handle_peer_up(slot(TARGET));
    mover.handle_peer_up(slot(OTHER));
    mover
}

/// The move of a process whose PID depends on the purpose.
fn request(purpose: Purpose, work: Work) -> Request {
    Request {
        request: RequestId(1),
        process: GlobalPid::new(1, 10 + purpose as u32),
        work,
        purpose,
        target: slot(TARGET),
        fetching: false,
        freezes_first: false,
        is_patient: true,
        pages: 0,
        copied: 0,
        threads: 0,
        descriptors: 0,
    }
}

fn effects(node: &mut Mover) -> Vec<Effect> {
    std::iter::from_fn(|| node.poll_effect()).collect()
}

fn failures(node: &mut Mover) -> Vec<(GlobalPid, Failure)> {
    let failure = |effect| match effect {
        Effect::Report(report) => Some((report.process, report.result.err()?)),
        _ => None,
    };
    effects(node).into_iter().filter_map(failure).collect()
}

/// Takes a move as far as its freeze image, and returns the target's claim.
fn until_commit(node: &mut Mover, request: Request) -> Cas {
    let attempt: AttemptId = node.start(NOW, request).expect("started");
    node.handle_message(NOW, slot(TARGET), Message::Prepared(Prepared { attempt }));
    node.frozen(NOW, attempt);
    effects(node);
    let expect_epoch = node.directory().get(request.process).expect("an entry").epoch;
    Cas { attempt, process: request.process, expect_epoch, new_slot: slot(TARGET) }
}

#[test]
fn new_moves_and_placements_are_refused_until_the_node_reopens() {
    for work in [Work::Running, Work::Exec, Work::PlacedAgain] {
        for (departures, allowed) in ALLOWED {
            for (purpose, is_allowed) in PURPOSES.into_iter().zip(allowed) {
                let (mut node, request) = (mover(), request(purpose, work));
                node.set_departures(NOW, departures);
                let refusal = node.start(NOW, request).err();
                let expected = (!is_allowed).then_some(Failure::Aborted);
                assert_eq!(refusal, expected, "{work:?}, {departures:?}, {purpose:?}");
                if !is_allowed {
                    assert!(effects(&mut node).is_empty() && node.directory().is_empty());
                    node.set_departures(NOW, Departures::Open);
                    node.start(NOW, request).expect("open again");
                }
            }
        }
    }
}

#[test]
fn only_the_forbidden_moves_under_way_are_cancelled() {
    for (departures, allowed) in ALLOWED {
        for fetching in [false, true] {
            let mut node = mover();
            let requests = PURPOSES.map(|it| Request { fetching, ..request(it, Work::Running) });
            for request in requests {
                node.start(NOW, request).expect("started");
            }
            node.set_departures(NOW, departures);
            let forbidden = requests.iter().zip(allowed).filter(|(_, is_allowed)| !is_allowed);
            let expected: Vec<_> =
                forbidden.map(|(it, _)| (it.process, Failure::Aborted)).collect();
            assert_eq!(failures(&mut node), expected, "{departures:?}");
        }
    }
}

#[test]
fn a_move_cannot_commit_after_the_deadline() {
    let mut node = mover();
    let claim = until_commit(&mut node, request(Purpose::Evacuation, Work::Running));
    node.set_departures(NOW, Departures::Closed);
    assert_eq!(failures(&mut node), [(claim.process, Failure::Aborted)]);
    node.handle_message(NOW, slot(TARGET), Message::Cas(claim));
    assert_eq!(node.route(claim.process), Some(Route::Here));
}

#[test]
fn a_move_that_has_committed_before_the_deadline_stands() {
    let mut node = mover();
    let claim = until_commit(&mut node, request(Purpose::Evacuation, Work::Running));
    node.handle_message(NOW, slot(TARGET), Message::Cas(claim));
    node.set_departures(NOW, Departures::Closed);
    assert_eq!(failures(&mut node), []);
    assert!(node.is_idle() && matches!(node.route(claim.process), Some(Route::Away { .. })));
}

#[test]
fn a_process_at_home_may_rejoin_its_parent_during_the_evacuation() {
    let (mut node, rejoin) = (mover(), request(Purpose::Spread, Work::Running));
    let (origin, attempt) = (rejoin.target, Issuer::Mover(rejoin.target).attempt(1));
    let offer = Offer {
        attempt,
        process: rejoin.process,
        kind: ImageKind::Live,
        origin,
        epoch: Epoch(5),
        is_of_own_job: true,
        pages: 0,
        copied: 0,
        threads: 0,
        descriptors: 0,
    };
    node.handle_offer(NOW, origin, offer);
    node.restored(NOW, attempt);
    node.handle_freeze_image(NOW, origin, attempt);
    node.applied(NOW, attempt, 0);
    let won = CasResult { attempt, outcome: CasOutcome::Won, slot: slot(0), epoch: Epoch(6) };
    node.handle_message(NOW, origin, Message::CasResult(won));
    assert_eq!(node.route(rejoin.process), Some(Route::Body { origin, epoch: Epoch(6) }));

    node.set_departures(NOW, Departures::Evacuating);
    assert_eq!(node.start(NOW, Request { target: slot(OTHER), ..rejoin }), Err(Failure::Aborted));
    node.start(NOW, rejoin).expect("allowed");
    node.set_departures(NOW, Departures::Evacuating);
    assert_eq!(failures(&mut node), []);
    node.set_departures(NOW, Departures::Closed);
    assert_eq!(failures(&mut node), [(rejoin.process, Failure::Aborted)]);
}
