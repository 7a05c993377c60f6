//! Tests each rule of remote swap with an owner that is connected directly to its holders.
//! `tools/dev/sim` tests their interaction on an unreliable network.

use netproto::msg::rswap::{
    Batch, BatchFlags, HandBack, HandBackReason, Item, PageCheck, Status, SwapGet,
};
use netproto::{Duration, Incarnation, Instant, Kind, RequestId, Slot};
use vm_remote::retry::Policy;
use vm_remote::rswap::holder::{self, Frame, Holder, StoreAction};
use vm_remote::rswap::owner::{self, CopyStage, EntryId, EvictRefused, FetchRefused, Loss, OpKind};
use vm_remote::rswap::owner::{Owner, Page, Stage};
use vm_remote::rswap::{positions, Body, Peer};
use vm_remote::tag::swapped_entry;

const ME: u8 = 0;

fn peer(slot: u8) -> Peer {
    Peer { slot: Slot::new(slot).expect("a slot"), incarnation: Incarnation([slot + 1; 16]) }
}

fn at(ms: u64) -> Instant {
    Instant::ZERO.after(Duration::from_ms(ms))
}

fn owner() -> Owner {
    let policy = Policy {
        first: Duration::from_ms(10),
        longest: Duration::from_ms(100),
        give_up: Duration::from_ms(1_000),
    };
    Owner::new(owner::Config {
        entries: 64,
        ops: 16,
        repairs: 2,
        fetch: policy,
        fetch_timeout_min: Duration::from_ms(1),
        evict: policy,
        shed_pause: Duration::from_ms(100),
        repair_pause: Duration::from_ms(10),
        step: 3,
    })
    .expect("memory")
}

fn holder(frames: u32) -> Holder {
    let pause = Duration::from_ms(50);
    let mut holder =
        Holder::new(holder::Config { frames, tombstones: 8, hand_back_pause: pause, step: 1024 });
    let holder_ref = holder.as_mut().expect("memory");
    assert!((0..frames).all(|frame| holder_ref.add_frame(Frame(frame))));
    holder_ref.peer_up(peer(ME));
    holder.expect("memory")
}

/// A distinct checksum and length for each page number.
fn page_check(number: u32) -> PageCheck {
    PageCheck { sum: 100 + number, len: u16::try_from(1 + number * 997 % 4096).expect("short") }
}

/// The item that a holder looks up for a GET.
fn item_of(get: &SwapGet) -> Item {
    let &SwapGet { entry, generation, .. } = get;
    Item { position: 0, status: Status::Request, entry, check: PageCheck::NONE, generation }
}

/// An owner and its holders. Each frame stores a checksum in place of page data.
struct World {
    owner: Owner,
    holders: Vec<(Holder, Vec<PageCheck>)>,
    /// The STOREs delivered so far, for replaying them later.
    stores: Vec<(usize, Batch, Item)>,
    releases: Vec<(usize, Batch, Item)>,
}

impl World {
    fn new(frames: &[u32]) -> Self {
        let mut owner = owner();
        let mut holders = Vec::new();
        for (slot, count) in (1..).zip(frames) {
            owner.peer_up(at(0), peer(slot));
            owner.set_spare(peer(slot).slot, *count);
            holders.push((
                holder(*count),
                vec![PageCheck::NONE; usize::try_from(*count).expect("small")],
            ));
        }
        let mut world = Self { owner, holders, stores: Vec::new(), releases: Vec::new() };
        world.owner.set_goal(32);
        world.run(at(0));
        world
    }

    fn store(&mut self, to: usize, header: &Batch, item: &Item) -> Status {
        let (holder, frames) = &mut self.holders[to];
        match holder.store(peer(ME), (header.request, header.horizon), item) {
            StoreAction::CopyInto(frame) => {
                frames[usize::try_from(frame.0).expect("small")] = item.check;
                holder.finish_store(peer(ME), item, item.check)
            }
            StoreAction::Reply(status) => status,
        }
    }

    /// Delivers messages until none is left, and returns the number of pages fetched.
    fn run(&mut self, now: Instant) -> u32 {
        let mut fetched = 0;
        loop {
            self.owner.handle_timeout(now);
            let Some(transmit) = self.owner.poll_transmit() else {
                return fetched;
            };
            let from = transmit.to;
            let to = from.slot.index() - 1;
            match transmit.body {
                Body::Reserve(request) => {
                    let grant = self.holders[to].0.reserve(peer(ME), &request).expect("an answer");
                    self.owner.handle_grant(from, &grant);
                }
                Body::Get(get) => {
                    fetched += self.read(now, (from, to), get.request, &item_of(&get))
                }
                Body::Batch { kind, header, items, .. } => {
                    for item in items.iter() {
                        fetched += self.page(now, (from, to), kind, &header, item);
                    }
                }
            }
        }
    }

