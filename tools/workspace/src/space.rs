//! The disk space that received files may take.

use std::collections::HashSet;
use std::fs::{self, File};
use std::path::Path;

use holon_filetree::discard::remove_own_tree;
use holon_filetree::names::{self, EARLIER_STAGING_PREFIX};
use holon_filetree::Capacity;
use rustix::fs::{flock, FlockOperation};

use crate::entry::{Entry, MAX_ENTRIES};
use crate::error::{Context, Error, Result};
use crate::times::{self, SECOND};

/// The space that is assumed for an entry besides its content.
const ENTRY_COST: u64 = 4096;

/// Returns the bytes of content that may be received in `parent`, if `entries` fit there.
pub(crate) fn room_for(parent: &Path, entries: &[&Entry]) -> Result<u64> {
    remove_abandoned(parent);
    // Missing parents are created too, so they count.
    let mut paths = HashSet::new();
    for entry in entries {
        paths.extend(names::prefixes(&entry.path));
        if paths.len() > MAX_ENTRIES {
            return Err(Error::TooMany);
        }
    }
    let space = Capacity::at(parent).context("find the free space of", parent)?;
    let available = match space.total {
        // The file system does not report its size.
        0 => 64 << 30,
        _ => space.available / 10 * 9,
    };
    let content = entries.iter().map(|entry| entry.size).fold(0, u64::saturating_add);
    let room = available.checked_sub(paths.len() as u64 * ENTRY_COST);
    room.filter(|room| content <= *room).ok_or(Error::TooLarge(available))
}

/// Removes what killed processes of release 0.2.0 have left. A new directory may not be locked yet,
/// and is spared.
fn remove_abandoned(parent: &Path) {
    let limit = times::now() - 10 * SECOND;
    for child in fs::read_dir(parent).into_iter().flatten().flatten() {
        let is_abandoned = child.file_name().to_string_lossy().starts_with(EARLIER_STAGING_PREFIX)
            && child.metadata().is_ok_and(|meta| meta.is_dir() && times::modified(&meta) < limit)
            && File::open(child.path())
                .is_ok_and(|dir| flock(dir, FlockOperation::NonBlockingLockExclusive).is_ok());
        if is_abandoned {
            let _ = remove_own_tree(child.path());
        }
    }
}
