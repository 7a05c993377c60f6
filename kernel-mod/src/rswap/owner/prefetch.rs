//! Prefetches the pages that a process is likely to access next.
//!
//! Prefetched pages have batches of their own, and stay there unmapped after they arrive. The first
//! fault on any of them maps all that have arrived, and requests the next window. A sequential scan
//! thus takes one fault per batch, while the following batch is already in flight.
//!
//! If no fault claims the pages within [`RETENTION`], the worker frees them. Nothing is lost,
//! because their holders still have them. The accessed bits of the pages that were mapped tell the
//! predictor whether to grow or shrink its window.

use alloc::vec::Vec;

use kapi::{
    lock_class,
    mm::{
        page::{Page, PAGE_LEN},
        page_fault::{FaultAround, PageFault},
    },
    Result, SpinLock,
};
use netproto::{msg::rswap::BatchFlags, Duration, Instant};
use vm_remote::{
    prefetch::{Plan, Prefetcher, Shape},
    rswap::owner::{EntryId, OpId},
    tag::swapped_entry,
};

use super::{
    fault::PageRef,
    reclaim,
    send::WhenFull,
    state::{OwnerDriver, State, BATCH_PAGES},
    stats, sysctls,
};
use crate::net::{self, now};

/// The size of the predictor table. The hash in `Predictors::with` yields six bits to match.
const PREDICTORS: usize = 64;

/// How long unclaimed pages stay in a finished batch, before `timescale` is applied.
const RETENTION: Duration = Duration::from_ms(500);

/// Prefetching pauses at this many active batches, to leave the rest for faults and evictions.
const ACTIVE_BATCHES_MAX: usize = 64;

/// The number of attempts to replace a busy device page after which the task sleeps briefly between
/// attempts, so that the other tasks can drop their references.
const BUSY_RETRIES: u8 = 8;

/// The state of a batch whose pages are mapped by faulting tasks: a demand fetch or a prefetch.
#[derive(Clone, Copy)]
pub(super) struct FaultState {
    /// The address space for which the pages were prefetched, or zero for a demand fetch.
    mm_id: u64,
    /// The access pattern that predicted the pages.
    shape: Shape,
    /// The user address of each position.
    addresses: [u64; BATCH_PAGES],
    /// When a task began to wait for one of the pages.
    waiting_since: Option<Instant>,
    /// When the worker first saw the batch finished.
    finished_at: Option<Instant>,
    busy_count: u8,
}

fn retention() -> Duration {
    RETENTION.times(u64::from(net::timescale()))
}

impl FaultState {
    /// The state for a demand fetch.
    pub(super) fn for_demand() -> Self {
        Self::new(0, Shape::Around, [0; BATCH_PAGES])
    }

    fn new(mm_id: u64, shape: Shape, addresses: [u64; BATCH_PAGES]) -> Self {
        Self { mm_id, shape, addresses, waiting_since: None, finished_at: None, busy_count: 0 }
    }

    /// The positions, sorted by address.
    fn positions_by_address(&self) -> [u8; BATCH_PAGES] {
        let mut order = [0_u8; BATCH_PAGES];
        (0..BATCH_PAGES as u8).zip(&mut order).for_each(|(at, dest)| *dest = at);
        netproto::sort::by_key(&mut order, |at| self.addresses[usize::from(*at)]);
        order
    }

    /// Starts or joins a wait for the batch. Returns the deadline, or `None` if it has passed.
    pub(super) fn begin_wait(&mut self) -> Option<Instant> {
        let since = *self.waiting_since.get_or_insert_with(now);
        let end = since.after(sysctls::fetch_policy().give_up);
        (now() < end).then_some(end)
    }

    /// Ends the wait, if there was one, and returns its start.
    pub(super) fn end_wait(&mut self) -> Option<Instant> {
        self.waiting_since.take()
    }

    /// Whether the wait has timed out. The timeout stays in effect for [`RETENTION`], so that all
    /// current waiters see it. A later fault starts a new wait.
    pub(super) fn has_timed_out(&mut self) -> bool {
        let Some(since) = self.waiting_since else { return false };
        let end = since.after(sysctls::fetch_policy().give_up);
        if now() >= end.after(retention()) {
            self.waiting_since = None;
        }
        self.waiting_since.is_some() && now() >= end
    }

    /// Whether a finished batch should still be kept for a fault. The first call starts the timer.
    pub(super) fn is_retained(&mut self) -> bool {
        now().since(*self.finished_at.get_or_insert_with(now)) < retention()
    }

    /// Counts an attempt that found the device page busy, and returns whether to back off.
    pub(super) fn should_back_off(&mut self) -> bool {
        self.busy_count = self.busy_count.saturating_add(1);
        self.busy_count > BUSY_RETRIES
    }
}

/// The pages mapped by the last fault-around, whose accessed bits have not been checked yet.
#[derive(Clone, Copy)]
struct MappedPages {
    shape: Shape,
    addresses: [u64; BATCH_PAGES],
    count: usize,
}

#[derive(Clone, Copy)]
struct Predictor {
    mm_id: u64,
    prefetch: Prefetcher,
    mapped: MappedPages,
}

