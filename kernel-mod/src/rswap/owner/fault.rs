//! Handles a fault on a swapped-out page, in the context of the faulting task.
//!
//! A task cannot wait for a peer with the locks of its fault held. It drops them, waits, and
//! returns so that the access faults again. Each attempt starts by looking up the entry:
//!
//! | [`Lookup`] | action |
//! |---|---|
//! | `NotRequested` | allocate a page, send a GET, prefetch, and wait |
//! | `InFlight` | prefetch, and wait for the existing batch |
//! | `Arrived` | map the page, and its prefetched neighbours |
//! | `Failed` | report the loss, and raise `SIGBUS` |
//!
//! # Invariants
//! - All state between attempts is in the batch. Any task may complete a fetch, and the worker
//!   removes the batch of a task that was killed.
//! - A task that takes a page out of a batch must call `settle`, whether or not it maps the page.
//!   Other tasks that need the page sleep until then.
//! - A batch's index may be reused whenever the lock is dropped, so a [`PageRef`] also carries the
//!   batch's serial number.
//!
//! A fault can occur deep in a system call, and the network stack runs below it. `#[inline(never)]`
//! keeps large stack frames from being merged. The Makefile checks the stack depth below this
//! module, which it finds by name.

use kapi::{
    mm::{
        page::Page,
        page_fault::{give_way, PageFault, Put},
    },
    wait::{Mode, Waited},
    Errno, Mutex, Result,
};
use netproto::{msg::rswap::BatchFlags, Instant};
use vm_remote::{
    gather::Gather,
    rswap::owner::{EntryId, FetchRefused, Loss, OpId, Stage},
};

use super::{
    driver,
    prefetch::{Ahead, Left},
    reclaim,
    send::Full,
    state::{Batch, Fetch, OwnerDriver, State, PAGES},
    stats, sysctls,
};
use crate::{
    net::now,
    pager::{lost, page_for},
    rswap::content,
};

/// Identifies a page in a fetch batch.
#[derive(Clone, Copy)]
pub(super) struct Place {
    pub(super) op: OpId,
    /// Distinguishes the batch from others that use the same index before or after it.
    pub(super) serial: u64,
    pub(super) position: u8,
}

/// The reason why a fault fails.
enum Failed {
    /// No readable copy remains.
    Lost(Loss),
    /// A copy may exist, but it did not arrive in time.
    TooLong,
}

/// A page that has arrived and has been taken out of its batch.
struct Here {
    place: Place,
    page: Page,
    /// The length of the compressed data in `page`, or zero if it is ready to map.
    packed_len: usize,
    /// Whether the page was requested by a prefetch or a recall rather than by a fault.
    is_ahead: bool,
}

/// The state of the page that a fault needs.
enum Found {
    Here(Here),
    /// A batch is fetching the page, or another task is mapping it.
    Coming(Place),
    /// No batch contains the page.
    Nowhere,
    Failed(Failed),
}

/// Maps a swapped-out page, or requests it and waits. After `Ok`, the access is retried.
///
/// Fails with `EIO` if the page is lost or has timed out, `EINTR` if the task was killed, and
/// `EAGAIN` if the fault would have to wait but is not allowed to.
pub(crate) fn page_fault(fault: PageFault<'_>, entry: u32) -> Result {
    let driver = driver().ok_or(Errno::EIO)?;
    let entry = EntryId(entry);
    match driver.find(entry) {
        Found::Here(arrived) => driver.put_in(fault, arrived),
        Found::Coming(page_ref) => {
            stats::JOINED.add(1);
            let deferred = driver.fetch_ahead(&fault, false);
            driver.wait_for(fault, page_ref, deferred)
        }
        Found::Nowhere => driver.ask(fault, entry),
        Found::Failed(failed) => {
            tell_lost(&fault, &failed);
            Err(Errno::EIO)
        }
    }
}

/// Waits briefly for an eviction, because no memory is free for a fetched page.
pub(crate) fn make_room() {
    reclaim::make_room(1);
}

/// Called in any context when the kernel frees the device page of an entry.
pub(crate) fn page_freed(entry: u32) {
    if let Some(driver) = driver() {
        driver.gave_up(EntryId(entry));
    }
}

