//! Programs and libraries of which a job's new home has another version, or none.
//!
//! The daemon gives the new home a copy of each, at a path that is derived from the original's
//! identity, and the restore prefers that copy. An image names a deleted file by its former path
//! with the kernel's suffix " (deleted)", so a missing copy fails the move instead of giving the
//! process the file's successor.

use ckpt::object::{
    fd::FileKind,
    fs::{copy_path, Inode},
};
use kapi::{
    fileref::{FileRef, KIND_REGULAR},
    Errno, Result,
};

use super::fd::path;
use crate::proc::{inspect::members::Members, migrate::relocation};

/// Whether the file has been deleted, and a copy can stand for it in this move. That holds for the
/// files of packages: only root could write to them, and nobody has them open for writing.
#[inline(never)]
pub(crate) fn is_copied(tree: &Members, file: &FileRef) -> bool {
    const WRITABLE_BY_OTHERS: u32 = 0o022;
    let info = file.info();
    let is_local = info.nameless == 0 && info.by_program == 0 && !path::is_on_nfs(&info);
    tree.is_relocation
        && (info.kind == KIND_REGULAR && info.unlinked != 0 && info.nlink == 0 && is_local)
        && (info.mode & WRITABLE_BY_OTHERS == 0 && file.writers() == 0)
        && file.describe().uid == 0
}

/// Describes an open file if [`is_copied`] holds for it.
pub(crate) fn describe(tree: &Members, file: &FileRef) -> Result<Option<FileKind>> {
    is_copied(tree, file).then(|| path::named(file, &file.info(), file.path()?)).transpose()
}

/// Opens the copy of a file if the caller's new home has one, and otherwise the file at `name`.
pub(crate) fn open(
    name: &[u8],
    inode: Inode,
    open: impl Fn(&[u8]) -> Result<FileRef>,
) -> Result<FileRef> {
    if !relocation::is_arriving() {
        return open(name);
    }
    match open(&copy_path(name, inode)?) {
        Err(Errno::ENOENT) => open(name),
        copy => copy,
    }
}
