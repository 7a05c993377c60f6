//! Pages that are fetched before they are faulted on, in batches of their own. They wait in the
//! batch. The first fault on one of them puts in all that have come by then, and asks for what
//! comes next; so a scan faults once for a batch, and its pages travel while it uses others.
//! What nobody touches is dropped, and is at its holder still.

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

/// Programs whose faults are remembered.
const PROGRAMS: usize = 64;

/// Pages that came ahead wait so long to be touched, times the time scale.
const WAIT: Duration = Duration::from_ms(500);

/// While so many batches are under way nothing is fetched ahead.
const AHEAD_BATCHES: usize = 64;

/// So often a page finds others at its place before its task waits for a moment: each time that
/// task lets one go.
const REFUSED_OFTEN: u8 = 8;

/// What is known of a batch whose pages tasks fault on.
#[derive(Clone, Copy)]
pub(super) struct Ahead {
    /// The program that it was fetched ahead for; zero if a fault has begun it.
    space: u64,
    /// Which way the pages lie.
    shape: Shape,
    /// Their user addresses, by position.
    addresses: [u64; PAGES],
    /// Since then a task waits for one of them.
    waited: Option<Instant>,
    /// Since then nothing more comes.
    over: Option<Instant>,
    refused: u8,
}

fn wait_of_pages() -> Duration {
    WAIT.times(u64::from(net::timescale()))
}

impl Ahead {
    /// Of a batch that a fault has begun.
    pub(super) fn of_fault() -> Self {
        Self::of(0, Shape::Around, [0; PAGES])
    }

    fn of(space: u64, shape: Shape, addresses: [u64; PAGES]) -> Self {
        Self { space, shape, addresses, waited: None, over: None, refused: 0 }
    }

    /// Positions by address.
    fn order(&self) -> [u8; PAGES] {
        let mut order = [0_u8; PAGES];
        (0..PAGES as u8).zip(&mut order).for_each(|(at, place)| *place = at);
        netproto::sort::by_key(&mut order, |at| self.addresses[usize::from(*at)]);
        order
    }

    /// A task waits for one of its pages: until when. `None` if that was so long ago that it has to
    /// give up.
    pub(super) fn wait(&mut self) -> Option<Instant> {
        let since = *self.waited.get_or_insert_with(now);
        let end = since.after(sysctls::fetch_policy().give_up);
        (now() < end).then_some(end)
    }

    /// Since when it did, if it did.
    pub(super) fn end_wait(&mut self) -> Option<Instant> {
        self.waited.take()
    }

    /// Whether who waits for its pages has to give up. All who did hear of it; who comes later
    /// waits anew.
    pub(super) fn is_late(&mut self) -> bool {
        let Some(since) = self.waited else { return false };
        let end = since.after(sysctls::fetch_policy().give_up);
        if now() >= end.after(wait_of_pages()) {
            self.waited = None;
        }
        self.waited.is_some() && now() >= end
    }

    /// Whether its pages are to wait longer for a task to touch them, as nothing more comes.
    pub(super) fn is_kept(&mut self) -> bool {
        now().since(*self.over.get_or_insert_with(now)) < wait_of_pages()
    }

    /// One of its pages could not be put in.
    pub(super) fn is_refused_often(&mut self) -> bool {
        self.refused = self.refused.saturating_add(1);
        self.refused > REFUSED_OFTEN
    }
}

/// Pages that were put in, and of which it is not known whether they pay.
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
    const fn new(space: u64) -> Self {
        let placed = Placed { shape: Shape::Around, addresses: [0; PAGES], count: 0 };
        Self { space, prefetch: Prefetch::new(), placed }
    }
}

/// Programs and what is known of their faults. One that is not seen for long loses its place.
pub(super) struct Programs(SpinLock<Vec<Program>>);

