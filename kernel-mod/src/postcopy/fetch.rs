//! The target's table of pending requests, and the handling of replies.
//!
//! A request owns its destination pages, which are allocated before it is sent. Replies are copied
//! into them under the shard's spinlock. Receiving therefore neither sleeps nor allocates, and a
//! late reply cannot write to a page whose request has been removed.
//!
//! # States
//! The stream removes its own requests. The request of a fault has no such owner, because it must
//! survive until the access is retried, possibly by another task. [`Shard::find`] reports its
//! state:
//!
//! ```text
//!          begin_fault           data              end_fault
//!  Absent ────────────> Pending ──────> Ready ───────────────────> Absent
//!                          ├──────────> Gone ───── reported ─────> Absent
//!                          └──────────> TimedOut ─ grace period ─> Absent
//! ```
//!
//! If all its tasks are killed, such a request stays in the table until another task faults on the
//! page, a full shard reclaims the entry, or the address space is removed.

use alloc::vec::Vec;
use core::sync::atomic::{AtomicUsize, Ordering};

use kapi::{
    clock, lock_class,
    mm::{
        cache_page::CachePage,
        page::{Page, PAGE_LEN},
    },
    wait::Turn,
    Result, SpinLock, WaitQueue,
};
use netproto::{
    fault_reply::{FaultReply, Fragment, Subject},
    msg::page::{GetFlags, PageData, PageStatus},
    Duration, Instant, RequestId, Slot, SpaceId,
};
use vm_remote::{
    fetch::{entry_of, shard_of, Fetch, PageOutcome, PageRequest, Table},
    limits::FETCH_PAGES_MAX,
    reassembly::Reassembly,
    retry::{Policy, Retry, Step},
};

use super::{shared::SharedPages, stats, wire};
use crate::net::{now, page_checksum, timescale, FragmentData};

/// The table is sharded so that concurrent faults rarely contend for a lock.
const SHARDS: u8 = 8;
/// The maximum number of requests in a shard.
const SHARD_LEN: u8 = 64;

/// How long a timed-out request keeps failing faults, so that all its waiters see the timeout
/// instead of starting a new request. It is multiplied by the time scale.
const TIMEOUT_GRACE: Duration = Duration::from_ms(1_000);
/// After this many failures to install a page, the task sleeps briefly. Other tasks that faulted on
/// the frame still have references to it, and need a CPU to drop them.
const INSTALL_SPINS_MAX: u8 = 8;

/// The destination pages of a request, indexed by their offset in its range.
pub(super) struct PageSet {
    pub(super) pages: [Option<Page>; FETCH_PAGES_MAX as usize],
    /// The fragments of each page that have arrived. Replies to the stream are not fragmented here.
    reassembly: [Reassembly; FETCH_PAGES_MAX as usize],
    /// Set if this is the request of a fault, which uses only `pages[0]`.
    faulted: Option<FaultState>,
}

/// The state that the tasks which fault on one page share.
struct FaultState {
    retry: Retry,
    /// Whether a task was still waiting at the deadline.
    timed_out: bool,
    install_failures: u8,
}

/// The state of the request for a faulting page.
pub(super) enum Lookup {
    /// The page has arrived. The caller must pass it to [`Shard::put_back`], or install it and call
    /// [`Shard::end_fault`].
    Ready(RequestId, Page),
    Pending(RequestId),
    /// There is no request, so the caller must start one.
    Absent,
    /// The source replied that it does not have the page.
    Gone,
    /// No reply arrived before the deadline.
    TimedOut,
}

impl PageSet {
    pub(super) const fn empty() -> Self {
        let pages = [const { None }; FETCH_PAGES_MAX as usize];
        Self { pages, reassembly: [Reassembly::new(); FETCH_PAGES_MAX as usize], faulted: None }
    }
}