impl Predictor {
    const fn new(mm_id: u64) -> Self {
        let mapped = MappedPages { shape: Shape::Around, addresses: [0; BATCH_PAGES], count: 0 };
        Self { mm_id, prefetch: Prefetcher::new(), mapped }
    }
}

/// A direct-mapped cache of fault histories by address space. A collision discards the old history.
pub(super) struct Predictors(SpinLock<Vec<Predictor>>);

impl Predictors {
    pub(super) fn new() -> Result<Self> {
        let mut list = Vec::new();
        list.try_reserve_exact(PREDICTORS)?;
        list.resize_with(PREDICTORS, || Predictor::new(0));
        Ok(Self(SpinLock::new(lock_class!(c"holon-swap-ahead"), list)?))
    }

    fn with<R>(&self, mm_id: u64, act: impl FnOnce(&mut Predictor) -> R) -> R {
        let mut list = self.0.lock();
        // The key is a kernel pointer, whose low bits are zero because of alignment.
        let at = (mm_id >> 6).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 58;
        let predictor = &mut list[at as usize];
        if predictor.mm_id != mm_id {
            *predictor = Predictor::new(mm_id);
        }
        act(predictor)
    }

    /// Reports that `count` prefetched pages expired unused.
    pub(super) fn record_misses(&self, fault_state: &FaultState, count: u32) {
        self.with(fault_state.mm_id, |it| {
            (0..count).for_each(|_| it.prefetch.miss(fault_state.shape))
        });
    }

    /// Records the pages of this fault-around, and reports those of the previous one as hits or
    /// misses according to their accessed bits.
    #[inline(never)]
    fn record_mapped(&self, fault: &PageFault<'_>, shape: Shape, around: &FaultAround) {
        let before = self.with(fault.mm_id(), |it| {
            let before = it.mapped;
            it.mapped.shape = shape;
            it.mapped.count = 0;
            for (dest, address) in it.mapped.addresses.iter_mut().zip(around.addresses()) {
                *dest = *address;
                it.mapped.count += 1;
            }
            let page = |address: u64| address / PAGE_LEN as u64;
            let at = fault.address();
            let low = around.addresses().first().map_or(at, |first| at.min(*first));
            let high = around.addresses().last().map_or(at, |last| at.max(*last));
            it.prefetch.mapped(page(low), page(high));
            before
        });
        let (resident, touched) = fault.accessed(&before.addresses[..before.count]);
        self.with(fault.mm_id(), |it| {
            // The faulting page was prefetched too, and is a hit.
            it.prefetch.hit(shape, None);
            for bit in (0..BATCH_PAGES).map(|at| 1 << at).filter(|bit| resident & bit != 0) {
                if touched & bit != 0 {
                    it.prefetch.hit(before.shape, None);
                } else {
                    it.prefetch.miss(before.shape);
                }
            }
        });
    }
}

/// The part of a prefetch that has not started, because no memory was free for it.
pub(super) struct DeferredPrefetch {
    mm_id: u64,
    shape: Shape,
    list: Candidates,
}

/// The candidates for one batch.
struct Candidates {
    entries: [EntryId; BATCH_PAGES],
    addresses: [u64; BATCH_PAGES],
    count: usize,
}

impl Candidates {
    const EMPTY: Self =
        Self { entries: [EntryId(0); BATCH_PAGES], addresses: [0; BATCH_PAGES], count: 0 };

    /// Takes up to one batch of pages from `plan`, and keeps those that are swapped out.
    #[inline(never)]
    fn fill(&mut self, fault: &PageFault<'_>, plan: &mut Plan) {
        let mut count = 0;
        for (dest, page) in self.addresses.iter_mut().zip(plan.take(BATCH_PAGES)) {
            *dest = page.wrapping_mul(PAGE_LEN as u64);
            count += 1;
        }
        self.count = 0;
        let tags = fault.tags(&self.addresses[..count]);
        for (at, tag) in tags.iter().enumerate().take(count) {
            if let Some(entry) = swapped_entry(*tag) {
                self.entries[self.count] = EntryId(entry);
                self.addresses[self.count] = self.addresses[at];
                self.count += 1;
            }
        }
    }

    /// Removes the entries that are already being fetched.
    fn retain_unrequested(&mut self, state: &State) {
        let mut kept = 0;
        for at in 0..self.count {
            if state.owner.fetching_batch(self.entries[at]).is_none() {
                self.entries[kept] = self.entries[at];
                self.addresses[kept] = self.addresses[at];
                kept += 1;
            }
        }
        self.count = kept;
    }

    /// Removes the first `count` entries.
    fn skip(&mut self, count: usize) {
        self.entries.copy_within(count..self.count, 0);
        self.addresses.copy_within(count..self.count, 0);
        self.count -= count;
    }
}