    fn page(
        &mut self,
        now: Instant,
        (from, to): (Peer, usize),
        kind: Kind,
        header: &Batch,
        item: &Item,
    ) -> u32 {
        let request = (header.request, header.horizon);
        if kind == Kind::SWAP_STORE {
            self.stores.push((to, *header, *item));
            let status = self.store(to, header, item);
            self.owner.handle_stored(now, from, header.request, &Item { status, ..*item });
        } else if kind == Kind::SWAP_RELEASE {
            self.releases.push((to, *header, *item));
            let status = self.holders[to].0.release(peer(ME), request, item);
            self.owner.handle_released(now, from, header.request, &Item { status, ..*item });
        } else {
            return self.read(now, (from, to), header.request, item);
        }
        0
    }

    fn read(
        &mut self,
        now: Instant,
        (from, to): (Peer, usize),
        request: RequestId,
        item: &Item,
    ) -> u32 {
        let (holder, frames) = &mut self.holders[to];
        let (reply, check) = match holder.fetch(peer(ME), item) {
            Ok((frame, check)) => {
                let content = frames[usize::try_from(frame.0).expect("small")];
                (Item { status: Status::Done, check, ..*item }, Some(content))
            }
            Err(status) => (Item { status, ..*item }, None),
        };
        let accepted = self.owner.handle_page(now, from, request, &reply, check);
        u32::from(accepted.is_some_and(|accepted| accepted.kind == OpKind::Fetch))
    }

    fn evict(&mut self, count: u32, copies: u8) -> Vec<EntryId> {
        let pages: Vec<Page> = (0..count)
            .map(|number| Page { tag: u64::from(number), check: page_check(number) })
            .collect();
        let op = self.owner.evict(at(1), &pages, copies).expect("room");
        self.run(at(1));
        assert_eq!(self.owner.poll_finished(), Some((op, OpKind::Evict)));
        let stored = self.owner.stored(op);
        let entries = positions(stored).filter_map(|it| self.owner.entry_at(op, it)).collect();
        self.owner.commit(op, stored);
        entries
    }

    fn fetch_all(&mut self, entries: &[EntryId]) -> u32 {
        let op =
            self.owner.fetch(at(2), entries[0], &entries[1..], BatchFlags::FAULT).expect("fetches");
        let fetched = self.run(at(2));
        let (done, _) = self.owner.fetched(op);
        let there: Vec<_> = positions(done).filter_map(|it| self.owner.entry_at(op, it)).collect();
        there.into_iter().for_each(|entry| self.owner.discard(entry));
        self.owner.end_fetch(op);
        self.run(at(3));
        fetched
    }
}

#[test]
fn pages_are_evicted_fetched_and_released() {
    let mut world = World::new(&[64]);
    let entries = world.evict(20, 1);
    assert_eq!(entries.len(), 20);
    assert_eq!(world.holders[0].0.held(), 20);
    assert_eq!(world.fetch_all(&entries), 20);
    assert_eq!(world.holders[0].0.held(), 0, "released");
    assert_eq!(world.owner.in_use(), 0);
    assert_eq!(world.owner.batches(), 0);
}

/// A task may be preempted just before it maps a fetched page. The tag word must keep it from
/// mapping that data over a later use of the same entry.
#[test]
fn a_reused_entry_has_a_new_tag_word() {
    let mut world = World::new(&[64]);
    let entries = world.evict(3, 1);
    let words: Vec<u64> = entries.iter().map(|entry| world.owner.tag_word(*entry)).collect();
    world.fetch_all(&entries);
    let mut again = world.evict(3, 1);
    again.sort_unstable();
    assert_eq!(again, entries, "the same entries");
    for (entry, word) in entries.iter().zip(words) {
        assert_ne!(world.owner.tag_word(*entry), word);
        assert_eq!(swapped_entry(word), Some(entry.0));
    }
}

#[test]
fn eviction_requires_a_reservation() {
    let mut world = World::new(&[16, 16]);
    let pages = [Page { tag: 0, check: page_check(0) }; 32];
    assert_eq!(world.owner.evict(at(1), &pages, 1), Err(EvictRefused::NoRoom));
    assert_eq!(world.owner.evict(at(1), &pages[..1], 3), Err(EvictRefused::BadCount));
    assert_eq!(world.owner.evict(at(1), &[], 1), Err(EvictRefused::BadCount));
    assert_eq!(world.evict(16, 2).len(), 16);
    assert_eq!(world.owner.evict(at(1), &pages[..1], 1), Err(EvictRefused::NoRoom));
}

