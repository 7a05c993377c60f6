//! A process needs a page that is elsewhere. Runs in the process.
//!
//! ```text
//!  access ── no batch brings it ─> one is begun ─┐
//!    ^   └── a batch brings it ──────────────────┴─> let go of all locks, wait ─┐
//!    └──────────────────────────────────────────────────────────────────────────┘
//!        └── it is here ─> put in, with what has come beside it
//! ```
//! A page that was taken out of its batch is put in, or comes back: whoever waits for it meanwhile
//! sleeps, and is woken by that.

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
    ahead::{Ahead, Left},
    driver, reclaim,
    send::Full,
    state::{Batch, Fetch, OwnerDriver, State, PAGES},
    stats, sysctls,
};
use crate::{
    net::now,
    pager::{lost, page_for},
    rswap::content,
};

/// Where a page is on its way.
#[derive(Clone, Copy)]
pub(super) struct Place {
    pub(super) op: OpId,
    /// Tells the batch from others that had its number.
    pub(super) serial: u64,
    pub(super) position: u8,
}

/// Why a page can't be had.
enum Failed {
    /// It is nowhere.
    Lost(Loss),
    /// It is somewhere, but did not come in time.
    TooLong,
}

/// A page that is here, and was taken out of its batch.
struct Here {
    place: Place,
    page: Page,
    /// It came packed in so many bytes; zero if it is whole.
    packed_len: usize,
    /// It came before anybody had faulted on it.
    is_ahead: bool,
}

/// How it is with a page that is faulted on.
enum Found {
    Here(Here),
    /// A batch brings it.
    Coming(Place),
    /// No batch does.
    Nowhere,
    Failed(Failed),
}

/// Puts the page in, or has it come: then the access is to be tried again. `EIO` if it can't be
/// had, `EINTR` if the task is to die.
pub(crate) fn page_fault(fault: PageFault<'_>, entry: u32) -> Result {
    let driver = driver().ok_or(Errno::EIO)?;
    let entry = EntryId(entry);
    match driver.find(entry) {
        Found::Here(here) => driver.put_in(fault, here),
        Found::Coming(place) => {
            stats::JOINED.add(1);
            let left = driver.fetch_ahead(&fault, false);
            driver.wait_for(fault, place, left)
        }
        Found::Nowhere => driver.ask(fault, entry),
        Found::Failed(failed) => {
            tell_lost(&fault, &failed);
            Err(Errno::EIO)
        }
    }
}

/// No frame is free for a fetched page.
pub(crate) fn make_room() {
    reclaim::make_room(1);
}

/// A page of the pool was given up. From any context.
pub(crate) fn page_freed(entry: u32) {
    if let Some(driver) = driver() {
        driver.gave_up(EntryId(entry));
    }
}

/// Counts and reports an access that fails.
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
    /// Takes a page out that has come: it is to be put in, or comes back.
    pub(super) fn take(&mut self, position: u8) -> Option<Page> {
        let is_here = self.came >> position & 1 != 0;
        let page = self.pages.get_mut(usize::from(position)).filter(|_| is_here)?.take()?;
        self.came &= !(1 << position);
        Some(page)
    }

    /// It was put in, or comes back.
    pub(super) fn give_back(&mut self, position: u8, page: Option<Page>) {
        self.came |= 1 << position;
        if let Some(place) = self.pages.get_mut(usize::from(position)) {
            *place = page;
        }
    }
}

impl State {
    /// Notes a batch on its way back. With `lead` a task waits for its first page.
    #[inline(never)]
    pub(super) fn begin_fetch(
        &mut self,
        op: OpId,
        pages: &mut [Option<Page>; PAGES],
        lead: bool,
        ahead: Option<Ahead>,
    ) -> u64 {
        self.serial += 1;
        let serial = self.serial;
        let pages = core::mem::replace(pages, [const { None }; PAGES]);
        if let Some(batch) = self.batches.get_mut(usize::from(op.0)) {
            let gather = Gather::new();
            let (came, packed_len, over) = (0, 0, false);
            *batch =
                Batch::In(Fetch { serial, pages, came, gather, packed_len, over, lead, ahead });
        }
        serial
    }

