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
    prefetch::{Plan, Prefetch, Shape},
    rswap::owner::{EntryId, OpId},
    tag::swapped_entry,
};

use super::{
    fault::Place,
    reclaim,
    send::Full,
    state::{OwnerDriver, State, PAGES},
    stats, sysctls,
};
use crate::net::{self, now};

/// The size of the predictor table. The hash in `Predictors::with` yields six bits to match.
const PROGRAMS: usize = 64;

/// How long unclaimed pages stay in a finished batch, before `timescale` is applied.
const WAIT: Duration = Duration::from_ms(500);

/// Prefetching pauses at this many active batches, to leave the rest for faults and evictions.
const AHEAD_BATCHES: usize = 64;

/// The number of attempts to replace a busy device page after which the task sleeps briefly between
/// attempts, so that the other tasks can drop their references.
const REFUSED_OFTEN: u8 = 8;

/// The state of a batch whose pages are mapped by faulting tasks: a demand fetch or a prefetch.
#[derive(Clone, Copy)]
pub(super) struct Ahead {
    /// The address space for which the pages were prefetched, or zero for a demand fetch.
    space: u64,
    /// The access pattern that predicted the pages.
    shape: Shape,
    /// The user address of each position.
    addresses: [u64; PAGES],
    /// When a task began to wait for one of the pages.
    waited: Option<Instant>,
    /// When the worker first saw the batch finished.
    over: Option<Instant>,
    refused: u8,
}

fn wait_of_pages() -> Duration {
    WAIT.times(u64::from(net::timescale()))
}

impl Ahead {
    /// The state for a demand fetch.
    pub(super) fn of_fault() -> Self {
        Self::of(0, Shape::Around, [0; PAGES])
    }

    fn of(mm_id: u64, shape: Shape, addresses: [u64; PAGES]) -> Self {
        Self { space: mm_id, shape, addresses, waited: None, over: None, refused: 0 }
    }

    /// The positions, sorted by address.
    fn order(&self) -> [u8; PAGES] {
        let mut order = [0_u8; PAGES];
        (0..PAGES as u8).zip(&mut order).for_each(|(at, dest)| *dest = at);
        netproto::sort::by_key(&mut order, |at| self.addresses[usize::from(*at)]);
        order
    }

    /// Starts or joins a wait for the batch. Returns the deadline, or `None` if it has passed.
    pub(super) fn wait(&mut self) -> Option<Instant> {
        let since = *self.waited.get_or_insert_with(now);
        let end = since.after(sysctls::fetch_policy().give_up);
        (now() < end).then_some(end)
    }

    /// Ends the wait, if there was one, and returns its start.
    pub(super) fn end_wait(&mut self) -> Option<Instant> {
        self.waited.take()
    }

    /// Whether the wait has timed out. The timeout stays in effect for [`RETENTION`], so that all
    /// current waiters see it. A later fault starts a new wait.
    pub(super) fn is_late(&mut self) -> bool {
        let Some(since) = self.waited else { return false };
        let end = since.after(sysctls::fetch_policy().give_up);
        if now() >= end.after(wait_of_pages()) {
            self.waited = None;
        }
        self.waited.is_some() && now() >= end
    }

    /// Whether a finished batch should still be kept for a fault. The first call starts the timer.
    pub(super) fn is_kept(&mut self) -> bool {
        now().since(*self.over.get_or_insert_with(now)) < wait_of_pages()
    }

    /// Counts an attempt that found the device page busy, and returns whether to back off.
    pub(super) fn is_refused_often(&mut self) -> bool {
        self.refused = self.refused.saturating_add(1);
        self.refused > REFUSED_OFTEN
    }
}

/// The pages mapped by the last fault-around, whose accessed bits have not been checked yet.
#[derive(Clone, Copy)]
struct Placed {
    shape: Shape,
    addresses: [u64; PAGES],
    count: usize,
}

