//! Orders the read-only shared mappings of a mount after its uncached accesses.
//!
//! Such a mapping is cached, and normally sees a store on another node up to 100 ms late. A process
//! that has taken a semaphore must see all that was stored before the post. So after each uncached
//! access, the pages of every such file that has a writer are discarded.
//!
//! No new writer can be missed. Its `open` has ended the file's lease before its first store, and a
//! file without a lease is checked anew each time. A writer that is gone by then has recalled the
//! pages with its `close`, and that recall overtakes the reply.

use alloc::sync::Arc;
use core::sync::atomic::{AtomicBool, Ordering};

use kapi::{lock_class, Mutex, Result};
use netproto::msg::fs::{Attr, Op};
use sched_migrate::table::Table;

use super::{calls::RequestArgs, inode::Entry};

/// The files of a mount that have had a shared mapping without write permission since their open.
pub(super) struct ReadOnlyMappings {
    files: Mutex<Table<u64, Mapped>>,
    /// The mount has made an uncached access, which also precedes mappings that are made later.
    has_synchronized: AtomicBool,
}

struct Mapped {
    entry: Arc<Entry>,
    /// The number of its open files with such a mapping.
    opens: u32,
    /// How many of these are open for writing.
    writers: u32,
    /// The last check has found more writers than these.
    is_contested: bool,
}

impl ReadOnlyMappings {
    pub(super) fn new() -> Result<Self> {
        let files = Mutex::new(lock_class!(c"holon-tree-read-only"), Table::new())?;
        Ok(Self { files, has_synchronized: false.into() })
    }

    /// Handles a new mapping. Its open file is counted once, which `is_counted` records.
    pub(super) fn add(&self, entry: &Arc<Entry>, writes: bool, is_counted: &AtomicBool) -> Result {
        let mut files = self.files.lock();
        if files.get(entry.handle).is_none() {
            let new = Mapped { entry: entry.clone(), opens: 0, writers: 0, is_contested: false };
            files.insert(entry.handle, new)?;
        }
        let is_new = !is_counted.swap(true, Ordering::AcqRel);
        if let Some(file) = files.get_mut(entry.handle).filter(|_| is_new) {
            file.opens += 1;
            file.writers += u32::from(writes);
        }
        drop(files);
        if self.has_synchronized.load(Ordering::Acquire) {
            self.check(entry);
        }
        Ok(())
    }

    /// Handles the close of an open file that was counted.
    pub(super) fn remove(&self, handle: u64, writes: bool) {
        let mut files = self.files.lock();
        let Some(file) = files.get_mut(handle) else { return };
        file.opens -= 1;
        file.writers -= u32::from(writes);
        if file.opens == 0 {
            files.remove(handle);
        }
    }

    /// Discards the pages that may be older than the uncached access that has just completed.
    pub(super) fn synchronize(&self) {
        self.has_synchronized.store(true, Ordering::Release);
        for entry in core::iter::successors(self.after(0), |last| self.after(last.handle)) {
            self.check(&entry);
            entry.drop_old_pages();
        }
    }

    pub(super) fn is_contested(&self, handle: u64) -> bool {
        self.files.lock().get(handle).is_some_and(|it| it.is_contested)
    }

    pub(super) fn is_any_contested(&self) -> bool {
        self.files.lock().iter().any(|(_, it)| it.is_contested)
    }

    fn after(&self, handle: u64) -> Option<Arc<Entry>> {
        self.files.lock().after(handle).next().map(|(_, it)| it.entry.clone())
    }

    /// Makes the pages count as old, unless it is certain that no other node stores to the file.
    fn check(&self, entry: &Entry) {
        let is_current = entry.lease() != 0 || entry.mount.is_sole_writer(entry.handle);
        let writers = if is_current { Ok(0) } else { entry.writers() };
        if writers != Ok(0) {
            entry.invalidate_pages();
        } else if !is_current && !entry.has(Attr::FOREIGN) {
            // The attributes bring a lease, which spares later checks their request.
            let _ = entry.request(&RequestArgs::new(Op::ACCESS, entry.handle, 0));
        }
        if let Some(file) = self.files.lock().get_mut(entry.handle) {
            file.is_contested = writers.is_ok_and(|count| count > file.writers.into());
        }
    }
}
