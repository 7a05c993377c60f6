//! Creates the owner's driver on first use, and remembers the offers that arrive before then. All
//! buffers are allocated here, because eviction runs when no memory is left.

use alloc::{boxed::Box, vec::Vec};
use core::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use kapi::{
    alloc::{boxed, zeroed_vec, Memory},
    lock_class,
    mm::{compress::PACKED_MAX, page::PAGE_LEN},
    thread::KThread,
    wait::Turn,
    Errno, Mutex, Result, SpinLock, WaitQueue,
};
use netproto::{limits::SLOT_COUNT, Duration, Slot};
use vm_remote::{
    cold::job_usage::Shares,
    latency::Histogram,
    rswap::owner::{Config, Owner},
};

use super::{
    freed::Freed,
    prefetch::Programs,
    recall::BringBack,
    state::{Batch, OwnerDriver, Repair, State, Store, PAGES},
    sysctls, worker, Base, DRIVER,
};
use crate::{net, rswap::peers};

/// The maximum number of concurrent batches.
pub(super) const OPS: u16 = 128;
/// The maximum number of concurrent evictions, which is enough to fill a link's send queue.
pub(super) const STORES: usize = 8;
/// The maximum number of concurrent repairs.
const REPAIRS: u16 = 3;
/// The number of faults that can decompress at the same time.
const UNPACKING: usize = 16;

/// The number of entries (56 KiB) to scan before the lock is dropped and interrupts can run.
const STEP: u32 = 1024;

static SPARE: [AtomicU32; SLOT_COUNT as usize] = [const { AtomicU32::new(0) }; SLOT_COUNT as usize];
/// Records the number of additional frames that a holder offers.
pub(super) fn note_spare(slot: Slot, pages: u32) {
    SPARE[slot.index()].store(pages, Ordering::Relaxed);
}

/// A holder's latest offer.
pub(super) fn spare(slot: Slot) -> u32 {
    SPARE[slot.index()].load(Ordering::Relaxed)
}

/// Creates the driver and starts its threads, unless it exists. May sleep in reclaim.
#[inline(never)]
pub(super) fn make(base: &'static Base) -> Result<&'static OwnerDriver> {
    if let Some(driver) = super::driver() {
        return Ok(driver);
    }
    let entries = u32::try_from(Memory::now().total / PAGE_LEN as u64)
        .map_or(sysctls::ENTRIES_MAX, |pages| pages.min(sysctls::ENTRIES_MAX));
    let owner = Owner::new(Config {
        entries,
        ops: OPS,
        repairs: REPAIRS,
        fetch: sysctls::fetch_policy(),
        fetch_least: sysctls::fetch_least(),
        evict: sysctls::evict_policy(),
        shed_pause: Duration::from_ms(2_000).times(u64::from(net::timescale())),
        repair_pause: Duration::from_ms(20),
        step: STEP,
    })
    .map_err(|_| Errno::ENOMEM)?;
    let driver = parts(owner, entries)?;
    let recall = BringBack::new()?;
    // Publish the driver and add the current peers under one lock, so that no change is missed.
    let driver = peers::get()?.with_up(|peers| -> Result<&'static OwnerDriver> {
        let driver = DRIVER.set(driver)?;
        for peer in peers {
            driver.with(|owner, now| {
                owner.peer_up(now, peer);
                owner.set_spare(peer.slot, spare(peer.slot));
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

fn list<T>(count: usize, make: impl Fn() -> Result<T>) -> Result<Vec<T>> {
    let mut list = Vec::new();
    list.try_reserve_exact(count)?;
    for _ in 0..count {
        list.push(make()?);
    }
    Ok(list)
}

/// Not inlined, for the same reason as [`histogram`].
#[inline(never)]
fn state(owner: Owner) -> Result<SpinLock<State>> {
    let batches = list(usize::from(OPS), || Ok(Batch::None))?;
    let job_usage = Shares::new().map_err(|_| Errno::ENOMEM)?;
    let state =
        State { owner, batches, serial: 0, hold: None, latency: histogram()?, shares: job_usage };
    SpinLock::new(lock_class!(c"holon-swap-owner"), state)
}

#[inline(never)]
fn parts(owner: Owner, entries: u32) -> Result<OwnerDriver> {
    let store = || Mutex::new(lock_class!(c"holon-swap-store"), Store::new()?);
    let repair = || {
        let repair = Repair { op: None, contents: zeroed_vec(PAGES * PAGE_LEN)? };
        Mutex::new(lock_class!(c"holon-swap-repair"), repair)
    };
    let scratch = || Mutex::new(lock_class!(c"holon-swap-unpack"), zeroed_vec(PACKED_MAX)?);
    Ok(OwnerDriver {
        state: state(owner)?,
        waits: list(usize::from(OPS), WaitQueue::new)?,
        room: WaitQueue::new()?,
        room_turn: Turn::new()?,
        stores: list(STORES, store)?,
        repairs: list(usize::from(REPAIRS), repair)?,
        unpacking: list(UNPACKING, scratch)?,
        programs: Programs::new()?,
        freed: Freed::new(entries)?,
        far: AtomicU64::new(0),
        due: AtomicBool::new(false),
        work: WaitQueue::new()?,
        is_pool_wanted: AtomicBool::new(true),
        pool: WaitQueue::new()?,
        sendable: AtomicU64::new(0),
        sending: WaitQueue::new()?,
    })
}
