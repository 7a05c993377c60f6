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
        page_fault::{backoff, InstallResult, PageFault},
    },
    wait::{Mode, Waited},
    Errno, Mutex, Result,
};
use netproto::{msg::rswap::BatchFlags, Instant};
use vm_remote::{
    reassembly::Reassembly,
    rswap::owner::{EntryId, FetchRefused, Loss, OpId, Stage},
};

use super::{
    driver,
    prefetch::{DeferredPrefetch, FaultState},
    reclaim,
    send::WhenFull,
    state::{Batch, Fetch, OwnerDriver, State, BATCH_PAGES},
    stats, sysctls,
};
use crate::{
    net::now,
    pager::{alloc_fault_page, lost},
    rswap::content,
};

/// Identifies a page in a fetch batch.
#[derive(Clone, Copy)]
pub(super) struct PageRef {
    pub(super) op: OpId,
    /// Distinguishes the batch from others that use the same index before or after it.
    pub(super) serial: u64,
    pub(super) position: u8,
}

/// The reason why a fault fails.
enum FaultError {
    /// No readable copy remains.
    Lost(Loss),
    /// A copy may exist, but it did not arrive in time.
    TimedOut,
}

/// A page that has arrived and has been taken out of its batch.
struct ArrivedPage {
    page_ref: PageRef,
    page: Page,
    /// The length of the compressed data in `page`, or zero if it is ready to map.
    compressed_len: usize,
    /// Whether the page was requested by a prefetch or a recall rather than by a fault.
    is_prefetched: bool,
}

/// The state of the page that a fault needs.
enum Lookup {
    Arrived(ArrivedPage),
    /// A batch is fetching the page, or another task is mapping it.
    InFlight(PageRef),
    /// No batch contains the page.
    NotRequested,
    Failed(FaultError),
}

