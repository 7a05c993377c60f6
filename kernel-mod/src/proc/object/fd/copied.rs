//! Files of which the daemon gives a job's next home a copy, so that they can be locked, mapped for
//! writing, or without a name. See `docs/internals/job-objects.md`.

use ckpt::object::{
    fs::{Inode, DELETED_SUFFIX},
    vma::{MappedFile, Reopen},
};
use kapi::{
    fd::{
        file_locks::Locks,
        file_ref::{FileRef, KIND_REGULAR},
    },
    mm::vm_flags,
    task::Mapping,
    Errno, Result,
};

use super::{handle::Adopted, path};
use crate::{
    job::provided::{self, Key},
    proc::types::{file::is_proxy, tree::ProcessTree},
};

/// Whether the target has a file or directory of its own in place of this one.
#[inline(never)]
pub(crate) fn applies_to(tree: &ProcessTree, file: &FileRef) -> bool {
    if !tree.copies_state || is_proxy(file) {
        return false;
    }
    let info = file.info();
    let is_local = info.by_program == 0 && !path::is_on_nfs(&info) && !path::is_node_local(&info);
    match info.kind {
        KIND_REGULAR if info.nameless != 0 => info.magic == path::TMPFS_MAGIC,
        KIND_REGULAR => is_local,
        _ => is_local && path::has_path(&info),
    }
}

/// Whether the daemon provides the file, because no path leads to it.
pub(crate) fn is_unnamed(tree: &ProcessTree, file: &FileRef) -> bool {
    applies_to(tree, file) && !path::has_path(&file.info())
}

/// Describes the open file of a mapping, unless any read-only one would do.
#[inline(never)]
pub(crate) fn describe_mapped(tree: &ProcessTree, mapping: &Mapping) -> Option<Reopen> {
    let file = mapping.file.as_ref().filter(|file| applies_to(tree, file))?;
    let (info, id) = (file.info(), tree.open_files.id(file.identity())?);
    let is_needed = mapping.flags & vm_flags::SHARED != 0
        || info.nameless != 0
        || file.locks_of(1).has(Locks::OF_FILE);
    is_needed.then(|| Reopen { id, flags: path::flags_of(&info) })
}

/// Opens the file that the daemon has provided for this name in an image, if there is one.
pub(crate) fn open_provided(
    name: &[u8],
    inode: Inode,
    flags: u32,
    id: Option<u64>,
) -> Result<Option<FileRef>> {
    let Some(name) = name.strip_suffix(DELETED_SUFFIX) else { return Ok(None) };
    let key = match name.starts_with(b"/SYSV") && name.len() == b"/SYSV00000000".len() {
        true => Key::Segment { id: inode.number, is_writable: flags & path::O_ACCMODE != 0 },
        false => Key::File(inode.number, inode.born_ns),
    };
    provided::open(key, flags & path::FLAGS_KEPT, id)
}

/// Opens a file once for all descriptors and mappings that have shared it. A mapping keeps the
/// locks of its open file after the last descriptor has been closed.
pub(crate) fn open(
    opened: &Adopted,
    (name, inode, mode): (&[u8], Inode, u32),
    Reopen { id, flags }: Reopen,
) -> Result<FileRef> {
    let known = opened.lock().get(id).cloned();
    if let Some(file) = known {
        return reused(file, flags);
    }
    let file = match open_provided(name, inode, flags, Some(id))? {
        Some(file) => file,
        None => path::open_named(name, inode, flags, mode)?,
    };
    // Another process may have been faster.
    let mut opened = opened.lock();
    if let Some(first) = opened.get(id) {
        return reused(first.clone(), flags);
    }
    opened.insert(id, file.clone())?;
    Ok(file)
}

/// Only an open checks that the caller may have these flags, and the image may be untrusted.
fn reused(file: FileRef, flags: u32) -> Result<FileRef> {
    const O_APPEND: u32 = 0o2000;
    const O_NOATIME: u32 = 0o1_000_000;
    let info = file.info();
    let is_alike = info.nameless != 0 || (info.flags ^ flags) & (O_APPEND | O_NOATIME) == 0;
    is_alike.then_some(file).ok_or(Errno::EINVAL)
}

/// Like [`open`], for a mapping.
pub(crate) fn open_mapped(opened: &Adopted, file: &MappedFile, how: Reopen) -> Result<FileRef> {
    const S_IFREG: u32 = 0o100_000;
    open(opened, (&file.path, file.inode, S_IFREG), how).inspect_err(|errno| {
        log::warn!("cannot map {}: {errno}", file.path.escape_ascii());
    })
}