impl OwnerDriver {
    /// Reports a fault to the predictor, and starts the prefetches that it suggests. `is_new` means
    /// that no batch contained the page. Returns the pages for which no memory was free.
    #[inline(never)]
    pub(super) fn prefetch(&self, fault: &PageFault<'_>, is_new: bool) -> Option<DeferredPrefetch> {
        if !sysctls::is_prefetch_enabled() {
            return None;
        }
        let (mm_id, page) = (fault.mm_id(), fault.address() / PAGE_LEN as u64);
        let mut plan = self.predictors.with(mm_id, |it| {
            if is_new {
                it.prefetch.fault(page)
            } else {
                it.prefetch.reached(page)
            }
        });
        let mut count = usize::from(Plan::count(&plan));
        let mut deferred = DeferredPrefetch { mm_id, shape: plan.shape(), list: Candidates::EMPTY };
        while count > 0 {
            deferred.list.fill(fault, &mut plan);
            count = count.saturating_sub(BATCH_PAGES);
            if !self.start_prefetch(&mut deferred) {
                break;
            }
        }
        if deferred.list.count == 0 {
            None
        } else {
            Some(deferred)
        }
    }

    /// Waits briefly for the evictor to free memory, and retries a deferred prefetch once. The
    /// caller must have dropped the locks of its fault.
    #[inline(never)]
    pub(super) fn retry_prefetch(&self, deferred: &mut DeferredPrefetch) {
        reclaim::make_room(deferred.list.count as u64);
        self.start_prefetch(deferred);
    }

    /// Starts a batch with as many pages as can be allocated without waiting, and leaves the rest
    /// in the list. Returns whether the caller may start another batch.
    fn start_prefetch(&self, deferred: &mut DeferredPrefetch) -> bool {
        let Some(op) = self.create_prefetch_batch(deferred) else { return false };
        self.send_batch(op, WhenFull::Drop);
        deferred.list.count == 0
    }

    /// Creates the batch. This is separate from sending because each needs a large stack frame.
    #[inline(never)]
    fn create_prefetch_batch(&self, deferred: &mut DeferredPrefetch) -> Option<OpId> {
        let list = &mut deferred.list;
        let state = self.state.lock();
        list.retain_unrequested(&state);
        if state.owner.batches() >= ACTIVE_BATCHES_MAX {
            list.count = 0;
        }
        drop(state);
        let mut pages = [const { None }; BATCH_PAGES];
        let mut allocated = 0;
        for page in pages.iter_mut().take(list.count) {
            *page = Page::new_nowait();
            if page.is_none() {
                break;
            }
            allocated += 1;
        }
        let (first, more) = list.entries[..allocated].split_first()?;
        let mut state = self.state.lock();
        let Ok(op) = state.owner.fetch(now(), *first, more, BatchFlags::empty()) else {
            drop(state);
            list.count = 0;
            return None;
        };
        let mut addresses = [0; BATCH_PAGES];
        // The state machine omits entries that were discarded or requested while the lock was
        // dropped, but keeps the order. Match its positions to the addresses.
        let mut from = 0;
        for (at, address) in addresses.iter_mut().enumerate() {
            let Some(entry) = state.owner.entry_at(op, at as u8) else { break };
            while from < allocated && list.entries[from] != entry {
                from += 1;
            }
            *address = list.addresses.get(from).copied().unwrap_or(0);
        }
        let fault_state = FaultState::new(deferred.mm_id, deferred.shape, addresses);
        state.begin_fetch(op, &mut pages, false, Some(fault_state));
        drop(state);
        list.skip(allocated);
        Some(op)
    }

    /// Completes a fault whose page has been mapped. If the batch was prefetched for this address
    /// space, also maps its other pages that have arrived.
    #[inline(never)]
    pub(super) fn fault_around(&self, fault: &PageFault<'_>, page_ref: PageRef) {
        let mut around = FaultAround::new();
        let (mut positions, mut count) = ([0_u8; BATCH_PAGES], 0);
        let mut state = self.state.lock();
        let fault_state =
            state.fetch(page_ref.op, page_ref.serial).and_then(|fetch| fetch.fault_state);
        let Some(fault_state) =
            fault_state.filter(|fault_state| fault_state.mm_id == fault.mm_id())
        else {
            drop(state);
            return self.settle(page_ref, [(page_ref.position, None)].into_iter());
        };
        for at in
            fault_state.positions_by_address().into_iter().filter(|at| *at != page_ref.position)
        {
            let Some(entry) = state.owner.entry_at(page_ref.op, at) else { continue };
            let word = state.owner.tag_word(entry);
            let Some(fetch) = state.fetch(page_ref.op, page_ref.serial) else { break };
            let Some(page) = fetch.take(at) else { continue };
            let address = fault_state.addresses[usize::from(at)];
            match around.push(address, word, page) {
                None => {
                    positions[count] = at;
                    count += 1;
                }
                Some(page) => fetch.put_back(at, Some(page)),
            }
        }
        drop(state);
        self.predictors.record_mapped(fault, fault_state.shape, &around);
        if count != 0 {
            let mapped = fault.install_around(&mut around).unwrap_or(0);
            stats::FETCHED_AHEAD.add(mapped as u64);
        }
        let others = positions[..count].iter().enumerate();
        let others = others.map(|(at, position)| (*position, around.take(at)));
        self.settle(page_ref, core::iter::once((page_ref.position, None)).chain(others));
    }
}