impl Programs {
    pub(super) fn new() -> Result<Self> {
        let mut list = Vec::new();
        list.try_reserve_exact(PROGRAMS)?;
        list.resize_with(PROGRAMS, || Program::new(0));
        Ok(Self(SpinLock::new(lock_class!(c"holon-swap-ahead"), list)?))
    }

    fn with<R>(&self, space: u64, use_it: impl FnOnce(&mut Program) -> R) -> R {
        let mut list = self.0.lock();
        // Addresses of structures: their low bits tell nothing.
        let at = (space >> 6).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 58;
        let program = &mut list[at as usize];
        if program.space != space {
            *program = Program::new(space);
        }
        use_it(program)
    }

    /// Pages that came ahead were not touched.
    pub(super) fn wasted(&self, ahead: &Ahead, count: u32) {
        self.with(ahead.space, |it| (0..count).for_each(|_| it.prefetch.wasted(ahead.shape)));
    }

    /// What is put in now, with the page that is faulted on. It is time to see what the last ones
    /// were good for.
    #[inline(never)]
    fn note_placed(&self, fault: &PageFault<'_>, shape: Shape, around: &FaultAround) {
        let before = self.with(fault.space(), |it| {
            let before = it.placed;
            it.placed.shape = shape;
            it.placed.count = 0;
            for (place, address) in it.placed.addresses.iter_mut().zip(around.addresses()) {
                *place = *address;
                it.placed.count += 1;
            }
            let page = |address: u64| address / PAGE_LEN as u64;
            let at = fault.address();
            let low = around.addresses().first().map_or(at, |first| at.min(*first));
            let high = around.addresses().last().map_or(at, |last| at.max(*last));
            it.prefetch.placed(page(low), page(high));
            before
        });
        let (here, touched) = fault.touched(&before.addresses[..before.count]);
        self.with(fault.space(), |it| {
            // The one that is faulted on paid.
            it.prefetch.touched(shape, None);
            for bit in (0..PAGES).map(|at| 1 << at).filter(|bit| here & bit != 0) {
                if touched & bit != 0 {
                    it.prefetch.touched(before.shape, None);
                } else {
                    it.prefetch.wasted(before.shape);
                }
            }
        });
    }
}

/// Pages that are to be fetched ahead, and for which there was no room at once.
pub(super) struct Left {
    space: u64,
    shape: Shape,
    list: List,
}

/// Pages that a batch is to bring.
struct List {
    entries: [EntryId; PAGES],
    addresses: [u64; PAGES],
    count: usize,
}

impl List {
    const EMPTY: Self = Self { entries: [EntryId(0); PAGES], addresses: [0; PAGES], count: 0 };

