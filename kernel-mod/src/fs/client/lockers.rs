//! The owners of POSIX locks in a mount.
//!
//! The kernel names an owner by its descriptor table. The home knows a process of the job by its
//! PID instead, which stays the same when it moves. A close releases that PID's locks only if the
//! table is listed here. The tasks that a move leaves behind, and the helpers of a move that fails,
//! close the same files without being listed.

use kapi::{lock_class, Mutex, Result};
use sched_migrate::table::Table;

/// By handle and descriptor table, the owner's name at home.
pub(super) struct LockOwners(Mutex<Table<(u64, u64), u64>>);

impl LockOwners {
    pub(super) fn new() -> Result<Self> {
        Mutex::new(lock_class!(c"holon-tree-lockers"), Table::new()).map(Self)
    }

    /// The name of a descriptor table that the process `pid` uses, which is 0 outside the job. The
    /// table's own address is the name if the PID already stands for another table.
    pub(super) fn name(&self, handle: u64, table: u64, pid: u64) -> u64 {
        let all = self.0.lock();
        let mut of_file = all.after((handle, 0)).take_while(|((it, _), _)| *it == handle);
        match all.get((handle, table)) {
            Some(name) => *name,
            None if pid == 0 || of_file.any(|(_, name)| *name == pid) => table,
            None => pid,
        }
    }

    pub(super) fn add(&self, handle: u64, table: u64, name: u64) -> Result {
        Ok(self.0.lock().insert((handle, table), name)?)
    }

    /// Returns the name whose locks a close by this table releases.
    pub(super) fn remove(&self, handle: u64, table: u64) -> u64 {
        self.0.lock().remove((handle, table)).unwrap_or(table)
    }
}
