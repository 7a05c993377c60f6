//! The owner: swaps this node's pages out to other nodes, and fetches them back.
//!
//! An evicted page is replaced in the page table by a *device page*: a device-private page from the
//! pager's pool, tagged with the swap entry and its generation. An access to it faults. The entry
//! lives until the kernel frees the device page, whether because the data was mapped again or
//! because its last mapping went away.
//!
//! | context | file | work |
//! |---|---|---|
//! | `holon-evict` | [`evict`] | selects, copies, sends and unmaps cold pages |
//! | faulting task | [`fault`], [`prefetch`] | requests pages, waits for them and maps them |
//! | softirq | [`urgent`] | reassembles the page that a task is waiting for |
//! | transport thread | [`replies`] | handles all other messages from holders |
//! | `holon-swap` | [`worker`], [`recall`] | timeouts, releases, repairs and recalls |
//! | `holon-pool` | [`worker`] | grows the pool and the entry table |
//! | allocating task | [`reclaim`], [`demand`] | asks the evictor for memory |
//!
//! Only [`Base`] and the evictor thread exist from the start. The evictor creates the
//! [`OwnerDriver`] and the other two threads on first use, and they remain until the unload.
//!
//! # Locking
//! One spinlock, `OwnerDriver::state`, protects the state machine and the batches. Softirq context
//! takes it too. It is never held while sending, compressing or changing page tables. The mutex of
//! an eviction or repair buffer is taken before it. Device pages are freed in any context, so
//! [`freed`] records them without a lock.
//!
//! # Invariants
//! - A page is unmapped only if all its holders have stored it and it still equals their copy.
//! - An entry is `Swapped` before any task can fault on its device page.
//! - A fault maps verified data or fails. It never substitutes zeros.
//! - A task waits for a holder only killably, and without the locks of its fault.
//! - Eviction uses preallocated buffers, and never enters reclaim, which may be waiting for it.

mod demand;
mod eligible;
mod evict;
mod fault;
mod freed;
mod init;
mod numa;
mod prefetch;
mod recall;
mod reclaim;
mod replies;
mod sample;
mod send;
mod state;
mod stats;
mod sysctls;
mod urgent;
mod worker;

use alloc::vec::Vec;
use core::sync::atomic::Ordering;

pub(crate) use fault::{make_room, page_fault, page_freed};
use kapi::{
    lock_class,
    mm::{evict::OomNotifier, shrinker::Shrinker},
    module::Unloading,
    sysctl::Entry,
    thread::KThread,
    Errno, Global, Mutex, Result, SpinLock, WaitQueue,
};
use netproto::{Class, Message, Slot};
pub(super) use state::pid_of;
use state::OwnerDriver;
pub(super) use urgent::handle_fragment;
use vm_remote::{
    cold::oom::OomPolicy,
    latency::Histogram,
    rswap::{
        owner::{EntryId, Owner},
        Peer,
    },
};

/// The part of the owner that exists as soon as the module is loaded.
struct Base {
    /// The evictor sleeps here until a batch finishes or memory is requested.
    evict: WaitQueue,
    threads: Mutex<Vec<KThread>>,
    /// Woken when pages have been evicted.
    freed: WaitQueue,
    /// Decides whether the OOM killer waits for the evictor.
    oom_policy: SpinLock<OomPolicy>,
    /// The registrations of the shrinker and the OOM notifier.
    reclaim_hooks: Mutex<Option<(Shrinker, OomNotifier)>>,
}

static BASE: Global<Base> = Global::new();
static DRIVER: Global<OwnerDriver> = Global::new();

/// The generation and checksum of a swapped-out page, if `holder` has a readable copy.
pub(crate) fn held_by(entry: u32, holder: Slot) -> Option<(u64, u32)> {
    driver()?.state.lock().owner.held_by(EntryId(entry), holder)
}

fn driver() -> Option<&'static OwnerDriver> {
    DRIVER.get()
}

/// The evictor has a raised priority because allocating tasks wait for it. On a thrashing node, it
/// must not be starved by the tasks that are busy refaulting.
const EVICTOR_NICE: i32 = -10;

