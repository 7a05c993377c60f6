//! Describes open files for the image. The target either reopens a file by its path, adopts the
//! home's open file, or uses it remotely through the node that holds it.

use ckpt::{
    object::{
        file::{FileKind, Subkind},
        fs::Inode,
    },
    Bytes,
};
use kapi::{
    file::Kind,
    fileref::{self, FileInfo, FileRef},
    rfile,
    task::Mapping,
    tree, vm, Errno, Result,
};

use super::handles;
use crate::{
    port::file::{hand_over, HandOver},
    proc::inspect::{facts::is_plain, paths::Opener},
};

/// `O_CREAT`, `O_EXCL`, `O_NOCTTY`, `O_TRUNC` and `O_CLOEXEC`, which do not apply to reopening.
const FLAGS_DROPPED: u32 = 0o100 | 0o200 | 0o400 | 0o1000 | 0o2_000_000;
/// `O_NOCTTY`: a restore must never give a process a terminal.
const O_NOCTTY: u32 = 0o400;
pub(crate) const O_PATH: u32 = 0o10_000_000;

/// How the target gets a described file, with the reference that keeps it available until then.
pub(crate) enum Exported {
    /// The target reopens it by path.
    Plain,
    /// The target adopts the home's open file. At home, the hand-over keeps that file open.
    ByHandle { _kept: Option<HandOver> },
    /// It stays on this node and is used remotely.
    Remote(HandOver),
}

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
    let is_standard = info.kind == fileref::KIND_CHAR && info.mode & 0o7777 == 0o666;
    (is_standard && file.path().is_ok_and(|own| own == *path)).then_some(*path)
}

/// Whether it is a proxy for a file on another node.
pub(crate) fn is_ours(file: &FileRef) -> bool {
    rfile::operations_of(file).is_some()
}

/// The holonfs file behind a writable shared mapping.
pub(crate) fn stored_to(mapping: &Mapping) -> Option<&FileRef> {
    let is_shared = mapping.flags & vm::SHARED != 0;
    mapping.file.as_ref().filter(|file| is_shared && tree::open_of(file).is_some())
}

pub(crate) const TMPFS_MAGIC: u64 = 0x0102_1994;

/// Whether the file is in proc, sysfs, cgroup2, debugfs or tracefs, which differ on each node.
pub(crate) fn is_node_local(info: &FileInfo) -> bool {
    [0x9fa0, 0x6265_6572, 0x6367_7270, 0x6462_6720, 0x7472_6163].contains(&info.magic)
}

fn by_path(info: &FileInfo) -> bool {
    let named = info.nameless == 0 && info.unlinked == 0 && !is_node_local(info);
    named && matches!(info.kind, fileref::KIND_REGULAR | fileref::KIND_DIR)
}

/// Whether the file cannot be used remotely, so that it is reopened even if it is shared.
pub(crate) fn needs_path(info: &FileInfo) -> bool {
    info.kind == fileref::KIND_DIR || info.kind == fileref::KIND_REGULAR && info.flags & O_PATH != 0
}

/// Whether [`describe`] can handle the file. It cannot for FUSE, because only the server's own
/// user may be made to wait for it.
pub(crate) fn can_describe(file: &FileRef, info: &FileInfo) -> bool {
    let is_served = || info.flags & O_PATH == 0 && file.describe().steps;
    info.by_program == 0 && (by_path(info) || device(file, info).is_some() || is_served())
}

/// The identity of a file, by which the target checks that it has opened the same one.
pub(crate) fn inode(file: &FileRef) -> Result<Inode> {
    let inode = file.inode()?;
    Ok(Inode { number: inode.number, born_ns: inode.born_ns })
}

/// The `MAY_*` permissions needed to reopen a file with the same flags.
pub(crate) fn may(info: &FileInfo) -> u32 {
    const O_ACCMODE: u32 = 3;
    match info.flags & O_ACCMODE {
        _ if info.flags & O_PATH != 0 => 0,
        0 => fileref::MAY_READ,
        1 => fileref::MAY_WRITE,
        _ => fileref::MAY_READ | fileref::MAY_WRITE,
    }
}

/// Describes a file for the image, and returns what must be kept until the target has it.
///
/// Unless `is_alone`, other processes share the file's position, so it has to stay on this node.
/// So does a file that cannot be reopened.
pub(crate) fn describe(
    file: &FileRef,
    is_alone: bool,
    opener: &Opener<'_>,
) -> Result<(FileKind, Exported)> {
    let info = file.info();
    let alone = is_alone || needs_path(&info);
    if let Some(kind) = opened_again(file, &info)? {
        let is_device = matches!(kind, FileKind::Dev { .. });
        if is_device || (alone && opener.finds_open(file, &info)) {
            return Ok((kind, Exported::Plain));
        }
    }
    if let Some((kind, kept)) = alone.then(|| handles::describe(file, &info, opener)).flatten() {
        return Ok((kind, Exported::ByHandle { _kept: kept }));
    }
    let handed = hand_over(file)?;
    Ok((remote(&handed), Exported::Remote(handed)))
}

/// The description of a file that the target can reopen by path.
fn opened_again(file: &FileRef, info: &FileInfo) -> Result<Option<FileKind>> {
    let flags = (info.flags & !FLAGS_DROPPED) | O_NOCTTY;
    if let Some(path) = device(file, info) {
        return Ok(Some(FileKind::Dev { path: Bytes::copy_of(path)?, flags }));
    }
    if !by_path(info) || is_ours(file) {
        return Ok(None);
    }
    let path = file.path()?;
    if !is_plain(&path) {
        return Ok(None);
    }
    Ok(Some(FileKind::Path {
        path: Bytes::from(path),
        inode: inode(file)?,
        flags,
        position: info.pos,
        mode: info.mode,
    }))
}

/// Describes a file again during the freeze. Fails with `ESTALE` if the method in the manifest no
/// longer works.
pub(crate) fn describe_again(
    file: &FileRef,
    is_alone: bool,
    before: Option<&Exported>,
    opener: &Opener<'_>,
) -> Result<FileKind> {
    match before {
        Some(Exported::ByHandle { .. }) => {
            handles::describe(file, &file.info(), opener).map(|(kind, _)| kind).ok_or(Errno::ESTALE)
        }
        Some(Exported::Remote(handed)) => Ok(remote(handed)),
        Some(Exported::Plain) if !is_alone && has_position(&file.info()) => Err(Errno::ESTALE),
        // A rename since the first description shows up when the manifests are compared.
        Some(Exported::Plain) => opened_again(file, &file.info())?.ok_or(Errno::ESTALE),
        None => Err(Errno::ESTALE),
    }
}

fn has_position(info: &FileInfo) -> bool {
    info.kind == fileref::KIND_REGULAR && !needs_path(info)
}

fn remote(handed: &HandOver) -> FileKind {
    let info = &handed.info;
    FileKind::Remote {
        holder: handed.holder,
        file: handed.file,
        flags: info.flags,
        fmode: u32::from(info.readable) | u32::from(info.writable) << 1,
        subkind: match info.kind {
            Kind::Pipe | Kind::Fifo => Subkind::Pipe,
            Kind::Terminal => Subkind::Terminal,
            Kind::Deleted => Subkind::Unlinked,
            Kind::Device => Subkind::Device,
            Kind::Regular
            | Kind::Directory
            | Kind::Block
            | Kind::Socket
            | Kind::Anonymous
            | Kind::Remote => Subkind::Other,
        },
    }
}
