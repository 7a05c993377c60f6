//! Requests under way, and the answers to them.

use alloc::vec::Vec;
use core::sync::atomic::{AtomicUsize, Ordering};

use kapi::{
    clock, lock_class,
    mm::page::{Page, PAGE_LEN},
    wait::Turn,
    Result, SpinLock, WaitQueue,
};
use netproto::{
    msg::page::{GetFlags, PageData, PageStatus},
    piece::{Part, Piece, Subject},
    Duration, Instant, RequestId, Slot, SpaceId,
};
use vm_remote::{
    fetch::{shard_of, Ask, Fetch, Table, What},
    gather::Gather,
    limits::FETCH_PAGES_MAX,
    retry::{Policy, Retry, Step},
};

use super::{stats, wire};
use crate::net::{now, page_checksum, timescale, Content};

/// Tables, so that requests of several processes do not share a lock.
const SHARDS: u8 = 8;
/// Requests in each.
const SHARD_LEN: u8 = 64;

/// So long all who wait for a page are told that it took too long, times the time scale.
const TOLD: Duration = Duration::from_ms(1_000);
/// After a page could not be put in so often, its task waits for a moment: others who have waited
/// for it need a processor to leave.
const REFUSED_OFTEN: u8 = 8;

/// The pages that a request is to fill.
pub(super) struct PageSet {
    pub(super) pages: [Option<Page>; FETCH_PAGES_MAX as usize],
    /// What of the first one is there, if a task waits for it.
    gather: Gather,
    /// A task has faulted on the first one.
    faulted: Option<Faulted>,
}

/// Of a page that tasks wait for. It stays in its request until one of them puts it in.
struct Faulted {
    retry: Retry,
    /// A task has waited until it was too long.
    gave_up: bool,
    /// How often it could not be put in.
    refused: u8,
}

/// How it is with a page that is faulted on.
pub(super) enum Found {
    /// It is here, and the caller's until it gives it back or ends the request.
    Here(RequestId, Page),
    Coming(RequestId),
    /// Nobody has asked for it.
    Nowhere,
    /// The source does not have it.
    Gone,
    /// It did not come in time. All who waited hear of it; who comes later asks anew.
    TooLong,
}

impl PageSet {
    pub(super) const fn empty() -> Self {
        let pages = [const { None }; FETCH_PAGES_MAX as usize];
        Self { pages, gather: Gather::new(), faulted: None }
    }
}

/// Some of the requests under way, and who waits for them.
pub(super) struct Shard {
    table: SpinLock<Table<PageSet>>,
    /// Woken when one of the requests is finished.
    pub(super) queue: WaitQueue,
    /// Orders the faults that have found the table full.
    pub(super) room_turn: Turn,
}

/// All requests under way.
pub(super) struct Fetches {
    shards: Vec<Shard>,
    next: AtomicUsize,
    // Faults that wait; the background holds back for them.
    urgent: AtomicUsize,
    quiet: WaitQueue,
}

impl Shard {
    fn new(number: u8) -> Result<Self> {
        let start = u64::from_le_bytes(clock::random()) >> 1;
        let table = Table::new(number, SHARD_LEN, start)?;
        Ok(Self {
            table: SpinLock::new(lock_class!(c"holon-fetches"), table)?,
            queue: WaitQueue::new()?,
            room_turn: Turn::new()?,
        })
    }

    /// Takes a request on, and the pages for it; leaves them there if there is no room.
    pub(super) fn begin(&self, ask: Ask, set: &mut Option<PageSet>) -> Option<RequestId> {
        let mut table = self.table.lock();
        // Room that nobody may come back for.
        let left =
            if table.len() == usize::from(SHARD_LEN) { end_oldest(&mut table) } else { None };
        let begun = match table.begin(ask, set.take()?) {
            Ok(request) => Some(request),
            Err(back) => {
                *set = Some(back);
                None
            }
        };
        drop(table);
        drop(left);
        begun
    }