/// Counts and reports a failed access.
fn tell_lost(fault: &PageFault<'_>, failed: &Failed) {
    let cause = match *failed {
        Failed::Lost(Loss::HolderDied(slot)) => lost::Cause::PeerDown(slot),
        Failed::Lost(Loss::NotHeld(slot)) => lost::Cause::Refused(slot),
        Failed::Lost(Loss::Damaged(slot)) => lost::Cause::Damaged(slot),
        Failed::TooLong => lost::Cause::TimedOut,
    };
    stats::LOST.add(1);
    lost::report(fault, cause);
}

fn span_until(end: Instant) -> core::time::Duration {
    core::time::Duration::from_nanos(end.since(now()).as_ns())
}

impl Fetch {
    /// Takes out a page that has arrived. The caller must follow up with [`Self::put_back`].
    pub(super) fn take(&mut self, position: u8) -> Option<Page> {
        let has_arrived = self.came >> position & 1 != 0;
        let page = self.pages.get_mut(usize::from(position)).filter(|_| has_arrived)?.take()?;
        self.came &= !(1 << position);
        Some(page)
    }

    /// Returns a page that could not be mapped, or records with `None` that it was consumed.
    pub(super) fn give_back(&mut self, position: u8, page: Option<Page>) {
        self.came |= 1 << position;
        if let Some(dest) = self.pages.get_mut(usize::from(position)) {
            *dest = page;
        }
    }
}

impl State {
    /// Records a new fetch, takes its destination pages, and returns its serial number. `is_demand`
    /// means that a task is waiting for the first page.
    #[inline(never)]
    pub(super) fn begin_fetch(
        &mut self,
        op: OpId,
        pages: &mut [Option<Page>; PAGES],
        is_demand: bool,
        fault_state: Option<Ahead>,
    ) -> u64 {
        self.serial += 1;
        let serial = self.serial;
        let pages = core::mem::replace(pages, [const { None }; PAGES]);
        if let Some(batch) = self.batches.get_mut(usize::from(op.0)) {
            let reassembly = Gather::new();
            let (arrived, compressed_len, is_finished) = (0, 0, false);
            *batch = Batch::In(Fetch {
                serial,
                pages,
                came: arrived,
                gather: reassembly,
                packed_len: compressed_len,
                over: is_finished,
                lead: is_demand,
                ahead: fault_state,
            });
        }
        serial
    }

    /// Finds an entry in the batch that is fetching it.
    fn place_of(&self, entry: EntryId) -> Option<Place> {
        let op = self.owner.under_way(entry)?;
        let Some(Batch::In(fetch)) = self.batches.get(usize::from(op.0)) else { return None };
        let position = (0..PAGES as u8).find(|at| self.owner.entry_at(op, *at) == Some(entry))?;
        Some(Place { op, serial: fetch.serial, position })
    }
}

impl OwnerDriver {
    /// Looks up an entry, and takes its page out of the batch if it has arrived.
    #[inline(never)]
    fn find(&self, entry: EntryId) -> Found {
        let mut state = self.state.lock();
        match state.owner.stage(entry) {
            Stage::Swapped => (),
            Stage::Lost(loss) => return Found::Failed(Failed::Lost(loss)),
            Stage::Free | Stage::Evicting | Stage::Ending => {
                drop(state);
                log::error!("fault on remote swap entry {entry:?}, which is not swapped out");
                return Found::Failed(Failed::TooLong);
            }
        }
        let Some(page_ref) = state.place_of(entry) else { return Found::Nowhere };
        let outcome = state.settled(page_ref.op, page_ref.serial, page_ref.position);
        let Some(fetch) = state.fetch(page_ref.op, page_ref.serial) else { return Found::Nowhere };
        match outcome {
            Some(true) => {
                if let Some(page) = fetch.take(page_ref.position) {
                    let is_first = page_ref.position == 0;
                    let compressed_len =
                        if is_first { core::mem::take(&mut fetch.packed_len) } else { 0 };
                    let is_prefetched = !fetch.lead;
                    return Found::Here(Here {
                        place: page_ref,
                        page,
                        packed_len: compressed_len,
                        is_ahead: is_prefetched,
                    });
                }
            }
            Some(false) if fetch.lead => return Found::Failed(Failed::TooLong),
            Some(false) => (),
            None if fetch.ahead.as_mut().is_some_and(Ahead::is_late) => {
                return Found::Failed(Failed::TooLong)
            }
            None => return Found::Coming(page_ref),
        }
        // The batch cannot supply the page: it failed, or another task has consumed the page, as
        // can happen after a fork. Remove the batch, so that the page can be requested again.
        let ended = self.end_fetch(&mut state, page_ref.op);
        drop(state);
        drop(ended);
        // Tasks that wait for the batch's other pages must request them again too.
        if let Some(queue) = self.waits.get(usize::from(page_ref.op.0)) {
            queue.wake_all();
        }
        self.room.wake_all();
        Found::Nowhere
    }