#[test]
fn late_stores_and_releases_change_nothing() {
    let mut world = World::new(&[64]);
    let entries = world.evict(4, 1);
    world.fetch_all(&entries);
    for (to, header, item) in world.stores.clone() {
        assert_eq!(world.store(to, &header, &item), Status::Stale);
    }
    assert_eq!(world.holders[0].0.held(), 0);
    // Reuse the entries, and replay the releases of their previous generation.
    let entries = world.evict(4, 1);
    for (to, header, item) in world.releases.clone() {
        let request = (header.request, header.horizon);
        assert_eq!(world.holders[to].0.release(peer(ME), request, &item), Status::Done);
    }
    assert_eq!(world.fetch_all(&entries), 4, "still there");
}

#[test]
fn one_of_two_holders_dies() {
    let mut world = World::new(&[64, 64, 64]);
    let entries = world.evict(8, 2);
    let holders: Vec<usize> =
        (0..3).filter(|number| world.holders[*number].0.held() == 8).collect();
    assert_eq!(holders.len(), 2);
    let dead = peer(u8::try_from(holders[0] + 1).expect("small"));
    world.owner.peer_dead(at(2), dead);
    while world.owner.walk() {}
    assert_eq!(world.owner.to_repair(), 8);
    world.run(at(20));
    assert_eq!(world.owner.to_repair(), 0, "stored elsewhere");
    assert_eq!(world.owner.stats().repaired, 8);
    assert_eq!(world.fetch_all(&entries), 8);
}

#[test]
fn the_only_holder_dies() {
    let mut world = World::new(&[64]);
    let entries = world.evict(3, 1);
    assert_eq!(world.owner.tags_of((0, u32::MAX), Some(peer(1).slot)).count(), 3);
    let op = world.owner.fetch(at(2), entries[0], &[], BatchFlags::FAULT).expect("fetches");
    world.owner.peer_dead(at(2), peer(1));
    world.owner.handle_timeout(at(2));
    assert_eq!(world.owner.poll_finished(), Some((op, OpKind::Fetch)));
    assert_eq!(world.owner.fetched(op), (0, 1));
    let loss = Loss::HolderDied(peer(1).slot);
    assert_eq!(world.owner.stage(entries[0]), Stage::Lost(loss));
    assert_eq!(
        world.owner.fetch(at(3), entries[1], &[], BatchFlags::FAULT),
        Err(FetchRefused::Lost(loss))
    );
    world.owner.end_fetch(op);
    entries.iter().for_each(|entry| world.owner.discard(*entry));
    assert_eq!(world.owner.in_use(), 0);
    world.owner.peer_up(at(4), peer(1));
    world.owner.set_spare(peer(1).slot, 64);
    let pages = [Page { tag: 0, check: page_check(0) }];
    assert!(world.owner.evict(at(4), &pages, 1).is_err(), "a dead incarnation stays dead");
}

#[test]
fn a_corrupt_copy_is_rejected() {
    let mut world = World::new(&[64, 64]);
    let entries = world.evict(2, 2);
    world.holders[0].1.fill(page_check(7));
    assert_eq!(world.fetch_all(&entries), 2, "from the other");
    let entries = world.evict(1, 1);
    world.holders.iter_mut().for_each(|(_, frames)| frames.fill(page_check(7)));
    let op = world.owner.fetch(at(5), entries[0], &[], BatchFlags::FAULT).expect("fetches");
    assert_eq!(world.run(at(5)), 0);
    assert_eq!(world.owner.fetched(op), (0, 1));
    assert!(matches!(world.owner.stage(entries[0]), Stage::Lost(Loss::Corrupt(_))));
}

