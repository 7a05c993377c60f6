//! A working or open directory that has been removed. No path leads to it, but the home still has
//! it for the node on which the process runs, so the process can return there.

use ckpt::object::fs::{Fs, DELETED_SUFFIX};
use kapi::{fd::file_ref::FileRef, task::current::CurrentTask, Errno, Result};
use netproto::JobId;

use super::fd::{handle, path};
use crate::{
    fs,
    proc::types::tree::{Member, ProcessTree},
};

/// Whether it is an open directory that only the home can take over, by its handle.
pub(crate) fn is_removed(file: &FileRef) -> bool {
    file.info().unlinked != 0 && handle::is_directory_of_home(file)
}

/// Whether a process has such a working directory, and keeps it in this move.
pub(crate) fn is_carried(tree: &ProcessTree, member: &Member) -> bool {
    let cwd = &member.snapshot.outline.cwd;
    tree.returns_home
        && cwd.info().unlinked != 0
        && cwd.path().is_ok_and(|path| path.ends_with(DELETED_SUFFIX))
}

/// Changes to the directory of an image if it is one. The restore helper enters any other.
#[inline(never)]
pub(crate) fn enter_if_removed(current: &CurrentTask, job: JobId, wanted: &Fs) -> Result {
    if !wanted.cwd.ends_with(DELETED_SUFFIX) {
        return Ok(());
    }
    for directory in fs::removed_directories(job)? {
        let file = directory.open_path()?;
        if path::inode(&file).is_ok_and(|it| it.is_same(wanted.cwd_inode)) {
            directory.enter(current);
            return Ok(());
        }
    }
    Err(Errno::ESTALE)
}
