//! Simulates forked workers that move to one node, and checks every page that they receive.
//!
//! A page's content is one number, which is also its digest. The simulation has no checksums, so
//! the protocol alone must keep the pages right.

use std::collections::{BTreeMap, VecDeque};

use holon_simkit::Rng;
use netproto::msg::page::{GetFlags, PageData, PageGet, PageName, PageStatus};
use netproto::{Duration, Instant, Slot, SpaceId};
use vm_remote::fetch::{PageRequest, Table};
use vm_remote::shared::{
    shrinker_size, Answer, NamedPages, PageCache, SentPages, SourcePage, SWEEP_STEPS,
};

const PAGES: u16 = 32;
const WORKERS: usize = 5;
const LIFETIME: Duration = Duration::from_ms(60_000);
const PEER: Slot = Slot::new(1).expect("a slot");

/// A mistake of the driver, which the simulation must detect.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Bug {
    /// A frame is assumed to keep its content.
    NoDigest,
    /// A page of an address space can be named twice.
    NamesAgain,
    /// A retried move uses the ID of the aborted one.
    ReusesSpace,
}

enum Packet {
    Get(PageGet),
    Data(PageData, u64),
    Cached(PageData, PageName),
}

struct World {
    rng: Rng,
    bug: Option<Bug>,
    is_hostile: bool,
    now: Instant,
    frames: Vec<u64>,
    /// For each worker on the source, the frames of its pages.
    workers: Vec<Vec<usize>>,
    /// For each address space, its worker and its named pages.
    spaces: BTreeMap<SpaceId, (usize, NamedPages)>,
    next_space: u64,
    sent: SentPages,
    cache: PageCache<u64>,
    fetches: Table<BTreeMap<u64, u64>>,
    network: VecDeque<Packet>,
    transfers: u64,
}

impl World {
    fn new(seed: u64, capacity: usize) -> Self {
        let mut rng = Rng::new(seed);
        Self {
            frames: (0..PAGES).map(|_| rng.draw()).collect(),
            rng,
            bug: None,
            is_hostile: false,
            now: Instant::ZERO,
            workers: vec![(0..PAGES.into()).collect(); WORKERS],
            spaces: BTreeMap::new(),
            next_space: 0,
            sent: SentPages::new(4 * usize::from(PAGES)),
            cache: PageCache::new(capacity),
            fetches: Table::new(0, 8, seed).expect("memory"),
            network: VecDeque::new(),
            transfers: 0,
        }
    }

    fn mappings(&self, frame: usize) -> usize {
        self.workers.iter().flatten().filter(|it| **it == frame).count()
    }

    /// Writes in place if no other worker maps the frame, and otherwise reuses a free one.
    fn write(&mut self, worker: usize, page: usize) {
        let Some(mut frame) = self.workers[worker].get(page).copied() else { return };
        if self.mappings(frame) > 1 {
            self.frames.push(0);
            frame = (0..).find(|frame| self.mappings(*frame) == 0).expect("a free frame");
        }
        self.frames[frame] = self.rng.draw();
        self.workers[worker][page] = frame;
    }

    fn serve(&mut self, get: &PageGet) {
        let Some(&(worker, _)) = self.spaces.get(&get.space) else { return };
        for offset in (0..get.count).filter(|offset| get.skipped >> offset & 1 == 0) {
            let index = get.index + u64::from(offset);
            let frame = self.workers[worker][usize::try_from(index).expect("small")];
            let (content, name) = (self.frames[frame], PageName { space: get.space, index });
            let is_shared = self.mappings(frame) > 1;
            let page = SourcePage { target: PEER, name, frame: frame as u64, is_shared };
            let named = &mut self.spaces.get_mut(&get.space).expect("open").1;
            if self.bug == Some(Bug::NamesAgain) {
                *named = NamedPages::new();
            }
            let digest = if self.bug == Some(Bug::NoDigest) { 0 } else { content };
            let answer = if self.sent.is_candidate(&page, self.now) {
                self.sent.answer(&page, digest, get.flags, named, self.now)
            } else {
                Answer::Data
            };
            let (request, space) = (get.request, get.space);
            let header = |status| PageData { request, space, index, status, page_sum: 0 };
            self.transfers += u64::from(!matches!(answer, Answer::Cached { .. }));
            self.network.push_back(match answer {
                Answer::Data => Packet::Data(header(PageStatus::Data), content),
                Answer::Shared => Packet::Data(header(PageStatus::Shared), content),
                Answer::Cached { name, .. } => {
                    assert!(!get.flags.contains(GetFlags::DATA_REQUIRED));
                    Packet::Cached(header(PageStatus::Cached), name)
                }
            });
        }
    }

