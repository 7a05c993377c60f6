//! Directory listings. Under a lease the complete listing is cached, which also answers failed
//! lookups. Without one, `readdir` fetches it from the home in chunks.

use alloc::{sync::Arc, vec::Vec};

use kapi::{
    alloc::{copied_vec_charged, shared},
    fs::client::{self, Entries},
    Errno, Result,
};
use netproto::{
    limits::CHUNK_LEN_MAX,
    msg::fs::{Attr, DirEntry, Op, NAME_LEN_MAX},
};
use vm_remote::fs::listing::{self, Listing};

use super::{
    calls::{RequestArgs, Response},
    inode::Entry,
    prefetch::Prefetch,
};

/// The size of a chunk that is not cached, which is about what libc's `readdir` buffer holds.
const READDIR_CHUNK_LEN: usize = 24 << 10;

/// A directory's cached listing, valid for the current lease.
#[derive(Default)]
pub(super) struct Names {
    listing: Option<(u64, Arc<Listing>)>,
    misses: u32,
    /// The listing has been requested. That happens only once per lease, because it may be in
    /// flight or too large.
    is_requested: bool,
    pub(super) prefetch: Prefetch,
}

impl Entry {
    /// Whether the cached listing shows that a name does not exist.
    pub(super) fn lacks(&self, name: &[u8]) -> bool {
        let cached = self.cached.lock();
        let is_worth = listing::is_worth_listing(cached.attr.size, cached.names.misses);
        drop(cached);
        name.len() <= NAME_LEN_MAX && self.listing(is_worth).is_some_and(|all| all.lacks(name))
    }

    /// Counts a failed lookup that had to go to the home.
    pub(super) fn count_miss(&self) {
        let names = &mut self.cached.lock().names;
        names.misses = names.misses.saturating_add(1);
    }

    /// Returns the cached listing. If there is none, it is fetched only if `is_worth`.
    pub(super) fn listing(&self, is_worth: bool) -> Option<Arc<Listing>> {
        let lease = self.lease();
        let mut cached = self.cached.lock();
        if let Some((_, listing)) = cached.names.listing.as_ref().filter(|(of, _)| *of == lease) {
            return Some(listing.clone());
        }
        let can = lease != 0 && cached.attr.flags & Attr::READABLE != 0;
        if !can || !is_worth || core::mem::replace(&mut cached.names.is_requested, true) {
            return None;
        }
        drop(cached);
        let listing = self.fetch_all(lease).ok()?;
        let before = self.cached.lock().names.listing.replace((lease, listing.clone()));
        drop(before);
        Some(listing)
    }

    fn fetch_all(&self, lease: u64) -> Result<Arc<Listing>> {
        let (mut all, mut position) = (Vec::new(), 0);
        loop {
            let (response, next, has_ended) = self.fetch_chunk(0, position, CHUNK_LEN_MAX)?;
            if self.lease() != lease || all.len() > listing::LEN_MAX {
                return Err(Errno::EAGAIN);
            }
            all.try_reserve(response.data().len())?;
            all.extend_from_slice(response.data());
            if has_ended {
                return shared(Listing::new(copied_vec_charged(&all)?, next)?);
            }
            position = next;
        }
    }

    /// Fetches a chunk of entries, with the position after them and whether the directory ends
    /// there.
    fn fetch_chunk(&self, open: u64, position: i64, room: usize) -> Result<(Response, i64, bool)> {
        let request = RequestArgs {
            open,
            reply_capacity: room,
            ..RequestArgs::new(Op::READDIR, self.handle, position as u64)
        };
        let mut response = self.mount.request(&request)?;
        let value = response.header()?.value.get();
        let has_ended = value & DirEntry::END != 0;
        if !listing::is_valid(response.data()) || response.data().is_empty() && !has_ended {
            return Err(Errno::EIO);
        }
        Ok((response, (value & !DirEntry::END) as i64, has_ended))
    }

    /// Passes entries to `readdir`, and returns the position at which to continue.
    pub(super) fn list(&self, open: u64, position: i64, to: &mut Entries<'_>) -> Result<i64> {
        let all = self.listing(position == 0);
        if let Some((rest, end)) = all.as_ref().and_then(|all| Listing::entries_from(all, position))
        {
            return Ok(emit(rest, end, to));
        }
        let (response, end, _) = self.fetch_chunk(open, position, READDIR_CHUNK_LEN)?;
        Ok(emit(response.data(), end, to))
    }
}

fn emit(entries: &[u8], end: i64, to: &mut Entries<'_>) -> i64 {
    let mut entries = listing::entries(entries).map(|(entry, name)| {
        let (ino, position) = (entry.ino.get(), entry.position.get());
        client::DirEntry { name, ino, position, kind: entry.kind }
    });
    entries.find(|entry| !to.put(entry)).map_or(end, |left| left.position)
}
