//! Wait queues and one-shot completions.

use core::{
    ffi::c_void,
    ptr::NonNull,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use crate::{
    errno::{Errno, Result},
    fault_injection,
    lock::{LockClass, SpinLock},
    raw,
};

/// The signals that interrupt a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Fatal signals.
    Killable,
    /// Any signal.
    Interruptible,
    /// None. The wait does not count towards the load average, which suits kernel threads.
    Idle,
    /// Fatal signals. The task cannot be frozen, because it holds a resource that others may need.
    Unfreezable,
}

/// How a wait ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waited {
    /// The condition holds.
    Ready,
    /// The timeout expired first.
    TimedOut,
}

/// Tasks that wait for a condition.
///
/// # Invariants
/// `raw` is a live queue that this value owns.
pub struct WaitQueue {
    raw: NonNull<raw::kpi_waitq>,
}

// SAFETY: the queue has a lock of its own.
unsafe impl Send for WaitQueue {}
// SAFETY: as above.
unsafe impl Sync for WaitQueue {}

/// Calls the condition that `arg` points to.
///
/// # Safety
/// `arg` points to an `F` to which the caller has exclusive access.
unsafe extern "C" fn condition<F: FnMut() -> bool>(arg: *mut c_void) -> bool {
    // SAFETY: by the function's contract.
    let cond = unsafe { &mut *arg.cast::<F>() };
    cond()
}

impl WaitQueue {
    /// A queue without waiters, or `ENOMEM`.
    pub fn new() -> Result<Self> {
        fault_injection::check_alloc()?;
        // SAFETY: the function has no preconditions.
        let raw = NonNull::new(unsafe { raw::kpi_waitq_new() }).ok_or(Errno::ENOMEM)?;
        Ok(Self { raw })
    }

    /// Wakes all waiters. Never sleeps.
    pub fn wake_all(&self) {
        // SAFETY: the queue is live.
        unsafe { raw::kpi_waitq_wake_all(self.raw.as_ptr()) }
    }

    /// Wakes one exclusive waiter and all nonexclusive ones. Never sleeps.
    pub fn wake_one(&self) {
        // SAFETY: the queue is live.
        unsafe { raw::kpi_waitq_wake_one(self.raw.as_ptr()) }
    }

    /// Waits until `cond` holds, which must not sleep (atomics and spin locks only).
    /// `ERESTARTSYS` if a signal ended the wait.
    pub fn wait(
        &self,
        mode: Mode,
        timeout: Option<Duration>,
        cond: impl FnMut() -> bool,
    ) -> Result<Waited> {
        let timeout_ns = timeout.map_or(u64::MAX, |time| {
            u64::try_from(time.as_nanos()).map_or(u64::MAX - 1, |ns| ns.min(u64::MAX - 1))
        });
        self.wait_ns(mode, timeout_ns, cond)
    }

    /// Waits killably for a resource that any number of tasks may want at once. Only the holder of
    /// `turn` waits on the queue, and `timeout` counts from then. If they all did, each release
    /// would wake them all, and the work would grow with the square of their number.
    pub fn wait_in_turn(
        &self,
        turn: &Turn,
        timeout: Duration,
        cond: impl FnMut() -> bool,
    ) -> Result<Waited> {
        turn.queue.wait_exclusive(|| !turn.is_taken.swap(true, Ordering::Acquire))?;
        let waited = self.wait(Mode::Killable, Some(timeout), cond);
        turn.is_taken.store(false, Ordering::Release);
        turn.queue.wake_one();
        waited
    }

    fn wait_exclusive<F: FnMut() -> bool>(&self, mut cond: F) -> Result {
        let (queue, arg) = (self.raw.as_ptr(), (&raw mut cond).cast::<c_void>());
        // SAFETY: the queue is live; `arg` is the F of `condition` and outlives the call.
        Errno::check(unsafe { raw::kpi_waitq_wait_exclusive(queue, Some(condition::<F>), arg) })
            .map(drop)
    }

    fn wait_ns<F: FnMut() -> bool>(&self, mode: Mode, ns: u64, mut cond: F) -> Result<Waited> {
        let mode = match mode {
            Mode::Killable => raw::KPI_WAIT_KILLABLE,
            Mode::Interruptible => raw::KPI_WAIT_INTERRUPTIBLE,
            Mode::Idle => raw::KPI_WAIT_IDLE,
            Mode::Unfreezable => raw::KPI_WAIT_UNFREEZABLE,
        };
        let arg = (&raw mut cond).cast::<c_void>();
        // SAFETY: the queue is live; `arg` is the F of `condition` and outlives the call.
        let rc =
            unsafe { raw::kpi_waitq_wait(self.raw.as_ptr(), mode, ns, Some(condition::<F>), arg) };
        Ok(if Errno::check(rc)? == 0 { Waited::TimedOut } else { Waited::Ready })
    }

    pub(crate) fn as_raw(&self) -> *mut raw::kpi_waitq {
        self.raw.as_ptr()
    }
}

impl Drop for WaitQueue {
    fn drop(&mut self) {
        // SAFETY: there are no waiters, because each borrows the queue.
        unsafe { raw::kpi_waitq_free(self.raw.as_ptr()) }
    }
}

/// The right to wait in [`WaitQueue::wait_in_turn`]. It is not a mutex, because its holder can be
/// frozen, and a task that waits for a mutex cannot: the machine would fail to suspend.
pub struct Turn {
    is_taken: AtomicBool,
    queue: WaitQueue,
}

impl Turn {
    /// A free turn, or `ENOMEM`.
    pub fn new() -> Result<Self> {
        Ok(Self { is_taken: false.into(), queue: WaitQueue::new()? })
    }
}

/// Passes one value to a waiting task.
pub struct Completion<T> {
    value: SpinLock<Option<T>>,
    queue: WaitQueue,
}

impl<T> Completion<T> {
    /// An empty completion, or `ENOMEM`.
    pub fn new(class: &'static LockClass) -> Result<Self> {
        Ok(Self { value: SpinLock::new(class, None)?, queue: WaitQueue::new()? })
    }

    /// Stores the value and wakes the waiter, or returns it if one is already stored. Never sleeps.
    pub fn complete(&self, value: T) -> core::result::Result<(), T> {
        let mut slot = self.value.lock();
        if slot.is_some() {
            return Err(value);
        }
        *slot = Some(value);
        drop(slot);
        self.queue.wake_all();
        Ok(())
    }

    /// Takes the value without waiting.
    pub fn try_take(&self) -> Option<T> {
        self.value.lock().take()
    }

    /// Waits for the value and takes it: `ETIMEDOUT`, or `ERESTARTSYS` for a signal.
    pub fn wait(&self, mode: Mode, timeout: Option<Duration>) -> Result<T> {
        let waited = self.queue.wait(mode, timeout, || self.value.lock().is_some())?;
        match waited {
            Waited::Ready => self.try_take().ok_or(Errno::EAGAIN),
            Waited::TimedOut => Err(Errno::ETIMEDOUT),
        }
    }
}