    /// Where an entry is on its way.
    fn place_of(&self, entry: EntryId) -> Option<Place> {
        let op = self.owner.under_way(entry)?;
        let Some(Batch::In(fetch)) = self.batches.get(usize::from(op.0)) else { return None };
        let position = (0..PAGES as u8).find(|at| self.owner.entry_at(op, *at) == Some(entry))?;
        Some(Place { op, serial: fetch.serial, position })
    }
}

impl OwnerDriver {
    /// Looks for a page, and takes it out of its batch if it is there.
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
        let Some(place) = state.place_of(entry) else { return Found::Nowhere };
        let settled = state.settled(place.op, place.serial, place.position);
        let Some(fetch) = state.fetch(place.op, place.serial) else { return Found::Nowhere };
        match settled {
            Some(true) => {
                if let Some(page) = fetch.take(place.position) {
                    let is_first = place.position == 0;
                    let packed_len =
                        if is_first { core::mem::take(&mut fetch.packed_len) } else { 0 };
                    let is_ahead = !fetch.lead;
                    return Found::Here(Here { place, page, packed_len, is_ahead });
                }
            }
            Some(false) if fetch.lead => return Found::Failed(Failed::TooLong),
            Some(false) => (),
            None if fetch.ahead.as_mut().is_some_and(Ahead::is_late) => {
                return Found::Failed(Failed::TooLong)
            }
            None => return Found::Coming(place),
        }
        // It has not brought the page, and will not: the page is asked for by itself.
        let ended = self.end_fetch(&mut state, place.op);
        drop(state);
        drop(ended);
        // Others may wait for pages that it was to bring beside this one.
        if let Some(queue) = self.waits.get(usize::from(place.op.0)) {
            queue.wake_all();
        }
        self.room.wake_all();
        Found::Nowhere
    }

    /// Asks for a page that no batch brings.
    #[inline(never)]
    fn ask(&self, fault: PageFault<'_>, entry: EntryId) -> Result {
        let (fault, page) = match page_for(fault) {
            Ok(found) => found,
            Err(result) => return result,
        };
        match self.begin_fault(entry, page) {
            Ok(place) => {
                // What comes next is asked for before the wait.
                let left = self.fetch_ahead(&fault, true);
                self.wait_for(fault, place, left)
            }
            Err(FetchRefused::NoBatch) => {
                stats::NO_BATCH.add(1);
                if !fault.may_wait() {
                    return Err(Errno::EAGAIN);
                }
                let _apart = fault.let_go();
                let span = span_until(now().after(sysctls::fetch_policy().give_up));
                let is_room = || self.state.lock().owner.has_room();
                let waited = self.room.wait_in_turn(&self.room_turn, span, is_room);
                waited.map(drop).map_err(|_| Errno::EINTR)
            }
            // It has changed just now: the access finds out how.
            Err(FetchRefused::UnderWay(_) | FetchRefused::Lost(_) | FetchRefused::Unknown) => {
                Ok(())
            }
        }
    }

    /// Begins a batch for a page that is waited for, and asks for it.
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

    /// Waits for a page without the locks of the fault, until it is here, or will not come, or it
    /// has taken too long. Then the access is to be tried again.
    #[inline(never)]
    fn wait_for(&self, fault: PageFault<'_>, place: Place, mut left: Option<Left>) -> Result {
        if !fault.may_wait() {
            return Err(Errno::EAGAIN);
        }
        let _apart = fault.let_go();
        if let Some(left) = &mut left {
            self.fetch_left(left);
        }
        let Some(queue) = self.waits.get(usize::from(place.op.0)) else { return Ok(()) };
        let Place { op, serial, position } = place;
        let is_done = || self.state.lock().settled(op, serial, position).is_some();
        while let Some(span) = self.next_look(place) {
            let waited = queue.wait(Mode::Killable, Some(span), is_done);
            if waited.map_err(|_| Errno::EINTR)? == Waited::Ready {
                break;
            }
            // Who waits repeats the request: the thread is not woken for it.
            self.send_all_of(op, Full::Leave);
        }
        Ok(())
    }

    /// How long to wait for a page before the next look at it; `None` if it has taken too long.
    fn next_look(&self, place: Place) -> Option<core::time::Duration> {
        let mut state = self.state.lock();
        let next = state.owner.poll_timeout_of(now(), place.op);
        let give_up = now().after(sysctls::fetch_policy().give_up);
        let fetch = state.fetch(place.op, place.serial)?;
        let end = fetch.ahead.as_mut().map_or(Some(give_up), Ahead::wait)?;
        Some(span_until(next.map_or(end, |next| next.min(end))))
    }

    /// Puts a page in, and what has come beside it.
    #[inline(never)]
    fn put_in(&self, fault: PageFault<'_>, here: Here) -> Result {
        let Here { place, mut page, packed_len, is_ahead } = here;
        let began = now();
        if packed_len != 0 && !self.unpack(&mut page, packed_len) {
            // Damaged memory. It does not come, unless it is asked for anew.
            drop(page);
            self.settle(place, core::iter::once((place.position, None)));
            tell_lost(&fault, &Failed::TooLong);
            return Err(Errno::EIO);
        }
        // What comes next is asked for before this one's neighbours are put in.
        let mut left = if is_ahead { self.fetch_ahead(&fault, false) } else { None };
        match fault.put(page) {
            Put::Done => {
                stats::FETCHED_FAULT.add(1);
                self.note_wait(place, began);
                self.fault_around(&fault, place);
            }
            // It may stand elsewhere, in a child.
            Put::Gone(page) => self.settle(place, core::iter::once((place.position, Some(page)))),
            Put::Held(page) => {
                self.settle(place, core::iter::once((place.position, Some(page))));
                if self.is_refused_often(place) {
                    give_way();
                }
            }
        }
        if let Some(left) = left.as_mut().filter(|_| fault.may_wait()) {
            let _apart = fault.let_go();
            self.fetch_left(left);
        }
        Ok(())
    }

    /// How long the task has waited for the page that it has now.
    fn note_wait(&self, place: Place, began: Instant) {
        let mut state = self.state.lock();
        let fetch = state.fetch(place.op, place.serial);
        let waited = fetch.and_then(|fetch| fetch.ahead.as_mut()?.end_wait());
        let took = now().since(waited.unwrap_or(began));
        state.latency.record(took.as_ns());
        kapi::task::load::charge_swap_wait(took.as_ns());
    }

    /// Whether others have had the pool's page for long, while this one was to take its place: they
    /// have waited for it too, and need a processor to leave.
    fn is_refused_often(&self, place: Place) -> bool {
        let mut state = self.state.lock();
        let fetch = state.fetch(place.op, place.serial);
        fetch.and_then(|fetch| fetch.ahead.as_mut()).is_some_and(Ahead::is_refused_often)
    }

    /// Pages that were taken out of a batch, by position: they were put in, or come back. Ends the
    /// batch if that was all of it.
    #[inline(never)]
    pub(super) fn settle(&self, of: Place, pages: impl Iterator<Item = (u8, Option<Page>)>) {
        let mut state = self.state.lock();
        let (done, _) = state.owner.fetched(of.op);
        let Some(fetch) = state.fetch(of.op, of.serial) else { return };
        pages.for_each(|(position, page)| fetch.give_back(position, page));
        let is_whole = fetch.over && done & !fetch.came == 0 && !fetch.has_left();
        let ended = is_whole.then(|| self.end_fetch(&mut state, of.op));
        drop(state);
        // Somebody may have faulted on one of them meanwhile.
        if let Some(queue) = self.waits.get(usize::from(of.op.0)) {
            queue.wake_all();
        }
        if ended.is_some() {
            drop(ended);
            self.room.wake_all();
        }
    }

    /// Makes a page whole that came packed. Who needs it does that, not who receives it.
    #[inline(never)]
    fn unpack(&self, page: &mut Page, len: usize) -> bool {
        let free = self.unpacking.iter().find_map(Mutex::try_lock);
        let Some(mut packed) = free.or_else(|| self.unpacking.first().map(Mutex::lock)) else {
            return false;
        };
        let is_made = match (packed.get_mut(..len), page.bytes().get(..len)) {
            (Some(place), Some(bytes)) => {
                place.copy_from_slice(bytes);
                content::take(place, page.bytes_mut())
            }
            _ => false,
        };
        stats::NOT_UNPACKED.add(u64::from(!is_made));
        is_made
    }

    /// Ends a batch. The caller drops what it had without the lock.
    #[inline(never)]
    pub(super) fn end_fetch(&self, state: &mut State, op: OpId) -> Batch {
        state.owner.end_fetch(op);
        state
            .batches
            .get_mut(usize::from(op.0))
            .map_or(Batch::None, |batch| core::mem::replace(batch, Batch::None))
    }
}