/// Maps a swapped-out page, or requests it and waits. After `Ok`, the access is retried.
///
/// Fails with `EIO` if the page is lost or has timed out, `EINTR` if the task was killed, and
/// `EAGAIN` if the fault would have to wait but is not allowed to.
pub(crate) fn page_fault(fault: PageFault<'_>, entry: u32) -> Result {
    let driver = driver().ok_or(Errno::EIO)?;
    let entry = EntryId(entry);
    match driver.look_up(entry) {
        Lookup::Arrived(arrived) => driver.map_page(fault, arrived),
        Lookup::InFlight(page_ref) => {
            stats::JOINED.add(1);
            let deferred = driver.prefetch(&fault, false);
            driver.wait_for(fault, page_ref, deferred)
        }
        Lookup::NotRequested => driver.request_page(fault, entry),
        Lookup::Failed(failed) => {
            report_loss(&fault, &failed);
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
        driver.queue_freed(EntryId(entry));
    }
}

/// Counts and reports a failed access.
fn report_loss(fault: &PageFault<'_>, failed: &FaultError) {
    let cause = match *failed {
        FaultError::Lost(Loss::HolderDied(slot)) => lost::Cause::PeerDown(slot),
        FaultError::Lost(Loss::NotHeld(slot)) => lost::Cause::Refused(slot),
        FaultError::Lost(Loss::Corrupt(slot)) => lost::Cause::Corrupt(slot),
        FaultError::TimedOut => lost::Cause::TimedOut,
    };
    stats::LOST.add(1);
    lost::report(fault, cause);
}

fn time_until(end: Instant) -> core::time::Duration {
    core::time::Duration::from_nanos(end.since(now()).as_ns())
}

impl Fetch {
    /// Takes out a page that has arrived. The caller must follow up with [`Self::put_back`].
    pub(super) fn take(&mut self, position: u8) -> Option<Page> {
        let has_arrived = self.arrived >> position & 1 != 0;
        let page = self.pages.get_mut(usize::from(position)).filter(|_| has_arrived)?.take()?;
        self.arrived &= !(1 << position);
        Some(page)
    }

    /// Returns a page that could not be mapped, or records with `None` that it was consumed.
    pub(super) fn put_back(&mut self, position: u8, page: Option<Page>) {
        self.arrived |= 1 << position;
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
        pages: &mut [Option<Page>; BATCH_PAGES],
        is_demand: bool,
        fault_state: Option<FaultState>,
    ) -> u64 {
        self.serial += 1;
        let serial = self.serial;
        let pages = core::mem::replace(pages, [const { None }; BATCH_PAGES]);
        if let Some(batch) = self.batches.get_mut(usize::from(op.0)) {
            let reassembly = Reassembly::new();
            let (arrived, compressed_len, is_finished) = (0, 0, false);
            *batch = Batch::Fetch(Fetch {
                serial,
                pages,
                arrived,
                reassembly,
                compressed_len,
                is_finished,
                is_demand,
                fault_state,
            });
        }
        serial
    }

    /// Finds an entry in the batch that is fetching it.
    fn locate(&self, entry: EntryId) -> Option<PageRef> {
        let op = self.owner.fetching_batch(entry)?;
        let Some(Batch::Fetch(fetch)) = self.batches.get(usize::from(op.0)) else { return None };
        let position =
            (0..BATCH_PAGES as u8).find(|at| self.owner.entry_at(op, *at) == Some(entry))?;
        Some(PageRef { op, serial: fetch.serial, position })
    }
}

impl OwnerDriver {
    /// Looks up an entry, and takes its page out of the batch if it has arrived.
    #[inline(never)]
    fn look_up(&self, entry: EntryId) -> Lookup {
        let mut state = self.state.lock();
        match state.owner.stage(entry) {
            Stage::Swapped => (),
            Stage::Lost(loss) => return Lookup::Failed(FaultError::Lost(loss)),
            Stage::Free | Stage::Evicting | Stage::Releasing => {
                drop(state);
                log::error!("fault on remote swap entry {entry:?}, which is not swapped out");
                return Lookup::Failed(FaultError::TimedOut);
            }
        }
        let Some(page_ref) = state.locate(entry) else { return Lookup::NotRequested };
        let outcome = state.outcome(page_ref.op, page_ref.serial, page_ref.position);
        let Some(fetch) = state.fetch(page_ref.op, page_ref.serial) else {
            return Lookup::NotRequested;
        };
        match outcome {
            Some(true) => {
                if let Some(page) = fetch.take(page_ref.position) {
                    let is_first = page_ref.position == 0;
                    let compressed_len =
                        if is_first { core::mem::take(&mut fetch.compressed_len) } else { 0 };
                    let is_prefetched = !fetch.is_demand;
                    return Lookup::Arrived(ArrivedPage {
                        page_ref,
                        page,
                        compressed_len,
                        is_prefetched,
                    });
                }
            }
            Some(false) if fetch.is_demand => return Lookup::Failed(FaultError::TimedOut),
            Some(false) => (),
            None if fetch.fault_state.as_mut().is_some_and(FaultState::has_timed_out) => {
                return Lookup::Failed(FaultError::TimedOut)
            }
            None => return Lookup::InFlight(page_ref),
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
        self.batch_freed.wake_all();
        Lookup::NotRequested
    }

    /// Requests a page and waits for it. If the batch table is full, waits for a free index
    /// instead.
    #[inline(never)]
    fn request_page(&self, fault: PageFault<'_>, entry: EntryId) -> Result {
        let (fault, page) = match alloc_fault_page(fault) {
            Ok(found) => found,
            Err(result) => return result,
        };
        match self.begin_fault(entry, page) {
            Ok(page_ref) => {
                // Prefetch before waiting, so that the round trips overlap.
                let deferred = self.prefetch(&fault, true);
                self.wait_for(fault, page_ref, deferred)
            }
            Err(FetchRefused::NoBatch) => {
                stats::NO_BATCH.add(1);
                if !fault.may_wait() {
                    return Err(Errno::EAGAIN);
                }
                let _unlocked = fault.unlock();
                let timeout = time_until(now().after(sysctls::fetch_policy().give_up));
                let has_free_batch = || self.state.lock().owner.has_free_batch();
                let waited =
                    self.batch_freed.wait_in_turn(&self.batch_order, timeout, has_free_batch);
                waited.map(drop).map_err(|_| Errno::EINTR)
            }
            // The entry has changed since the lookup. The next attempt sees its new state.
            Err(FetchRefused::InFlight(_) | FetchRefused::Lost(_) | FetchRefused::Unknown) => {
                Ok(())
            }
        }
    }

    /// Starts a demand fetch into `page`, and sends its GET.
    #[inline(never)]
    fn begin_fault(
        &self,
        entry: EntryId,
        page: Page,
    ) -> core::result::Result<PageRef, FetchRefused> {
        let mut pages = [const { None }; BATCH_PAGES];
        pages[0] = Some(page);
        let mut state = self.state.lock();
        let op = state.owner.fetch(now(), entry, &[], BatchFlags::FAULT)?;
        let serial = state.begin_fetch(op, &mut pages, true, Some(FaultState::for_demand()));
        drop(state);
        self.send_batch(op, WhenFull::Drop);
        Ok(PageRef { op, serial, position: 0 })
    }

    /// Drops the locks of the fault, and waits until the page has arrived, has failed or has timed
    /// out. The next attempt finds out which.
    #[inline(never)]
    fn wait_for(
        &self,
        fault: PageFault<'_>,
        page_ref: PageRef,
        mut deferred: Option<DeferredPrefetch>,
    ) -> Result {
        if !fault.may_wait() {
            return Err(Errno::EAGAIN);
        }
        let _unlocked = fault.unlock();
        if let Some(deferred) = &mut deferred {
            self.retry_prefetch(deferred);
        }
        let Some(queue) = self.waits.get(usize::from(page_ref.op.0)) else { return Ok(()) };
        let PageRef { op, serial, position } = page_ref;
        let is_done = || self.state.lock().outcome(op, serial, position).is_some();
        while let Some(timeout) = self.next_timeout(page_ref) {
            let waited = queue.wait(Mode::Killable, Some(timeout), is_done);
            if waited.map_err(|_| Errno::EINTR)? == Waited::Ready {
                break;
            }
            // The waiting task retransmits, which saves waking the worker.
            self.send_batch(op, WhenFull::Drop);
        }
        Ok(())
    }

    /// The time until the next retransmission or the deadline. Returns `None` if the deadline has
    /// passed or the batch has been removed.
    fn next_timeout(&self, page_ref: PageRef) -> Option<core::time::Duration> {
        let mut state = self.state.lock();
        let next = state.owner.poll_timeout_of(now(), page_ref.op);
        let give_up = now().after(sysctls::fetch_policy().give_up);
        let fetch = state.fetch(page_ref.op, page_ref.serial)?;
        let end = fetch.fault_state.as_mut().map_or(Some(give_up), FaultState::begin_wait)?;
        Some(time_until(next.map_or(end, |next| next.min(end))))
    }

    /// Maps the faulting page and its prefetched neighbours.
    #[inline(never)]
    fn map_page(&self, fault: PageFault<'_>, arrived: ArrivedPage) -> Result {
        let ArrivedPage { page_ref, mut page, compressed_len, is_prefetched } = arrived;
        let began = now();
        if compressed_len != 0 && !self.decompress(&mut page, compressed_len) {
            // The checksum matched, so local memory is corrupt. A later access fetches again.
            drop(page);
            self.settle(page_ref, core::iter::once((page_ref.position, None)));
            report_loss(&fault, &FaultError::TimedOut);
            return Err(Errno::EIO);
        }
        // Request the next window first, so that it is in flight while these pages are mapped.
        let mut deferred = if is_prefetched { self.prefetch(&fault, false) } else { None };
        match fault.install(page) {
            InstallResult::Done => {
                stats::FETCHED_FAULT.add(1);
                self.record_latency(page_ref, began);
                self.fault_around(&fault, page_ref);
            }
            // The mapping has changed, but a forked process may still need the page.
            InstallResult::Stale(page) => {
                self.settle(page_ref, core::iter::once((page_ref.position, Some(page))))
            }
            InstallResult::Busy(page) => {
                self.settle(page_ref, core::iter::once((page_ref.position, Some(page))));
                if self.should_back_off(page_ref) {
                    backoff();
                }
            }
        }
        if let Some(deferred) = deferred.as_mut().filter(|_| fault.may_wait()) {
            let _unlocked = fault.unlock();
            self.retry_prefetch(deferred);
        }
        Ok(())
    }

    /// Records the latency of a completed fault, and charges it to the task.
    fn record_latency(&self, page_ref: PageRef, began: Instant) {
        let mut state = self.state.lock();
        let fetch = state.fetch(page_ref.op, page_ref.serial);
        let waited = fetch.and_then(|fetch| fetch.fault_state.as_mut()?.end_wait());
        let took = now().since(waited.unwrap_or(began));
        state.latency.record(took.as_ns());
        kapi::task::load::charge_swap_wait(took.as_ns());
    }

    /// Whether the device page has repeatedly been busy. Other tasks that faulted on it hold
    /// references, and need CPU time to drop them.
    fn should_back_off(&self, page_ref: PageRef) -> bool {
        let mut state = self.state.lock();
        let fetch = state.fetch(page_ref.op, page_ref.serial);
        fetch.and_then(|fetch| fetch.fault_state.as_mut()).is_some_and(FaultState::should_back_off)
    }

    /// Accounts for pages that were taken out of a batch: `None` if a position was consumed, or
    /// else the page to put back. Removes the batch if it is finished and empty.
    #[inline(never)]
    pub(super) fn settle(
        &self,
        page_ref: PageRef,
        pages: impl Iterator<Item = (u8, Option<Page>)>,
    ) {
        let mut state = self.state.lock();
        let (done, _) = state.owner.fetched(page_ref.op);
        let Some(fetch) = state.fetch(page_ref.op, page_ref.serial) else { return };
        pages.for_each(|(position, page)| fetch.put_back(position, page));
        let is_complete =
            fetch.is_finished && done & !fetch.arrived == 0 && !fetch.has_ready_pages();
        let ended = is_complete.then(|| self.end_fetch(&mut state, page_ref.op));
        drop(state);
        // Another task may have faulted on one of the pages while it was taken out.
        if let Some(queue) = self.waits.get(usize::from(page_ref.op.0)) {
            queue.wake_all();
        }
        if ended.is_some() {
            drop(ended);
            self.batch_freed.wake_all();
        }
    }

    /// Decompresses the first `len` bytes of `page` in place. The faulting task does this, to keep
    /// the work out of softirq context.
    #[inline(never)]
    fn decompress(&self, page: &mut Page, len: usize) -> bool {
        let free = self.scratch.iter().find_map(Mutex::try_lock);
        let Some(mut scratch) = free.or_else(|| self.scratch.first().map(Mutex::lock)) else {
            return false;
        };
        let is_decoded = match (scratch.get_mut(..len), page.bytes().get(..len)) {
            (Some(input), Some(bytes)) => {
                input.copy_from_slice(bytes);
                content::decode(input, page.bytes_mut())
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
