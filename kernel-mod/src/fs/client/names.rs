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
    calls::{Answer, Ask},
    node::Entry,
    prefetch::Prefetch,
};

/// The size of a chunk that is not cached, which is about what libc's `readdir` buffer holds.
const PIECE_LEN: usize = 24 << 10;

/// A directory's cached listing, valid for the current lease.
#[derive(Default)]
pub(super) struct Names {
    listing: Option<(u64, Arc<Listing>)>,
    misses: u32,
    /// The listing has been requested. That happens only once per lease, because it may be in
    /// flight or too large.
    is_asked: bool,
    pub(super) prefetch: Prefetch,
}

impl Entry {
    /// Whether the cached listing shows that a name does not exist.
    pub(super) fn lacks(&self, name: &[u8]) -> bool {
        let cached = self.known.lock();
        let is_worth = listing::is_worth(cached.attr.size, cached.names.misses);
        drop(cached);
        name.len() <= NAME_LEN_MAX && self.listing(is_worth).is_some_and(|all| all.lacks(name))
    }

    /// Counts a failed lookup that had to go to the home.
    pub(super) fn missed(&self) {
        let names = &mut self.known.lock().names;
        names.misses = names.misses.saturating_add(1);
    }

    /// Returns the cached listing. If there is none, it is fetched only if `is_worth`.
    pub(super) fn listing(&self, is_worth: bool) -> Option<Arc<Listing>> {
        let lease = self.grant();
        let mut cached = self.known.lock();
        if let Some((_, listing)) = cached.names.listing.as_ref().filter(|(of, _)| *of == lease) {
            return Some(listing.clone());
        }
        let can = lease != 0 && cached.attr.flags & Attr::READABLE != 0;
        if !can || !is_worth || core::mem::replace(&mut cached.names.is_asked, true) {
            return None;
        }
        drop(cached);
        let listing = self.fetch_all(lease).ok()?;
        let before = self.known.lock().names.listing.replace((lease, listing.clone()));
        drop(before);
        Some(listing)
    }

    fn fetch_all(&self, lease: u64) -> Result<Arc<Listing>> {
        let (mut all, mut position) = (Vec::new(), 0);
        loop {
            let (response, next, has_ended) = self.piece(0, position, CHUNK_LEN_MAX)?;
            if self.grant() != lease || all.len() > listing::LEN_MAX {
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
    fn piece(&self, open: u64, position: i64, room: usize) -> Result<(Answer, i64, bool)> {
        let request = Ask { open, room, ..Ask::new(Op::LIST, self.handle, position as u64) };
        let mut response = self.view.ask(&request)?;
        let value = response.head()?.value.get();
        let has_ended = value & DirEntry::END != 0;
        if !listing::is_sound(response.data()) || response.data().is_empty() && !has_ended {
            return Err(Errno::EIO);
        }
        Ok((response, (value & !DirEntry::END) as i64, has_ended))
    }

    /// Passes entries to `readdir`, and returns the position at which to continue.
    pub(super) fn list(&self, open: u64, position: i64, to: &mut Entries<'_>) -> Result<i64> {
        let all = self.listing(position == 0);
        if let Some((rest, end)) = all.as_ref().and_then(|all| Listing::from(all, position)) {
            return Ok(give(rest, end, to));
        }
        let (response, end, _) = self.piece(open, position, PIECE_LEN)?;
        Ok(give(response.data(), end, to))
    }
}

fn give(entries: &[u8], end: i64, to: &mut Entries<'_>) -> i64 {
    let mut entries = listing::entries(entries).map(|(entry, name)| {
        let (ino, position) = (entry.ino.get(), entry.position.get());
        client::DirEntry { name, ino, position, kind: entry.kind }
    });
    entries.find(|entry| !to.put(entry)).map_or(end, |left| left.position)
}