    fn accept(&mut self, data: &PageData, content: u64) {
        let Some(accepted) = self.fetches.accept(PEER, data) else { return };
        accepted.payload.insert(data.index, content);
        if data.status == PageStatus::Shared {
            self.cache.keep(PEER, data.name(), content, self.now);
        }
    }

    fn deliver(&mut self, packet: &Packet) {
        let request = match *packet {
            Packet::Get(get) => return self.serve(&get),
            Packet::Data(data, content) => {
                self.accept(&data, content);
                data.request
            }
            Packet::Cached(data, name) => {
                match self.cache.get(PEER, name, self.now).copied() {
                    Some(it) => self.accept(&PageData { status: PageStatus::Data, ..data }, it),
                    None => self.fetches.require_data(PEER, &data),
                }
                data.request
            }
        };
        self.network.extend(self.fetches.take_repeat(PEER, request).map(Packet::Get));
    }

    fn step(&mut self) {
        let at = if self.is_hostile { self.rng.index(self.network.len()) } else { 0 };
        let packet = self.network.remove(at).expect("a packet");
        let copies = if self.is_hostile { self.rng.pick(&[0, 1, 1, 1, 1, 2]) } else { 1 };
        (0..copies).for_each(|_| self.deliver(&packet));
        match self.rng.below(400) {
            _ if !self.is_hostile => (),
            0 => drop(self.cache.evict(self.rng.index(PAGES.into()))),
            1 => self.cache.forget(PEER),
            2 => self.sent.forget(PEER),
            3 => self.sweep(Duration::from_ms(40_000)),
            _ => (),
        }
    }

    fn sweep(&mut self, after: Duration) {
        self.now = self.now.after(after);
        for step in 0..SWEEP_STEPS {
            self.sent.expire(step, self.now, LIFETIME);
            self.cache.expire(step, self.now, LIFETIME);
        }
    }

    fn open(&mut self, worker: usize) -> SpaceId {
        self.next_space += u64::from(self.bug != Some(Bug::ReusesSpace));
        let space = SpaceId(self.next_space * 8 + worker as u64);
        self.spaces.insert(space, (worker, NamedPages::new()));
        space
    }

    /// Fetches whole address spaces at the same time. Only a hostile network needs a timer.
    fn fetch(&mut self, spaces: &[SpaceId]) -> Vec<Vec<u64>> {
        let range = |space| PageRequest { source: PEER, space, first: 0, count: PAGES, skipped: 0 };
        let begin = |space: &SpaceId| self.fetches.begin(range(*space), BTreeMap::new());
        let requests: Vec<_> = spaces.iter().map(begin).map(|it| it.expect("room")).collect();
        for round in 0.. {
            let flags = self.rng.pick(&[GetFlags::STREAM, GetFlags::FAULT]);
            let fetches = requests.iter().filter_map(|request| self.fetches.fetch(*request));
            let open: Vec<_> = fetches.filter(|fetch| !fetch.is_finished()).collect();
            if open.is_empty() {
                break;
            }
            assert!(round < if self.is_hostile { 100 } else { 1 }, "a fetch is stuck");
            self.network.extend(open.iter().map(|fetch| Packet::Get(fetch.to_message(flags))));
            // Some packets stay behind, and arrive during a later move.
            while !(self.network.is_empty() || self.is_hostile && self.rng.one_in(200)) {
                self.step();
            }
        }
        let ended = requests.iter().map(|request| self.fetches.end(*request).expect("pending"));
        ended.map(|(_, pages)| pages.into_values().collect()).collect()
    }

    /// Moves workers together, and returns whether all their pages were right.
    fn migrate(&mut self, workers: &[usize]) -> bool {
        let spaces: Vec<_> = workers.iter().map(|worker| self.open(*worker)).collect();
        let received = self.fetch(&spaces);
        self.spaces.clear();
        workers.iter().zip(received).all(|(worker, pages)| {
            let frames = std::mem::take(&mut self.workers[*worker]);
            frames.into_iter().map(|frame| self.frames[frame]).eq(pages)
        })
    }

    /// The worker is thawed, writes and forks while its address space is still being served.
    fn abort_move(&mut self, worker: usize) {
        let space = self.open(worker);
        self.fetch(&[space]);
        for _ in 0..PAGES / 2 {
            let page = self.rng.index(PAGES.into());
            self.write(worker, page);
        }
        let child = self.rng.index(WORKERS);
        self.workers[child] = self.workers[worker].clone();
        self.fetch(&[space]);
        self.spaces.clear();
    }
}

