//! Files, directories and stateless devices that the target opens by their path.

use alloc::vec::Vec;

use ckpt::{
    object::{
        fd::{
            path::{Device, Path, DIRECTORY_END},
            FileKind,
        },
        fs::Inode,
    },
    Bytes,
};
use kapi::{
    fd::file_ref::{self, FileInfo, FileRef},
    fs::sysview,
    Errno, Result,
};
use sched_migrate::eligible::Fact;

use super::{replaced, O_PATH};
use crate::{
    job,
    proc::types::file::{is_openable_path, is_proxy},
};

pub(super) const O_ACCMODE: u32 = 3;
/// The flags that apply to reopening: `O_ACCMODE`, `O_APPEND`, `O_NONBLOCK`, `O_DSYNC`, `O_DIRECT`,
/// `O_DIRECTORY`, `O_NOFOLLOW`, `O_NOATIME`, `O_SYNC` and `O_PATH`.
pub(super) const FLAGS_KEPT: u32 = O_ACCMODE | 0o16_000 | 0o640_000 | 0o5_000_000 | O_PATH;
pub(super) const O_DIRECTORY: u32 = 0o200_000;
const O_NOFOLLOW: u32 = 0o400_000;
/// `O_TMPFILE` consists of this bit and `O_DIRECTORY`. An image has only this one, which no release
/// passes to `open`.
const TMPFILE_BIT: u32 = 0o20_000_000;
/// The flags that have no effect after the open, but that `F_GETFL` reports.
pub(super) const FLAGS_OF_OPEN: u32 = TMPFILE_BIT | O_NOFOLLOW;
const S_IFCHR: u32 = 0o20_000;
pub(crate) const TMPFS_MAGIC: u64 = 0x0102_1994;
const NFS_MAGIC: u64 = 0x6969;

/// The stateless devices that every node has, by their minor number under major 1.
const DEVICES: [(u64, &[u8]); 5] = [
    (3, b"/dev/null"),
    (5, b"/dev/zero"),
    (7, b"/dev/full"),
    (8, b"/dev/random"),
    (9, b"/dev/urandom"),
];
const MINOR_BITS: u32 = 20;

/// The path of a standard device, if the file was opened through that very device node.
///
/// Another node with the same device number has its own mode, owner and name, which the process
/// can see with `fstat`. Such a file is used remotely instead.
fn device(file: &FileRef, info: &FileInfo) -> Option<&'static [u8]> {
    let (major, minor) = (info.rdev >> MINOR_BITS, info.rdev & ((1 << MINOR_BITS) - 1));
    let (_, path) = DEVICES.iter().find(|(number, _)| major == 1 && *number == minor)?;
    let is_standard = info.kind == file_ref::KIND_CHAR && info.mode & 0o7777 == 0o666;
    (is_standard && file.path().is_ok_and(|own| own == *path)).then_some(*path)
}

/// Whether the file is in proc, sysfs, cgroup2, debugfs, tracefs or the system view, which differ
/// on each node.
pub(crate) fn is_node_local(info: &FileInfo) -> bool {
    [0x9fa0, 0x6265_6572, 0x6367_7270, 0x6462_6720, 0x7472_6163, sysview::MAGIC.into()]
        .contains(&info.magic)
}

pub(crate) fn is_on_nfs(info: &FileInfo) -> bool {
    info.magic == NFS_MAGIC
}

/// Whether it is a regular file or a directory that has a name on every node.
pub(crate) fn has_path(info: &FileInfo) -> bool {
    let named = info.nameless == 0 && info.unlinked == 0 && !is_node_local(info);
    named && matches!(info.kind, file_ref::KIND_REGULAR | file_ref::KIND_DIR)
}

/// Whether it is a kind of file that the target can open by its path.
pub(crate) fn applies_to(file: &FileRef, info: &FileInfo) -> bool {
    has_path(info) || device(file, info).is_some()
}

/// Whether the file cannot be used remotely, so that it is reopened even if it is shared.
pub(crate) fn is_required(info: &FileInfo) -> bool {
    info.kind == file_ref::KIND_DIR
        || info.kind == file_ref::KIND_REGULAR && info.flags & O_PATH != 0
}

/// Why a file for which [`is_required`] holds has no path that another node could look up.
pub(crate) fn blocker(file: &FileRef, info: &FileInfo) -> Option<Fact> {
    if !is_required(info) || info.nameless != 0 || is_node_local(info) {
        return None;
    }
    if file.path().is_ok_and(|path| is_openable_path(&path)) && info.unlinked == 0 {
        return None;
    }
    // A running process may have removed it since `info` was read.
    Some(if file.info().unlinked != 0 { Fact::PathDeleted } else { Fact::PathHidden })
}

