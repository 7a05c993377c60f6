//! Files that a process uses although it could not open them again, because they were removed or
//! covered by a mount, or because it has lost the permission. The home still holds them for the
//! node on which the process runs, so the process can return there.

use ckpt::{limits::PATH_LEN_MAX, object::fs::Inode};
use kapi::{alloc::zeroed_vec, fd::file_ref::FileRef, fs::server::Path, Errno, Result};
use netproto::JobId;

use super::fd::{path, O_PATH};
use crate::{fs, proc::types::tree::ProcessTree};

const HOLONFS_MAGIC: u64 = 0x484f_4c54;

/// Whether the target of this move is the home, and holds the file.
pub(crate) fn is_at_target(tree: &ProcessTree, file: &FileRef) -> bool {
    tree.returns_home && file.info().magic == HOLONFS_MAGIC
}

/// Whether it is an `O_PATH` descriptor of holonfs. The home has no open file for it.
pub(crate) fn is_bare_path(file: &FileRef) -> bool {
    let info = file.info();
    info.flags & O_PATH != 0 && info.magic == HOLONFS_MAGIC
}

/// Finds the file that a returning process knows by this name. No permission is checked, so the
/// name has to match too: a user may be able to choose the inode numbers of a file system.
#[inline(never)]
pub(crate) fn find(job: JobId, name: &[u8], inode: Inode) -> Result<Path> {
    let mut buffer = zeroed_vec(PATH_LEN_MAX)?;
    // The name of a removed directory does not follow later changes of the ones above it.
    let may_match = |it: &Path| {
        it.is_removed_directory() || it.name(&mut buffer).is_ok_and(|len| buffer[..len] == *name)
    };
    for held in fs::held_paths(job, may_match)? {
        if path::inode(&held.open_path()?).is_ok_and(|it| it.is_same(inode)) {
            return Ok(held);
        }
    }
    Err(Errno::ESTALE)
}