/// One part of the request table, with its own lock and wait queues.
pub(super) struct Shard {
    table: SpinLock<Table<PageSet>>,
    /// Woken when a request finishes, [`Self::end`] makes room, or an address space is lost.
    pub(super) queue: WaitQueue,
    /// For each entry, the faults that wait for its request. Thousands may wait for one page, and
    /// the replies to other requests must not wake them.
    fault_queues: Vec<WaitQueue>,
    /// Orders the faults that have found the table full.
    pub(super) room_turn: Turn,
}

/// All pending post-copy requests of this node.
pub(super) struct Fetches {
    shards: Vec<Shard>,
    next: AtomicUsize,
    /// The stream yields while this is not zero.
    waiting_faults: AtomicUsize,
    quiet: WaitQueue,
}

impl Shard {
    fn new(number: u8) -> Result<Self> {
        let start = u64::from_le_bytes(clock::random()) >> 1;
        let table = Table::new(number, SHARD_LEN, start)?;
        let mut fault_queues = Vec::new();
        fault_queues.try_reserve_exact(usize::from(SHARD_LEN))?;
        for _ in 0..SHARD_LEN {
            fault_queues.push(WaitQueue::new()?);
        }
        Ok(Self {
            table: SpinLock::new(lock_class!(c"holon-fetches"), table)?,
            queue: WaitQueue::new()?,
            fault_queues,
            room_turn: Turn::new()?,
        })
    }

    /// The queue that is woken when `request` finishes or an address space is lost. An unfinished
    /// request of a fault is removed only after its deadline, or when no fault can wait for it.
    pub(super) fn fault_queue(&self, request: RequestId) -> &WaitQueue {
        self.fault_queues.get(entry_of(request)).unwrap_or(&self.queue)
    }

    fn wake_finished(&self, request: RequestId) {
        self.fault_queue(request).wake_all();
        self.queue.wake_all();
    }

    /// Registers a request, which takes the pages out of `set`. If the shard is full, returns
    /// `None` and leaves them there.
    pub(super) fn begin(&self, range: PageRequest, set: &mut Option<PageSet>) -> Option<RequestId> {
        let mut table = self.table.lock();
        // Requests whose tasks were killed must not fill the shard forever.
        let reclaimed =
            if table.len() == usize::from(SHARD_LEN) { end_oldest(&mut table) } else { None };
        let begun = match table.begin(range, set.take()?) {
            Ok(request) => Some(request),
            Err(rejected) => {
                *set = Some(rejected);
                None
            }
        };
        drop(table);
        drop(reclaimed);
        begun
    }

    /// Registers the request of a fault, without sending it. Returns `None` if the shard is full.
    pub(super) fn begin_fault(
        &self,
        range: PageRequest,
        page: Page,
        policy: Policy,
    ) -> Option<RequestId> {
        let mut set = PageSet::empty();
        set.pages[0] = Some(page);
        let retry = Retry::new(policy, now());
        set.faulted = Some(FaultState { retry, timed_out: false, install_failures: 0 });
        self.begin(range, &mut Some(set))
    }

    /// Looks up the request for a faulting page, and removes it if it is of no further use.
    #[inline(never)]
    pub(super) fn find(&self, range: &PageRequest) -> Lookup {
        let mut table = self.table.lock();
        let matches =
            |entry: &(&Fetch, &mut PageSet)| entry.0.range() == range && entry.1.faulted.is_some();
        let found = table.iter_mut().find(matches);
        let Some((fetch, set)) = found else { return Lookup::Absent };
        let (request, is_finished, is_gone) =
            (fetch.request(), fetch.is_finished(), fetch.is_gone(0));
        let (deadline, timed_out) = set
            .faulted
            .as_ref()
            .map_or((Instant::ZERO, false), |it| (it.retry.deadline(), it.timed_out));
        if !is_finished && now() < deadline {
            return Lookup::Pending(request);
        }
        // If the waiters were killed, retransmission stopped early. Passing the deadline then says
        // nothing about the source, and the page is requested again.
        if !is_finished
            && timed_out
            && now() < deadline.after(TIMEOUT_GRACE.times(u64::from(timescale())))
        {
            return Lookup::TimedOut;
        }
        if is_finished && !is_gone {
            if let Some(page) = set.pages.first_mut().and_then(Option::take) {
                return Lookup::Ready(request, page);
            }
        }
        let ended = table.end(request);
        drop(table);
        drop(ended);
        if is_gone {
            Lookup::Gone
        } else {
            Lookup::Absent
        }
    }