    /// Requests a page and waits for it. If the batch table is full, waits for a free index
    /// instead.
    #[inline(never)]
    fn ask(&self, fault: PageFault<'_>, entry: EntryId) -> Result {
        let (fault, page) = match page_for(fault) {
            Ok(found) => found,
            Err(result) => return result,
        };
        match self.begin_fault(entry, page) {
            Ok(page_ref) => {
                // Prefetch before waiting, so that the round trips overlap.
                let deferred = self.fetch_ahead(&fault, true);
                self.wait_for(fault, page_ref, deferred)
            }
            Err(FetchRefused::NoBatch) => {
                stats::NO_BATCH.add(1);
                if !fault.may_wait() {
                    return Err(Errno::EAGAIN);
                }
                let _unlocked = fault.let_go();
                let timeout = span_until(now().after(sysctls::fetch_policy().give_up));
                let has_free_batch = || self.state.lock().owner.has_room();
                let waited = self.room.wait_in_turn(&self.room_turn, timeout, has_free_batch);
                waited.map(drop).map_err(|_| Errno::EINTR)
            }
            // The entry has changed since the lookup. The next attempt sees its new state.
            Err(FetchRefused::UnderWay(_) | FetchRefused::Lost(_) | FetchRefused::Unknown) => {
                Ok(())
            }
        }
    }

    /// Starts a demand fetch into `page`, and sends its GET.
    #[inline(never)]
    fn begin_fault(&self, entry: EntryId, page: Page) -> core::result::Result<Place, FetchRefused> {
        let mut pages = [const { None }; PAGES];
        pages[0] = Some(page);
        let mut state = self.state.lock();
        let op = state.owner.fetch(now(), entry, &[], BatchFlags::FAULT)?;
        let serial = state.begin_fetch(op, &mut pages, true, Some(Ahead::of_fault()));
        drop(state);
        self.send_all_of(op, Full::Leave);
        Ok(Place { op, serial, position: 0 })
    }

    /// Drops the locks of the fault, and waits until the page has arrived, has failed or has timed
    /// out. The next attempt finds out which.
    #[inline(never)]
    fn wait_for(
        &self,
        fault: PageFault<'_>,
        page_ref: Place,
        mut deferred: Option<Left>,
    ) -> Result {
        if !fault.may_wait() {
            return Err(Errno::EAGAIN);
        }
        let _unlocked = fault.let_go();
        if let Some(deferred) = &mut deferred {
            self.fetch_left(deferred);
        }
        let Some(queue) = self.waits.get(usize::from(page_ref.op.0)) else { return Ok(()) };
        let Place { op, serial, position } = page_ref;
        let is_done = || self.state.lock().settled(op, serial, position).is_some();
        while let Some(timeout) = self.next_look(page_ref) {
            let waited = queue.wait(Mode::Killable, Some(timeout), is_done);
            if waited.map_err(|_| Errno::EINTR)? == Waited::Ready {
                break;
            }
            // The waiting task retransmits, which saves waking the worker.
            self.send_all_of(op, Full::Leave);
        }
        Ok(())
    }

    /// The time until the next retransmission or the deadline. Returns `None` if the deadline has
    /// passed or the batch has been removed.
    fn next_look(&self, page_ref: Place) -> Option<core::time::Duration> {
        let mut state = self.state.lock();
        let next = state.owner.poll_timeout_of(now(), page_ref.op);
        let give_up = now().after(sysctls::fetch_policy().give_up);
        let fetch = state.fetch(page_ref.op, page_ref.serial)?;
        let end = fetch.ahead.as_mut().map_or(Some(give_up), Ahead::wait)?;
        Some(span_until(next.map_or(end, |next| next.min(end))))
    }

