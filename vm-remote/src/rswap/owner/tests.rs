//! Checks that calls do bounded work on a large table, since the driver's lock disables interrupts.

use alloc::vec::Vec;

use netproto::msg::rswap::{BatchFlags, HandBack, HandBackReason, Item, Limit, PageCheck, Status};
use netproto::{Duration, Incarnation, Instant, Slot};

use super::{
    Block, Config, CopyStage, EntryId, FetchRefused, Loss, OpId, Owner, Page, PageCopy, Stage,
};
use crate::retry::Policy;
use crate::rswap::{Body, Peer, Transmit};

const ENTRIES: u32 = 1 << 15;
const STEP: u32 = 64;
/// The maximum number of entry accesses per call, regardless of the table's size.
const ACCESSES_MAX: u32 = 4096;

fn peer(slot: u8) -> Peer {
    Peer { slot: Slot::new(slot).expect("a slot"), incarnation: Incarnation([slot; 16]) }
}

fn at(ms: u64) -> Instant {
    Instant::ZERO.after(Duration::from_ms(ms))
}

fn reply(owner: &mut Owner, transmit: &Transmit) {
    match &transmit.body {
        Body::Reserve(request) => {
            owner.handle_grant(transmit.to, &Limit { spare: ENTRIES, ..*request });
        }
        Body::Get(_) => panic!("no task waits for a page"),
        Body::Batch { header, items, .. } => {
            for item in items.iter() {
                let item = Item { status: Status::Done, ..*item };
                owner.handle_stored(at(0), transmit.to, header.request, &item);
            }
        }
    }
}

fn evict(owner: &mut Owner) -> OpId {
    let pages = [Page { tag: 0, check: PageCheck::NONE }; 32];
    let op = owner.evict(at(0), &pages, 1).expect("room");
    while let Some(transmit) = owner.poll_transmit_of(at(0), op) {
        reply(owner, &transmit);
    }
    op
}

/// Creates an owner whose entries are all swapped out to one holder.
fn full() -> Owner {
    let policy = Policy {
        first: Duration::from_ms(10),
        longest: Duration::from_ms(100),
        give_up: Duration::from_ms(1_000),
    };
    let mut owner = Owner::new(Config {
        entries: ENTRIES,
        ops: 32,
        repairs: 2,
        fetch: policy,
        fetch_timeout_min: Duration::from_ms(1),
        evict: policy,
        shed_pause: Duration::from_ms(100),
        repair_pause: Duration::from_ms(10),
        step: STEP,
    })
    .expect("memory");
    while owner.entries_missing(ENTRIES) > 0 {
        assert!(owner.grow(Block::new().expect("memory")).is_none());
    }
    owner.peer_up(at(0), peer(1));
    owner.set_spare(peer(1).slot, ENTRIES);
    owner.set_goal(ENTRIES);
    owner.handle_timeout(at(0));
    while let Some(transmit) = owner.poll_transmit() {
        reply(&mut owner, &transmit);
    }
    for _ in 0..ENTRIES / 32 {
        let op = evict(&mut owner);
        let stored = owner.stored(op);
        owner.commit(op, stored);
    }
    assert_eq!(owner.holder(peer(1).slot).expect("known").held(), ENTRIES);
    owner
}

/// Runs `act`, and asserts that it stays within `ACCESSES_MAX`.
fn bounded<R>(owner: &mut Owner, act: impl FnOnce(&mut Owner) -> R) -> R {
    owner.entries.accesses.set(0);
    let result = act(owner);
    let looks = owner.entries.accesses.get();
    assert!(looks <= ACCESSES_MAX, "{looks} accesses");
    result
}

fn count(owner: &Owner, matches: impl Fn(&PageCopy) -> bool) -> usize {
    (0..ENTRIES).flat_map(|id| owner.copies(EntryId(id))).filter(|copy| matches(copy)).count()
}

#[test]
fn a_holders_death_is_processed_incrementally() {
    let mut owner = full();
    let read = owner.fetch(at(1), EntryId(7), &[], BatchFlags::FAULT).expect("fetches");
    bounded(&mut owner, |owner| owner.peer_dead(at(1), peer(1)));
    let loss = Loss::HolderDied(peer(1).slot);
    assert_eq!((owner.stage(EntryId(7)), owner.fetched(read)), (Stage::Lost(loss), (0, 1)));
    assert_eq!(count(&owner, |_| true), 0, "dead copies are not listed");
    assert_eq!(owner.tags_of((0, ENTRIES), Some(peer(1).slot)).count(), 0);
    let last = EntryId(ENTRIES - 1);
    let refused = bounded(&mut owner, |owner| owner.fetch(at(1), last, &[], BatchFlags::FAULT));
    assert_eq!(refused, Err(FetchRefused::Lost(loss)), "before the scan reaches it");
    // The new incarnation receives nothing until the scan has removed the old one's copies.
    let reborn = Peer { incarnation: Incarnation([9; 16]), ..peer(1) };
    bounded(&mut owner, |owner| owner.peer_up(at(1), reborn));
    owner.set_spare(reborn.slot, ENTRIES);
    owner.end_fetch(read);
    owner.discard(EntryId(3));
    let mut steps = 0;
    while owner.poll_timeout(at(2)) == Some(at(2)) && owner.has_background_work() {
        assert!(owner.poll_transmit().is_none(), "a request was sent during the scan");
        bounded(&mut owner, |owner| owner.handle_timeout(at(2)));
        steps += 1;
    }
    assert!(steps >= ENTRIES / STEP, "{steps} steps");
    let lost: Vec<u32> =
        (0..ENTRIES).filter(|id| owner.stage(EntryId(*id)) == Stage::Lost(loss)).collect();
    assert_eq!(lost.len() + 1, usize::try_from(ENTRIES).expect("fits"), "one was discarded");
    assert_eq!(owner.stats().lost, u64::from(ENTRIES) - 1);
    lost.iter().for_each(|id| owner.discard(EntryId(*id)));
    assert_eq!(owner.in_use(), 0);
    owner.handle_timeout(at(3));
    let transmit = owner.poll_transmit().expect("asks for room");
    assert!(matches!(transmit.body, Body::Reserve(_)) && transmit.to == reborn);
}

#[test]
fn a_hand_back_is_processed_incrementally() {
    const PAGES: u32 = 1000;
    let mut owner = full();
    let back = HandBack { pages: PAGES, reason: HandBackReason::Pressure, limit: ENTRIES };
    let unwanted = |owner: &Owner| count(owner, |copy| copy.stage == CopyStage::Unwanted);
    // The holder repeats HAND_BACK until the pages are gone.
    for ms in 1..100 {
        bounded(&mut owner, |owner| owner.handle_hand_back(at(ms), peer(1), &back));
        bounded(&mut owner, |owner| owner.handle_timeout(at(ms)));
    }
    assert_eq!(unwanted(&owner), usize::try_from(PAGES).expect("fits"), "as many as it wants");
    assert!(!owner.walk(), "the scan has ended");
    let more = HandBack { pages: PAGES + 10, ..back };
    bounded(&mut owner, |owner| owner.handle_hand_back(at(200), peer(1), &more));
    while bounded(&mut owner, Owner::walk) {}
    assert_eq!(unwanted(&owner), usize::try_from(PAGES + 10).expect("fits"));
}