    /// Returns a page that could not be installed to its request. The result is true if this has
    /// happened so often that the caller should sleep before it retries.
    pub(super) fn put_back(&self, request: RequestId, page: Page) -> bool {
        let mut page = Some(page);
        let mut table = self.table.lock();
        let Some((_, set)) = table.get_mut(request) else { return false };
        if let Some(dest) = set.pages.first_mut() {
            core::mem::swap(dest, &mut page);
        }
        let Some(faulted) = &mut set.faulted else { return false };
        faulted.install_failures = faulted.install_failures.saturating_add(1);
        faulted.install_failures > INSTALL_SPINS_MAX
    }

    /// Removes the request of an installed page, and returns the latency of the fault.
    pub(super) fn end_fault(&self, request: RequestId) -> Option<Duration> {
        let (_, set) = self.end(request)?;
        set.faulted.map(|faulted| now().since(faulted.retry.since()))
    }

    /// Polls the timer of a fault's request. Returns `None` if it has finished or been removed.
    pub(super) fn poll_retry(&self, request: RequestId) -> Option<Step> {
        let mut table = self.table.lock();
        let (fetch, set) = table.get_mut(request)?;
        let faulted = set.faulted.as_mut().filter(|_| !fetch.is_finished())?;
        let step = faulted.retry.poll(now());
        faulted.timed_out |= step == Step::GiveUp;
        Some(step)
    }

    /// How often the request of a fault has been sent.
    pub(super) fn transmissions(&self, request: RequestId) -> u32 {
        let mut table = self.table.lock();
        let set = table.get_mut(request).map(|(_, set)| set);
        set.and_then(|set| set.faulted.as_ref()).map_or(0, |faulted| faulted.retry.transmissions())
    }

    /// The round-trip time of a fault's request that has just finished. Returns `None` if it was
    /// retransmitted, because the reply could belong to any transmission.
    pub(super) fn round_trip(&self, request: RequestId) -> Option<Duration> {
        let mut table = self.table.lock();
        let (_, set) = table.get_mut(request)?;
        let retry = set.faulted.as_ref()?.retry;
        (retry.transmissions() == 1).then(|| now().since(retry.since()))
    }

    /// Removes the faults' requests for an address space, one at a time so that their pages are
    /// freed outside the lock.
    fn purge(&self, source: Slot, space: SpaceId) {
        loop {
            let mut table = self.table.lock();
            let matches = |entry: &(&Fetch, &mut PageSet)| {
                let range = entry.0.range();
                range.source == source && range.space == space && entry.1.faulted.is_some()
            };
            let found = table.iter_mut().find(matches);
            let Some(request) = found.map(|(fetch, _)| fetch.request()) else { return };
            let ended = table.end(request);
            drop(table);
            drop(ended);
        }
    }

    /// Sends a request for those of its pages that have had no reply yet.
    pub(super) fn send(&self, to: Slot, request: RequestId, flags: GetFlags) {
        let get = self.table.lock().transmit(request, flags);
        if let Some(get) = get {
            // An error is treated as packet loss. If the peer is down, `peer_down` ends the wait.
            let _ = wire::send_request(to, &get);
        }
    }

    /// Whether the request is complete or has been removed. May be used in a wait condition.
    pub(super) fn is_finished(&self, request: RequestId) -> bool {
        self.table.lock().fetch(request).is_none_or(Fetch::is_finished)
    }

