//! Open files whose writable shared mappings are uncached: the pages stay at home, which executes
//! each access. To the caching rules, such a file is like a writer on the home.

use core::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use kapi::{clock, mm::uncached::UncachedOps, Errno, Result};
use netproto::msg::fs::Op;
use vm_remote::uncached::Budget;

use super::{calls::RequestArgs, file::File, inode::Entry, mapping};
use crate::{fs::counters, net};

/// The number of a job's open files on this node that have had a shared, writable mapping, together
/// with those of other jobs with the same hash.
fn files_of(job: u32) -> &'static AtomicU32 {
    static COUNTS: [AtomicU32; 251] = [const { AtomicU32::new(0) }; 251];
    &COUNTS[job as usize % COUNTS.len()]
}

/// Whether a job may have shared, writable mappings. If not, its system calls need not search them.
pub(crate) fn has_mapped_files(job: u32) -> bool {
    files_of(job).load(Ordering::Acquire) != 0
}

/// The state that every open file has for this purpose.
#[derive(Default)]
pub(super) struct Uncached {
    /// The job that it is counted for, or 0 until it is mapped.
    job: AtomicU32,
    is_enabled: AtomicBool,
    /// The state of its [`Budget`]. Concurrent accesses may count as one.
    settled_at_ns: AtomicU64,
    /// It counts among the mount's [`super::read_only::ReadOnlyMappings`].
    pub(super) is_mapped_read_only: AtomicBool,
}

impl Uncached {
    fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Acquire)
    }

    fn budget(&self) -> Budget {
        Budget { settled_at_ns: self.settled_at_ns.load(Ordering::Relaxed) }
    }
}

impl Drop for Uncached {
    fn drop(&mut self) {
        if *self.job.get_mut() != 0 {
            files_of(*self.job.get_mut()).fetch_sub(1, Ordering::Release);
        }
    }
}

impl UncachedOps for File {
    fn is_uncached(&self) -> bool {
        self.uncached.is_enabled()
    }

    fn note_mapping(&self) {
        let job = self.entry.mount.job;
        // It has to be counted before another thread can map it.
        files_of(job).fetch_add(1, Ordering::Release);
        if self.uncached.job.swap(job, Ordering::AcqRel) != 0 {
            files_of(job).fetch_sub(1, Ordering::Release);
        }
    }

    fn is_contested(&self) -> bool {
        self.may_store() == Err(Errno::ENODEV)
    }

    fn uncache(&self) -> Result {
        let Entry { mount, handle, .. } = &*self.entry;
        if self.uncached.is_enabled() {
            return Ok(());
        }
        self.request_value(Op::UNCACHE, Default::default())?;
        self.note_mapping();
        self.uncached.is_enabled.store(true, Ordering::Release);
        // The home sends no recall for what this mount does.
        self.entry.drop_pages();
        mapping::contest(mount, *handle);
        Ok(())
    }

    fn uncache_if_contested(&self) -> bool {
        let Entry { mount, handle, .. } = &*self.entry;
        mapping::may_uncache(mount, *handle) && self.is_contested() && self.uncache().is_ok()
    }

    fn access(&self, request: (u32, [u64; 4])) -> Result<u64> {
        counters::MEMORY_ACCESSES.add(1);
        let began_ns = clock::now_ns();
        let old = self.request_value(Op::MEMORY, request)?;
        // Read-only mappings must not show anything older than this access has seen.
        self.entry.drop_pages();
        self.entry.mount.read_only.synchronize();
        let budget = self.uncached.budget().charged(began_ns, clock::now_ns(), net::timescale());
        self.uncached.settled_at_ns.store(budget.settled_at_ns, Ordering::Relaxed);
        Ok(old)
    }

    fn futex(&self, request: (u32, [u64; 4])) -> Result<u64> {
        counters::FUTEX_CALLS.add(1);
        let result = self.request_value(Op::FUTEX, request);
        // A woken waiter need not look at the word again.
        if matches!(result, Ok(0) | Err(Errno::EAGAIN)) {
            self.entry.mount.read_only.synchronize();
        }
        result
    }

    fn is_over_budget(&self) -> bool {
        self.uncached.budget().is_spent(clock::now_ns(), net::timescale())
    }

    fn map_read_only(&self) -> Result {
        let mappings = &self.entry.mount.read_only;
        mappings.add(&self.entry, self.writes, &self.uncached.is_mapped_read_only)
    }

    fn reads_stores(&self) -> bool {
        self.uncached.is_mapped_read_only.load(Ordering::Acquire)
            && self.entry.mount.read_only.is_contested(self.entry.handle)
    }

    fn job_reads_stores(&self) -> bool {
        self.entry.mount.read_only.is_any_contested()
    }
}

impl File {
    fn request_value(&self, op: Op, (flags, args): (u32, [u64; 4])) -> Result<u64> {
        let request = RequestArgs {
            open: self.open_id()?,
            is_anonymous: true,
            flags,
            args,
            ..RequestArgs::new(op, self.entry.handle, 0)
        };
        Ok(self.entry.mount.request(&request)?.header()?.value.get())
    }
}
