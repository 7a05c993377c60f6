//! The address spaces whose pages this node is fetching, and the run queue of the stream.
//!
//! Each one follows the state machine of [`vm_remote::target`]: it is filled with frames, runs, and
//! finishes when no page is *outstanding*. A page is outstanding until its frame is freed, whether
//! by a fetch, an unmap or an exit. A lost address space thus stays for as long as any of its
//! frames, and faults on them can report the cause.
//!
//! # Invariants
//! - A frame is counted before it is mapped, and a handle is freed only when its count is zero. The
//!   tag of a mapped frame therefore never refers to the wrong address space.
//! - Frames are freed in any context, so that path only updates the count and the run queue. A
//!   stream worker then notifies the source and removes the address space.
//! - A handle is in the run queue at most once, so queueing never allocates.
//!
//! # Locks
//! The mutex `TargetSpace::pages` is held while frames are inserted or split, which takes the
//! `mmap_lock`. The fault handler must not take it, and passes its hint to the stream in an atomic.

use alloc::{boxed::Box, collections::VecDeque, sync::Arc, vec::Vec};
use core::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};

use holon_uapi::memory as uapi;
use kapi::{
    alloc::shared, lock_class, mm::evict::WeakMm, module::ModuleRef, Errno, Mutex, Result,
    SpinLock, WaitQueue,
};
use netproto::{Duration, Instant, Slot, SpaceId};
use vm_remote::{
    limits::TARGETS_MAX,
    retry::{Policy, RttEstimator},
    stream::Stream,
    tag::Handle,
    target::{Effect, Loss, Phase, Target},
};
use zerocopy::IntoBytes;

use super::{fetch::Fetches, stats, sysctls, wire};
use crate::{
    base::events,
    net::{now, timescale},
};

const NO_HINT: u64 = u64::MAX;

/// How long the stream leaves the CPU and the link to a process that has resumed with its hot
/// pages, so that it can answer the requests that have waited. It is multiplied by the time scale.
const HEAD_START: Duration = Duration::from_ms(100);
/// Up to this time, likewise scaled, the stream then only trickles. At the full pace, each
/// call that the process makes to its home would wait for a whole window of pages.
const TRICKLE_TIME: Duration = Duration::from_ms(2_000);
/// This many faults end both, because the hot pages were evidently not enough.
const HEAD_START_FAULTS: i64 = 32;

/// All pages that were inserted into an address space, including those fetched since.
#[derive(Default)]
pub(super) struct InsertedPages {
    /// The pages in the order of insertion, with their frames and the stream's cursor.
    pub(super) stream: Stream,
    /// The page after the highest of them.
    pub(super) end: u64,
    /// A weak reference to the address space, which is needed to split huge frames.
    pub(super) mm: Option<WeakMm>,
    /// The cached result of `Mm::prepare_huge`.
    pub(super) allows_huge: Option<bool>,
}

/// An address space on its target.
pub(super) struct TargetSpace {
    /// Identifies the address space in the tags of its frames.
    pub(super) handle: Handle,
    pub(super) source: Slot,
    /// Identifies the address space in messages to the source.
    pub(super) id: SpaceId,
    pub(super) pages: Mutex<InsertedPages>,
    /// The number of pages that have been inserted.
    pub(super) inserted: AtomicU64,
    /// Set while a stream worker is processing the address space.
    pub(super) busy: AtomicBool,
    state: SpinLock<Target>,
    /// Unlike the phase in `state`, this stays set after the last frame has been freed.
    lost: AtomicBool,
    /// The page that a fault installed last, or [`NO_HINT`] once the stream has taken it.
    hint: AtomicU64,
    waiting_faults: AtomicUsize,
    fault_ns: AtomicU64,
    resumed_ns: AtomicU64,
    /// The number of further faults that end the head start.
    head_start_faults: AtomicI64,
    rtt: SpinLock<RttEstimator>,
    _hold: ModuleRef,
}

