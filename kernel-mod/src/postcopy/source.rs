//! The address spaces that migrating processes leave on this node until their pages are fetched.
//!
//! Each one follows the state machine of [`vm_remote::source`]: closed while the process runs here,
//! open once it is frozen, and settled once it runs on the target. It is released when the target
//! needs no more pages, the target goes down, or the move is cancelled.
//!
//! The state machine grants the release once, under the `state` spinlock, so these events may race.
//! A release removes the address space from the table at once, but drops it on a workqueue: the
//! teardown can block, and the caller may be the transport's driver thread.

use alloc::{boxed::Box, sync::Arc};
use core::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use kapi::{
    alloc::shared,
    clock, lock_class,
    mm::{evict::Process, Mm},
    module::ModuleRef,
    wait::Mode,
    workqueue::WorkQueue,
    Errno, Mutex, Result, SpinLock, WaitQueue,
};
use netproto::{Slot, SpaceId};
use sched_migrate::table::Table;
use vm_remote::{
    shared::NamedPages,
    source::{Phase, Release, Source, Verdict},
};

/// Called on the workqueue when an address space has been released. It may sleep.
pub(crate) type OnRelease = Box<dyn FnOnce(Release) + Send>;

/// An address space on its source. A server thread's reference keeps it alive beyond its release.
pub(super) struct SourceSpace {
    mm: Mm,
    /// The process that it belonged to, if remote swap may evict that process's pages.
    swappable: Option<Process>,
    state: SpinLock<Source>,
    on_release: Mutex<Option<OnRelease>>,
    /// The bytes of page data that have been served.
    pub(super) served: AtomicU64,
    /// The pages that have been sent as `Shared`.
    pub(super) named: Mutex<NamedPages>,
    _hold: ModuleRef,
}

/// All source address spaces of this node, by ID.
pub(super) struct Sources {
    spaces: Mutex<Table<u64, Arc<SourceSpace>>>,
    next: AtomicU64,
    work: WorkQueue,
    released: Arc<PendingReleases>,
}

/// Counts the releases that the workqueue has not completed yet.
struct PendingReleases {
    count: AtomicU64,
    completed: WaitQueue,
}

impl PendingReleases {
    fn complete_one(&self) {
        self.count.fetch_sub(1, Ordering::AcqRel);
        self.completed.wake_all();
    }
}

impl SourceSpace {
    /// Decides how to respond to a request from `from`.
    pub(super) fn check(&self, from: Slot) -> Verdict {
        self.state.lock().check(from)
    }

    pub(super) fn mm(&self) -> &Mm {
        &self.mm
    }
}

impl Sources {
    pub(super) fn new() -> Result<Self> {
        // Start at random, so that IDs from an earlier incarnation of this node do not match.
        let start = u64::from_le_bytes(clock::random()) >> 8;
        Ok(Self {
            spaces: Mutex::new(lock_class!(c"holon-sources"), Table::new())?,
            next: AtomicU64::new(start.max(1)),
            work: WorkQueue::new(c"holon-space", 4)?,
            released: shared(PendingReleases {
                count: AtomicU64::new(0),
                completed: WaitQueue::new()?,
            })?,
        })
    }

    pub(super) fn count(&self) -> u64 {
        self.spaces.lock().len() as u64
    }

    /// Registers a closed address space, which only `target` may read.
    pub(super) fn add(
        &self,
        mm: Mm,
        swappable: Option<Process>,
        target: Slot,
        on_release: OnRelease,
    ) -> Result<SpaceId> {
        let space = SourceSpace {
            mm,
            swappable,
            state: SpinLock::new(lock_class!(c"holon-source"), Source::new(target))?,
            on_release: Mutex::new(lock_class!(c"holon-release"), Some(on_release))?,
            served: AtomicU64::new(0),
            named: Mutex::new(lock_class!(c"holon-named"), NamedPages::new())?,
            _hold: ModuleRef::new().ok_or(Errno::ESHUTDOWN)?,
        };
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        self.spaces.lock().insert(id, shared(space)?)?;
        Ok(SpaceId(id))
    }

    /// Passes the swappable address spaces to `take`. The evictor calls this, and the holder of the
    /// lock may be waiting for the evictor in an allocation, so a contended call fails with
    /// `EAGAIN`.
    pub(super) fn each_swappable(&self, take: impl FnMut(Process)) -> Result {
        let spaces = self.spaces.try_lock().ok_or(Errno::EAGAIN)?;
        spaces.iter().filter_map(|(_, space)| space.swappable.clone()).for_each(take);
        Ok(())
    }

    pub(super) fn get(&self, id: SpaceId) -> Option<Arc<SourceSpace>> {
        self.spaces.lock().get(id.0).cloned()
    }

    /// Starts serving pages. Fails with `ESTALE` if the address space has been released.
    pub(super) fn open(&self, id: SpaceId) -> Result {
        let space = self.get(id).ok_or(Errno::ESTALE)?;
        let opened = space.state.lock().open();
        opened.then_some(()).ok_or(Errno::ESTALE)
    }

    /// Records that the process can never resume here, so that pages can be sent without copying.
    pub(super) fn settle(&self, id: SpaceId) {
        if let Some(space) = self.get(id) {
            space.state.lock().settle();
        }
    }

    /// Handles a SPACE_DONE.
    pub(super) fn done(&self, from: Slot, id: SpaceId) {
        self.release(id, |state| state.done(from));
    }

    /// Releases the address space of a cancelled move.
    pub(super) fn cancel(&self, id: SpaceId) {
        self.release(id, Source::cancel);
    }

    /// Releases all address spaces whose target is `slot`.
    pub(super) fn peer_down(&self, slot: Slot) {
        let next = |last: u64| {
            let spaces = self.spaces.lock();
            let mut rest = spaces.iter().filter(|(id, _)| *id > last);
            rest.find(|(_, space)| space.state.lock().target() == slot).map(|(id, _)| id)
        };
        let mut last = 0;
        while let Some(id) = next(last) {
            last = id;
            self.release(SpaceId(id), |state| state.peer_down(slot));
        }
    }

    /// Applies `decide` to the state machine, and performs the release if it returns true.
    fn release(&self, id: SpaceId, decide: impl FnOnce(&mut Source) -> bool) {
        let Some(space) = self.get(id) else { return };
        let reason = {
            let mut state = space.state.lock();
            match (decide(&mut state), state.phase()) {
                (true, Phase::Released(reason)) => reason,
                (_, Phase::Closed | Phase::Open | Phase::Settled | Phase::Released(_)) => return,
            }
        };
        self.spaces.lock().remove(id.0);
        let on_release = space.on_release.lock().take();
        let released = self.released.clone();
        released.count.fetch_add(1, Ordering::AcqRel);
        let teardown = move || {
            if let Some(on_release) = on_release {
                on_release(reason);
            }
            drop(space);
            released.complete_one();
        };
        if self.work.push(teardown).is_err() {
            log::error!("out of memory: cannot queue the release of address space {:#x}", id.0);
            self.released.complete_one();
        }
    }

    /// Waits up to `limit` for pending releases. The limit is needed because the last close of a
    /// mapped file may wait for its file server.
    pub(super) fn wait_for_released(&self, limit: Duration) {
        let PendingReleases { count, completed: fewer } = &*self.released;
        // The wait is best effort, so a timeout is not an error.
        let _ = fewer.wait(Mode::Idle, Some(limit), || count.load(Ordering::Acquire) == 0);
    }

    /// Waits for all pending releases, without a time limit.
    pub(super) fn flush(&self) {
        self.work.flush();
    }
}