pub(super) fn load() -> Result {
    let base = BASE.set(Base {
        evict: WaitQueue::new()?,
        threads: Mutex::new(lock_class!(c"holon-swap-threads"), Vec::new())?,
        freed: WaitQueue::new()?,
        oom_policy: SpinLock::new(lock_class!(c"holon-swap-patience"), OomPolicy::new())?,
        reclaim_hooks: Mutex::new(lock_class!(c"holon-swap-calls"), None)?,
    })?;
    let mut threads = base.threads.lock();
    threads.try_reserve_exact(3)?;
    let evictor = KThread::spawn(c"holon-evict", move || evict::run(base))?;
    evictor.set_nice(EVICTOR_NICE);
    threads.push(evictor);
    drop(threads);
    let shrinker = Shrinker::new(c"holon-swap", &reclaim::COLD_PAGES, reclaim::SHRINKER_BATCH);
    let hooks = shrinker.and_then(|it| Ok((it, OomNotifier::register(demand::out_of_memory)?)));
    match hooks {
        Ok(hooks) => *base.reclaim_hooks.lock() = Some(hooks),
        Err(errno) => {
            shut_down(base);
            return Err(errno);
        }
    }
    Ok(())
}

fn shut_down(base: &Base) {
    let hooks = base.reclaim_hooks.lock().take();
    drop(hooks);
    // Stop the threads in order, without the lock: until the evictor exits, it may add the others.
    loop {
        let mut threads = base.threads.lock();
        if threads.is_empty() {
            return;
        }
        let thread = threads.remove(0);
        drop(threads);
        drop(thread);
    }
}

/// Unregisters the shrinker and the OOM notifier, and stops the threads.
pub(super) fn stop() {
    if let Some(base) = BASE.get() {
        shut_down(base);
    }
}

pub(super) fn unload(token: &Unloading) {
    stop();
    OomNotifier::clear(token);
    DRIVER.clear(token);
    BASE.clear(token);
}

/// The number of this node's pages that are swapped out.
pub(crate) fn held() -> u64 {
    driver().map_or(0, |driver| driver.swapped.load(Ordering::Relaxed))
}

/// Handles a GRANT, STORED, PAGES, RELEASED, HAND_BACK or OFFER on the transport thread.
pub(super) fn handle_message(from: Peer, message: &Message) {
    replies::handle_message(from, message);
}

/// Passes the state machine and the fault latencies to `read`, if the driver exists. `read` runs
/// under the spinlock, so it must be short and must not sleep.
pub(super) fn inspect<R>(read: impl FnOnce(&Owner, &Histogram) -> R) -> Option<R> {
    let driver = driver()?;
    let state = driver.state.lock();
    Some(read(&state.owner, &state.latency))
}

/// The numbers of pages fetched by faults, and by prefetches and recalls.
pub(super) fn fetched() -> (u64, u64) {
    let others = stats::FETCHED_AHEAD.get() + stats::FETCHED_HOME.get();
    (stats::FETCHED_FAULT.get(), others)
}

pub(super) fn peer_up(peer: Peer) {
    if let Some(driver) = driver() {
        driver.with(|owner, now| owner.peer_up(now, peer));
    }
}

pub(super) fn peer_silent(peer: Peer) {
    if let Some(driver) = driver() {
        driver.with(|owner, now| owner.peer_silent(now, peer));
    }
}

pub(super) fn peer_dead(peer: Peer) {
    if let Some(driver) = driver() {
        driver.with(|owner, now| owner.peer_dead(now, peer));
    }
}

/// Called when a link's send queue has room again after refusing a message.
pub(super) fn writable(_slot: Slot, class: Class) {
    if let (Class::Bulk, Some(driver)) = (class, driver()) {
        driver.notify_writable();
    }
}

/// Appends the owner's sysctls and counters.
pub(super) fn entries(entries: &mut Vec<Entry>) -> Result {
    sysctls::entries(entries).map_err(|_| Errno::ENOMEM)
}