/// All target address spaces of this node. The tables are indexed by handle.
pub(super) struct Targets {
    spaces: SpinLock<Vec<Option<Arc<TargetSpace>>>>,
    outstanding: Box<[AtomicI64]>,
    queued: Box<[AtomicBool]>,
    runnable: SpinLock<VecDeque<Handle>>,
    /// Woken when a handle is added to the run queue.
    pub(super) wake: WaitQueue,
    /// Woken when an address space is lost or removed.
    pub(super) changed: WaitQueue,
}

impl TargetSpace {
    fn new(handle: Handle, source: Slot, id: SpaceId) -> Result<Self> {
        Ok(Self {
            handle,
            source,
            id,
            pages: Mutex::new(lock_class!(c"holon-places"), InsertedPages::default())?,
            inserted: AtomicU64::new(0),
            busy: AtomicBool::new(false),
            state: SpinLock::new(lock_class!(c"holon-target"), Target::new())?,
            lost: AtomicBool::new(false),
            hint: AtomicU64::new(NO_HINT),
            waiting_faults: AtomicUsize::new(0),
            fault_ns: AtomicU64::new(0),
            resumed_ns: AtomicU64::new(0),
            head_start_faults: AtomicI64::new(0),
            rtt: SpinLock::new(lock_class!(c"holon-trip"), RttEstimator::new())?,
            _hold: ModuleRef::new().ok_or(Errno::ESHUTDOWN)?,
        })
    }

    /// Calls `f` with the state machine, under its spinlock.
    pub(super) fn state<R>(&self, f: impl FnOnce(&mut Target) -> R) -> R {
        f(&mut self.state.lock())
    }

    /// Whether the remaining pages can no longer be fetched. May be used in a wait condition.
    pub(super) fn is_lost(&self) -> bool {
        self.lost.load(Ordering::Acquire)
    }

    /// Records that a fault has installed `page`, so that the stream continues after it.
    pub(super) fn record_fault(&self, page: u64) {
        self.hint.store(page, Ordering::Relaxed);
        self.fault_ns.store(now().as_ns(), Ordering::Relaxed);
        self.head_start_faults.fetch_sub(1, Ordering::Relaxed);
    }

    pub(super) fn grant_head_start(&self) {
        self.head_start_faults.store(HEAD_START_FAULTS, Ordering::Relaxed);
    }

    pub(super) fn record_resume(&self) {
        self.resumed_ns.store(now().as_ns(), Ordering::Relaxed);
    }

    /// Whether the stream has to wait: see [`HEAD_START`].
    pub(super) fn has_head_start(&self) -> bool {
        self.runs_on_hot_pages(HEAD_START)
    }

    /// Whether the stream may only trickle: see [`TRICKLE_TIME`].
    pub(super) fn wants_trickle(&self) -> bool {
        self.runs_on_hot_pages(TRICKLE_TIME)
    }

    fn runs_on_hot_pages(&self, time_max: Duration) -> bool {
        let resumed = Instant::from_ns(self.resumed_ns.load(Ordering::Relaxed));
        self.head_start_faults.load(Ordering::Relaxed) > 0
            && now().since(resumed) < time_max.times(u64::from(timescale()))
    }

    pub(super) fn begin_fault_wait(&self) {
        self.waiting_faults.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn end_fault_wait(&self) {
        self.waiting_faults.fetch_sub(1, Ordering::Relaxed);
    }

    /// The number of faults in this address space that wait for a reply.
    pub(super) fn waiting_faults(&self) -> usize {
        self.waiting_faults.load(Ordering::Relaxed)
    }

    /// The time since a fault last installed a page, if any has.
    pub(super) fn since_fault(&self) -> Option<Duration> {
        let at = self.fault_ns.load(Ordering::Relaxed);
        (at != 0).then(|| now().since(Instant::from_ns(at)))
    }

    /// The retransmission timeouts for a fault, adapted to the measured round-trip time.
    pub(super) fn fault_policy(&self) -> Policy {
        self.rtt.lock().tune(sysctls::policy())
    }

    /// Records the round-trip time of a fault's request that was sent only once.
    pub(super) fn sample_rtt(&self, rtt: Duration) {
        self.rtt.lock().sample(rtt);
    }

    /// Returns the page of the latest fault, if there has been one since the last call.
    pub(super) fn take_hint(&self) -> Option<u64> {
        let hint = self.hint.swap(NO_HINT, Ordering::Relaxed);
        (hint != NO_HINT).then_some(hint)
    }
}

fn table<T>(make: impl Fn() -> T) -> Result<Box<[T]>> {
    let mut entries = Vec::new();
    entries.try_reserve_exact(TARGETS_MAX as usize)?;
    entries.resize_with(TARGETS_MAX as usize, make);
    Ok(entries.into_boxed_slice())
}

impl Targets {
    pub(super) fn new() -> Result<Self> {
        let mut runnable = VecDeque::new();
        runnable.try_reserve_exact(TARGETS_MAX as usize)?;
        let spaces = table(|| None)?.into_vec();
        Ok(Self {
            spaces: SpinLock::new(lock_class!(c"holon-targets"), spaces)?,
            outstanding: table(|| AtomicI64::new(0))?,
            queued: table(|| AtomicBool::new(false))?,
            runnable: SpinLock::new(lock_class!(c"holon-runnable"), runnable)?,
            wake: WaitQueue::new()?,
            changed: WaitQueue::new()?,
        })
    }