fn survives(seed: u64, bug: Option<Bug>) -> bool {
    let mut world = World::new(seed, [8, 32, 128][usize::try_from(seed % 3).expect("small")]);
    (world.bug, world.is_hostile) = (bug, true);
    (0..30).all(|_| {
        let present: Vec<_> = (0..WORKERS).filter(|it| !world.workers[*it].is_empty()).collect();
        let worker = world.rng.pick(&present);
        let others: Vec<_> = present.iter().copied().filter(|it| *it != worker).collect();
        match world.rng.below(6) {
            0 => world.abort_move(worker),
            1 => {
                let child = world.rng.index(WORKERS);
                world.workers[child] = world.workers[worker].clone();
            }
            2 => return world.migrate(&others),
            3 => return world.migrate(&others[..others.len().min(1)]),
            _ => (0..PAGES.into()).step_by(3).for_each(|page| world.write(worker, page)),
        }
        true
    })
}

#[test]
fn a_tree_transfers_each_page_once() {
    let mut world = World::new(1, 128);
    assert!(world.migrate(&[0, 1, 2, 3, 4]));
    assert_eq!(world.transfers, u64::from(PAGES));
}

#[test]
fn single_workers_transfer_only_what_they_have_written() {
    let mut world = World::new(1, 128);
    for worker in 0..WORKERS {
        // The last worker writes in place.
        world.write(worker, 31 - worker);
        assert!(world.migrate(&[worker]));
        world.sweep(Duration::from_ms(25_000));
    }
    assert_eq!(world.transfers, u64::from(PAGES) + 5);
}

#[test]
fn a_small_cache_still_saves_its_pages_and_needs_no_timer() {
    let mut world = World::new(1, 8);
    assert!((0..WORKERS).all(|worker| world.migrate(&[worker])));
    assert_eq!((world.transfers, world.cache.pages()), (32 + 4 * 24, 8));
}

#[test]
fn unused_pages_expire_and_private_ones_are_not_kept() {
    let mut world = World::new(1, 128);
    world.write(0, 0);
    assert!(world.migrate(&[0]));
    assert_eq!((world.sent.pages(), world.cache.pages()), (31, 31));
    world.sweep(LIFETIME);
    assert_eq!((world.sent.pages(), world.cache.pages()), (0, 0));
}

#[test]
fn a_reference_follows_the_stream_until_its_first_timeout() {
    let mut sent = SentPages::new(8);
    let name = |space| PageName { space: SpaceId(space), index: 3 };
    let mut answer = |space, flags| {
        let page = SourcePage { target: PEER, name: name(space), frame: 9, is_shared: true };
        sent.answer(&page, 7, flags, &mut NamedPages::new(), Instant::ZERO)
    };
    let cached = |follows_stream| Answer::Cached { name: name(1), follows_stream };
    assert_eq!(answer(1, GetFlags::STREAM), Answer::Shared);
    assert_eq!(answer(2, GetFlags::FAULT), cached(true));
    assert_eq!(answer(2, GetFlags::FAULT | GetFlags::RETRY), cached(false));
}

#[test]
fn the_first_pass_of_reclaim_frees_the_copies_that_make_memory_short() {
    let first_pass = |cached, available| shrinker_size(cached, available, 16_000) / 2048;
    assert_eq!(shrinker_size(2_000, 3_000, 16_000), 2_000);
    assert_eq!([2_500, 1_000, 0].map(|it| first_pass(2_000, it)), [500, 2_000, 2_000]);
    assert_eq!(first_pass(0, 0), 0);
}

#[test]
fn a_source_cannot_refer_to_the_pages_of_another() {
    let (mut cache, name) = (PageCache::new(8), PageName { space: SpaceId(1), index: 3 });
    cache.keep(PEER, name, 7, Instant::ZERO);
    assert_eq!(cache.get(Slot::new(2).expect("a slot"), name, Instant::ZERO), None);
}

#[test]
fn pages_are_right_despite_loss_eviction_and_aborted_moves() {
    for seed in 0..300 {
        assert!(survives(seed, None), "seed {seed}");
    }
}

#[test]
fn planted_bugs_are_found() {
    for bug in [Bug::NoDigest, Bug::NamesAgain, Bug::ReusesSpace] {
        assert!(!(0..300).all(|seed| survives(seed, Some(bug))));
    }
}
