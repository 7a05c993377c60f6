//! Checks that a hostile holder can cause the loss only of pages that no other holder has.

use std::collections::BTreeMap;

use holon_simkit::mutate::{mutate, rounds};
use holon_simkit::Rng;
use netproto::msg::rswap::{Batch, BatchFlags, HandBack, HandBackReason, Horizon};
use netproto::msg::rswap::{Item, Limit, PageCheck, Status, SwapGet};
use netproto::{Duration, Instant, Kind};
use vm_remote::retry::Policy;
use vm_remote::rswap::owner::{self, EntryId, Loss, OpId, OpKind, Owner, Page, Stage};
use vm_remote::rswap::{Body, Transmit};

use crate::{at, encode_batch, mutated, page_check, peer, slot, ATTACKER, HONEST};

const ENTRIES: u32 = 64;
/// The frames that each honest holder lends. They are few, so that the hostile one is used too.
const LENT: u32 = 14;
/// A second honest holder, so that both copies of a page can avoid the hostile one.
const HONEST_TOO: u8 = 3;

/// The owner and the honest holders' pages, with checksums in place of data.
struct World {
    owner: Owner,
    rng: Rng,
    now_ms: u64,
    held: BTreeMap<(u8, u32), (u64, PageCheck)>,
    /// The expected checksum of each swapped-out entry.
    swapped: BTreeMap<u32, PageCheck>,
    fetching: BTreeMap<OpId, Vec<Option<u32>>>,
    fetched: u64,
    lost: u64,
    /// The attacker's pending replies, before mutation.
    hostile_replies: Vec<(Kind, Vec<u8>)>,
}

impl World {
    fn new(seed: u64) -> Self {
        let policy = Policy {
            first: Duration::from_ms(10),
            longest: Duration::from_ms(50),
            give_up: Duration::from_ms(200),
        };
        let mut owner = Owner::new(owner::Config {
            entries: ENTRIES,
            ops: 16,
            repairs: 3,
            fetch: policy,
            fetch_timeout_min: Duration::from_ms(1),
            evict: policy,
            shed_pause: Duration::from_ms(20),
            repair_pause: Duration::from_ms(5),
            step: 16,
        })
        .expect("memory");
        for number in [ATTACKER, HONEST, HONEST_TOO] {
            owner.peer_up(at(0), peer(number));
            owner.set_spare(slot(number), LENT);
        }
        owner.set_goal(64);
        Self {
            owner,
            rng: Rng::new(seed),
            now_ms: 1,
            held: BTreeMap::new(),
            swapped: BTreeMap::new(),
            fetching: BTreeMap::new(),
            fetched: 0,
            lost: 0,
            hostile_replies: Vec::new(),
        }
    }

    fn now(&self) -> Instant {
        at(self.now_ms)
    }

    fn evict(&mut self) {
        let mut pages = Vec::new();
        for _ in 0..1 + self.rng.below(6) {
            pages.push(Page { tag: 0, check: page_check(self.rng.u32()) });
        }
        let (now, copies) = (self.now(), 1 + u8::from(self.rng.coin()));
        let _ = self.owner.evict(now, &pages, copies).map(|op| {
            let entry = |at| self.owner.entry_at(op, at).map(|entry| entry.0);
            let entries: Vec<_> = (0..32).map_while(entry).collect();
            let written = entries.into_iter().zip(pages).map(|(entry, page)| (entry, page.check));
            self.swapped.extend(written);
        });
    }

    fn fetch(&mut self) {
        let known = self.swapped.keys().copied().nth(self.rng.index(self.swapped.len().max(1)));
        let Some(entry) = known else {
            return;
        };
        let more: Vec<EntryId> = self.swapped.keys().take(5).map(|entry| EntryId(*entry)).collect();
        let now = self.now();
        if let Ok(op) = self.owner.fetch(now, EntryId(entry), &more, BatchFlags::FAULT) {
            let pages = (0..32).map(|at| self.owner.entry_at(op, at).map(|entry| entry.0));
            self.fetching.insert(op, pages.collect());
        }
    }

    /// Runs the owner until it is idle. Honest holders reply immediately.
    fn pump(&mut self) {
        let now = self.now();
        self.owner.handle_timeout(now);
        for _ in 0..10_000 {
            if let Some((op, kind)) = self.owner.poll_finished() {
                self.finish(op, kind);
            } else if let Some(transmit) = self.owner.poll_transmit() {
                self.deliver(&transmit);
            } else if self.owner.poll_recall().is_none() {
                return;
            }
        }
        panic!("the owner never becomes idle");
    }