    /// Takes a request of a fault on.
    pub(super) fn begin_fault(&self, ask: Ask, page: Page, policy: Policy) -> Option<RequestId> {
        let mut set = PageSet::empty();
        set.pages[0] = Some(page);
        let retry = Retry::new(policy, now());
        set.faulted = Some(Faulted { retry, gave_up: false, refused: 0 });
        self.begin(ask, &mut Some(set))
    }

    /// Looks for a page that is faulted on.
    #[inline(never)]
    pub(super) fn find(&self, ask: &Ask) -> Found {
        let mut table = self.table.lock();
        let is_it = |of: &(&Fetch, &mut PageSet)| of.0.ask() == ask && of.1.faulted.is_some();
        let found = table.iter_mut().find(is_it);
        let Some((fetch, set)) = found else { return Found::Nowhere };
        let (request, is_finished, is_gone) =
            (fetch.request(), fetch.is_finished(), fetch.is_gone(0));
        let (end, gave_up) =
            set.faulted.as_ref().map_or((Instant::ZERO, false), |it| (it.retry.end(), it.gave_up));
        if !is_finished && now() < end {
            return Found::Coming(request);
        }
        // Who waited may have been killed, and nobody has asked since then.
        if !is_finished && gave_up && now() < end.after(TOLD.times(u64::from(timescale()))) {
            return Found::TooLong;
        }
        if is_finished && !is_gone {
            if let Some(page) = set.pages.first_mut().and_then(Option::take) {
                return Found::Here(request, page);
            }
        }
        let ended = table.end(request);
        drop(table);
        drop(ended);
        if is_gone {
            Found::Gone
        } else {
            Found::Nowhere
        }
    }

    /// A page that was found here could not be put in. Whether that happens often.
    pub(super) fn give_back(&self, request: RequestId, page: Page) -> bool {
        let mut page = Some(page);
        let mut table = self.table.lock();
        let Some((_, set)) = table.get_mut(request) else { return false };
        if let Some(place) = set.pages.first_mut() {
            core::mem::swap(place, &mut page);
        }
        let Some(faulted) = &mut set.faulted else { return false };
        faulted.refused = faulted.refused.saturating_add(1);
        faulted.refused > REFUSED_OFTEN
    }

    /// Ends the request of a page that was put in: how long it took.
    pub(super) fn end_fault(&self, request: RequestId) -> Option<Duration> {
        let (_, set) = self.end(request)?;
        set.faulted.map(|faulted| now().since(faulted.retry.since()))
    }

    /// What is to be done now for a page that a task waits for; nothing if it was answered.
    pub(super) fn step(&self, request: RequestId) -> Option<Step> {
        let mut table = self.table.lock();
        let (fetch, set) = table.get_mut(request)?;
        let faulted = set.faulted.as_mut().filter(|_| !fetch.is_finished())?;
        let step = faulted.retry.poll(now());
        faulted.gave_up |= step == Step::GiveUp;
        Some(step)
    }

    /// How often a page was asked for that a task waits for.
    pub(super) fn sendings(&self, request: RequestId) -> u32 {
        let mut table = self.table.lock();
        let set = table.get_mut(request).map(|(_, set)| set);
        set.and_then(|set| set.faulted.as_ref()).map_or(0, |faulted| faulted.retry.sendings())
    }

    /// How long an answer took, just when it came; `None` if it is not clear to which sending.
    pub(super) fn took(&self, request: RequestId) -> Option<Duration> {
        let mut table = self.table.lock();
        let (_, set) = table.get_mut(request)?;
        let retry = set.faulted.as_ref()?.retry;
        (retry.sendings() == 1).then(|| now().since(retry.since()))
    }