    /// The number of pages that still await a reply.
    pub(super) fn open_pages(&self, request: RequestId) -> u32 {
        self.table.lock().fetch(request).map_or(0, Fetch::open_pages)
    }

    /// Whether another request fits. May be used in a wait condition.
    pub(super) fn has_room(&self) -> bool {
        self.table.lock().len() < usize::from(SHARD_LEN)
    }

    /// Removes a request, finished or not, and gives the caller sole ownership of its pages.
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

/// Removes the oldest request of a fault that has finished or passed its deadline. A task that
/// still needs the page will request it again.
fn end_oldest(table: &mut Table<PageSet>) -> Option<(Fetch, PageSet)> {
    let since = |(fetch, set): (&Fetch, &mut PageSet)| {
        let retry = set.faulted.as_ref()?.retry;
        let is_over = fetch.is_finished() || now() >= retry.deadline();
        is_over.then(|| (retry.since(), fetch.request()))
    };
    let (_, request) = table.iter_mut().filter_map(since).min_by_key(|(since, _)| *since)?;
    table.end(request)
}

/// Converts a protocol duration to the type that `kapi` uses.
pub(super) fn to_core_duration(duration: Duration) -> core::time::Duration {
    core::time::Duration::from_nanos(duration.as_ns())
}

impl Fetches {
    pub(super) fn new() -> Result<Self> {
        let mut shards = Vec::new();
        shards.try_reserve_exact(usize::from(SHARDS))?;
        for number in 0..SHARDS {
            shards.push(Shard::new(number)?);
        }
        Ok(Self {
            shards,
            next: AtomicUsize::new(0),
            waiting_faults: AtomicUsize::new(0),
            quiet: WaitQueue::new()?,
        })
    }

    /// Picks a shard for the stream, round-robin.
    pub(super) fn next_shard(&self) -> &Shard {
        let next = self.next.fetch_add(1, Ordering::Relaxed);
        &self.shards[next % self.shards.len()]
    }

    /// The shard for a fault. It depends only on the page, so all tasks find the same request.
    pub(super) fn shard_of(&self, range: &PageRequest) -> &Shard {
        let at = range.first.wrapping_add(range.space.0) % self.shards.len() as u64;
        &self.shards[at as usize]
    }

    /// Drops the requests that faults have left behind for an address space.
    pub(super) fn purge(&self, source: Slot, space: SpaceId) {
        self.shards.iter().for_each(|shard| shard.purge(source, space));
    }

