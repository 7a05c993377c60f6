//! Mutual exclusion between inspections and the start of a migration.
//!
//! An inspection takes a reference to each file of a process. A migration reads the reference
//! counts to decide which files other processes share, and leaves those behind as remote files. It
//! would mistake an inspection's references for another user of the file, so neither may start
//! while the other is in progress.

use alloc::boxed::Box;
use core::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use kapi::{
    clock,
    wait::{Mode, Waited},
    MutexGuard, Result, WaitQueue,
};
use netproto::GlobalPid;
use sched_migrate::Failure;

use crate::{
    net,
    proc::state::{Proc, Tables},
};

/// How long a migration waits for inspections, times the time scale. An inspection that waits for
/// a file server can take arbitrarily long.
const WAIT: Duration = Duration::from_secs(2);

/// Counts finished inspections, and wakes the migrations that wait for them.
pub(crate) struct Looks {
    over: AtomicU64,
    wake: WaitQueue,
}

impl Looks {
    pub(crate) fn new() -> Result<Self> {
        Ok(Self { over: AtomicU64::new(0), wake: WaitQueue::new()? })
    }
}

/// Keeps a migration from starting during an inspection. Create it before taking file references,
/// so that it is dropped after them.
pub(crate) struct Look<'a> {
    proc: &'a Proc,
    process: GlobalPid,
}

impl<'a> Look<'a> {
    /// Starts an inspection, unless the process is being moved.
    pub(crate) fn begin(proc: &'a Proc, process: GlobalPid) -> core::result::Result<Self, Failure> {
        let mut tables = proc.tables.lock();
        if tables.is_moving(process) {
            return Err(Failure::BeingMoved);
        }
        let others = tables.looks.get(process.job).copied().unwrap_or(0);
        tables.looks.insert(process.job, others + 1).map_err(|_| Failure::NoMemory)?;
        Ok(Self { proc, process })
    }
}

impl Drop for Look<'_> {
    fn drop(&mut self) {
        let mut tables = self.proc.tables.lock();
        match tables.looks.get_mut(self.process.job) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(tables.looks.remove(self.process.job)),
        }
        drop(tables);
        self.proc.looks.over.fetch_add(1, Ordering::Release);
        self.proc.looks.wake.wake_all();
    }
}

/// Waits until no process of the job is being inspected, and returns the locked tables.
pub(crate) fn unseen(
    proc: &Proc,
    process: GlobalPid,
) -> core::result::Result<MutexGuard<'_, Box<Tables>>, Failure> {
    let Looks { over, wake } = &proc.looks;
    let end_ns =
        clock::now_ns().saturating_add(kapi::task::current::nanos(WAIT * net::timescale()));
    loop {
        let before = over.load(Ordering::Acquire);
        let tables = proc.tables.lock();
        if tables.looks.get(process.job).is_none() {
            return Ok(tables);
        }
        drop(tables);
        let left = Duration::from_nanos(end_ns.saturating_sub(clock::now_ns()));
        let is_news = || over.load(Ordering::Acquire) != before;
        if wake.wait(Mode::Killable, Some(left), is_news) != Ok(Waited::Ready) {
            return Err(Failure::BeingLookedAt);
        }
    }
}