#[test]
fn drained_pages_move_to_another_holder_or_are_recalled() {
    let mut world = World::new(&[64, 64]);
    let entries = world.evict(10, 1);
    let first = (0..2).find(|number| world.holders[*number].0.held() == 10).expect("one has it");
    let from = peer(u8::try_from(first + 1).expect("small"));
    world.holders[first].0.drain();
    for step in 1..20 {
        let now = at(100 * step);
        if let Some((to, message)) = world.holders[first].0.poll_hand_back(now) {
            assert_eq!(to, peer(ME));
            world.owner.handle_hand_back(now, from, &message);
        }
        world.run(now);
    }
    assert!(world.holders[first].0.is_unused(), "drained");
    assert_eq!(world.holders[1 - first].0.held(), 10, "moved on");
    // Drain the second holder too, so that the pages have nowhere to go.
    world.holders[1 - first].0.drain();
    let other = peer(u8::try_from(2 - first).expect("small"));
    let (_, message) = world.holders[1 - first].0.poll_hand_back(at(3_000)).expect("asks");
    world.owner.handle_hand_back(at(3_000), other, &message);
    while world.owner.walk() {}
    world.run(at(3_000));
    let mut returning = 0;
    while world.owner.poll_recall().is_some() {
        returning += 1;
    }
    assert!(returning > 0, "offered to the driver");
    assert_eq!(world.holders[1 - first].0.held(), 10, "and kept until then");
    assert_eq!(world.fetch_all(&entries), 10);
}

#[test]
fn a_new_incarnation_frees_the_old_ones_pages() {
    let mut world = World::new(&[64]);
    world.evict(5, 1);
    let holder = &mut world.holders[0].0;
    assert_eq!(holder.held(), 5);
    holder.peer_silent(peer(ME));
    assert_eq!(holder.held(), 5, "silence is not death");
    let reborn = Peer { incarnation: Incarnation([99; 16]), ..peer(ME) };
    holder.peer_up(reborn);
    assert_eq!((holder.held(), holder.reserved()), (0, 0));
    assert_eq!(holder.spare(), 59, "their frames are not free yet");
    while holder.walk() {}
    assert_eq!(holder.spare(), 64);
    let item = Item {
        position: 0,
        status: Status::Request,
        entry: 0,
        check: page_check(1),
        generation: 1,
    };
    assert_eq!(
        holder.fetch(peer(ME), &item),
        Err(Status::Gone),
        "the former incarnation is no member"
    );
}

/// Both holders hand their copies back. After the first replacement, the entry is full, so an
/// unwanted copy must be released before the second replacement can be stored.
#[test]
fn unwanted_copies_make_room_for_replacements() {
    let mut world = World::new(&[64, 64, 64, 64]);
    let entries = world.evict(1, 2);
    let holders: Vec<Slot> = world.owner.copies(entries[0]).map(|copy| copy.slot).collect();
    let peers = holders.iter().map(|slot| peer(slot.get())).collect::<Vec<_>>();
    let back = |pages, limit| HandBack { pages, reason: HandBackReason::Pressure, limit };
    // Only one other node has room at first.
    for number in (1..=4).filter(|number| !holders.contains(&peer(*number).slot)).skip(1) {
        world.holders[usize::from(number) - 1].0.drain();
        let now = at(10);
        if let Some((_, message)) = world.holders[usize::from(number) - 1].0.poll_hand_back(now) {
            world.owner.handle_hand_back(now, peer(number), &message);
        }
    }
    for from in &peers {
        let limit = world.owner.holder(from.slot).expect("known").limit();
        world.owner.handle_hand_back(at(10), *from, &back(limit, limit));
    }
    for step in 1..40 {
        world.run(at(10 + 20 * step));
        while world.owner.poll_recall().is_some() {}
    }
    let stages = |world: &World| -> Vec<CopyStage> {
        world.owner.copies(entries[0]).map(|copy| copy.stage).collect()
    };
    assert_eq!(world.owner.to_repair(), 0, "{:?}", stages(&world));
    assert_eq!(stages(&world), [CopyStage::Held; 2]);
    assert_eq!(world.fetch_all(&entries), 1);
}

/// The faulting page is requested by a GET and the others by a FETCH, also in retransmissions.
#[test]
fn a_task_waits_for_one_page_of_its_batch() {
    let mut world = World::new(&[64]);
    let entries = world.evict(3, 1);
    let op = world.owner.fetch(at(2), entries[0], &entries[1..], BatchFlags::FAULT);
    let op = op.expect("fetches");
    for (now, again) in [(at(2), BatchFlags::empty()), (at(12), BatchFlags::RETRY)] {
        let first = world.owner.poll_transmit_of(now, op).expect("a request").body;
        let Body::Get(get) = first else { panic!("a task waits for it") };
        assert_eq!((get.entry, get.flags), (entries[0].0, BatchFlags::FAULT | again));
        let others = world.owner.poll_transmit_of(now, op).expect("a request").body;
        let Body::Batch { kind, header, items, .. } = others else { panic!("a batch") };
        assert_eq!((kind, header.request, header.flags), (Kind::SWAP_FETCH, get.request, again));
        let asked: Vec<_> = items.iter().map(|item| (item.position, EntryId(item.entry))).collect();
        assert_eq!((asked, header.count), (vec![(1, entries[1]), (2, entries[2])], 2));
        assert!(world.owner.poll_transmit_of(now, op).is_none());
    }
    world.owner.end_fetch(op);
    assert_eq!(world.fetch_all(&entries), 3);
}