    pub(super) fn begin_fault_wait(&self) {
        self.waiting_faults.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn end_fault_wait(&self) {
        if self.waiting_faults.fetch_sub(1, Ordering::Release) == 1 {
            self.quiet.wake_all();
        }
    }

    /// The number of faults that wait for a reply, in all address spaces.
    pub(super) fn waiting_faults(&self) -> usize {
        self.waiting_faults.load(Ordering::Relaxed)
    }

    /// Whether no fault is waiting for a reply.
    pub(super) fn is_quiet(&self) -> bool {
        self.waiting_faults.load(Ordering::Acquire) == 0
    }

    /// The queue that is woken when [`Self::is_quiet`] becomes true.
    pub(super) fn quiet(&self) -> &WaitQueue {
        &self.quiet
    }

    /// Wakes the waiters of all shards, so that they notice the loss of an address space.
    pub(super) fn wake_all(&self) {
        for shard in &self.shards {
            shard.fault_queues.iter().for_each(WaitQueue::wake_all);
            shard.queue.wake_all();
        }
    }

    /// Handles a fragment of an urgent page, or a status without data. Runs in softirq context.
    pub(super) fn handle_fragment(
        &self,
        from: Slot,
        reply: &FaultReply,
        content: &FragmentData<'_>,
        shared: &SharedPages,
    ) {
        let Subject::PostCopy { space, index, status } = reply.subject else { return };
        let &FaultReply { request, check, fragment, .. } = reply;
        let data = PageData { request, space, index, status, page_sum: check.sum };
        if !status.has_data() {
            self.handle_reply(from, &data, &[]);
            return;
        }
        let Some(shard) = self.shards.get(usize::from(shard_of(request))) else {
            return stats::ANSWERS_STRAY.add(1);
        };
        // Any fragment may be the last to arrive, and the lock's holder must not allocate.
        let mut copy = (status == PageStatus::Shared).then(CachePage::new).flatten();
        let mut table = shard.table.lock();
        if !copy_fragment(&mut table, from, (&data, fragment), content) {
            return;
        }
        let Some(accepted) = table.accept(from, &data) else { return };
        let Some(Some(page)) = accepted.payload.pages.get(usize::from(accepted.offset)) else {
            return;
        };
        if let Some(copy) = &mut copy {
            copy.bytes_mut().copy_from_slice(page.bytes());
        }
        let finished = accepted.finished;
        drop(table);
        if let Some(copy) = copy {
            shared.keep_later(from, data.name(), copy);
        }
        if finished {
            shard.wake_finished(data.request);
        }
    }

    /// Handles a reference to a local copy that is unusable: the retransmission will ask for data.
    pub(super) fn require_data(&self, from: Slot, data: &PageData) {
        if let Some(shard) = self.shards.get(usize::from(shard_of(data.request))) {
            shard.table.lock().require_data(from, data);
        }
    }

    /// Repeats a request at once if it lacks only pages whose local copies were unusable.
    pub(super) fn repeat_missed(&self, from: Slot, request: RequestId) {
        let Some(shard) = self.shards.get(usize::from(shard_of(request))) else { return };
        let get = shard.table.lock().take_repeat(from, request);
        if let Some(get) = get {
            // An error is treated as packet loss.
            let _ = wire::send_request(from, &get);
        }
    }

    /// Handles an unfragmented reply, and returns whether it matched an open page. Does not sleep.
    pub(super) fn handle_reply(&self, from: Slot, data: &PageData, content: &[u8]) -> bool {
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
        fill(page.and_then(Option::as_mut), accepted.outcome, content);
        let finished = accepted.finished;
        drop(table);
        if finished {
            shard.wake_finished(data.request);
        }
        true
    }
}

/// Copies a fragment into its page, and returns whether the page is complete and has the right
/// checksum. A corrupt page stays open, so it is requested again.
fn copy_fragment(
    table: &mut Table<PageSet>,
    from: Slot,
    (data, fragment): (&PageData, Fragment),
    content: &FragmentData<'_>,
) -> bool {
    let Some((set, offset)) = table.open_page(from, data) else {
        stats::ANSWERS_STRAY.add(1);
        return false;
    };
    let at = usize::from(offset);
    let (Some(Some(page)), Some(reassembly)) = (set.pages.get_mut(at), set.reassembly.get_mut(at))
    else {
        return false;
    };
    let is_copied =
        page.bytes_mut().get_mut(fragment.range(PAGE_LEN)).is_some_and(|dest| content.copy(dest));
    if !is_copied || !reassembly.add(fragment) {
        return false;
    }
    *reassembly = Reassembly::new();
    let is_valid = page_checksum(page.bytes_mut()) == data.page_sum;
    if !is_valid {
        stats::ANSWERS_DAMAGED.add(1);
    }
    is_valid
}

fn fill(page: Option<&mut Page>, outcome: PageOutcome, content: &[u8]) {
    let Some(page) = page else { return };
    match (outcome, <&[u8; PAGE_LEN]>::try_from(content)) {
        (PageOutcome::Data, Ok(content)) => page.bytes_mut().copy_from_slice(content),
        (PageOutcome::Zero, _) => {
            stats::PAGES_ZERO.add(1);
            page.zero();
        }
        // Data of another length cannot occur, because the decoder rejects it.
        (PageOutcome::Data, Err(_)) | (PageOutcome::Gone, _) => (),
    }
}
