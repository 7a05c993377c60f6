//! Admission, refusals and other behaviour of a single mover.

use holon_simkit::Rng;
use netproto::id::{AttemptId, Epoch, GlobalPid, RequestId, Slot};
use netproto::msg::migrate::{
    Abort, Cas, CasOutcome, CasResult, Committed, ImageKind, Prepared, Refused,
};
use netproto::time::{Duration, Instant};
use sched_migrate::{
    attempt::Issuer, Admission, Config, Effect, Failure, Message, Mover, Offer, Purpose, Request,
    Route, Timing, Work,
};

const NOW: Instant = Instant::ZERO;

fn slot(number: u8) -> Slot {
    Slot::new(number).expect("a slot")
}

fn config(numbers_from: u64) -> Config {
    let timing = Timing::standard();
    Config { own: slot(0), sources_max: 2, targets_max: 2, timing, numbers_from }
}

/// Node 0, with two peers.
fn mover() -> Mover {
    let mut mover = Mover::new(config(0));
    mover.handle_peer_up(slot(1));
    mover.handle_peer_up(slot(2));
    mover
}

fn attempt(source: u8, count: u64) -> AttemptId {
    Issuer::Mover(slot(source)).attempt(count)
}

fn offer(count: u64, pid: u32) -> Offer {
    Offer {
        attempt: attempt(1, count),
        process: GlobalPid::new(1, pid),
        kind: ImageKind::Live,
        origin: slot(2),
        epoch: Epoch(5),
        is_of_own_job: false,
        pages: 0,
        copied: 0,
        threads: 0,
        descriptors: 0,
    }
}

fn effects(mover: &mut Mover) -> Vec<Effect> {
    std::iter::from_fn(|| mover.poll_effect()).collect()
}

fn refusal(mover: &mut Mover, offer: Offer) -> Option<Failure> {
    mover.handle_offer(NOW, slot(1), offer);
    effects(mover).into_iter().find_map(|effect| match effect {
        Effect::Send { message: Message::Refused(Refused { reason, .. }), .. } => {
            Some(Failure::from_number(reason))
        }
        _ => None,
    })
}

#[test]
fn cordoned_and_full() {
    let mut node = mover();
    node.set_admission(Admission { cordoned: true, bodies_max: 10 });
    assert_eq!(refusal(&mut node, offer(1, 10)), Some(Failure::Cordoned));
    node.set_admission(Admission { cordoned: false, bodies_max: 1 });
    assert_eq!(refusal(&mut node, offer(2, 10)), None);
    assert_eq!(refusal(&mut node, offer(3, 11)), Some(Failure::Full));
    node.set_admission(Admission { cordoned: false, bodies_max: 10 });
    assert_eq!(refusal(&mut node, offer(4, 11)), None);
    // No more than `targets_max` at once.
    assert_eq!(refusal(&mut node, offer(5, 12)), Some(Failure::Full));
    let stats = node.stats();
    assert_eq!((stats.offers_refused, stats.refused_cordoned, stats.refused_full), (3, 1, 2));
}

#[test]
fn a_source_kills_only_the_root_that_its_origin_has_forgotten() {
    let (mut node, came) = (mover(), offer(1, 10));
    let (process, epoch) = (came.process, Epoch(6));
    let answer =
        |attempt, outcome| Message::CasResult(CasResult { attempt, outcome, slot: slot(0), epoch });
    node.handle_offer(NOW, slot(1), came);
    node.restored(NOW, came.attempt);
    node.handle_freeze_image(NOW, slot(1), came.attempt);
    node.applied(NOW, came.attempt, 0);
    node.handle_message(NOW, slot(2), answer(came.attempt, CasOutcome::Won));
    let attempt = node.start(NOW, request(10, 1)).expect("a start");
    node.handle_message(NOW, slot(1), Message::Prepared(Prepared { attempt }));
    node.frozen(NOW, attempt);
    node.expire(NOW, process);
    effects(&mut node);
    node.handle_message(NOW, slot(2), answer(attempt, CasOutcome::Unknown));
    assert_eq!(effects(&mut node), [], "the target may have won");
    let reason = Failure::Stale.number();
    node.handle_message(NOW, slot(1), Message::Refused(Refused { attempt, reason }));
    let kill = Effect::KillBody { process, slot: slot(0), epoch };
    assert_eq!(effects(&mut node)[..2], [kill, Effect::Thaw { process, epoch }]);
    assert!(node.accepts_signal(process, slot(0), epoch));
}

