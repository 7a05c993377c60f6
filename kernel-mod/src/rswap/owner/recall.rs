//! Fetches and maps pages without a fault. Runs on the worker thread.
//!
//! A page is recalled when its holder hands it back and no other holder has room, or when root
//! writes to `swap/recall`. Recalls pause while local memory is low. The same pass removes the
//! demand fetches and prefetches that no task has claimed.

use kapi::{
    alloc::Memory,
    mm::page::{BackBatch, Page, PAGE_LEN},
    Result,
};
use netproto::msg::rswap::BatchFlags;
use vm_remote::rswap::owner::{EntryId, OpId, Stage};

use super::{
    init::OPS,
    prefetch::Ahead,
    send::Full,
    state::{Batch, OwnerDriver, PAGES},
    stats, sysctls,
};
use crate::net::now;

/// The maximum number of concurrent recall batches.
const BATCHES: usize = 4;
/// The number of entries to scan per acquisition of the spinlock.
const LOOK: u32 = 4096;
/// Pages are recalled only while more than total memory divided by this is available.
const SPARE_PART: u64 = 16;

/// The progress of recalls.
pub(super) struct BringBack {
    batch: BackBatch,
    /// The next entry to scan for `swap/recall`. `found` is set if this scan has seen a swapped
    /// page.
    cursor: u32,
    found: bool,
}

/// Pages to map, each with the PFN and the tag of the device page that it replaces.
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

    /// Completes finished batches and starts new ones. Returns whether a recall is in progress.
    pub(super) fn turn(&mut self, driver: &OwnerDriver) -> bool {
        let mut in_flight = 0;
        for at in 0..OPS {
            in_flight += usize::from(self.put_in(driver, OpId(at)));
        }
        while in_flight < BATCHES && has_memory() {
            let mut list = [EntryId(0); PAGES];
            let mut count = 0;
            while let Some(dest) = list.get_mut(count) {
                let Some((entry, _)) = driver.state.lock().owner.poll_returning() else { break };
                *dest = entry;
                count += 1;
            }
            if count == 0 && sysctls::recalls() {
                count = self.recall(driver, &mut list);
            }
            if count == 0 || !begin(driver, &list[..count]) {
                break;
            }
            in_flight += 1;
        }
        in_flight != 0 || sysctls::recalls()
    }

    /// Fills `list` with the next swapped-out entries, and returns their number. Clears
    /// `swap/recall` after a full scan that found none.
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

    /// Removes a finished fetch, mapping the pages of a recall and freeing expired ones otherwise.
    /// Returns whether the batch is a recall that is still in progress.
    #[inline(never)]
    fn put_in(&mut self, driver: &OwnerDriver, op: OpId) -> bool {
        let mut state = driver.state.lock();
        let (done, _) = state.owner.fetched(op);
        match state.batches.get_mut(usize::from(op.0)) {
            Some(Batch::In(fetch)) => {
                // A page that is done but not marked as arrived is being filled or mapped.
                let is_open = !fetch.over || done & !fetch.came != 0;
                if is_open || fetch.ahead.as_mut().is_some_and(Ahead::is_kept) {
                    return fetch.ahead.is_none();
                }
            }
            _ => return false,
        }
        let mut arrived =
            Came { frames: [0; PAGES], tags: [0; PAGES], pages: [const { None }; PAGES], count: 0 };
        let mut targets = [None; PAGES];
        for (position, dest) in targets.iter_mut().enumerate() {
            let entry = state.owner.entry_at(op, position as u8);
            *dest =
                entry.and_then(|entry| Some((state.owner.word(entry), state.owner.frame(entry)?)));
        }
        let ended = driver.end_fetch(&mut state, op);
        drop(state);
        let Batch::In(mut fetch) = ended else { return false };
        if let Some(fault_state) = &fetch.ahead {
            if !fetch.lead {
                driver.programs.wasted(fault_state, fetch.left());
            }
            driver.room.wake_all();
            return false;
        }
        for (position, (dest, page)) in targets.iter().zip(&mut fetch.pages).enumerate() {
            let has_arrived = fetch.came >> position & 1 != 0;
            if let (true, Some((word, frame)), Some(page)) = (has_arrived, dest, page.take()) {
                arrived.frames[arrived.count] = *frame;
                arrived.tags[arrived.count] = *word;
                arrived.pages[arrived.count] = Some(page);
                arrived.count += 1;
            }
        }
        self.place(&mut arrived);
        driver.room.wake_all();
        false
    }

    fn place(&mut self, arrived: &mut Came) {
        let count = arrived.count;
        let mapped = self.batch.run(
            &arrived.frames[..count],
            &arrived.tags[..count],
            &mut arrived.pages[..count],
        );
        match mapped {
            Ok(mapped) => stats::FETCHED_HOME.add(mapped as u64),
            Err(errno) => log::warn!("cannot map pages fetched from remote swap: {errno}"),
        }
    }
}

fn has_memory() -> bool {
    let memory = Memory::now();
    memory.available > memory.total / SPARE_PART + (PAGES * PAGE_LEN) as u64
}

/// Starts a recall batch. Returns false if that is not possible now.
#[inline(never)]
fn begin(driver: &OwnerDriver, list: &[EntryId]) -> bool {
    let mut pages = [const { None }; PAGES];
    let mut count = 0;
    // Request only the entries that have a destination page. Others could never complete.
    for dest in pages.iter_mut().take(list.len()) {
        let Ok(page) = Page::new() else { break };
        *dest = Some(page);
        count += 1;
    }
    let Some((first, more)) = list[..count].split_first() else { return false };
    let mut state = driver.state.lock();
    let started = state.owner.fetch(now(), *first, more, BatchFlags::empty());
    let Ok(op) = started else {
        drop(state);
        // The state machine reports handed-back pages again, and the scan wraps around.
        return false;
    };
    state.begin_fetch(op, &mut pages, false, None);
    drop(state);
    driver.send_all_of(op, Full::Leave);
    true
}
