//! Batched lookups. Once programs have used enough files of a leased directory, as a compiler does
//! with headers, the remaining ones are looked up together.

use alloc::{sync::Arc, vec::Vec};

use kapi::{
    alloc::{copied_vec_charged, shared},
    Errno, Result,
};
use netproto::{
    msg::fs::{LookupEntry, Op, LOOKUPS_MAX},
    wire::checksum,
};
use sched_migrate::table::Table;
use vm_remote::fs::listing::{self, Listing};

use super::{
    calls::RequestArgs,
    inode::{Entry, Inode},
};
use crate::fs::counters;

/// A mount with more files than this prefetches nothing, to leave the handles to real lookups.
const MOUNT_FILES_MAX: usize = 1 << 16;

/// The files of a directory, by the checksums of their names. Of two names with the same checksum,
/// one is left out.
type Files = Table<u32, (Vec<u8>, Inode)>;

/// The batched lookups of a directory. They are dropped when its lease ends.
#[derive(Default)]
pub(super) struct Prefetch {
    /// The successful single lookups under this lease.
    lookups: u32,
    has_begun: bool,
    /// The number of the lease, and the files.
    files: Option<(u64, Arc<Files>)>,
}

impl Entry {
    /// Finds a file that was looked up ahead. The directory's lease covers the name, and the file's
    /// own covers its attributes.
    pub(super) fn prefetched(&self, name: &[u8]) -> Option<Inode> {
        let (lease, files) = self.cached.lock().names.prefetch.files.clone()?;
        let (found, inode) = files.get(checksum(&[name]))?;
        let is_valid = found == name && self.lease() == lease && inode.lease() != 0;
        is_valid.then(|| {
            counters::PREFETCH_HITS.add(1);
            inode.clone()
        })
    }

    /// Counts a successful lookup that has gone to the home, and prefetches if that is due.
    #[inline(never)]
    pub(super) fn count_lookup(&self) {
        let (lease, mut cached) = (self.lease(), self.cached.lock());
        let (size, state) = (cached.attr.size, &mut cached.names.prefetch);
        if lease == 0 || state.has_begun {
            return;
        }
        state.lookups = state.lookups.saturating_add(1);
        let lookups = state.lookups;
        drop(cached);
        let is_worth = listing::is_worth_listing_for_prefetch(size, lookups);
        let is_due = |all: &Arc<Listing>| all.is_worth_prefetching(lookups);
        let Some(all) = self.listing(is_worth).filter(is_due) else { return };
        if core::mem::replace(&mut self.cached.lock().names.prefetch.has_begun, true)
            || self.mount.files() > MOUNT_FILES_MAX
        {
            return;
        }
        // If this fails, the names are looked up one by one.
        let Ok(files) = self.lookup_all(&all).and_then(shared) else { return };
        let mut files = Some((lease, files));
        let mut cached = self.cached.lock();
        if self.lease() == lease {
            core::mem::swap(&mut cached.names.prefetch.files, &mut files);
        }
    }

    fn lookup_all(&self, all: &Listing) -> Result<Files> {
        let (mut files, mut names, mut batch) = (Files::new(), all.files().peekable(), Vec::new());
        while names.peek().is_some() {
            batch.clear();
            for name in names.by_ref().take(LOOKUPS_MAX) {
                batch.try_reserve(name.len() + 1)?;
                batch.extend_from_slice(name);
                batch.push(b'/');
            }
            batch.pop();
            self.lookup_batch(&batch, &mut files)?;
        }
        Ok(files)
    }

    fn lookup_batch(&self, data: &[u8], files: &mut Files) -> Result {
        let room = LOOKUPS_MAX * size_of::<LookupEntry>();
        let request = RequestArgs {
            data,
            reply_capacity: room,
            ..RequestArgs::new(Op::LOOKUP_MANY, self.handle, 0)
        };
        let mut response = self.mount.request(&request)?;
        let (mark, request_id) = (response.mark, response.header()?.request.get());
        let items = response.found().ok_or(Errno::EIO)?;
        for (name, found) in data.split(|byte| *byte == b'/').zip(items) {
            if found.handle != 0 {
                let inode = self.mount.take_found(found, request_id, mark)?;
                files.insert(checksum(&[name]), (copied_vec_charged(name)?, inode))?;
                counters::PREFETCHED.add(1);
            }
        }
        Ok(())
    }
}