#[derive(Clone, Copy)]
struct Program {
    space: u64,
    prefetch: Prefetch,
    placed: Placed,
}

impl Program {
    const fn new(mm_id: u64) -> Self {
        let mapped = Placed { shape: Shape::Around, addresses: [0; PAGES], count: 0 };
        Self { space: mm_id, prefetch: Prefetch::new(), placed: mapped }
    }
}

/// A direct-mapped cache of fault histories by address space. A collision discards the old history.
pub(super) struct Programs(SpinLock<Vec<Program>>);

impl Programs {
    pub(super) fn new() -> Result<Self> {
        let mut list = Vec::new();
        list.try_reserve_exact(PROGRAMS)?;
        list.resize_with(PROGRAMS, || Program::new(0));
        Ok(Self(SpinLock::new(lock_class!(c"holon-swap-ahead"), list)?))
    }

    fn with<R>(&self, mm_id: u64, act: impl FnOnce(&mut Program) -> R) -> R {
        let mut list = self.0.lock();
        // The key is a kernel pointer, whose low bits are zero because of alignment.
        let at = (mm_id >> 6).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 58;
        let predictor = &mut list[at as usize];
        if predictor.space != mm_id {
            *predictor = Program::new(mm_id);
        }
        act(predictor)
    }

    /// Reports that `count` prefetched pages expired unused.
    pub(super) fn wasted(&self, fault_state: &Ahead, count: u32) {
        self.with(fault_state.space, |it| {
            (0..count).for_each(|_| it.prefetch.wasted(fault_state.shape))
        });
    }

    /// Records the pages of this fault-around, and reports those of the previous one as hits or
    /// misses according to their accessed bits.
    #[inline(never)]
    fn note_placed(&self, fault: &PageFault<'_>, shape: Shape, around: &FaultAround) {
        let before = self.with(fault.space(), |it| {
            let before = it.placed;
            it.placed.shape = shape;
            it.placed.count = 0;
            for (dest, address) in it.placed.addresses.iter_mut().zip(around.addresses()) {
                *dest = *address;
                it.placed.count += 1;
            }
            let page = |address: u64| address / PAGE_LEN as u64;
            let at = fault.address();
            let low = around.addresses().first().map_or(at, |first| at.min(*first));
            let high = around.addresses().last().map_or(at, |last| at.max(*last));
            it.prefetch.placed(page(low), page(high));
            before
        });
        let (resident, touched) = fault.touched(&before.addresses[..before.count]);
        self.with(fault.space(), |it| {
            // The faulting page was prefetched too, and is a hit.
            it.prefetch.touched(shape, None);
            for bit in (0..PAGES).map(|at| 1 << at).filter(|bit| resident & bit != 0) {
                if touched & bit != 0 {
                    it.prefetch.touched(before.shape, None);
                } else {
                    it.prefetch.wasted(before.shape);
                }
            }
        });
    }
}

/// The part of a prefetch that has not started, because no memory was free for it.
pub(super) struct Left {
    space: u64,
    shape: Shape,
    list: List,
}

/// The candidates for one batch.
struct List {
    entries: [EntryId; PAGES],
    addresses: [u64; PAGES],
    count: usize,
}

impl List {
    const EMPTY: Self = Self { entries: [EntryId(0); PAGES], addresses: [0; PAGES], count: 0 };

