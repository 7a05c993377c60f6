//! Fetches and maps pages without a fault. Runs on the worker thread.
//!
//! A page is recalled when its holder hands it back and no other holder has room, or when root
//! writes to `swap/recall`. Recalls pause while local memory is low. The same pass removes the
//! demand fetches and prefetches that no task has claimed.

use kapi::{
    alloc::Memory,
    mm::page::{Page, SwapInBatch, PAGE_LEN},
    Result,
};
use netproto::msg::rswap::BatchFlags;
use vm_remote::rswap::owner::{EntryId, OpId, Stage};

use super::{
    init::BATCHES_MAX,
    prefetch::FaultState,
    send::WhenFull,
    state::{Batch, OwnerDriver, BATCH_PAGES},
    stats, sysctls,
};
use crate::net::now;

/// The maximum number of concurrent recall batches.
const RECALLS_MAX: usize = 4;
/// The number of entries to scan per acquisition of the spinlock.
const SCAN_STEP: u32 = 4096;
/// Pages are recalled only while more than total memory divided by this is available.
const AVAILABLE_DIVISOR: u64 = 16;

/// The progress of recalls.
pub(super) struct Recall {
    batch: SwapInBatch,
    /// The next entry to scan for `swap/recall`. `found` is set if this scan has seen a swapped
    /// page.
    cursor: u32,
    found: bool,
}

/// Pages to map, each with the PFN and the tag of the device page that it replaces.
struct ArrivedPages {
    frames: [u64; BATCH_PAGES],
    tags: [u64; BATCH_PAGES],
    pages: [Option<Page>; BATCH_PAGES],
    count: usize,
}

impl Recall {
    pub(super) fn new() -> Result<Self> {
        Ok(Self { batch: SwapInBatch::new()?, cursor: 0, found: false })
    }

    /// Completes finished batches and starts new ones. Returns whether a recall is in progress.
    pub(super) fn run_pass(&mut self, driver: &OwnerDriver) -> bool {
        let mut in_flight = 0;
        for at in 0..BATCHES_MAX {
            in_flight += usize::from(self.complete(driver, OpId(at)));
        }
        while in_flight < RECALLS_MAX && has_memory() {
            let mut list = [EntryId(0); BATCH_PAGES];
            let mut count = 0;
            while let Some(dest) = list.get_mut(count) {
                let Some((entry, _)) = driver.state.lock().owner.poll_recall() else { break };
                *dest = entry;
                count += 1;
            }
            if count == 0 && sysctls::is_recall_requested() {
                count = self.scan(driver, &mut list);
            }
            if count == 0 || !start_batch(driver, &list[..count]) {
                break;
            }
            in_flight += 1;
        }
        in_flight != 0 || sysctls::is_recall_requested()
    }

    /// Fills `list` with the next swapped-out entries, and returns their number. Clears
    /// `swap/recall` after a full scan that found none.
    #[inline(never)]
    fn scan(&mut self, driver: &OwnerDriver, list: &mut [EntryId; BATCH_PAGES]) -> usize {
        let mut count = 0;
        let state = driver.state.lock();
        let end = state.owner.table_len();
        for _ in 0..SCAN_STEP {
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
            if count == BATCH_PAGES {
                break;
            }
        }
        count
    }

    /// Removes a finished fetch, mapping the pages of a recall and freeing expired ones otherwise.
    /// Returns whether the batch is a recall that is still in progress.
    #[inline(never)]
    fn complete(&mut self, driver: &OwnerDriver, op: OpId) -> bool {
        let mut state = driver.state.lock();
        let (done, _) = state.owner.fetched(op);
        match state.batches.get_mut(usize::from(op.0)) {
            Some(Batch::Fetch(fetch)) => {
                // A page that is done but not marked as arrived is being filled or mapped.
                let is_open = !fetch.is_finished || done & !fetch.arrived != 0;
                if is_open || fetch.fault_state.as_mut().is_some_and(FaultState::is_retained) {
                    return fetch.fault_state.is_none();
                }
            }
            _ => return false,
        }
        let mut arrived = ArrivedPages {
            frames: [0; BATCH_PAGES],
            tags: [0; BATCH_PAGES],
            pages: [const { None }; BATCH_PAGES],
            count: 0,
        };
        let mut targets = [None; BATCH_PAGES];
        for (position, dest) in targets.iter_mut().enumerate() {
            let entry = state.owner.entry_at(op, position as u8);
            *dest = entry
                .and_then(|entry| Some((state.owner.tag_word(entry), state.owner.frame(entry)?)));
        }
        let ended = driver.end_fetch(&mut state, op);
        drop(state);
        let Batch::Fetch(mut fetch) = ended else { return false };
        if let Some(fault_state) = &fetch.fault_state {
            if !fetch.is_demand {
                driver.predictors.record_misses(fault_state, fetch.ready_pages());
            }
            driver.batch_freed.wake_all();
            return false;
        }
        for (position, (dest, page)) in targets.iter().zip(&mut fetch.pages).enumerate() {
            let has_arrived = fetch.arrived >> position & 1 != 0;
            if let (true, Some((word, frame)), Some(page)) = (has_arrived, dest, page.take()) {
                arrived.frames[arrived.count] = *frame;
                arrived.tags[arrived.count] = *word;
                arrived.pages[arrived.count] = Some(page);
                arrived.count += 1;
            }
        }
        self.map(&mut arrived);
        driver.batch_freed.wake_all();
        false
    }

    fn map(&mut self, arrived: &mut ArrivedPages) {
        let count = arrived.count;
        let mapped = self.batch.swap_in(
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
    memory.available > memory.total / AVAILABLE_DIVISOR + (BATCH_PAGES * PAGE_LEN) as u64
}

/// Starts a recall batch. Returns false if that is not possible now.
#[inline(never)]
fn start_batch(driver: &OwnerDriver, list: &[EntryId]) -> bool {
    let mut pages = [const { None }; BATCH_PAGES];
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
    driver.send_batch(op, WhenFull::Drop);
    true
}
