//! Programs and libraries of which a job's new home has another version, or none.
//!
//! The daemon gives the new home a copy of each, at a path that is derived from the original's
//! identity, and the restore prefers that copy. An image names a deleted file by its former path
//! with the kernel's suffix " (deleted)", so a missing copy fails the move instead of giving the
//! process the file's successor.

use ckpt::object::{
    fd::FileKind,
    fs::{copy_path, is_packaged, may_be_copied, returned_copy_path, Inode, COPIES_DIR},
};
use kapi::{
    fd::file_ref::{FileRef, KIND_REGULAR},
    Errno, Result,
};

use super::{copied, path};
use crate::{job, proc::types::tree::ProcessTree};

/// Whether the file has been deleted, and a copy can stand for it in this move. The daemon applies
/// the same rule in `is_replaced`.
#[inline(never)]
pub(crate) fn is_copied(tree: &ProcessTree, file: &FileRef) -> bool {
    if copied::is_unnamed(tree, file) {
        return true;
    }
    let info = file.info();
    let is_on_disk = info.nameless == 0
        && info.by_program == 0
        && info.magic != path::TMPFS_MAGIC
        && !path::is_on_nfs(&info);
    let is_deleted = info.kind == KIND_REGULAR && info.unlinked != 0 && is_on_disk;
    // A file that has another name can still change.
    let is_final =
        || (info.nlink == 0 || file.path().is_ok_and(|it| is_packaged(&it))) && file.writers() == 0;
    tree.is_relocation && is_deleted && is_final() && may_be_copied(file.describe().uid, info.mode)
}

/// Describes an open file if [`is_copied`] holds for it.
pub(crate) fn describe(tree: &ProcessTree, file: &FileRef) -> Result<Option<FileKind>> {
    is_copied(tree, file).then(|| path::named(file, &file.info(), file.path()?)).transpose()
}

/// Opens the copy of a file if the caller's new home has one, and otherwise the file at `name`.
pub(crate) fn open(
    name: &[u8],
    inode: Inode,
    open: impl Fn(&[u8]) -> Result<FileRef>,
) -> Result<FileRef> {
    if !job::is_arriving() {
        return open(name);
    }
    let mut copy = copy_path(name, inode)?;
    // A job that returns to its disk node sees that node's own root directory.
    if job::is_portable_arriving() && matches!(open(COPIES_DIR.as_bytes()), Err(Errno::ENOENT)) {
        let (job, _) = job::current_job().ok_or(Errno::ESRCH)?;
        copy = returned_copy_path(job.0, &copy)?;
    }
    match open(&copy) {
        Err(Errno::ENOENT | Errno::ENAMETOOLONG) => open(name),
        copy => copy,
    }
}