    /// Takes up to one batch of pages from `plan`, and keeps those that are swapped out.
    #[inline(never)]
    fn fill(&mut self, fault: &PageFault<'_>, plan: &mut Plan) {
        let mut count = 0;
        for (dest, page) in self.addresses.iter_mut().zip(plan.take(PAGES)) {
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
    fn retain_free(&mut self, state: &State) {
        let mut kept = 0;
        for at in 0..self.count {
            if state.owner.under_way(self.entries[at]).is_none() {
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
    pub(super) fn fetch_ahead(&self, fault: &PageFault<'_>, is_new: bool) -> Option<Left> {
        if !sysctls::prefetches() {
            return None;
        }
        let (mm_id, page) = (fault.space(), fault.address() / PAGE_LEN as u64);
        let mut plan = self.programs.with(mm_id, |it| {
            if is_new {
                it.prefetch.fault(page)
            } else {
                it.prefetch.reached(page)
            }
        });
        let mut count = usize::from(Plan::count(&plan));
        let mut deferred = Left { space: mm_id, shape: plan.shape(), list: List::EMPTY };
        while count > 0 {
            deferred.list.fill(fault, &mut plan);
            count = count.saturating_sub(PAGES);
            if !self.begin_ahead(&mut deferred) {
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
    pub(super) fn fetch_left(&self, deferred: &mut Left) {
        reclaim::make_room(deferred.list.count as u64);
        self.begin_ahead(deferred);
    }

    /// Starts a batch with as many pages as can be allocated without waiting, and leaves the rest
    /// in the list. Returns whether the caller may start another batch.
    fn begin_ahead(&self, deferred: &mut Left) -> bool {
        let Some(op) = self.begin_batch(deferred) else { return false };
        self.send_all_of(op, Full::Leave);
        deferred.list.count == 0
    }

    /// Creates the batch. This is separate from sending because each needs a large stack frame.
    #[inline(never)]
    fn begin_batch(&self, deferred: &mut Left) -> Option<OpId> {
        let list = &mut deferred.list;
        let state = self.state.lock();
        list.retain_free(&state);
        if state.owner.batches() >= AHEAD_BATCHES {
            list.count = 0;
        }
        drop(state);
        let mut pages = [const { None }; PAGES];
        let mut allocated = 0;
        for page in pages.iter_mut().take(list.count) {
            *page = Page::new_easily();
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
        let mut addresses = [0; PAGES];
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
        let fault_state = Ahead::of(deferred.space, deferred.shape, addresses);
        state.begin_fetch(op, &mut pages, false, Some(fault_state));
        drop(state);
        list.skip(allocated);
        Some(op)
    }

    /// Completes a fault whose page has been mapped. If the batch was prefetched for this address
    /// space, also maps its other pages that have arrived.
    #[inline(never)]
    pub(super) fn fault_around(&self, fault: &PageFault<'_>, page_ref: Place) {
        let mut around = FaultAround::new();
        let (mut positions, mut count) = ([0_u8; PAGES], 0);
        let mut state = self.state.lock();
        let fault_state = state.fetch(page_ref.op, page_ref.serial).and_then(|fetch| fetch.ahead);
        let Some(fault_state) =
            fault_state.filter(|fault_state| fault_state.space == fault.space())
        else {
            drop(state);
            return self.settle(page_ref, [(page_ref.position, None)].into_iter());
        };
        for at in fault_state.order().into_iter().filter(|at| *at != page_ref.position) {
            let Some(entry) = state.owner.entry_at(page_ref.op, at) else { continue };
            let word = state.owner.word(entry);
            let Some(fetch) = state.fetch(page_ref.op, page_ref.serial) else { break };
            let Some(page) = fetch.take(at) else { continue };
            let address = fault_state.addresses[usize::from(at)];
            match around.push(address, word, page) {
                None => {
                    positions[count] = at;
                    count += 1;
                }
                Some(page) => fetch.give_back(at, Some(page)),
            }
        }
        drop(state);
        self.programs.note_placed(fault, fault_state.shape, &around);
        if count != 0 {
            let mapped = fault.place(&mut around).unwrap_or(0);
            stats::FETCHED_AHEAD.add(mapped as u64);
        }
        let others = positions[..count].iter().enumerate();
        let others = others.map(|(at, position)| (*position, around.take(at)));
        self.settle(page_ref, core::iter::once((page_ref.position, None)).chain(others));
    }
}