    /// Takes up the next of a plan, a batch at most, that are elsewhere.
    #[inline(never)]
    fn fill(&mut self, fault: &PageFault<'_>, plan: &mut Plan) {
        let mut count = 0;
        for (place, page) in self.addresses.iter_mut().zip(plan.take(PAGES)) {
            *place = page.wrapping_mul(PAGE_LEN as u64);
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

    /// Without those that some batch brings already.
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

    /// Without the first ones.
    fn skip(&mut self, count: usize) {
        self.entries.copy_within(count..self.count, 0);
        self.addresses.copy_within(count..self.count, 0);
        self.count -= count;
    }
}

impl OwnerDriver {
    /// A page is faulted on, which some batch brings or none (then `is_new`): asks for what is
    /// likely to be wanted next. Gives what there is no room for now.
    #[inline(never)]
    pub(super) fn fetch_ahead(&self, fault: &PageFault<'_>, is_new: bool) -> Option<Left> {
        if !sysctls::prefetches() {
            return None;
        }
        let (space, page) = (fault.space(), fault.address() / PAGE_LEN as u64);
        let mut plan = self.programs.with(space, |it| {
            if is_new {
                it.prefetch.fault(page)
            } else {
                it.prefetch.reached(page)
            }
        });
        let mut count = usize::from(Plan::count(&plan));
        let mut left = Left { space, shape: plan.shape(), list: List::EMPTY };
        while count > 0 {
            left.list.fill(fault, &mut plan);
            count = count.saturating_sub(PAGES);
            if !self.begin_ahead(&mut left) {
                break;
            }
        }
        if left.list.count == 0 {
            None
        } else {
            Some(left)
        }
    }

    /// Asks for what there was no room for: others' pages go first, for a moment. Without the locks
    /// of a fault.
    #[inline(never)]
    pub(super) fn fetch_left(&self, left: &mut Left) {
        reclaim::make_room(left.list.count as u64);
        self.begin_ahead(left);
    }

    /// Begins a batch of as many pages as there is room for at once; the others stay in the list.
    /// False if no more should be begun.
    fn begin_ahead(&self, left: &mut Left) -> bool {
        let Some(op) = self.begin_batch(left) else { return false };
        self.send_all_of(op, Full::Leave);
        left.list.count == 0
    }

    /// Apart from its sending, for both need much of the stack.
    #[inline(never)]
    fn begin_batch(&self, left: &mut Left) -> Option<OpId> {
        let list = &mut left.list;
        let state = self.state.lock();
        list.retain_free(&state);
        if state.owner.batches() >= AHEAD_BATCHES {
            list.count = 0;
        }
        drop(state);
        let mut pages = [const { None }; PAGES];
        let mut easy = 0;
        for page in pages.iter_mut().take(list.count) {
            *page = Page::new_easily();
            if page.is_none() {
                break;
            }
            easy += 1;
        }
        let (first, more) = list.entries[..easy].split_first()?;
        let mut state = self.state.lock();
        let Ok(op) = state.owner.fetch(now(), *first, more, BatchFlags::empty()) else {
            drop(state);
            list.count = 0;
            return None;
        };
        let mut addresses = [0; PAGES];
        // What went meanwhile is left out of the batch.
        let mut from = 0;
        for (at, address) in addresses.iter_mut().enumerate() {
            let Some(entry) = state.owner.entry_at(op, at as u8) else { break };
            while from < easy && list.entries[from] != entry {
                from += 1;
            }
            *address = list.addresses.get(from).copied().unwrap_or(0);
        }
        let ahead = Ahead::of(left.space, left.shape, addresses);
        state.begin_fetch(op, &mut pages, false, Some(ahead));
        drop(state);
        list.skip(easy);
        Some(op)
    }

    /// The page at a place was put in: so is what has come beside it, if it was fetched ahead for
    /// this program.
    #[inline(never)]
    pub(super) fn fault_around(&self, fault: &PageFault<'_>, place: Place) {
        let mut around = FaultAround::new();
        let (mut positions, mut count) = ([0_u8; PAGES], 0);
        let mut state = self.state.lock();
        let ahead = state.fetch(place.op, place.serial).and_then(|fetch| fetch.ahead);
        let Some(ahead) = ahead.filter(|ahead| ahead.space == fault.space()) else {
            drop(state);
            return self.settle(place, [(place.position, None)].into_iter());
        };
        for at in ahead.order().into_iter().filter(|at| *at != place.position) {
            let Some(entry) = state.owner.entry_at(place.op, at) else { continue };
            let word = state.owner.word(entry);
            let Some(fetch) = state.fetch(place.op, place.serial) else { break };
            let Some(page) = fetch.take(at) else { continue };
            let address = ahead.addresses[usize::from(at)];
            match around.push(address, word, page) {
                None => {
                    positions[count] = at;
                    count += 1;
                }
                Some(page) => fetch.give_back(at, Some(page)),
            }
        }
        drop(state);
        self.programs.note_placed(fault, ahead.shape, &around);
        if count != 0 {
            let placed = fault.place(&mut around).unwrap_or(0);
            stats::FETCHED_AHEAD.add(placed as u64);
        }
        let others = positions[..count].iter().enumerate();
        let others = others.map(|(at, position)| (*position, around.take(at)));
        self.settle(place, core::iter::once((place.position, None)).chain(others));
    }
}
