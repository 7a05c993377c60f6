//! Tests `Mutex::try_lock` in the kernel. Built only with the feature `selftest`.

use core::sync::atomic::{AtomicBool, Ordering};

use kapi::{
    alloc::shared, lock_class, sysctl::TextFn, thread::KThread, wait::Mode, Mutex, Result,
    WaitQueue,
};

/// Reads "ok" if repeated attempts fail to take a mutex that another thread holds.
pub(super) static TRY_LOCK: TextFn = |out| {
    let _ = match try_lock_fails_while_held() {
        Ok(true) => out.write_str("ok"),
        Ok(false) => out.write_str("a lock was taken from who has it"),
        Err(errno) => write!(out, "not tested: {errno}"),
    };
};

struct Contended {
    lock: Mutex<()>,
    is_taken: AtomicBool,
    is_done: AtomicBool,
    changed: WaitQueue,
}

impl Contended {
    fn set(&self, flag: &AtomicBool) {
        flag.store(true, Ordering::Release);
        self.changed.wake_all();
    }

    fn wait(&self, flag: &AtomicBool) {
        // An idle wait cannot fail.
        let _ = self.changed.wait(Mode::Idle, None, || flag.load(Ordering::Acquire));
    }
}

fn try_lock_fails_while_held() -> Result<bool> {
    let ours = shared(Contended {
        lock: Mutex::new(lock_class!(c"holon-selftest"), ())?,
        is_taken: AtomicBool::new(false),
        is_done: AtomicBool::new(false),
        changed: WaitQueue::new()?,
    })?;
    let theirs = ours.clone();
    let thread = KThread::spawn(c"holon-selftest", move || {
        let guard = theirs.lock.lock();
        theirs.set(&theirs.is_taken);
        theirs.wait(&theirs.is_done);
        drop(guard);
    })?;
    ours.wait(&ours.is_taken);
    let stays_taken = (0..3).all(|_| ours.lock.try_lock().is_none());
    ours.set(&ours.is_done);
    drop(thread);
    Ok(stays_taken)
}
