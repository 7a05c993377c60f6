//! The owner's two background threads.
//!
//! The worker, `holon-swap`, discards freed entries, runs the state machine's timers, sends
//! reservations, releases, repairs and retransmissions, and recalls pages.
//!
//! `holon-pool` grows the device page pool and the entry table ahead of demand. That may have to
//! wait for reclaim, which in turn waits for evictions, so the evictor cannot do it.

use core::{sync::atomic::Ordering, time::Duration};

use kapi::{
    alloc::NoReclaim,
    thread::{cond_resched, should_stop},
    wait::Mode,
    Errno, Result,
};
use netproto::Instant;
use vm_remote::rswap::owner::{Block, EntryId};

use super::{
    recall::Recall,
    send::WhenFull,
    state::{counter_of, Batch, OwnerDriver},
};
use crate::{net::now, pager::pool};

/// The backlog of freed entries that wakes the worker. Batching saves a wakeup per fault.
const FREED_BATCH: u32 = 128;

/// The maximum interval between passes during a recall.
const RECALL_INTERVAL: Duration = Duration::from_millis(20);
/// The maximum interval while pages are swapped out. It bounds the delay of a release.
const SWAPPED_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum interval otherwise.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a failure to grow, because each attempt adds to the memory pressure.
const GROW_PAUSE: Duration = Duration::from_millis(200);

/// The worker's main loop.
pub(super) fn run(driver: &OwnerDriver, mut recall: Recall) {
    while !should_stop() {
        driver.due.store(false, Ordering::Release);
        let next = driver.run_pass();
        let is_busy = recall.run_pass(driver);
        let left = next.map_or(u64::MAX, |next| next.since(now()).as_ns());
        let has_swapped = driver.swapped.load(Ordering::Acquire) != 0 || !driver.freed.is_empty();
        let longest = if is_busy {
            RECALL_INTERVAL
        } else if has_swapped {
            SWAPPED_INTERVAL
        } else {
            IDLE_INTERVAL
        };
        let wait = Duration::from_nanos(left).min(longest);
        if !wait.is_zero() {
            let due = || driver.due.load(Ordering::Acquire) || should_stop();
            // An idle wait cannot be interrupted, and a timeout starts the next pass too.
            let _ = driver.work.wait(Mode::Idle, Some(wait), due);
        }
        cond_resched();
    }
}

/// The number of entries to keep free for the evictor. Each evicted page needs one entry and one
/// device page, so this matches the pool.
const FREE_ENTRIES_MIN: u32 = pool::LOW_WATERMARK as u32;

/// The main loop of `holon-pool`.
pub(super) fn grow_pool(driver: &OwnerDriver) {
    while !should_stop() {
        let is_wanted = || driver.should_grow.load(Ordering::Acquire) || should_stop();
        // An idle wait without a timeout cannot fail.
        let _ = driver.pool.wait(Mode::Idle, None, is_wanted);
        if driver.should_grow.swap(false, Ordering::AcqRel) {
            // Grow the table first: it needs less than a megabyte and never waits, unlike the pool.
            let table = driver.grow_table();
            let pool = pool::refill();
            if let Err(errno) = table.and(pool) {
                log::debug!("cannot grow the remote swap tables: {errno}");
                // A timeout is the expected result.
                let _ = driver.pool.wait(Mode::Idle, Some(GROW_PAUSE), should_stop);
            }
        }
    }
}

impl OwnerDriver {
    /// Runs one pass of the worker, and returns the state machine's next deadline.
    #[inline(never)]
    fn run_pass(&self) -> Option<Instant> {
        // Eviction depends on reservations and releases, so they may use the emergency reserves and
        // must not enter reclaim.
        let _reserves = NoReclaim::enter();
        self.discard_freed();
        while self.state.lock().owner.walk() && !should_stop() {
            cond_resched();
        }
        let mut state = self.state.lock();
        state.owner.handle_timeout(now());
        let wakeups = self.collect_finished(&mut state);
        drop(state);
        self.wake(wakeups);
        loop {
            let transmit = self.state.lock().owner.poll_transmit();
            match transmit {
                Some(transmit) => self.send(&transmit, WhenFull::Drop),
                None => break,
            }
        }
        self.batch_freed.wake_all();
        self.unpin_module();
        let state = self.state.lock();
        state.owner.poll_timeout(now())
    }

    /// The number of entries to add so that [`FREE_ENTRIES_MIN`] are free.
    pub(super) fn entries_missing(&self) -> u32 {
        self.state.lock().owner.entries_missing(FREE_ENTRIES_MIN)
    }

    /// Adds the missing entries. They may come from the emergency reserves, and never trigger the
    /// OOM killer: no page can be evicted without an entry, and each frees far more than it costs.
    #[inline(never)]
    fn grow_table(&self) -> Result {
        let _reserves = NoReclaim::enter();
        while self.entries_missing() != 0 && !should_stop() {
            let block = Block::new().map_err(|_| Errno::ENOMEM)?;
            let left = self.state.lock().owner.grow(block);
            drop(left);
        }
        Ok(())
    }

    /// Queues an entry whose device page was freed. May be called in any context.
    pub(super) fn queue_freed(&self, entry: EntryId) {
        let is_last = self.swapped.load(Ordering::Acquire) == 1;
        let before = self.freed.add(entry.0);
        if is_last || before == FREED_BATCH {
            self.wake_worker();
        }
        // This must be the last access to `self`: at zero, the module may be unloaded.
        self.swapped.fetch_sub(1, Ordering::AcqRel);
    }

    /// Uncharges the freed entries, and schedules their copies for release.
    fn discard_freed(&self) {
        self.freed.take(|first, mut bits| {
            let mut state = self.state.lock();
            while bits != 0 {
                let entry = EntryId(first + bits.trailing_zeros());
                let counter = state.owner.tag(entry).map_or(0, counter_of);
                state.job_usage.uncharge(counter, 1);
                state.owner.discard(entry);
                bits &= bits - 1;
            }
        });
    }

    /// Drops the module reference if no page is swapped out or being evicted.
    fn unpin_module(&self) {
        if self.swapped.load(Ordering::Acquire) != 0 {
            return;
        }
        let mut state = self.state.lock();
        let is_evicting = state.batches.iter().any(|batch| matches!(batch, Batch::Evict { .. }));
        // An eviction may have committed before the lock was taken.
        let has_swapped = self.swapped.load(Ordering::Acquire) != 0;
        let hold = if is_evicting || has_swapped { None } else { state.hold.take() };
        drop(state);
        drop(hold);
    }
}
