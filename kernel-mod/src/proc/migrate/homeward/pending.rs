//! State kept across system call restarts while a process waits to migrate home, and the per-job
//! lock under which such migrations are started.

use core::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use kapi::{
    clock, lock_class,
    mm::{evict::WeakMm, Mm},
    module::Unloading,
    task::Task,
    wait::{Mode, Waited},
    Errno, Global, Mutex, Result, WaitQueue,
};
use netproto::JobId;
use sched_migrate::table::Table;

use super::{time_left, wait_ns};

fn current_mm() -> Result<WeakMm> {
    Mm::current().map(|mm| WeakMm::of(&mm)).ok_or(Errno::ESRCH)
}

/// State kept across system call restarts while one process waits to migrate home.
pub(super) struct PendingReturn {
    /// The address space that identifies the process. A migration or an exec replaces it, so the
    /// process then starts with new state.
    _mm: WeakMm,
    /// Unlike the next, this stays when the wait begins anew.
    first_ns: u64,
    pub(super) since_ns: u64,
    until_ns: u64,
    /// The end of the wait for a migration that is under way.
    pub(super) extended_ns: u64,
    /// The earliest time for the next attempt of a patient process.
    pub(super) retry_ns: u64,
    pub(super) tries: u8,
    pub(super) is_refused: bool,
    /// The latest attempt has met an obstacle that may last for as long as the process waits.
    pub(super) is_obstructed: bool,
    /// Known once a thread has reached the wait.
    job: Option<JobId>,
    /// Threads that have requested the wait and have not reached it yet.
    requesters: Table<usize, ()>,
}

impl PendingReturn {
    /// Whether it still applies. Afterwards the same need starts with new state.
    fn is_valid(&self, now_ns: u64) -> bool {
        let until_ns = self.until_ns.max(self.extended_ns);
        now_ns < until_ns.saturating_add(if self.is_refused { wait_ns() } else { 0 })
    }

    /// Ends the wait, and makes the restarted call fail.
    pub(super) fn refuse(&mut self) {
        self.until_ns = self.until_ns.max(clock::now_ns());
        (self.extended_ns, self.is_refused) = (0, true);
    }

    /// Lets the next calls try again, but not wait for a blocker that has outlasted one wait.
    pub(super) fn lose_patience(&mut self) {
        let now_ns = clock::now_ns();
        (self.since_ns, self.until_ns) = (now_ns.saturating_sub(wait_ns()), now_ns + wait_ns());
        (self.retry_ns, self.tries, self.is_refused) = (0, 0, false);
    }

    /// Registers a thread that is about to wait. A second request fails: it comes from a page fault
    /// in kernel mode, which is retried without ever reaching the wait.
    pub(super) fn register(&mut self, thread: &Task) -> Result {
        if self.is_refused || self.requesters.get(thread.identity()).is_some() {
            return Err(Errno::EPERM);
        }
        Ok(self.requesters.insert(thread.identity(), ())?)
    }
}

/// All processes that wait to migrate home. Its locks nest inside an address space's lock.
pub(crate) struct PendingReturns {
    /// Indexed by address space and [`super::ReturnReason::key`].
    all: Mutex<Table<(u64, u64), PendingReturn>>,
    /// The jobs in which a migration is being started. Two concurrent inspections would mistake
    /// each other's file references for those of a process outside the tree.
    busy: Mutex<Table<JobId, ()>>,
    unlocks: AtomicU64,
    unlocked: WaitQueue,
}

/// The exclusive right to start migrations home for one job.
pub(super) struct JobGuard<'a>(&'a PendingReturns, JobId);

impl PendingReturns {
    fn new() -> Result<Self> {
        Ok(Self {
            all: Mutex::new(lock_class!(c"holon-ways"), Table::new())?,
            busy: Mutex::new(lock_class!(c"holon-ways-busy"), Table::new())?,
            unlocks: 0.into(),
            unlocked: WaitQueue::new()?,
        })
    }

    /// Calls `act` on the state of the calling process, which is created if necessary.
    pub(super) fn with_current<T>(
        &self,
        reason: u64,
        act: impl FnOnce(&mut PendingReturn) -> T,
    ) -> Result<T> {
        let (space, now_ns, mut all) = (current_mm()?, clock::now_ns(), self.all.lock());
        let key = (space.id(), reason);
        all.retain(|_, entry| entry.is_valid(now_ns));
        if all.get(key).is_none() {
            let until_ns = now_ns.saturating_add(wait_ns());
            all.insert(
                key,
                PendingReturn {
                    _mm: space,
                    first_ns: now_ns,
                    since_ns: now_ns,
                    until_ns,
                    extended_ns: 0,
                    retry_ns: 0,
                    tries: 0,
                    is_refused: false,
                    is_obstructed: false,
                    job: None,
                    requesters: Table::new(),
                },
            )?;
        }
        all.get_mut(key).map(act).ok_or(Errno::ESRCH)
    }

