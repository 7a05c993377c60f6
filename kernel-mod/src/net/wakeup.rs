//! Wakes a kernel thread that has work to do.

use core::sync::atomic::{AtomicBool, Ordering};

use kapi::{thread, wait::Mode, Result, WaitQueue};

/// A flag that one thread waits for. Notifications coalesce until the thread wakes up.
pub(super) struct Wakeup {
    queue: WaitQueue,
    is_pending: AtomicBool,
}

impl Wakeup {
    pub(super) fn new() -> Result<Self> {
        Ok(Self { queue: WaitQueue::new()?, is_pending: AtomicBool::new(false) })
    }

    /// Never sleeps.
    pub(super) fn notify(&self) {
        if !self.is_pending.swap(true, Ordering::AcqRel) {
            self.queue.wake_all();
        }
    }

    /// Waits until the calling thread is notified or has to stop. The flag is cleared before the
    /// caller checks for work, so work that arrives later wakes it again.
    pub(super) fn wait(&self) {
        let ready = || thread::should_stop() || self.is_pending.load(Ordering::Acquire);
        // An idle wait cannot fail.
        let _ = self.queue.wait(Mode::Idle, None, ready);
        self.is_pending.store(false, Ordering::Release);
    }
}