    pub(super) fn count(&self) -> u64 {
        self.spaces.lock().iter().flatten().count() as u64
    }

    /// Registers an empty address space. Fails with `ENOSPC` if all handles are in use, and with
    /// `EHOSTDOWN` if `source` is down.
    pub(super) fn add(&self, source: Slot, id: SpaceId) -> Result<Arc<TargetSpace>> {
        let space = loop {
            if let Some(space) = self.try_add(source, id)? {
                break space;
            }
        };
        if !wire::is_up(source) {
            // The peer-down event may have come before the registration, and missed this entry.
            self.remove(space.handle);
            return Err(Errno::EHOSTDOWN);
        }
        Ok(space)
    }

    /// Returns `None` if another task took the free handle while the lock was dropped to allocate.
    fn try_add(&self, source: Slot, id: SpaceId) -> Result<Option<Arc<TargetSpace>>> {
        let free = self.spaces.lock().iter().position(Option::is_none).ok_or(Errno::ENOSPC)?;
        let handle = u32::try_from(free + 1).ok().and_then(Handle::new).ok_or(Errno::ENOSPC)?;
        let space = shared(TargetSpace::new(handle, source, id)?)?;
        let mut spaces = self.spaces.lock();
        let entry = spaces.get_mut(free).filter(|entry| entry.is_none());
        let taken = entry.is_none();
        if let Some(entry) = entry {
            *entry = Some(space.clone());
        }
        drop(spaces);
        Ok((!taken).then_some(space))
    }

    pub(super) fn get(&self, handle: Handle) -> Option<Arc<TargetSpace>> {
        self.spaces.lock().get(handle.index())?.clone()
    }

    fn remove(&self, handle: Handle) {
        let space = self.spaces.lock().get_mut(handle.index()).and_then(Option::take);
        // This may free memory, so it is done outside the spinlock.
        drop(space);
        self.changed.wake_all();
    }

    /// The number of pages whose frames have not been freed yet.
    pub(super) fn outstanding(&self, handle: Handle) -> u64 {
        let count = self.outstanding.get(handle.index());
        let count = count.map_or(0, |count| count.load(Ordering::Acquire));
        u64::try_from(count).unwrap_or(0)
    }

    pub(super) fn outstanding_total(&self) -> u64 {
        let all = self.outstanding.iter().map(|count| count.load(Ordering::Relaxed));
        u64::try_from(all.sum::<i64>()).unwrap_or(0)
    }

    /// Counts `pages` pages as outstanding, before their frames are inserted.
    pub(super) fn charge(&self, handle: Handle, pages: u64) {
        if let Some(count) = self.outstanding.get(handle.index()) {
            count.fetch_add(pages as i64, Ordering::AcqRel);
        }
    }

    /// Undoes [`Self::charge`] for pages that got no frame. Any frame that was taken from the pool
    /// is reported to [`Self::pages_freed`] instead, even if it was never mapped.
    pub(super) fn uncharge(&self, handle: Handle, pages: u64) {
        self.subtract(handle, pages as i64);
    }