#[test]
fn a_cordoned_home_admits_a_process_that_was_created_elsewhere() {
    let mut node = mover();
    node.set_admission(Admission { cordoned: true, bodies_max: 10 });
    assert_eq!(refusal(&mut node, Offer { is_of_own_job: true, ..offer(1, 10) }), None);
    assert_eq!(refusal(&mut node, offer(2, 11)), Some(Failure::Cordoned));
}

#[test]
fn a_cordon_admits_returning_processes() {
    let mut node = mover();
    let process = GlobalPid::new(1, 10);
    let left = node.start(NOW, request(10, 1)).expect("a start");
    node.handle_message(NOW, slot(1), Message::Prepared(Prepared { attempt: left }));
    node.frozen(NOW, left);
    let epoch = effects(&mut node).into_iter().find_map(|effect| match effect {
        Effect::Prepare { epoch, .. } => Some(epoch),
        _ => None,
    });
    let expect_epoch = epoch.expect("a prepare");
    let cas = Cas { attempt: left, process, expect_epoch, new_slot: slot(1) };
    node.handle_message(NOW, slot(1), Message::Cas(cas));
    let Some(Route::Away { epoch, .. }) = node.route(process) else {
        panic!("it did not leave: {:?}", node.route(process));
    };
    let committed = Committed { attempt: left, epoch, fetch_bytes: 0 };
    node.handle_message(NOW, slot(1), Message::Committed(committed));
    node.set_admission(Admission { cordoned: true, ..Admission::OPEN });
    assert!(node.admission().cordoned);
    assert_eq!(refusal(&mut node, offer(1, 11)), Some(Failure::Cordoned));
    let home = Offer { origin: slot(0), epoch, ..offer(2, 10) };
    assert_eq!(refusal(&mut node, home), None);
}

#[test]
fn nothing_moves_to_or_from_an_incompatible_peer() {
    let mut node = mover();
    node.handle_incompatible_peer_up(slot(1));
    assert_eq!(refusal(&mut node, offer(1, 10)), Some(Failure::Version));
    assert_eq!(node.start(NOW, request(10, 1)), Err(Failure::Version));
    // Its next incarnation may be compatible.
    node.handle_peer_down(NOW, slot(1));
    node.handle_peer_up(slot(1));
    assert_eq!(refusal(&mut node, offer(2, 10)), None);
}

#[test]
fn aborts_of_an_earlier_incarnation_are_forgotten() {
    let mut node = mover();
    let abort = Message::Abort(Abort { attempt: attempt(1, 1), reason: 0 });
    let is_taken = |node: &mut Mover| {
        node.handle_offer(NOW, slot(1), offer(1, 10));
        effects(node).iter().any(|effect| matches!(effect, Effect::Restore { .. }))
    };
    node.handle_message(NOW, slot(1), abort);
    assert!(!is_taken(&mut node), "its image was still under way");
    node.handle_peer_down(NOW, slot(1));
    node.handle_peer_up(slot(1));
    assert!(is_taken(&mut node), "another life's attempt has the same number");
}

#[test]
fn attempt_ids_differ_between_incarnations() {
    let first = |numbers_from: u64| {
        let mut node = Mover::new(config(numbers_from));
        node.handle_peer_up(slot(1));
        node.start(NOW, request(10, 1)).expect("a start")
    };
    assert_eq!(first(0), attempt(0, 1));
    assert_eq!(first(1 << 54), attempt(0, (1 << 54) + 1));
}