    fn finish(&mut self, op: OpId, kind: OpKind) {
        if kind == OpKind::Evict {
            let stored = self.owner.stored(op);
            let entries: Vec<_> = (0..32).map(|at| self.owner.entry_at(op, at)).collect();
            self.owner.commit(op, stored);
            for (position, entry) in (0_u8..).zip(entries).filter(|(at, _)| stored >> at & 1 == 0) {
                let gone = entry.map(|entry| self.swapped.remove(&entry.0));
                assert!(gone.is_none_or(|gone| gone.is_some()), "position {position}");
            }
            return;
        }
        self.fetching.remove(&op);
        self.owner.end_fetch(op);
    }

    fn deliver(&mut self, transmit: &Transmit) {
        let to = transmit.to.slot.get();
        match &transmit.body {
            Body::Reserve(wanted) if to == ATTACKER => {
                let grant = Limit { spare: self.rng.u32(), ..*wanted };
                self.hostile_replies.push((Kind::SWAP_GRANT, grant.encode().to_vec()));
            }
            Body::Reserve(wanted) => {
                let limit = wanted.limit.min(LENT);
                let grant = Limit { limit, spare: LENT - limit, ..*wanted };
                self.owner.handle_grant(transmit.to, &grant);
            }
            // The owner handles the replies to GET and FETCH alike.
            Body::Get(get) => {
                let &SwapGet { request, entry, generation, flags } = get;
                let header = Batch { request, horizon: Horizon(0), count: 1, flags };
                let status = Status::Request;
                let item = Item { position: 0, status, entry, check: PageCheck::NONE, generation };
                self.handle_request(to, Kind::SWAP_FETCH, &header, &[item]);
            }
            Body::Batch { kind, header, items, .. } => {
                let items: Vec<Item> = items.iter().copied().collect();
                self.handle_request(to, *kind, header, &items);
            }
        }
    }

    fn handle_request(&mut self, to: u8, kind: Kind, header: &Batch, items: &[Item]) {
        if to == ATTACKER {
            self.queue_hostile_reply(kind, header, items);
        } else {
            items.iter().for_each(|item| self.reply(kind, header, item, to));
        }
    }

    /// Queues a correct reply from the attacker, which `hostile` mutates later.
    fn queue_hostile_reply(&mut self, kind: Kind, header: &Batch, items: &[Item]) {
        let kind = Kind(kind.0 + 1);
        let is_read = kind == Kind::SWAP_PAGES;
        let known = |item: &Item| self.swapped.get(&item.entry).copied().unwrap_or(PageCheck::NONE);
        let status = Status::Done;
        let answered = items.iter().take(15);
        let items: Vec<Item> = answered
            .map(|item| Item {
                status,
                check: if is_read { known(item) } else { PageCheck::NONE },
                ..*item
            })
            .collect();
        let header = Batch { horizon: Horizon(0), flags: BatchFlags::empty(), ..*header };
        let bytes = encode_batch(&header, &items);
        self.hostile_replies.push((kind, bytes));
    }

    fn reply(&mut self, kind: Kind, header: &Batch, item: &Item, to: u8) {
        let now = self.now();
        let key = (to, item.entry);
        if kind == Kind::SWAP_STORE {
            self.held.insert(key, (item.generation, item.check));
            let item = Item { status: Status::Done, ..*item };
            self.owner.handle_stored(now, peer(to), header.request, &item);
        } else if kind == Kind::SWAP_RELEASE {
            self.held.remove(&key);
            let item = Item { status: Status::Done, ..*item };
            self.owner.handle_released(now, peer(to), header.request, &item);
        } else {
            let (generation, check) = self.held.get(&key).copied().expect("a stored page");
            assert_eq!(generation, item.generation, "wrong generation");
            let item = Item { status: Status::Done, check, ..*item };
            self.page(to, header, &item, check);
        }
    }

    /// Delivers a page whose data has the given checksum.
    fn page(&mut self, from: u8, header: &Batch, item: &Item, check: PageCheck) {
        let now = self.now();
        let content = (item.status == Status::Done).then_some(check);
        let Some(accepted) = self.owner.handle_page(now, peer(from), header.request, item, content)
        else {
            return;
        };
        assert_eq!(self.swapped.get(&item.entry), Some(&check), "not what was written");
        if accepted.kind == OpKind::Fetch {
            let pages = self.fetching.get_mut(&accepted.op).expect("under way");
            let place = pages.get_mut(usize::from(accepted.position)).expect("of 32");
            assert_eq!(place.take(), Some(item.entry), "another page, or twice");
            self.owner.discard(self.owner.entry_at(accepted.op, accepted.position).expect("one"));
            self.swapped.remove(&item.entry);
            self.fetched += 1;
        }
    }