    /// Accounts for freed frames. May be called in any context.
    pub(super) fn pages_freed(&self, handle: Handle, pages: u64) {
        self.subtract(handle, pages as i64);
    }

    fn subtract(&self, handle: Handle, pages: i64) {
        let Some(count) = self.outstanding.get(handle.index()) else {
            return;
        };
        if pages != 0 && count.fetch_sub(pages, Ordering::AcqRel) == pages {
            self.enqueue(handle);
        }
    }

    /// Queues an address space for a stream worker. May be called in any context.
    pub(super) fn enqueue(&self, handle: Handle) {
        let Some(queued) = self.queued.get(handle.index()) else {
            return;
        };
        if !queued.swap(true, Ordering::AcqRel) {
            // This does not allocate: capacity for every handle was reserved at load.
            self.runnable.lock().push_back(handle);
            self.wake.wake_one();
        }
    }

    /// Whether the run queue has an entry. May be used in a wait condition.
    pub(super) fn has_runnable(&self) -> bool {
        !self.runnable.lock().is_empty()
    }

    /// Pops the run queue. Also returns `None` if that address space has been removed meanwhile.
    pub(super) fn next_runnable(&self) -> Option<Arc<TargetSpace>> {
        let handle = self.runnable.lock().pop_front()?;
        if let Some(queued) = self.queued.get(handle.index()) {
            queued.store(false, Ordering::Release);
        }
        self.get(handle)
    }

    /// Returns the next effect of the state machine, and frees the handle if it is `Remove`.
    pub(super) fn poll(&self, space: &TargetSpace) -> Option<Effect> {
        let outstanding = self.outstanding(space.handle);
        let effect = space.state(|state| state.poll(outstanding));
        if effect == Some(Effect::Remove) {
            self.remove(space.handle);
        }
        effect
    }

    /// Marks all address spaces that depend on `source` as lost.
    pub(super) fn lose_all(&self, source: Slot, reason: Loss, fetches: &Fetches) {
        for at in 0..TARGETS_MAX as usize {
            let space = self.spaces.lock().get(at).cloned().flatten();
            if let Some(space) = space.filter(|space| space.source == source) {
                self.lose(&space, reason, fetches);
            }
        }
    }

    /// Marks the outstanding pages as lost, reports that once, and wakes all waiters.
    pub(super) fn lose(&self, space: &TargetSpace, reason: Loss, fetches: &Fetches) {
        if !space.state(|state| state.lose(reason)) {
            return;
        }
        space.lost.store(true, Ordering::Release);
        let pages = self.outstanding(space.handle);
        stats::SPACES_LOST.add(1);
        report_loss(space, pages, reason);
        fetches.wake_all();
        self.changed.wake_all();
        self.enqueue(space.handle);
    }

    /// Whether a stream worker has anything to do. This polls a copy of the state machine, so that
    /// no effect is consumed.
    pub(super) fn has_work(&self, space: &TargetSpace) -> bool {
        let outstanding = self.outstanding(space.handle);
        let mut state = space.state(|state| *state);
        state.poll(outstanding).is_some()
            || sysctls::is_stream_enabled() && self.wants_stream(space)
    }

    /// Whether the process runs and has pages left to fetch.
    pub(super) fn wants_stream(&self, space: &TargetSpace) -> bool {
        space.state(|state| state.phase() == Phase::Running) && self.outstanding(space.handle) > 0
    }
}

/// Reports the loss to the kernel log and the daemon.
fn report_loss(space: &TargetSpace, pages: u64, reason: Loss) {
    let cause = match reason {
        Loss::PeerDown => "is down",
        Loss::Refused => "no longer has them",
    };
    let (id, source) = (space.id.0, space.source);
    log::error!("lost {pages} pages of address space {id:#x}: node {source} {cause}");
    let lost = uapi::MemoryLost {
        space: space.id.0.into(),
        pages: pages.into(),
        reason: match reason {
            Loss::PeerDown => uapi::LOST_PEER_DOWN,
            Loss::Refused => uapi::LOST_REFUSED,
        }
        .into(),
        reserved: 0.into(),
    };
    events::emit(uapi::MEMORY_LOST, u32::from(space.source.get()), lost.as_bytes());
}