#[test]
fn invalid_offers_are_refused() {
    let mut node = mover();
    for attempt in [attempt(2, 1), Issuer::Module.attempt(1)] {
        let forged = Offer { attempt, ..offer(1, 10) };
        assert_eq!(refusal(&mut node, forged), Some(Failure::BadImage));
    }
    let stale = Offer { origin: slot(0), ..offer(2, 10) };
    assert_eq!(refusal(&mut node, stale), Some(Failure::Stale));
    let astray = Offer { origin: slot(3), ..offer(3, 10) };
    assert_eq!(refusal(&mut node, astray), Some(Failure::OriginUnreachable));
    assert!(node.is_idle());
    assert_eq!(node.stats().offers_refused, 4);
}

fn take(node: &mut Mover, taken: Offer) {
    assert_eq!(refusal(node, taken), None);
    node.restored(NOW, taken.attempt);
    node.handle_freeze_image(NOW, slot(1), taken.attempt);
    node.applied(NOW, taken.attempt, 0);
    let result = CasResult {
        attempt: taken.attempt,
        outcome: CasOutcome::Won,
        slot: slot(0),
        epoch: Epoch(6),
    };
    // From another than the origin it means nothing.
    node.handle_message(NOW, slot(1), Message::CasResult(result));
    assert!(!effects(node).iter().any(|effect| matches!(effect, Effect::Release { .. })));
    node.handle_message(NOW, slot(2), Message::CasResult(result));
    assert!(effects(node).iter().any(|effect| matches!(effect, Effect::Release { .. })));
}

#[test]
fn a_body_is_known_until_it_ends_or_its_origin_does() {
    let mut node = mover();
    let taken = offer(1, 10);
    take(&mut node, taken);
    let body = Route::Body { origin: slot(2), epoch: Epoch(6) };
    assert_eq!(node.route(taken.process), Some(body));
    assert_eq!(refusal(&mut node, offer(2, 10)), Some(Failure::Busy));
    node.ended(NOW, taken.process);
    assert_eq!((node.route(taken.process), node.bodies()), (None, 0));
    let other = offer(3, 11);
    take(&mut node, other);
    node.handle_peer_down(NOW, slot(2));
    assert_eq!(effects(&mut node), [Effect::OriginLost { process: other.process }]);
    assert_eq!(node.bodies(), 0);
}

#[test]
fn a_newer_attempt_waits_until_the_older_is_gone() {
    let mut node = mover();
    assert_eq!(refusal(&mut node, offer(1, 10)), None);
    node.handle_offer(NOW, slot(1), offer(2, 10));
    let discards = effects(&mut node);
    assert!(matches!(discards[..], [Effect::Discard { .. }]), "{discards:?}");
    node.discarded(NOW, attempt(1, 1));
    let restores = effects(&mut node);
    assert!(matches!(restores[..], [Effect::Restore { .. }]), "{restores:?}");
    // The older one again comes too late.
    assert_eq!(refusal(&mut node, offer(1, 10)), Some(Failure::Busy));
}

#[test]
fn a_helper_that_hangs_is_given_up() {
    let mut node = mover();
    assert_eq!(refusal(&mut node, offer(1, 10)), None);
    let due = node.poll_timeout().expect("a bound");
    node.handle_timeout(due);
    assert!(matches!(effects(&mut node)[..], [Effect::Discard { .. }]));
    assert_eq!(node.poll_timeout(), None);
    node.discarded(due, attempt(1, 1));
    let refused = Refused { attempt: attempt(1, 1), reason: Failure::Timeout.number() };
    let message = Message::Refused(refused);
    assert_eq!(effects(&mut node), [Effect::Send { to: slot(1), message }]);
}

fn request(pid: u32, target: u8) -> Request {
    Request {
        request: RequestId(1),
        process: GlobalPid::new(1, pid),
        work: Work::Running,
        target: slot(target),
        purpose: Purpose::Spread,
        fetching: false,
        freezes_first: false,
        is_patient: false,
        pages: 0,
        copied: 0,
        threads: 0,
        descriptors: 0,
    }
}

