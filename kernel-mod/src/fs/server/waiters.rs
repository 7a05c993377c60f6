//! Limits the futex waits that this node performs for each user.
//!
//! A wait occupies a worker and an agent, about 80 KiB in all. Neither can be a member of the job's
//! cgroup, so the job's limits do not cover them.

use kapi::{alloc::Memory, lock_class, Errno, Mutex, Result};
use sched_migrate::table::Table;

/// A user gets one wait for this much of the node's memory, and can thus take about 1 % of it.
const MEMORY_PER_WAIT: u64 = 8 << 20;
const WAITS_MIN: u64 = 128;
/// This bounds the PIDs that a user can take.
const WAITS_MAX: u64 = 4096;

/// The number of waits in progress, by UID.
pub(super) struct Waiters {
    counts: Mutex<Table<u32, u64>>,
    limit: u64,
}

/// Counts as one wait of a user, as long as it exists.
pub(super) struct Waiter<'a>(&'a Waiters, u32);

impl Waiters {
    pub(super) fn new() -> Result<Self> {
        Ok(Self {
            counts: Mutex::new(lock_class!(c"holon-tree-waiters"), Table::new())?,
            limit: (Memory::now().total / MEMORY_PER_WAIT).clamp(WAITS_MIN, WAITS_MAX),
        })
    }

    /// Fails with `ENOBUFS` at the limit. The process then returns home, and waits there itself.
    pub(super) fn admit(&self, user: u32) -> Result<Waiter<'_>> {
        let mut counts = self.counts.lock();
        match counts.get_mut(user) {
            Some(count) if *count >= self.limit => return Err(Errno::ENOBUFS),
            Some(count) => *count += 1,
            None => counts.insert(user, 1)?,
        }
        Ok(Waiter(self, user))
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut counts = self.0.counts.lock();
        match counts.get_mut(self.1) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(self.1)),
        }
    }
}
