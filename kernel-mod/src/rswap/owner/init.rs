//! Creates the owner's driver on first use, and remembers the offers that arrive before then. All
//! buffers are allocated here, because eviction runs when no memory is left.

use alloc::{boxed::Box, vec::Vec};
use core::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use kapi::{
    alloc::{boxed, zeroed_vec, Memory},
    lock_class,
    mm::{compress::COMPRESSED_MAX, page::PAGE_LEN},
    thread::KThread,
    wait::Turn,
    Errno, Mutex, Result, SpinLock, WaitQueue,
};
use netproto::{limits::SLOT_COUNT, Duration, Slot};
use vm_remote::{
    cold::job_usage::JobUsage,
    latency::Histogram,
    rswap::owner::{Config, Owner},
};

use super::{
    freed::FreedEntries,
    prefetch::Predictors,
    recall::Recall,
    state::{Batch, EvictBuffer, OwnerDriver, RepairBuffer, State, BATCH_PAGES},
    sysctls, worker, Base, DRIVER,
};
use crate::{net, rswap::peers};

/// The maximum number of concurrent batches.
pub(super) const BATCHES_MAX: u16 = 128;
/// The maximum number of concurrent evictions, which is enough to fill a link's send queue.
pub(super) const EVICT_BUFFERS: usize = 8;
/// The maximum number of concurrent repairs.
const REPAIR_BUFFERS: u16 = 3;
/// The number of faults that can decompress at the same time.
const DECOMPRESS_BUFFERS: usize = 16;

/// The number of entries (56 KiB) to scan before the lock is dropped and interrupts can run.
const SCAN_STEP: u32 = 1024;

static OFFERS: [AtomicU32; SLOT_COUNT as usize] =
    [const { AtomicU32::new(0) }; SLOT_COUNT as usize];
/// Records the number of additional frames that a holder offers.
pub(super) fn record_offer(slot: Slot, pages: u32) {
    OFFERS[slot.index()].store(pages, Ordering::Relaxed);
}

/// A holder's latest offer.
pub(super) fn last_offer(slot: Slot) -> u32 {
    OFFERS[slot.index()].load(Ordering::Relaxed)
}

/// Creates the driver and starts its threads, unless it exists. May sleep in reclaim.
#[inline(never)]
pub(super) fn ensure_driver(base: &'static Base) -> Result<&'static OwnerDriver> {
    if let Some(driver) = super::driver() {
        return Ok(driver);
    }
    let entries = u32::try_from(Memory::now().total / PAGE_LEN as u64)
        .map_or(sysctls::ENTRIES_MAX, |pages| pages.min(sysctls::ENTRIES_MAX));
    let owner = Owner::new(Config {
        entries,
        ops: BATCHES_MAX,
        repairs: REPAIR_BUFFERS,
        fetch: sysctls::fetch_policy(),
        fetch_timeout_min: sysctls::fetch_timeout_min(),
        evict: sysctls::evict_policy(),
        shed_pause: Duration::from_ms(2_000).times(u64::from(net::timescale())),
        repair_pause: Duration::from_ms(20),
        step: SCAN_STEP,
    })
    .map_err(|_| Errno::ENOMEM)?;
    let driver = new_driver(owner, entries)?;
    let recall = Recall::new()?;
    // Publish the driver and add the current peers under one lock, so that no change is missed.
    let driver = peers::get()?.with_up(|peers| -> Result<&'static OwnerDriver> {
        let driver = DRIVER.set(driver)?;
        for peer in peers {
            driver.with(|owner, now| {
                owner.peer_up(now, peer);
                owner.set_spare(peer.slot, last_offer(peer.slot));
            });
        }
        Ok(driver)
    })?;
    for thread in [
        KThread::spawn(c"holon-swap", move || worker::run(driver, recall)),
        KThread::spawn(c"holon-pool", move || worker::grow_pool(driver)),
    ] {
        base.threads.lock().push(thread?);
    }
    log::info!("remote swap is ready for up to {entries} pages");
    Ok(driver)
}

/// Not inlined, to keep the large temporary out of the caller's stack frame.
#[inline(never)]
fn histogram() -> Result<Box<Histogram>> {
    boxed(Histogram::new())
}

fn try_vec<T>(count: usize, make: impl Fn() -> Result<T>) -> Result<Vec<T>> {
    let mut list = Vec::new();
    list.try_reserve_exact(count)?;
    for _ in 0..count {
        list.push(make()?);
    }
    Ok(list)
}

/// Not inlined, for the same reason as [`histogram`].
#[inline(never)]
fn new_state(owner: Owner) -> Result<SpinLock<State>> {
    let batches = try_vec(usize::from(BATCHES_MAX), || Ok(Batch::None))?;
    let job_usage = JobUsage::new().map_err(|_| Errno::ENOMEM)?;
    let state = State { owner, batches, serial: 0, hold: None, latency: histogram()?, job_usage };
    SpinLock::new(lock_class!(c"holon-swap-owner"), state)
}

#[inline(never)]
fn new_driver(owner: Owner, entries: u32) -> Result<OwnerDriver> {
    let store = || Mutex::new(lock_class!(c"holon-swap-store"), EvictBuffer::new()?);
    let repair = || {
        let repair = RepairBuffer { op: None, contents: zeroed_vec(BATCH_PAGES * PAGE_LEN)? };
        Mutex::new(lock_class!(c"holon-swap-repair"), repair)
    };
    let scratch = || Mutex::new(lock_class!(c"holon-swap-unpack"), zeroed_vec(COMPRESSED_MAX)?);
    Ok(OwnerDriver {
        state: new_state(owner)?,
        waits: try_vec(usize::from(BATCHES_MAX), WaitQueue::new)?,
        batch_freed: WaitQueue::new()?,
        batch_order: Turn::new()?,
        evict_buffers: try_vec(EVICT_BUFFERS, store)?,
        repair_buffers: try_vec(usize::from(REPAIR_BUFFERS), repair)?,
        scratch: try_vec(DECOMPRESS_BUFFERS, scratch)?,
        predictors: Predictors::new()?,
        freed: FreedEntries::new(entries)?,
        swapped: AtomicU64::new(0),
        due: AtomicBool::new(false),
        work: WaitQueue::new()?,
        should_grow: AtomicBool::new(true),
        pool: WaitQueue::new()?,
        writable_seq: AtomicU64::new(0),
        sending: WaitQueue::new()?,
    })
}