#[test]
fn requests_that_are_not_started() {
    let mut node = mover();
    assert_eq!(node.start(NOW, request(10, 0)), Err(Failure::SameNode));
    assert_eq!(node.start(NOW, request(10, 3)), Err(Failure::TargetDown));
    assert!(node.start(NOW, request(10, 1)).is_ok());
    assert_eq!(node.start(NOW, request(10, 2)), Err(Failure::BeingMoved));
    assert!(node.start(NOW, request(11, 1)).is_ok());
    assert_eq!(node.start(NOW, request(12, 1)), Err(Failure::TooMany));
    assert_eq!(node.stats().started, 2);
}

#[test]
fn a_process_that_is_away_is_not_moved_from_here() {
    let mut node = mover();
    let attempt = node.start(NOW, request(10, 1)).expect("started");
    let process = GlobalPid::new(1, 10);
    let epoch = node.directory().get(process).expect("entered").epoch;
    assert_eq!(node.route(process), Some(Route::Here));
    let cas = Cas { attempt, process, expect_epoch: epoch, new_slot: slot(1) };
    // Nobody claims before FINAL.
    node.handle_message(NOW, slot(1), Message::Cas(cas));
    assert_eq!(node.route(process), Some(Route::Here));
    node.handle_message(NOW, slot(1), Message::Prepared(Prepared { attempt }));
    node.frozen(NOW, attempt);
    // Nobody claims for another.
    node.handle_message(NOW, slot(2), Message::Cas(cas));
    assert_eq!(node.route(process), Some(Route::Here));
    node.handle_message(NOW, slot(1), Message::Cas(cas));
    let there = Epoch(epoch.0 + 1);
    assert_eq!(node.route(process), Some(Route::Away { slot: slot(1), epoch: there }));
    assert!(node.runs_body(process, slot(1), there) && !node.runs_body(process, slot(2), there));
    // Signals are redirected only after the reply that lets it run.
    let moved = Effect::Moved { process, slot: slot(1), epoch: there };
    let done = effects(&mut node);
    assert!(matches!(done[done.len() - 2..], [Effect::Send { .. }, last] if last == moved));
    let early = Committed { attempt, epoch, fetch_bytes: 0 };
    node.handle_message(NOW, slot(1), Message::Committed(early));
    assert!(effects(&mut node).is_empty(), "an epoch that does not follow");
    node.abort(NOW, process);
    effects(&mut node);
    assert_eq!(node.start(NOW, request(10, 2)), Err(Failure::NotHere));
}

#[test]
fn a_wait_for_the_last_fetch_is_bounded() {
    let mut node = mover();
    let asked = Request { fetching: true, ..request(10, 1) };
    node.start(NOW, asked).expect("started");
    assert!(effects(&mut node).is_empty());
    let due = node.poll_timeout().expect("a bound");
    assert_eq!(due.since(NOW), Timing::standard().fetch);
    node.handle_timeout(due);
    let ended = effects(&mut node);
    let report = ended.iter().find_map(|effect| match effect {
        Effect::Report(report) => Some(report),
        _ => None,
    });
    assert_eq!(report.expect("reported").result, Err(Failure::Fetching));
    assert!(!ended
        .iter()
        .any(|effect| matches!(effect, Effect::Send { .. } | Effect::Thaw { .. })));
}

/// How the only request of a node ended.
fn ending(node: &mut Mover) -> Failure {
    let report = effects(node).into_iter().find_map(|effect| match effect {
        Effect::Report(report) => Some(report),
        _ => None,
    });
    report.expect("reported").result.expect_err("it stays")
}

#[test]
fn an_expired_request_reports_the_slow_side() {
    let mut node = mover();
    let process = GlobalPid::new(1, 10);
    node.start(NOW, Request { fetching: true, ..request(10, 1) }).expect("started");
    node.expire(NOW, process);
    assert_eq!(ending(&mut node), Failure::Fetching);
    node.start(NOW, request(10, 1)).expect("started");
    node.expire(NOW, process);
    assert_eq!(ending(&mut node), Failure::Timeout);
    let attempt = node.start(NOW, request(10, 1)).expect("started");
    node.handle_message(NOW, slot(1), Message::Prepared(Prepared { attempt }));
    node.expire(NOW, process);
    assert_eq!(ending(&mut node), Failure::NotStopped);
}

