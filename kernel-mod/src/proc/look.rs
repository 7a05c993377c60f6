//! Looks at a process's files from outside. Each holds them, and a move takes a file that more than
//! its process holds for a shared one, which has to stay: so none begins while the other is there.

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

use super::state::{Proc, Tables};
use crate::port::net;

/// How long a look may keep a move waiting, times the time scale: one that asks a file server may
/// take as long as that does.
const WAIT: Duration = Duration::from_secs(2);

/// Looks that are over.
pub(crate) struct Looks {
    over: AtomicU64,
    wake: WaitQueue,
}

impl Looks {
    pub(super) fn new() -> Result<Self> {
        Ok(Self { over: AtomicU64::new(0), wake: WaitQueue::new()? })
    }
}

/// A look. It goes after all that it has found, so it is made before.
pub(super) struct Look<'a> {
    proc: &'a Proc,
    process: GlobalPid,
}

impl<'a> Look<'a> {
    /// Begins one, unless the process is being moved.
    pub(super) fn begin(proc: &'a Proc, process: GlobalPid) -> core::result::Result<Self, Failure> {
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

/// The tables while nobody looks at a process' job, for who begins to move it.
pub(super) fn unseen(
    proc: &Proc,
    process: GlobalPid,
) -> core::result::Result<MutexGuard<'_, Box<Tables>>, Failure> {
    let Looks { over, wake } = &proc.looks;
    let end_ns = clock::now_ns().saturating_add(kapi::own::nanos(WAIT * net::timescale()));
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
