//! Mutual exclusion between inspections and the start of a migration.
//!
//! An inspection takes a reference to each file of a process. A migration reads the reference
//! counts to decide which files other processes share, and leaves those behind as remote files. It
//! would mistake an inspection's references for another user of the file, so neither may start
//! while the other is in progress.

use core::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use kapi::{
    clock,
    keyed::Keyed,
    module::Unloading,
    wait::{Mode, Waited},
    Global, MutexGuard, Result, WaitQueue,
};
use netproto::{GlobalPid, JobId};
use sched_migrate::{table::Table, Failure};

use crate::{
    job::Tables,
    net,
    proc::{dump::outgoing::is_moving, runtime::Runtime},
};

/// The number of inspections in progress in each job.
static INSPECTIONS: Keyed<Table<JobId, u32>> = Keyed::new(Table::new());

/// How long a migration waits for inspections, times the time scale. An inspection that waits for
/// a file server can take arbitrarily long.
const WAIT: Duration = Duration::from_secs(2);

/// Counts finished inspections, and wakes the migrations that wait for them.
pub(crate) struct Completions {
    over: AtomicU64,
    wake: WaitQueue,
}

impl Completions {
    fn new() -> Result<Self> {
        Ok(Self { over: AtomicU64::new(0), wake: WaitQueue::new()? })
    }
}

/// Keeps a migration from starting during an inspection. Create it before taking file references,
/// so that it is dropped after them.
pub(crate) struct Inspection<'a> {
    proc: &'a Runtime,
    process: GlobalPid,
}

impl<'a> Inspection<'a> {
    /// Starts an inspection, unless the process is being moved.
    pub(crate) fn begin(
        proc: &'a Runtime,
        process: GlobalPid,
    ) -> core::result::Result<Self, Failure> {
        let mut tables = proc.tables.lock();
        if is_moving(&tables, process) {
            return Err(Failure::BeingMoved);
        }
        let others = tables[&INSPECTIONS].get(process.job).copied().unwrap_or(0);
        tables[&INSPECTIONS].insert(process.job, others + 1).map_err(|_| Failure::NoMemory)?;
        Ok(Self { proc, process })
    }
}

impl Drop for Inspection<'_> {
    fn drop(&mut self) {
        let mut tables = self.proc.tables.lock();
        match tables[&INSPECTIONS].get_mut(self.process.job) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(tables[&INSPECTIONS].remove(self.process.job)),
        }
        drop(tables);
        if let Some(finished) = FINISHED.get() {
            finished.over.fetch_add(1, Ordering::Release);
            finished.wake.wake_all();
        }
    }
}

/// Waits until no process of the job is being inspected, and returns the locked tables.
pub(crate) fn wait_for_inspections(
    proc: &Runtime,
    process: GlobalPid,
) -> core::result::Result<MutexGuard<'_, Tables>, Failure> {
    let Completions { over, wake } = FINISHED.get().ok_or(Failure::Aborted)?;
    let end_ns =
        clock::now_ns().saturating_add(kapi::task::current::nanos(WAIT * net::timescale()));
    loop {
        let before = over.load(Ordering::Acquire);
        let tables = proc.tables.lock();
        if tables[&INSPECTIONS].get(process.job).is_none() {
            return Ok(tables);
        }
        drop(tables);
        let left = Duration::from_nanos(end_ns.saturating_sub(clock::now_ns()));
        let has_changed = || over.load(Ordering::Acquire) != before;
        if wake.wait(Mode::Killable, Some(left), has_changed) != Ok(Waited::Ready) {
            return Err(Failure::BeingLookedAt);
        }
    }
}

/// Frees this module's tables at unload.
pub(crate) fn clear(tables: &mut Tables) {
    tables[&INSPECTIONS] = Table::new();
}

static FINISHED: Global<Completions> = Global::new();

pub(crate) fn load() -> Result {
    FINISHED.set(Completions::new()?).map(drop)
}

pub(crate) fn unload(token: &Unloading) {
    FINISHED.clear(token);
}