    /// Notes that the calling thread has reached its wait, and returns the deadline. Returns `None`
    /// if another thread has resolved the need in the meantime, or if a freeze has outlasted it.
    pub(super) fn arrive(&self, job: JobId, reason: u64, span_ns: u64) -> Option<u64> {
        let (key, thread) = ((current_mm().ok()?.id(), reason), Task::current_thread().ok()?);
        let mut all = self.all.lock();
        let entry = all.get_mut(key).filter(|it| it.is_valid(clock::now_ns()))?;
        (entry.job, entry.until_ns) = (Some(job), entry.since_ns.saturating_add(span_ns));
        entry.requesters.remove(thread.identity()).map(|()| entry.until_ns)
    }

    /// Lets the caller's wait begin anew. Returns `false` if it is obstructed, or if its first wait
    /// began more than `limit_ns` ago.
    pub(super) fn renew(&self, reason: u64, limit_ns: u64) -> bool {
        let Ok(space) = current_mm() else { return false };
        let (now_ns, mut all) = (clock::now_ns(), self.all.lock());
        let Some(entry) = all.get_mut((space.id(), reason)) else { return true };
        if entry.is_obstructed || now_ns.saturating_sub(entry.first_ns) >= limit_ns {
            return false;
        }
        (entry.since_ns, entry.until_ns) = (now_ns, now_ns.saturating_add(wait_ns()));
        (entry.extended_ns, entry.retry_ns, entry.tries) = (0, 0, 0);
        true
    }

    /// Sets [`PendingReturn::is_obstructed`] for the waiting processes of a job.
    pub(super) fn set_obstructed(&self, job: JobId, is_obstructed: bool) {
        for (_, entry) in self.all.lock().iter_mut().filter(|(_, it)| it.job == Some(job)) {
            entry.is_obstructed = is_obstructed;
        }
    }

    /// Notes that no migration is under way any more, so that the state expires at its deadline.
    pub(super) fn end_extension(&self, reason: u64) {
        let Ok(space) = current_mm() else { return };
        let mut all = self.all.lock();
        if let Some(entry) = all.get_mut((space.id(), reason)) {
            entry.extended_ns = 0;
        }
    }

    pub(super) fn forget(&self, reason: u64) {
        if let Ok(space) = current_mm() {
            self.all.lock().remove((space.id(), reason));
        }
    }

    /// Sleeps for `time`, or until a signal arrives.
    pub(super) fn pause(&self, time: Duration) {
        let _ = self.unlocked.wait(Mode::Interruptible, Some(time), || false);
    }

    /// Takes the job's lock. Returns `None` if a signal or a freeze interrupts the wait, which is
    /// interruptible because an uninterruptible sleep would block the caller's migration.
    pub(super) fn lock_job(&self, job: JobId, until_ns: u64) -> Result<Option<JobGuard<'_>>> {
        loop {
            let (before, mut busy) = (self.unlocks.load(Ordering::Acquire), self.busy.lock());
            if busy.get(job).is_none() {
                busy.insert(job, ())?;
                return Ok(Some(JobGuard(self, job)));
            }
            drop(busy);
            let is_over = || self.unlocks.load(Ordering::Acquire) != before;
            match self.unlocked.wait(Mode::Interruptible, Some(time_left(until_ns)), is_over) {
                Ok(Waited::Ready) => {}
                Ok(Waited::TimedOut) => return Err(Errno::ETIMEDOUT),
                Err(_) => return Ok(None),
            }
        }
    }
}

impl Drop for JobGuard<'_> {
    fn drop(&mut self) {
        self.0.busy.lock().remove(self.1);
        self.0.unlocks.fetch_add(1, Ordering::Release);
        self.0.unlocked.wake_all();
    }
}

static PENDING: Global<PendingReturns> = Global::new();

pub(crate) fn load() -> Result {
    PENDING.set(PendingReturns::new()?).map(drop)
}

pub(crate) fn unload(token: &Unloading) {
    PENDING.clear(token);
}

pub(super) fn get() -> Result<&'static PendingReturns> {
    PENDING.get().ok_or(Errno::ENODEV)
}
