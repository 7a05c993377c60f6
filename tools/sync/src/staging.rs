//! The private directory in which received files are assembled, and the space that they may take.

use std::collections::HashSet;
use std::fs::{self, File, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{flock, FlockOperation};
use tempfile::TempDir;

use crate::entry::{Entry, MAX_ENTRIES};
use crate::error::{Context, Error, Result};
use crate::names::{self, STAGING_PREFIX};
use crate::times::{self, SECOND};

/// The space that is assumed for an entry besides its content.
const ENTRY_COST: u64 = 4096;

/// Removed when dropped.
pub(crate) struct Staging {
    dir: TempDir,
    _lock: File,
    /// The permissions that the umask leaves to a new file.
    pub(crate) allowed_mode: u32,
    /// The bytes of content that may be received.
    pub(crate) room: u64,
}

impl Staging {
    /// Creates the directory in `parent`, if `entries` fit there.
    pub(crate) fn new(parent: &Path, entries: &[&Entry]) -> Result<Self> {
        remove_abandoned(parent);
        let room = room_for(parent, entries)?;
        let dir = tempfile::Builder::new()
            .prefix(STAGING_PREFIX)
            .permissions(Permissions::from_mode(0o777))
            .tempdir_in(parent)
            .context("write to", parent)?;
        let lock = File::open(dir.path()).context("open", dir.path())?;
        let mode = lock.metadata().context("examine", dir.path())?.mode();
        // Some file systems have neither modes nor locks. The set-group-ID bit stays, so that
        // files get the group of a shared project.
        let _ = lock.set_permissions(Permissions::from_mode(mode & 0o2700));
        let _ = flock(&lock, FlockOperation::NonBlockingLockExclusive);
        Ok(Self { dir, _lock: lock, allowed_mode: mode & 0o777, room })
    }

    /// Where the file at this position of the listing is assembled.
    pub(crate) fn path(&self, position: usize) -> PathBuf {
        self.dir.path().join(position.to_string())
    }
}

fn room_for(parent: &Path, entries: &[&Entry]) -> Result<u64> {
    // Missing parents are created too, so they count.
    let mut paths = HashSet::new();
    for entry in entries {
        paths.extend(names::prefixes(&entry.path));
        if paths.len() > MAX_ENTRIES {
            return Err(Error::TooMany);
        }
    }
    let space = rustix::fs::statvfs(parent).context("find the free space of", parent)?;
    let available = match space.f_blocks {
        // The file system does not report its size.
        0 => 64 << 30,
        _ => space.f_bavail.saturating_mul(space.f_frsize) / 10 * 9,
    };
    let content = entries.iter().map(|entry| entry.size).fold(0, u64::saturating_add);
    let room = available.checked_sub(paths.len() as u64 * ENTRY_COST);
    room.filter(|room| content <= *room).ok_or(Error::TooLarge(available))
}

/// Removes what killed processes have left. A new directory may not be locked yet, and is spared.
fn remove_abandoned(parent: &Path) {
    let limit = times::now() - 10 * SECOND;
    for child in fs::read_dir(parent).into_iter().flatten().flatten() {
        let is_abandoned = child.file_name().as_bytes().starts_with(STAGING_PREFIX.as_bytes())
            && child.metadata().is_ok_and(|meta| meta.is_dir() && times::modified(&meta) < limit)
            && File::open(child.path())
                .is_ok_and(|dir| flock(dir, FlockOperation::NonBlockingLockExclusive).is_ok());
        if is_abandoned {
            let _ = fs::remove_dir_all(child.path());
        }
    }
}