    /// Maps the faulting page and its prefetched neighbours.
    #[inline(never)]
    fn put_in(&self, fault: PageFault<'_>, arrived: Here) -> Result {
        let Here { place: page_ref, mut page, packed_len: compressed_len, is_ahead: is_prefetched } =
            arrived;
        let began = now();
        if compressed_len != 0 && !self.unpack(&mut page, compressed_len) {
            // The checksum matched, so local memory is corrupt. A later access fetches again.
            drop(page);
            self.settle(page_ref, core::iter::once((page_ref.position, None)));
            tell_lost(&fault, &Failed::TooLong);
            return Err(Errno::EIO);
        }
        // Request the next window first, so that it is in flight while these pages are mapped.
        let mut deferred = if is_prefetched { self.fetch_ahead(&fault, false) } else { None };
        match fault.put(page) {
            Put::Done => {
                stats::FETCHED_FAULT.add(1);
                self.note_wait(page_ref, began);
                self.fault_around(&fault, page_ref);
            }
            // The mapping has changed, but a forked process may still need the page.
            Put::Gone(page) => {
                self.settle(page_ref, core::iter::once((page_ref.position, Some(page))))
            }
            Put::Held(page) => {
                self.settle(page_ref, core::iter::once((page_ref.position, Some(page))));
                if self.is_refused_often(page_ref) {
                    give_way();
                }
            }
        }
        if let Some(deferred) = deferred.as_mut().filter(|_| fault.may_wait()) {
            let _unlocked = fault.let_go();
            self.fetch_left(deferred);
        }
        Ok(())
    }

    /// Records the latency of a completed fault, and charges it to the task.
    fn note_wait(&self, page_ref: Place, began: Instant) {
        let mut state = self.state.lock();
        let fetch = state.fetch(page_ref.op, page_ref.serial);
        let waited = fetch.and_then(|fetch| fetch.ahead.as_mut()?.end_wait());
        let took = now().since(waited.unwrap_or(began));
        state.latency.record(took.as_ns());
        kapi::task::load::charge_swap_wait(took.as_ns());
    }

    /// Whether the device page has repeatedly been busy. Other tasks that faulted on it hold
    /// references, and need CPU time to drop them.
    fn is_refused_often(&self, page_ref: Place) -> bool {
        let mut state = self.state.lock();
        let fetch = state.fetch(page_ref.op, page_ref.serial);
        fetch.and_then(|fetch| fetch.ahead.as_mut()).is_some_and(Ahead::is_refused_often)
    }

    /// Accounts for pages that were taken out of a batch: `None` if a position was consumed, or
    /// else the page to put back. Removes the batch if it is finished and empty.
    #[inline(never)]
    pub(super) fn settle(&self, page_ref: Place, pages: impl Iterator<Item = (u8, Option<Page>)>) {
        let mut state = self.state.lock();
        let (done, _) = state.owner.fetched(page_ref.op);
        let Some(fetch) = state.fetch(page_ref.op, page_ref.serial) else { return };
        pages.for_each(|(position, page)| fetch.give_back(position, page));
        let is_complete = fetch.over && done & !fetch.came == 0 && !fetch.has_left();
        let ended = is_complete.then(|| self.end_fetch(&mut state, page_ref.op));
        drop(state);
        // Another task may have faulted on one of the pages while it was taken out.
        if let Some(queue) = self.waits.get(usize::from(page_ref.op.0)) {
            queue.wake_all();
        }
        if ended.is_some() {
            drop(ended);
            self.room.wake_all();
        }
    }

    /// Decompresses the first `len` bytes of `page` in place. The faulting task does this, to keep
    /// the work out of softirq context.
    #[inline(never)]
    fn unpack(&self, page: &mut Page, len: usize) -> bool {
        let free = self.unpacking.iter().find_map(Mutex::try_lock);
        let Some(mut scratch) = free.or_else(|| self.unpacking.first().map(Mutex::lock)) else {
            return false;
        };
        let is_decoded = match (scratch.get_mut(..len), page.bytes().get(..len)) {
            (Some(input), Some(bytes)) => {
                input.copy_from_slice(bytes);
                content::take(input, page.bytes_mut())
            }
            _ => false,
        };
        stats::NOT_UNPACKED.add(u64::from(!is_decoded));
        is_decoded
    }

    /// Removes a fetch. The caller should unlock before dropping the result, which frees its pages.
    #[inline(never)]
    pub(super) fn end_fetch(&self, state: &mut State, op: OpId) -> Batch {
        state.owner.end_fetch(op);
        state
            .batches
            .get_mut(usize::from(op.0))
            .map_or(Batch::None, |batch| core::mem::replace(batch, Batch::None))
    }
}
