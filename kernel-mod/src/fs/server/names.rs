//! The parts of replies that save a node later requests about a directory.

use kapi::{fs::server::Path, thread, Errno, Result};
use netproto::msg::fs::{Attr, LookupEntry};
use zerocopy::FromBytes;

use super::{export::Export, handle::Handle};
use crate::fs::wire::{REGULAR, SYMLINK, TYPE};

/// Looks up a batch of names, and writes a [`Found`] for each. Returns their number. It never fails
/// once a handle has been counted, because a failed request carries no data.
pub(super) fn lookup_many<'a>(
    export: &Export,
    dir: &Path,
    names: impl Iterator<Item = &'a [u8]>,
    out: &mut [u8],
) -> usize {
    let places = out.chunks_exact_mut(size_of::<LookupEntry>());
    let places = places.filter_map(|place| LookupEntry::mut_from_bytes(place).ok());
    names.zip(places).fold(0, |count, (name, place)| {
        *place = prefetch_one(export, dir, name).unwrap_or_default();
        thread::cond_resched();
        count + 1
    })
}

/// Leaves out files that cannot get a lease, and those with several links: a handle remembers the
/// name that was looked up last, and no program has asked for this one.
fn prefetch_one(export: &Export, dir: &Path, name: &[u8]) -> Result<LookupEntry> {
    let path = dir.lookup(name, false)?;
    let is_plain = matches!(path.mode() & TYPE, REGULAR | SYMLINK) && path.key().0 == dir.key().0;
    if !is_plain || path.is_foreign() || path.writers() != 0 || path.attr()?.nlink != 1 {
        return Err(Errno::EAGAIN);
    }
    let handle = export.acquire_handle(path)?;
    let attr = handle.describe().inspect_err(|_| export.forget(handle.id(), 1))?;
    Ok(LookupEntry { handle: handle.id().into(), attr })
}

/// Writes the attributes of the directories that a request has changed, and returns their length.
/// The change has ended their leases, and the node's next path lookup would have to ask for them.
pub(super) fn describe_changed<'a>(
    dirs: impl Iterator<Item = &'a Handle>,
    out: &mut [u8],
) -> usize {
    let places = out.chunks_exact_mut(size_of::<Attr>());
    let places = places.filter_map(|place| Attr::mut_from_bytes(place).ok());
    dirs.zip(places).fold(0, |len, (dir, place)| {
        *place = dir.describe_permissions().unwrap_or_default();
        len + size_of::<Attr>()
    })
}