    /// Delivers a message from the attacker, which may be mutated, duplicated or delayed.
    fn hostile(&mut self) {
        let now = self.now();
        if self.rng.one_in(30) {
            let reason = self.rng.pick(&[HandBackReason::Pressure, HandBackReason::Drain]);
            let pages = self.rng.below_u32(50);
            let limit = self.rng.below_u32(50);
            let mut bytes = HandBack { pages, reason, limit }.encode().to_vec();
            mutate(&mut bytes, &mut self.rng);
            if let Ok(message) = HandBack::decode(&bytes) {
                self.owner.handle_hand_back(now, peer(ATTACKER), &message);
            }
            self.owner.set_spare(slot(ATTACKER), self.rng.u32());
            return;
        }
        if self.hostile_replies.is_empty() {
            return;
        }
        // Prefer recent replies, because old ones no longer match a request.
        let span = if self.rng.below(4) > 0 { 4 } else { self.hostile_replies.len() };
        let at =
            self.hostile_replies.len() - 1 - self.rng.index(span.min(self.hostile_replies.len()));
        let (kind, bytes) = self.hostile_replies[at].clone();
        if self.rng.coin() {
            self.hostile_replies.swap_remove(at);
        }
        if kind == Kind::SWAP_GRANT {
            let mut bytes = bytes;
            if self.rng.coin() {
                mutate(&mut bytes, &mut self.rng);
            }
            if let Ok(grant) = Limit::decode(&bytes) {
                self.owner.handle_grant(peer(ATTACKER), &grant);
            }
            return;
        }
        let kind = if self.rng.one_in(9) { Kind(kind.0 ^ 2) } else { kind };
        let Some((header, items)) = mutated(kind, &bytes, &mut self.rng) else {
            return;
        };
        for item in &items {
            match kind {
                Kind::SWAP_STORED => {
                    self.owner.handle_stored(now, peer(ATTACKER), header.request, item);
                }
                Kind::SWAP_RELEASED => {
                    self.owner.handle_released(now, peer(ATTACKER), header.request, item);
                }
                _ => {
                    let check =
                        if self.rng.coin() { item.check } else { page_check(self.rng.u32()) };
                    self.page(ATTACKER, &header, item, check);
                }
            }
        }
    }

    /// Checks that only the attacker causes losses, and that reservations are respected.
    fn check(&mut self) {
        let lost = |entry: &u32| match self.owner.stage(EntryId(*entry)) {
            Stage::Lost(loss) => Some((*entry, loss)),
            _ => None,
        };
        for (entry, loss) in self.swapped.keys().filter_map(lost).collect::<Vec<_>>() {
            let (Loss::HolderDied(by) | Loss::NotHeld(by) | Loss::Corrupt(by)) = loss;
            assert_eq!(by, slot(ATTACKER), "{loss:?}");
            self.owner.discard(EntryId(entry));
            self.swapped.remove(&entry);
            self.lost += 1;
        }
        for number in [HONEST, HONEST_TOO] {
            let holder = self.owner.holder(slot(number)).expect("known");
            assert!(holder.used() <= holder.limit());
            let held = self.held.keys().filter(|(at, _)| *at == number).count();
            assert!(u32::try_from(held).is_ok_and(|held| held <= holder.used()));
        }
        assert!(self.swapped.len() <= self.owner.in_use());
    }
}

#[test]
fn only_pages_on_a_hostile_holder_are_lost() {
    let (mut fetched, mut lost, mut stray, mut misread) = (0, 0, 0, 0);
    for seed in 0..rounds(30) {
        let mut world = World::new(seed);
        for _ in 0..500 {
            match world.rng.below(8) {
                0 => world.evict(),
                1 => world.fetch(),
                2 => world.now_ms += world.rng.below(30),
                _ => world.hostile(),
            }
            world.pump();
            world.check();
        }
        // Once the attacker is dead, every page must be either fetchable or marked as lost.
        let now = world.now();
        world.owner.peer_dead(now, peer(ATTACKER));
        world.check();
        for _ in 0..400 {
            world.now_ms += 10;
            world.fetch();
            world.pump();
            world.check();
        }
        assert!(world.swapped.is_empty(), "{} pages cannot be fetched", world.swapped.len());
        assert_eq!((world.owner.in_use(), world.owner.batches()), (0, 0));
        assert!(world.held.is_empty(), "all copies were released");
        fetched += world.fetched;
        lost += world.lost;
        stray += world.owner.stats().stray;
        misread += world.owner.stats().misread;
    }
    for (what, count) in
        [("fetched", fetched), ("lost", lost), ("stray", stray), ("misread", misread)]
    {
        assert!(count > 50, "{what}: {count}");
    }
}
