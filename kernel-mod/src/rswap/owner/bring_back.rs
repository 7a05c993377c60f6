//! Brings pages back without a fault: their holder wants them to leave and no other
//! takes them, or root calls all back.

use kapi::{
    alloc::Memory,
    mm::page::{BackBatch, Page, PAGE_LEN},
    Result,
};
use netproto::msg::rswap::BatchFlags;
use vm_remote::rswap::owner::{EntryId, OpId, Stage};

use super::{
    ahead::Ahead,
    make::OPS,
    send::Full,
    state::{Batch, OwnerDriver, PAGES},
    stats, sysctls,
};
use crate::net::now;

/// Batches of this kind under way at most.
const BATCHES: usize = 4;
/// Entries that a call looks at.
const LOOK: u32 = 4096;
/// The part of memory that must be available for a page to come back by itself.
const SPARE_PART: u64 = 16;

/// What is brought back at present.
pub(super) struct BringBack {
    batch: BackBatch,
    /// How far it is with calling all back, and whether it has found any in this pass.
    cursor: u32,
    found: bool,
}

/// Pages that came, and where they belong.
struct Came {
    frames: [u64; PAGES],
    tags: [u64; PAGES],
    pages: [Option<Page>; PAGES],
    count: usize,
}

impl BringBack {
    pub(super) fn new() -> Result<Self> {
        Ok(Self { batch: BackBatch::new()?, cursor: 0, found: false })
    }

    /// Brings some back. True if it has to be called again soon.
    pub(super) fn turn(&mut self, driver: &OwnerDriver) -> bool {
        let mut under_way = 0;
        for at in 0..OPS {
            under_way += usize::from(self.put_in(driver, OpId(at)));
        }
        while under_way < BATCHES && has_memory() {
            let mut list = [EntryId(0); PAGES];
            let mut count = 0;
            while let Some(place) = list.get_mut(count) {
                let Some((entry, _)) = driver.state.lock().owner.poll_returning() else { break };
                *place = entry;
                count += 1;
            }
            if count == 0 && sysctls::recalls() {
                count = self.recall(driver, &mut list);
            }
            if count == 0 || !begin(driver, &list[..count]) {
                break;
            }
            under_way += 1;
        }
        under_way != 0 || sysctls::recalls()
    }

    /// Swapped pages from the cursor on.
    #[inline(never)]
    fn recall(&mut self, driver: &OwnerDriver, list: &mut [EntryId; PAGES]) -> usize {
        let mut count = 0;
        let state = driver.state.lock();
        let end = state.owner.room();
        for _ in 0..LOOK {
            if self.cursor >= end {
                if !self.found {
                    sysctls::end_recall();
                }
                (self.cursor, self.found) = (0, false);
                break;
            }
            let entry = EntryId(self.cursor);
            self.cursor += 1;
            if state.owner.stage(entry) == Stage::Swapped {
                self.found = true;
                list[count] = entry;
                count += 1;
            }
            if count == PAGES {
                break;
            }
        }
        count
    }

    /// Puts in what a batch has brought, if it is over. True if it is one of these and is not.
    #[inline(never)]
    fn put_in(&mut self, driver: &OwnerDriver, op: OpId) -> bool {
        let mut state = driver.state.lock();
        let (done, _) = state.owner.fetched(op);
        match state.batches.get_mut(usize::from(op.0)) {
            Some(Batch::In(fetch)) => {
                // A page that is being copied, or put in, is not here.
                let is_open = !fetch.over || done & !fetch.came != 0;
                if is_open || fetch.ahead.as_mut().is_some_and(Ahead::is_kept) {
                    return fetch.ahead.is_none();
                }
            }
            _ => return false,
        }
        let mut came =
            Came { frames: [0; PAGES], tags: [0; PAGES], pages: [const { None }; PAGES], count: 0 };
        let mut places = [None; PAGES];
        for (position, place) in places.iter_mut().enumerate() {
            let entry = state.owner.entry_at(op, position as u8);
            *place =
                entry.and_then(|entry| Some((state.owner.word(entry), state.owner.frame(entry)?)));
        }
        let ended = driver.end_fetch(&mut state, op);
        drop(state);
        let Batch::In(mut fetch) = ended else { return false };
        if let Some(ahead) = &fetch.ahead {
            if !fetch.lead {
                driver.programs.wasted(ahead, fetch.left());
            }
            driver.room.wake_all();
            return false;
        }
        for (position, (place, page)) in places.iter().zip(&mut fetch.pages).enumerate() {
            let is_here = fetch.came >> position & 1 != 0;
            if let (true, Some((word, frame)), Some(page)) = (is_here, place, page.take()) {
                came.frames[came.count] = *frame;
                came.tags[came.count] = *word;
                came.pages[came.count] = Some(page);
                came.count += 1;
            }
        }
        self.place(&mut came);
        driver.room.wake_all();
        false
    }

    fn place(&mut self, came: &mut Came) {
        let count = came.count;
        let placed =
            self.batch.run(&came.frames[..count], &came.tags[..count], &mut came.pages[..count]);
        match placed {
            Ok(placed) => stats::FETCHED_HOME.add(placed as u64),
            Err(errno) => log::warn!("cannot map pages fetched from remote swap: {errno}"),
        }
    }
}

fn has_memory() -> bool {
    let memory = Memory::now();
    memory.available > memory.total / SPARE_PART + (PAGES * PAGE_LEN) as u64
}

/// Begins to fetch pages that nobody waits for.
#[inline(never)]
fn begin(driver: &OwnerDriver, list: &[EntryId]) -> bool {
    let mut pages = [const { None }; PAGES];
    let mut count = 0;
    // What there is no page for would never come: it is for another time.
    for place in pages.iter_mut().take(list.len()) {
        let Ok(page) = Page::new() else { break };
        *place = Some(page);
        count += 1;
    }
    let Some((first, more)) = list[..count].split_first() else { return false };
    let mut state = driver.state.lock();
    let begun = state.owner.fetch(now(), *first, more, BatchFlags::empty());
    let Ok(op) = begun else {
        drop(state);
        // The machine offers those again that it wants back.
        return false;
    };
    state.begin_fetch(op, &mut pages, false, None);
    drop(state);
    driver.send_all_of(op, Full::Leave);
    true
}