/// The identity of a file, by which the target checks that it has opened the same one.
pub(crate) fn inode(file: &FileRef) -> Result<Inode> {
    let inode = file.inode()?;
    Ok(Inode { number: inode.number, born_ns: inode.born_ns })
}

/// Whether a file that the caller has opened on the target is the one that the source had.
///
/// A portable job's new home shares only NFS files with the old one. Its other files are copies,
/// whose content the daemons have compared while the job was frozen.
pub(crate) fn is_same(file: &FileRef, wanted: Inode) -> Result<bool> {
    Ok(inode(file)?.is_same(wanted) || !is_on_nfs(&file.info()) && job::is_portable_arriving())
}

/// The `MAY_*` permissions needed to reopen a file with the same flags.
pub(crate) fn may(info: &FileInfo) -> u32 {
    match info.flags & O_ACCMODE {
        _ if info.flags & O_PATH != 0 => 0,
        0 => file_ref::MAY_READ,
        1 => file_ref::MAY_WRITE,
        _ => file_ref::MAY_READ | file_ref::MAY_WRITE,
    }
}

pub(super) fn flags_of(info: &FileInfo) -> u32 {
    let dropped = if info.flags & TMPFILE_BIT != 0 { O_DIRECTORY } else { 0 };
    info.flags & !dropped & (FLAGS_KEPT | FLAGS_OF_OPEN)
}

/// Makes `F_GETFL` report these flags for a restored regular file.
pub(crate) fn restore_flags_of_open(file: &FileRef, flags: u32) {
    if flags & FLAGS_OF_OPEN != 0 && file.info().kind == file_ref::KIND_REGULAR {
        let directory = if flags & TMPFILE_BIT != 0 { O_DIRECTORY } else { 0 };
        file.add_flags_of_open(flags & FLAGS_OF_OPEN | directory);
    }
}

/// Describes the file by its path, without checking that the path still leads to it.
pub(super) fn describe(file: &FileRef, info: &FileInfo) -> Result<Option<FileKind>> {
    if let Some(path) = device(file, info) {
        let (path, flags) = (Bytes::copy_of(path)?, flags_of(info));
        return Ok(Some(FileKind::Device(Device { path, flags })));
    }
    if !has_path(info) || is_proxy(file) {
        return Ok(None);
    }
    let path = match file.path() {
        Err(Errno::ENAMETOOLONG) => return Ok(None),
        path => path?,
    };
    is_openable_path(&path).then(|| named(file, info, path)).transpose()
}

/// Describes the file by the given path.
pub(crate) fn named(file: &FileRef, info: &FileInfo, path: Vec<u8>) -> Result<FileKind> {
    let (path, inode, flags) = (Bytes::from(path), inode(file)?, flags_of(info));
    Ok(FileKind::Path(Path { path, inode, flags, position: info.pos, mode: info.mode }))
}

/// Opens the file with the caller's credentials. `ESTALE` if its path names another file by now.
pub(crate) fn open(wanted: &Path) -> Result<FileRef> {
    open_named(&wanted.path, wanted.inode, wanted.flags, wanted.mode)
}

pub(super) fn open_named(name: &[u8], inode: Inode, flags: u32, mode: u32) -> Result<FileRef> {
    let open = |path: &[u8]| FileRef::open_no_symlinks(path, flags & FLAGS_KEPT, mode);
    let file = replaced::open(name, inode, open)?;
    is_same(&file, inode)?.then_some(file).ok_or(Errno::ESTALE)
}

/// Whether it is a directory whose position would have no meaning in a copy of it.
pub(crate) fn is_being_listed(info: &FileInfo) -> bool {
    info.kind == file_ref::KIND_DIR && info.pos != 0 && !is_on_nfs(info)
}

/// Gives a reopened file its position.
pub(crate) fn seek(file: &FileRef, position: u64) -> Result {
    let is_copy = |info: FileInfo| {
        info.kind == file_ref::KIND_DIR && !is_on_nfs(&info) && job::is_portable_arriving()
    };
    match position {
        DIRECTORY_END if is_copy(file.info()) => file.seek_directory_end(),
        _ => file.seek(position),
    }
}

pub(crate) fn open_device(wanted: &Device) -> Result<FileRef> {
    FileRef::open_no_symlinks(&wanted.path, wanted.flags & FLAGS_KEPT, S_IFCHR)
}