#[test]
fn a_process_that_is_frozen_first_is_thawed_however_its_one_attempt_fails() {
    let thaws_with = |failure, end: &dyn Fn(&mut Mover, AttemptId)| {
        let mut node = mover();
        let attempt =
            node.start(NOW, Request { freezes_first: true, ..request(10, 1) }).expect("started");
        effects(&mut node);
        end(&mut node, attempt);
        let ended = effects(&mut node);
        let thaws = ended.iter().filter(|it| matches!(it, Effect::Thaw { .. })).count();
        let Some(Effect::Report(report)) = ended.last() else { panic!("no report in {ended:?}") };
        assert_eq!((thaws, report.result, report.tries), (1, Err(failure), 1));
    };
    thaws_with(Failure::Aborted, &|node, attempt| {
        node.capture_failed(NOW, attempt, Failure::Aborted)
    });
    thaws_with(Failure::Timeout, &|node, _| node.expire(NOW, GlobalPid::new(1, 10)));
    thaws_with(Failure::TargetDown, &|node, _| node.handle_peer_down(NOW, slot(1)));
    thaws_with(Failure::ChangesTooFast, &|node, attempt| {
        node.handle_message(NOW, slot(1), Message::Prepared(Prepared { attempt }));
        node.incompatible(NOW, attempt);
    });
}

#[test]
fn timing_scales() {
    let scaled = Timing::standard().scaled(20);
    assert_eq!(scaled.prepare, Duration::from_ms(200_000));
    assert_eq!(Timing::standard().scaled(0), Timing::standard());
}

/// Messages from a node that takes no part in the migration.
fn meddling(rng: &mut Rng, of: AttemptId, process: GlobalPid) -> Message {
    let attempt = AttemptId(of.0 ^ if rng.coin() { 0 } else { rng.below(4) });
    let (slot, epoch) = (slot(u8::try_from(rng.below(4)).expect("small")), Epoch(rng.below(8)));
    let reason = u16::try_from(rng.below(40)).expect("small");
    let outcome = rng.pick(&[CasOutcome::Won, CasOutcome::Lost, CasOutcome::Unknown]);
    match rng.below(6) {
        0 => Message::Prepared(Prepared { attempt }),
        1 => Message::Refused(Refused { attempt, reason }),
        2 => Message::Abort(Abort { attempt, reason }),
        3 => Message::Cas(Cas { attempt, process, expect_epoch: epoch, new_slot: slot }),
        4 => Message::CasResult(CasResult { attempt, outcome, slot, epoch }),
        _ => Message::Committed(Committed { attempt, epoch, fetch_bytes: rng.below(1 << 20) }),
    }
}

/// A third node sends arbitrary messages before and during a migration. It gets at most a reply,
/// and the migration completes.
#[test]
fn a_third_node_changes_nothing() {
    for seed in 0..300 {
        let (mut rng, mut node) = (Rng::new(seed), mover());
        node.handle_peer_up(slot(3));
        let taken = offer(1 + seed, 10);
        let mut meddle = |node: &mut Mover| {
            for _ in 0..20 {
                let message = meddling(&mut rng, taken.attempt, taken.process);
                node.handle_message(NOW, slot(3), message);
                let to_others = effects(node)
                    .into_iter()
                    .find(|effect| !matches!(effect, Effect::Send { to, .. } if *to == slot(3)));
                assert_eq!(to_others, None, "{message:?}");
            }
        };
        meddle(&mut node);
        assert_eq!(refusal(&mut node, taken), None);
        meddle(&mut node);
        node.restored(NOW, taken.attempt);
        let _ = effects(&mut node);
        meddle(&mut node);
        node.handle_freeze_image(NOW, slot(1), taken.attempt);
        let _ = effects(&mut node);
        meddle(&mut node);
        node.applied(NOW, taken.attempt, 0);
        let _ = effects(&mut node);
        meddle(&mut node);
        let (attempt, outcome) = (taken.attempt, CasOutcome::Won);
        let won = CasResult { attempt, outcome, slot: slot(0), epoch: Epoch(6) };
        node.handle_message(NOW, slot(2), Message::CasResult(won));
        assert!(effects(&mut node).iter().any(|effect| matches!(effect, Effect::Release { .. })));
        meddle(&mut node);
        let body = Route::Body { origin: slot(2), epoch: Epoch(6) };
        assert_eq!(node.route(taken.process), Some(body));
    }
}