/// Corruption of unverified datagrams never makes a page lost, however often it happens. The page
/// is requested again over the link.
#[test]
fn corruption_in_transit_does_not_count_against_the_copy() {
    let mut world = World::new(&[64]);
    let entries = world.evict(1, 1);
    let op = world.owner.fetch(at(2), entries[0], &[], BatchFlags::FAULT).expect("fetches");
    world.owner.handle_timeout(at(2));
    let transmit = world.owner.poll_transmit().expect("a request");
    let Body::Get(get) = transmit.body else { panic!("a task waits for it") };
    let item = Item { status: Status::Done, check: page_check(0), ..item_of(&get) };
    for _ in 0..5 {
        world.owner.handle_corrupt_reply(at(3), transmit.to, get.request, &item);
        assert_eq!(world.owner.stage(entries[0]), Stage::Swapped);
        let again = world.owner.poll_transmit().expect("a retransmission").body;
        assert!(matches!(again, Body::Batch { kind: Kind::SWAP_FETCH, .. }), "not over the link");
    }
    world.owner.end_fetch(op);
    assert_eq!((world.owner.stats().damaged, world.owner.stats().misread), (5, 0));
    assert_eq!(world.fetch_all(&entries), 1);
}

impl World {
    /// Simulates a fault that is answered after `after_ms` and the given number of transmissions.
    /// Returns its first retransmission timeout in milliseconds.
    fn fault(&mut self, begin_ms: u64, entry: EntryId, after_ms: u64, sendings: u32) -> u64 {
        let now = at(begin_ms);
        let op = self.owner.fetch(now, entry, &[], BatchFlags::FAULT).expect("fetches");
        let mut sent = self.owner.poll_transmit_of(now, op).expect("a request");
        let due = self.owner.poll_timeout_of(now, op).expect("it is repeated");
        let mut next = due;
        for _ in 1..sendings {
            sent = self.owner.poll_transmit_of(next, op).expect("a retransmission");
            next = self.owner.poll_timeout_of(next, op).expect("and again");
        }
        let Body::Get(get) = sent.body else { panic!("a task waits for it") };
        let item = item_of(&get);
        let to = sent.to.slot.index() - 1;
        let (frame, check) = self.holders[to].0.fetch(peer(ME), &item).expect("held");
        let content = self.holders[to].1[usize::try_from(frame.0).expect("small")];
        let item = Item { status: Status::Done, check, ..item };
        let arrival = at(begin_ms + after_ms);
        let accepted = self.owner.handle_page(arrival, sent.to, get.request, &item, Some(content));
        assert!(accepted.is_some());
        self.owner.end_fetch(op);
        due.since(now).as_ns() / 1_000_000
    }
}

/// The timeout follows the measured round-trip time. It backs off after a reply to a retransmitted
/// request, which yields no valid sample.
#[test]
fn fault_retransmission_follows_the_round_trip_time() {
    let mut world = World::new(&[64]);
    let entries = world.evict(8, 1);
    assert_eq!(world.fault(100, entries[0], 2, 1), 10, "no sample yet");
    for turn in 1..60 {
        world.fault(100 + 10 * turn, entries[0], 2, 1);
    }
    assert_eq!(world.fault(1_000, entries[1], 2, 1), 2, "one round trip");
    assert_eq!(world.fault(1_100, entries[1], 3, 2), 2, "a retransmitted request");
    assert_eq!(world.fault(1_200, entries[1], 2, 1), 4, "the timeout backs off");
    assert_eq!(world.fault(1_300, entries[1], 2, 1), 2);
    // Background fetches neither use nor change the estimate.
    for entry in &entries {
        let op = world.owner.fetch(at(2_000), *entry, &[], BatchFlags::empty()).expect("fetches");
        let first = world.owner.poll_timeout_of(at(2_000), op);
        assert_eq!(first, Some(at(2_000)), "to be sent");
        world.owner.poll_transmit_of(at(2_000), op);
        assert_eq!(world.owner.poll_timeout_of(at(2_000), op), Some(at(2_010)), "by the policy");
        world.owner.end_fetch(op);
    }
    assert_eq!(world.fault(3_000, entries[1], 2, 1), 2);
}
