//! A working or open directory that has been removed. No path leads to it, but the home still has
//! it for the node on which the process runs, so the process can return there.

use ckpt::object::fs::{Fs, DELETED_SUFFIX};
use kapi::{
    fd::file_ref::{FileRef, Revalidate, MAY_EXEC},
    task::{current::CurrentTask, Task},
    Result,
};
use netproto::JobId;

use super::{
    fd::{handle, path, O_PATH},
    held,
};
use crate::proc::types::tree::{Member, ProcessTree};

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

/// Changes to the directory of an image if its path does not lead there. The restore helper enters
/// any other.
#[inline(never)]
pub(crate) fn enter_if_unreachable(current: &CurrentTask, job: JobId, wanted: &Fs) -> Result {
    const S_IFDIR: u32 = 0o40_000;
    let is_reachable = || {
        let found = FileRef::open_no_symlinks(&wanted.cwd, O_PATH, S_IFDIR)?;
        found.check_reachable(&Task::current()?, MAY_EXEC, Revalidate::IfStale)?;
        path::is_same(&found, wanted.cwd_inode)
    };
    let is_deleted = wanted.cwd.ends_with(DELETED_SUFFIX);
    if !is_deleted && is_reachable() == Ok(true) {
        return Ok(());
    }
    let entered = held::find(job, &wanted.cwd, wanted.cwd_inode).map(|it| it.enter(current));
    // The helper reports why the path cannot be used.
    entered.or_else(|errno| if is_deleted { Err(errno) } else { Ok(()) })
}
