//! The time that both sides of a move allow for opening the files of a tree.

use netproto::id::{Epoch, GlobalPid, RequestId, Slot};
use netproto::msg::migrate::{ImageKind, Prepared};
use netproto::time::Instant;
use sched_migrate::{
    attempt::Issuer, Config, Effect, Message, Mover, Offer, Purpose, Request, Timing, Work,
};

const NOW: Instant = Instant::ZERO;

fn peer() -> Slot {
    Slot::new(1).expect("a slot")
}

fn mover(timescale: u32) -> Mover {
    let (own, timing) = (Slot::new(0).expect("a slot"), Timing::standard().scaled(timescale));
    let config = Config { own, sources_max: 1, targets_max: 1, timing, numbers_from: 0 };
    let mut mover = Mover::new(config);
    mover.handle_peer_up(peer());
    mover
}

fn limit_ms(node: &Mover) -> u64 {
    node.poll_timeout().expect("a bound").since(NOW).as_ms()
}

/// The limits of the three preparations of a tree that keeps changing. It is frozen in the last.
fn preparations_ms(descriptors: u64, timescale: u32) -> [u64; 3] {
    let mut node = mover(timescale);
    let request = Request {
        request: RequestId(1),
        process: GlobalPid::new(1, 10),
        work: Work::Running,
        target: peer(),
        purpose: Purpose::Spread,
        fetching: false,
        freezes_first: false,
        is_patient: false,
        pages: 0,
        copied: 0,
        threads: 0,
        descriptors,
    };
    node.start(NOW, request).expect("started");
    std::array::from_fn(|_| {
        let effects: Vec<Effect> = std::iter::from_fn(|| node.poll_effect()).collect();
        let Some(&Effect::Prepare { attempt, .. }) = effects.last() else {
            panic!("no preparation: {effects:?}");
        };
        let limit = limit_ms(&node);
        node.handle_message(NOW, peer(), Message::Prepared(Prepared { attempt }));
        node.incompatible(NOW, attempt);
        limit
    })
}

#[test]
fn a_source_allows_time_for_descriptors_in_every_preparation() {
    assert_eq!(preparations_ms(0, 1), [10_000, 10_000, 2_000]);
    assert_eq!(preparations_ms(3000, 1), [16_000, 16_000, 8_000]);
    assert_eq!(preparations_ms(3000, 4), [64_000, 64_000, 32_000]);
}

#[test]
fn a_whole_move_gains_as_much_time_as_its_preparations() {
    let total_ms = |descriptors| preparations_ms(descriptors, 4).iter().sum::<u64>();
    for descriptors in [0, 3000, u64::MAX] {
        let extra = Timing::standard().scaled(4).extra_for_descriptors(descriptors);
        assert_eq!(extra.as_ms(), total_ms(descriptors) - total_ms(0));
    }
}

#[test]
fn descriptors_extend_a_freeze_only_by_a_bounded_time() {
    assert!(preparations_ms(u64::MAX, 1)[2] < 11_000);
}

#[test]
fn a_target_allows_time_for_descriptors() {
    for (descriptors, expected_ms) in [(0, 8_000), (3000, 14_000)] {
        let mut node = mover(1);
        let offer = Offer {
            attempt: Issuer::Mover(peer()).attempt(1),
            process: GlobalPid::new(1, 10),
            kind: ImageKind::Live,
            origin: peer(),
            epoch: Epoch(5),
            is_of_own_job: false,
            pages: 0,
            copied: 0,
            threads: 0,
            descriptors,
        };
        node.handle_offer(NOW, peer(), offer);
        assert_eq!(limit_ms(&node), expected_ms);
    }
}