    /// Pages of a space that nobody will come for any more.
    fn forget(&self, source: Slot, space: SpaceId) {
        loop {
            let mut table = self.table.lock();
            let is_its = |of: &(&Fetch, &mut PageSet)| {
                let ask = of.0.ask();
                ask.source == source && ask.space == space && of.1.faulted.is_some()
            };
            let found = table.iter_mut().find(is_its);
            let Some(request) = found.map(|(fetch, _)| fetch.request()) else { return };
            let ended = table.end(request);
            drop(table);
            drop(ended);
        }
    }

    /// Sends what is still open of a request.
    pub(super) fn send(&self, to: Slot, request: RequestId, flags: GetFlags) {
        let get = self.table.lock().fetch(request).map(|fetch| fetch.get(flags));
        if let Some(get) = get {
            // If the peer went down, its spaces are told so; else the request is as good as lost
            // on the way.
            let _ = wire::send_get(to, &get);
        }
    }

    /// Whether each page was answered. For wait conditions.
    pub(super) fn is_finished(&self, request: RequestId) -> bool {
        self.table.lock().fetch(request).is_none_or(Fetch::is_finished)
    }

    /// Pages not answered yet.
    pub(super) fn open_pages(&self, request: RequestId) -> u32 {
        self.table.lock().fetch(request).map_or(0, Fetch::open_pages)
    }

    /// Whether there is room for one more request. For wait conditions.
    pub(super) fn has_room(&self) -> bool {
        self.table.lock().len() < usize::from(SHARD_LEN)
    }

    /// Ends a request, finished or not; after this nobody else touches its pages.
    pub(super) fn end(&self, request: RequestId) -> Option<(Fetch, PageSet)> {
        let mut table = self.table.lock();
        let was_full = table.len() == usize::from(SHARD_LEN);
        let ended = table.end(request);
        drop(table);
        if was_full {
            self.queue.wake_all();
        }
        ended
    }
}

/// Ends the request that was answered first, or given up, and whose page nobody has come for yet.
fn end_oldest(table: &mut Table<PageSet>) -> Option<(Fetch, PageSet)> {
    let since = |(fetch, set): (&Fetch, &mut PageSet)| {
        let retry = set.faulted.as_ref()?.retry;
        let is_over = fetch.is_finished() || now() >= retry.end();
        is_over.then(|| (retry.since(), fetch.request()))
    };
    let (_, request) = table.iter_mut().filter_map(since).min_by_key(|(since, _)| *since)?;
    table.end(request)
}

/// A span of time as the kernel side has it.
pub(super) fn span(span: Duration) -> core::time::Duration {
    core::time::Duration::from_nanos(span.as_ns())
}

impl Fetches {
    /// Without requests.
    pub(super) fn new() -> Result<Self> {
        let mut shards = Vec::new();
        shards.try_reserve_exact(usize::from(SHARDS))?;
        for number in 0..SHARDS {
            shards.push(Shard::new(number)?);
        }
        Ok(Self {
            shards,
            next: AtomicUsize::new(0),
            urgent: AtomicUsize::new(0),
            quiet: WaitQueue::new()?,
        })
    }

    /// The shard for the next asker.
    pub(super) fn shard(&self) -> &Shard {
        let next = self.next.fetch_add(1, Ordering::Relaxed);
        &self.shards[next % self.shards.len()]
    }

    /// The shard for a page that is faulted on: all who do find the same request.
    pub(super) fn shard_of(&self, ask: &Ask) -> &Shard {
        let at = ask.first.wrapping_add(ask.space.0) % self.shards.len() as u64;
        &self.shards[at as usize]
    }

    /// A space is over.
    pub(super) fn forget(&self, source: Slot, space: SpaceId) {
        self.shards.iter().for_each(|shard| shard.forget(source, space));
    }

    /// A fault begins to wait.
    pub(super) fn urgent_begin(&self) {
        self.urgent.fetch_add(1, Ordering::Relaxed);
    }

    /// It has ended.
    pub(super) fn urgent_end(&self) {
        if self.urgent.fetch_sub(1, Ordering::Release) == 1 {
            self.quiet.wake_all();
        }
    }