#[test]
fn a_lost_path_fails_the_restore_only_if_the_frozen_process_has_no_blocker() {
    let lost = Failure::Helper { step: sched_migrate::Step::Files, errno: 2 };
    let refuse = |node: &mut Mover, attempt: AttemptId| {
        let refused = Message::Refused(Refused { attempt, reason: lost.number() });
        node.handle_message(NOW, slot(1), refused);
        assert!(matches!(effects(node).pop(), Some(Effect::Freeze { has_failed: true, .. })));
    };
    for failure in [lost, Failure::Ineligible] {
        let mut node = mover();
        let mut attempt = node.start(NOW, request(10, 1)).expect("a start");
        for _ in 0..2 {
            refuse(&mut node, attempt);
            node.incompatible(NOW, attempt);
            let Some(Effect::Prepare { attempt: next, .. }) = effects(&mut node).pop() else {
                panic!("not prepared again, although it may have changed back")
            };
            attempt = next;
        }
        refuse(&mut node, attempt);
        if failure == lost {
            node.incompatible(NOW, attempt);
        } else {
            node.capture_failed(NOW, attempt, failure);
        }
        let ended = effects(&mut node);
        let thaws = ended.iter().filter(|it| matches!(it, Effect::Thaw { .. })).count();
        let Some(Effect::Report(report)) = ended.last() else { panic!("no report in {ended:?}") };
        assert_eq!((thaws, report.result, report.tries), (1, Err(failure), 3));
    }
}

#[test]
fn a_stopped_helper_ends_the_attempt_at_once_unless_it_has_claimed_the_process() {
    for has_claimed in [false, true] {
        let (mut node, taken) = (mover(), offer(1, 10));
        assert_eq!(refusal(&mut node, taken), None);
        node.restored(NOW, taken.attempt);
        node.handle_freeze_image(NOW, slot(1), taken.attempt);
        if has_claimed {
            node.applied(NOW, taken.attempt, 0);
        }
        let _ = effects(&mut node);
        assert_eq!(node.helper_stopped(NOW, taken.attempt), !has_claimed);
        let refused = Refused { attempt: taken.attempt, reason: Failure::Stopped.number() };
        let told = Effect::Send { to: slot(1), message: Message::Refused(refused) };
        assert_eq!(effects(&mut node).contains(&told), !has_claimed);
        node.discarded(NOW, taken.attempt);
        assert_eq!(effects(&mut node), [], "it is refused only once");
    }
}

/// 500 GiB.
const LARGE: u64 = 500 << 18;

/// Lets `seconds` pass, in which the node must not give up.
fn pass(node: &mut Mover, now: &mut Instant, seconds: u64) {
    effects(node);
    *now = now.after(Duration::from_ms(seconds * 1000));
    node.handle_timeout(*now);
    assert_eq!(effects(node), [], "after {seconds} s");
}

