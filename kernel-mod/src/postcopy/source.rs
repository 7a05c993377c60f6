//! The address spaces that migrating processes leave on this node until their pages are fetched.

use alloc::{boxed::Box, sync::Arc};
use core::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use kapi::{
    alloc::shared,
    clock, lock_class,
    mm::{evict::Process, Mm},
    module::Hold,
    wait::Mode,
    workqueue::WorkQueue,
    Errno, Mutex, Result, SpinLock, WaitQueue,
};
use netproto::{Slot, SpaceId};
use sched_migrate::table::Table;
use vm_remote::source::{Phase, Release, Source, Verdict};

/// Called once when the memory is to be let go; may sleep.
pub(crate) type OnRelease = Box<dyn FnOnce(Release) + Send>;

/// One space. Its memory lives as long as somebody reads it.
pub(super) struct SourceSpace {
    mm: Mm,
    /// The process that it belonged to, if remote swap may evict that process's pages.
    swappable: Option<Process>,
    state: SpinLock<Source>,
    on_release: Mutex<Option<OnRelease>>,
    /// Bytes sent of it.
    pub(super) served: AtomicU64,
    _hold: Hold,
}

/// All spaces left here, by number.
pub(super) struct Sources {
    spaces: Mutex<Table<u64, Arc<SourceSpace>>>,
    next: AtomicU64,
    work: WorkQueue,
    released: Arc<Released>,
}

/// Spaces that were released and are not let go yet.
struct Released {
    count: AtomicU64,
    fewer: WaitQueue,
}

impl Released {
    fn one_less(&self) {
        self.count.fetch_sub(1, Ordering::AcqRel);
        self.fewer.wake_all();
    }
}

impl SourceSpace {
    /// What to do with a request.
    pub(super) fn check(&self, from: Slot) -> Verdict {
        self.state.lock().check(from)
    }

    /// Its memory.
    pub(super) fn mm(&self) -> &Mm {
        &self.mm
    }
}

impl Sources {
    pub(super) fn new() -> Result<Self> {
        // Numbers of a former incarnation of this node must not fit: they begin anywhere.
        let start = u64::from_le_bytes(clock::random()) >> 8;
        Ok(Self {
            spaces: Mutex::new(lock_class!(c"holon-sources"), Table::new())?,
            next: AtomicU64::new(start.max(1)),
            work: WorkQueue::new(c"holon-space", 4)?,
            released: shared(Released { count: AtomicU64::new(0), fewer: WaitQueue::new()? })?,
        })
    }

    /// How many.
    pub(super) fn count(&self) -> u64 {
        self.spaces.lock().len() as u64
    }

    /// Keeps an address space for `target`, closed.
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
            _hold: Hold::new().ok_or(Errno::ESHUTDOWN)?,
        };
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        self.spaces.lock().insert(id, shared(space)?)?;
        Ok(SpaceId(id))
    }

    /// Passes the swappable spaces to `take`. The evictor calls this, and the holder of the lock
    /// may be waiting for the evictor in an allocation, so a contended call fails with `EAGAIN`.
    pub(super) fn each_swappable(&self, take: impl FnMut(Process)) -> Result {
        let spaces = self.spaces.try_lock().ok_or(Errno::EAGAIN)?;
        spaces.iter().filter_map(|(_, space)| space.swappable.clone()).for_each(take);
        Ok(())
    }

    /// A space that is kept.
    pub(super) fn get(&self, id: SpaceId) -> Option<Arc<SourceSpace>> {
        self.spaces.lock().get(id.0).cloned()
    }

    /// Its pages are final from now on. `ESTALE` if it was released before.
    pub(super) fn open(&self, id: SpaceId) -> Result {
        let space = self.get(id).ok_or(Errno::ESTALE)?;
        let opened = space.state.lock().open();
        opened.then_some(()).ok_or(Errno::ESTALE)
    }

    /// Its process runs elsewhere, and goes on here no more.
    pub(super) fn settle(&self, id: SpaceId) {
        if let Some(space) = self.get(id) {
            space.state.lock().settle();
        }
    }

    /// Its target has all it needs.
    pub(super) fn done(&self, from: Slot, id: SpaceId) {
        self.release(id, |state| state.done(from));
    }

    /// The attempt is called off.
    pub(super) fn call_off(&self, id: SpaceId) {
        self.release(id, Source::call_off);
    }

    /// A target is no more.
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

    fn release(&self, id: SpaceId, decide: impl FnOnce(&mut Source) -> bool) {
        let Some(space) = self.get(id) else { return };
        let why = {
            let mut state = space.state.lock();
            match (decide(&mut state), state.phase()) {
                (true, Phase::Released(why)) => why,
                (_, Phase::Closed | Phase::Open | Phase::Settled | Phase::Released(_)) => return,
            }
        };
        self.spaces.lock().remove(id.0);
        let on_release = space.on_release.lock().take();
        let released = self.released.clone();
        released.count.fetch_add(1, Ordering::AcqRel);
        let let_go = move || {
            if let Some(on_release) = on_release {
                on_release(why);
            }
            drop(space);
            released.one_less();
        };
        if self.work.push(let_go).is_err() {
            log::error!("out of memory: cannot queue the release of address space {:#x}", id.0);
            self.released.one_less();
        }
    }

    /// Waits so long at most until all that was released is let go: a mapped file's last close may
    /// wait for its server.
    pub(super) fn wait_for_released(&self, limit: Duration) {
        let Released { count, fewer } = &*self.released;
        // Whatever ended the wait, the caller looks again.
        let _ = fewer.wait(Mode::Idle, Some(limit), || count.load(Ordering::Acquire) == 0);
    }

    /// Waits until all that was released is let go.
    pub(super) fn finish(&self) {
        self.work.flush();
    }
}