    /// Faults that wait.
    pub(super) fn urgent(&self) -> usize {
        self.urgent.load(Ordering::Relaxed)
    }

    /// Whether no fault waits.
    pub(super) fn is_quiet(&self) -> bool {
        self.urgent.load(Ordering::Acquire) == 0
    }

    /// Woken when no fault waits any more.
    pub(super) fn quiet(&self) -> &WaitQueue {
        &self.quiet
    }

    /// All who wait look again: a space is lost.
    pub(super) fn wake_all(&self) {
        self.shards.iter().for_each(|shard| shard.queue.wake_all());
    }

    /// A part of the page that a task waits for came, or word of it. In softirq context.
    pub(super) fn piece_came(&self, from: Slot, piece: &Piece, content: &Content<'_>) {
        let Subject::Space { space, index, status } = piece.subject else { return };
        let &Piece { request, seal, part, .. } = piece;
        let data = PageData { request, space, index, status, page_sum: seal.sum };
        if status != PageStatus::Data {
            self.answered(from, &data, &[]);
            return;
        }
        let Some(shard) = self.shards.get(usize::from(shard_of(request))) else {
            return stats::ANSWERS_STRAY.add(1);
        };
        let mut table = shard.table.lock();
        if !put(&mut table, from, (&data, part), content) {
            return;
        }
        let finished = table.accept(from, &data).is_some_and(|accepted| accepted.finished);
        drop(table);
        if finished {
            shard.queue.wake_all();
        }
    }

    /// A page that should be held here can't be had here.
    pub(super) fn not_held(&self, from: Slot, data: &PageData) {
        if let Some(shard) = self.shards.get(usize::from(shard_of(data.request))) {
            shard.table.lock().want_whole(from, data);
        }
    }

    /// An answer came: whether it was waited for. Never blocks: copies under the shard's lock.
    pub(super) fn answered(&self, from: Slot, data: &PageData, content: &[u8]) -> bool {
        let Some(shard) = self.shards.get(usize::from(shard_of(data.request))) else {
            stats::ANSWERS_STRAY.add(1);
            return false;
        };
        let mut table = shard.table.lock();
        let Some(accepted) = table.accept(from, data) else {
            stats::ANSWERS_STRAY.add(1);
            return false;
        };
        let page = accepted.payload.pages.get_mut(usize::from(accepted.offset));
        fill(page.and_then(Option::as_mut), accepted.what, content);
        let finished = accepted.finished;
        drop(table);
        if finished {
            shard.queue.wake_all();
        }
        true
    }
}

/// Puts a part into the page that it is for. Whether the page is whole now, and right.
fn put(
    table: &mut Table<PageSet>,
    from: Slot,
    (data, part): (&PageData, Part),
    content: &Content<'_>,
) -> bool {
    let Some((set, 0)) = table.open_page(from, data) else {
        stats::ANSWERS_STRAY.add(1);
        return false;
    };
    let Some(page) = set.pages.first_mut().and_then(Option::as_mut) else { return false };
    let is_there =
        page.bytes_mut().get_mut(part.range(PAGE_LEN)).is_some_and(|place| content.copy(place));
    if !is_there || !set.gather.add(part) {
        return false;
    }
    set.gather = Gather::new();
    let is_right = page_checksum(page.bytes_mut()) == data.page_sum;
    if !is_right {
        stats::ANSWERS_DAMAGED.add(1);
    }
    is_right
}

fn fill(page: Option<&mut Page>, what: What, content: &[u8]) {
    let Some(page) = page else { return };
    match (what, <&[u8; PAGE_LEN]>::try_from(content)) {
        (What::Content, Ok(content)) => page.bytes_mut().copy_from_slice(content),
        (What::Zeros, _) => {
            stats::PAGES_ZERO.add(1);
            page.zero();
        }
        // The decoder gives content only as whole pages.
        (What::Content, Err(_)) | (What::Gone, _) => (),
    }
}
