//! Checks that a hostile owner cannot affect the pages that a holder stores for an honest one.

use std::collections::BTreeMap;

use holon_simkit::mutate::{mutate, rounds};
use holon_simkit::Rng;
use netproto::msg::rswap::{Batch, BatchFlags, Horizon, Item, Limit, PageCheck, Status};
use netproto::{Duration, Kind, RequestId};
use vm_remote::rswap::holder::{Config, Frame, Holder, StoreAction};

use crate::{encode_batch, mutated, page_check, peer, slot, ATTACKER, HONEST};

const FRAMES: u32 = 48;
const TOMBSTONES: u32 = 16;
/// The honest owner's reservation.
const HONEST_LIMIT: u32 = 12;

/// The holder, its frames with checksums in place of data, and the honest owner's expected pages.
struct World {
    holder: Holder,
    frames: Vec<PageCheck>,
    rng: Rng,
    expected: BTreeMap<u32, (u64, PageCheck)>,
    generation: u64,
    request: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let pause = Duration::from_ms(50);
        let config =
            Config { frames: FRAMES, tombstones: TOMBSTONES, hand_back_pause: pause, step: 1024 };
        let mut holder = Holder::new(config).expect("memory");
        assert!((0..FRAMES).all(|frame| holder.add_frame(Frame(frame))));
        holder.peer_up(peer(ATTACKER));
        holder.peer_up(peer(HONEST));
        let request = Limit { sequence: 1, limit: HONEST_LIMIT, spare: 0 };
        assert_eq!(
            holder.reserve(peer(HONEST), &request).map(|grant| grant.limit),
            Some(HONEST_LIMIT)
        );
        Self {
            holder,
            frames: vec![PageCheck::NONE; 48],
            rng: Rng::new(seed),
            expected: BTreeMap::new(),
            generation: 0,
            request: 100,
        }
    }

    fn fill(&mut self, from: u8, header: (RequestId, Horizon), item: &Item) -> Status {
        match self.holder.store(peer(from), header, item) {
            StoreAction::CopyInto(frame) => {
                self.frames[usize::try_from(frame.0).expect("small")] = item.check;
                self.holder.finish_store(peer(from), item, item.check)
            }
            StoreAction::Reply(status) => status,
        }
    }

    fn item(entry: u32, generation: u64, check: PageCheck) -> Item {
        Item { position: 0, status: Status::Request, entry, check, generation }
    }

    /// Stores or releases a page for the honest owner, which must always succeed. Its horizon lags
    /// behind, so every release needs a tombstone.
    fn honest(&mut self) {
        let entry = self.rng.below_u32(20);
        self.request += 1;
        let header = (RequestId(self.request), Horizon(self.request - 2));
        match self.expected.get(&entry).copied() {
            None if self.expected.len() < usize::try_from(HONEST_LIMIT).expect("small") => {
                self.generation += 1;
                let item = Self::item(entry, self.generation, page_check(self.rng.u32()));
                assert_eq!(self.fill(HONEST, header, &item), Status::Done);
                self.expected.insert(entry, (self.generation, item.check));
            }
            Some((generation, _)) if self.rng.coin() => {
                let item = Self::item(entry, generation, PageCheck::NONE);
                let status = self.holder.release(peer(HONEST), header, &item);
                assert_eq!(status, Status::Done);
                self.expected.remove(&entry);
            }
            Some(_) | None => (),
        }
    }

    fn honest_pages_are_there(&mut self) {
        for (entry, (generation, sum)) in &self.expected {
            let item = Self::item(*entry, *generation, PageCheck::NONE);
            let (frame, reported) = self.holder.fetch(peer(HONEST), &item).expect("kept");
            let content = self.frames[usize::try_from(frame.0).expect("small")];
            assert_eq!((content, reported), (*sum, *sum));
        }
        let held = u32::try_from(self.expected.len()).expect("few");
        assert_eq!(self.holder.usage_of(slot(HONEST)), (held, HONEST_LIMIT));
    }

    /// Mutates a random request from the attacker, and delivers it if it still decodes.
    fn hostile(&mut self) {
        let rng = &mut self.rng;
        let kind = rng.pick(&[Kind::SWAP_STORE, Kind::SWAP_FETCH, Kind::SWAP_RELEASE]);
        if rng.one_in(6) {
            let request = Limit { sequence: rng.below(90), limit: rng.below_u32(80), spare: 0 };
            let mut bytes = request.encode().to_vec();
            mutate(&mut bytes, rng);
            if let Ok(request) = Limit::decode(&bytes) {
                let grant = self.holder.reserve(peer(ATTACKER), &request);
                assert!(grant.is_none_or(|grant| grant.limit <= FRAMES - HONEST_LIMIT));
            }
            return;
        }
        let mut items = Vec::new();
        for position in 0..1 + rng.below(4) {
            items.push(Item {
                position: u8::try_from(position).expect("small"),
                status: Status::Request,
                entry: rng.below_u32(60),
                check: if kind == Kind::SWAP_STORE {
                    page_check(rng.below_u32(3))
                } else {
                    PageCheck::NONE
                },
                generation: 1 + rng.below(9),
            });
        }
        let header = Batch {
            request: RequestId(rng.below(1_000)),
            // The horizon rarely advances, so the attacker's tombstones accumulate.
            horizon: Horizon(if rng.one_in(200) { rng.draw() } else { 0 }),
            count: 0,
            flags: BatchFlags::empty(),
        };
        let bytes = encode_batch(&header, &items);
        let Some((header, items)) = mutated(kind, &bytes, rng) else {
            return;
        };
        for item in &items {
            self.deliver_item(kind, (header.request, header.horizon), item);
        }
    }

    fn deliver_item(&mut self, kind: Kind, header: (RequestId, Horizon), item: &Item) {
        if kind == Kind::SWAP_STORE {
            self.fill(ATTACKER, header, item);
        } else if kind == Kind::SWAP_RELEASE {
            self.holder.release(peer(ATTACKER), header, item);
        } else if let Ok((frame, sum)) = self.holder.fetch(peer(ATTACKER), item) {
            // The attacker can read only its own frames.
            assert_eq!(self.frames[usize::try_from(frame.0).expect("small")], sum);
            assert!(self.holder.frames_of(slot(ATTACKER)).any(|own| own == frame));
            assert!(self.holder.frames_of(slot(HONEST)).all(|other| other != frame));
        }
    }

    fn check(&mut self) {
        let (held, limit) = self.holder.usage_of(slot(ATTACKER));
        assert!(held <= limit && self.holder.reserved() <= FRAMES);
        assert_eq!(self.holder.frames(), FRAMES);
        assert!(self.holder.tombstones() <= TOMBSTONES);
        assert!(self.holder.held() <= self.holder.reserved());
        self.honest_pages_are_there();
    }
}

#[test]
fn a_hostile_owner_does_not_affect_others() {
    let (mut stored, mut refused, mut stale, mut not_held, mut busy) = (0, 0, 0, 0, 0);
    for seed in 0..rounds(150) {
        let mut world = World::new(seed);
        for _ in 0..600 {
            match world.rng.below(4) {
                0 => world.honest(),
                _ => world.hostile(),
            }
            world.check();
        }
        let stats = *world.holder.stats();
        stored += stats.stored;
        refused += stats.refused_no_room;
        stale += stats.refused_stale;
        not_held += stats.not_held;
        busy += stats.busy;
        // Declaring the attacker dead removes all its pages.
        world.holder.peer_dead(peer(ATTACKER));
        assert_eq!(world.holder.usage_of(slot(ATTACKER)), (0, 0));
        assert_eq!(world.holder.frames_of(slot(ATTACKER)).count(), 0);
        world.check();
        let stray = world.holder.stats().stray;
        world.hostile();
        world.check();
        assert!(world.holder.stats().stray >= stray);
    }
    for (what, count) in [
        ("stored", stored),
        ("no room", refused),
        ("stale", stale),
        ("not held", not_held),
        ("busy", busy),
    ] {
        assert!(count > 100, "{what}: {count}");
    }
}