#[test]
fn a_source_allows_time_for_the_size_of_a_tree() {
    let (mut node, mut now) = (mover(), NOW);
    let asked = Request { fetching: true, pages: LARGE, ..request(10, 1) };
    let attempt = node.start(now, asked).expect("started");
    pass(&mut node, &mut now, 4500);
    node.fetched(now, asked.process);
    pass(&mut node, &mut now, 600);
    node.handle_message(now, slot(1), Message::Prepared(Prepared { attempt }));
    pass(&mut node, &mut now, 60);
    node.frozen(now, attempt);
    pass(&mut node, &mut now, 60);
    assert!(now.since(NOW) < Timing::standard().extra_for(LARGE), "the requester has given up");
    node.handle_timeout(node.poll_timeout().expect("a bound"));
    assert_eq!(ending(&mut node), Failure::Timeout);
}

#[test]
fn a_target_allows_time_for_the_size_of_a_tree() {
    let (mut node, mut now) = (mover(), NOW);
    let large = Offer { pages: LARGE, ..offer(1, 10) };
    assert_eq!(refusal(&mut node, large), None);
    pass(&mut node, &mut now, 600);
    node.restored(now, large.attempt);
    pass(&mut node, &mut now, 60);
    node.handle_freeze_image(now, slot(1), large.attempt);
    pass(&mut node, &mut now, 60);
    node.handle_timeout(node.poll_timeout().expect("a bound"));
    assert!(matches!(effects(&mut node)[..], [Effect::Discard { .. }]));
}

#[test]
fn both_sides_allow_time_for_the_threads_of_a_tree() {
    let (mut node, mut now) = (mover(), NOW);
    let asked = Request { fetching: true, threads: 4096, ..request(10, 1) };
    let attempt = node.start(now, asked).expect("started");
    pass(&mut node, &mut now, 70);
    node.fetched(now, asked.process);
    pass(&mut node, &mut now, 30);
    node.handle_message(now, slot(1), Message::Prepared(Prepared { attempt }));
    pass(&mut node, &mut now, 15);
    node.frozen(now, attempt);
    pass(&mut node, &mut now, 15);
    node.handle_timeout(node.poll_timeout().expect("a bound"));
    assert_eq!(ending(&mut node), Failure::Timeout);

    let (mut node, mut now) = (mover(), NOW);
    let many = Offer { threads: 4096, ..offer(1, 10) };
    assert_eq!(refusal(&mut node, many), None);
    pass(&mut node, &mut now, 15);
    node.restored(now, many.attempt);
    pass(&mut node, &mut now, 35);
    node.handle_freeze_image(now, slot(1), many.attempt);
    pass(&mut node, &mut now, 15);
    node.handle_timeout(node.poll_timeout().expect("a bound"));
    assert!(matches!(effects(&mut node)[..], [Effect::Discard { .. }]));
}

/// 600 MiB, which take 24 s at 25 MiB/s.
const WRITTEN: u64 = 600 << 8;

#[test]
fn a_source_allows_time_for_the_pages_that_are_copied_in_the_freeze() {
    let commit_time = |copied| {
        let mut node = mover();
        let asked = Request { pages: WRITTEN, copied, ..request(10, 1) };
        let attempt = node.start(NOW, asked).expect("started");
        node.handle_message(NOW, slot(1), Message::Prepared(Prepared { attempt }));
        node.frozen(NOW, attempt);
        assert!(matches!(effects(&mut node).pop(), Some(Effect::SendFreezeImage { .. })));
        node.poll_timeout().expect("a bound").since(NOW).as_ms()
    };
    assert!((24_000..60_000).contains(&commit_time(WRITTEN)));
    assert!(commit_time(0) < 4000, "other memory is not copied");
}

#[test]
fn a_target_allows_time_for_the_pages_that_it_copies_in_the_freeze() {
    for (copied, survives) in [(WRITTEN, true), (0, false)] {
        let (mut node, taken) = (mover(), Offer { pages: WRITTEN, copied, ..offer(1, 10) });
        assert_eq!(refusal(&mut node, taken), None);
        node.restored(NOW, taken.attempt);
        node.handle_freeze_image(NOW, slot(1), taken.attempt);
        effects(&mut node);
        node.handle_timeout(NOW.after(Duration::from_ms(24_000)));
        assert_eq!(effects(&mut node).is_empty(), survives);
    }
}
