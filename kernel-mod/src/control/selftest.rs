//! Tests `Mutex::try_lock` and `WorkQueue` in the kernel. Built only with the feature `selftest`.

use alloc::sync::Arc;
use core::{
    sync::atomic::{AtomicBool, AtomicU32, Ordering},
    time::Duration,
};

use kapi::{
    alloc::shared, lock_class, sysctl::TextFn, thread::KThread, wait::Mode, workqueue::WorkQueue,
    Mutex, Result, WaitQueue,
};

const CHAIN_LEN: u32 = 16;
const CHAIN_TIMEOUT: Duration = Duration::from_secs(30);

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

/// Reads "ok" if work items start while those that have queued them are still running.
pub(super) static WORK_ITEMS: TextFn = |out| {
    let _ = match run_chain() {
        Ok(CHAIN_LEN) => out.write_str("ok"),
        Ok(started) => write!(out, "only {started} of {CHAIN_LEN} work items ran at once"),
        Err(errno) => write!(out, "not tested: {errno}"),
    };
};

/// Work items that each queue the next one, and then wait for the end of the test. An item that was
/// freed before it ran would most likely pass its address on to the next.
struct Chain {
    queue: WorkQueue,
    started: AtomicU32,
    is_done: AtomicBool,
    changed: WaitQueue,
}

fn extend(chain: &Arc<Chain>) -> Result {
    let theirs = chain.clone();
    chain.queue.push(move || {
        if theirs.started.fetch_add(1, Ordering::AcqRel) + 1 == CHAIN_LEN {
            theirs.changed.wake_all();
        } else {
            // A failure shows in the count.
            let _ = extend(&theirs);
        }
        let _ = theirs.changed.wait(Mode::Idle, None, || theirs.is_done.load(Ordering::Acquire));
    })
}

/// Returns the number of items that ran at once.
fn run_chain() -> Result<u32> {
    let chain = shared(Chain {
        // The kernel divides this limit among the NUMA nodes.
        queue: WorkQueue::new(c"holon-selftest", 16 * CHAIN_LEN)?,
        started: AtomicU32::new(0),
        is_done: AtomicBool::new(false),
        changed: WaitQueue::new()?,
    })?;
    extend(&chain)?;
    let started = || chain.started.load(Ordering::Acquire);
    let _ = chain.changed.wait(Mode::Idle, Some(CHAIN_TIMEOUT), || started() == CHAIN_LEN);
    let count = started();
    chain.is_done.store(true, Ordering::Release);
    chain.changed.wake_all();
    // An item that dropped the queue would wait for itself.
    while Arc::strong_count(&chain) > 1 {
        chain.queue.flush();
    }
    Ok(count)
}
