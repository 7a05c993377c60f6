//! What an image says about open files.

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

use super::{facts::is_plain, handles, paths::Opener};
use crate::port::file::{hand_over, HandOver};

/// `O_CREAT`, `O_EXCL`, `O_NOCTTY`, `O_TRUNC`, `O_CLOEXEC`: of no use when a file is opened again.
const FLAGS_DROPPED: u32 = 0o100 | 0o200 | 0o400 | 0o1000 | 0o2_000_000;
/// `O_NOCTTY`: a restore must never give a process a terminal.
const O_NOCTTY: u32 = 0o400;
pub(crate) const O_PATH: u32 = 0o10_000_000;

/// A file that was described, and what keeps it for the target.
pub(crate) enum Exported {
    /// The target opens it by itself.
    Plain,
    /// The same, by a handle; at home that leads to it while this is kept.
    ByHandle { _kept: Option<HandOver> },
    /// It stays where it is.
    Remote(HandOver),
}

/// Devices that are the same everywhere, as `new_encode_dev(1, minor)`.
const DEVICES: [(u64, &[u8]); 5] = [
    (3, b"/dev/null"),
    (5, b"/dev/zero"),
    (7, b"/dev/full"),
    (8, b"/dev/random"),
    (9, b"/dev/urandom"),
];
const MINOR_BITS: u32 = 20;

fn device(info: &FileInfo) -> Option<&'static [u8]> {
    let (major, minor) = (info.rdev >> MINOR_BITS, info.rdev & ((1 << MINOR_BITS) - 1));
    let known = DEVICES.iter().find(|(number, _)| major == 1 && *number == minor);
    known.filter(|_| info.kind == fileref::KIND_CHAR).map(|(_, path)| *path)
}

/// Whether it stands for a file of another node.
pub(crate) fn is_ours(file: &FileRef) -> bool {
    rfile::operations_of(file).is_some()
}

/// The home's file that a mapping away from there can store to.
pub(crate) fn stored_to(mapping: &Mapping) -> Option<&FileRef> {
    let is_shared = mapping.flags & vm::SHARED != 0;
    mapping.file.as_ref().filter(|file| is_shared && tree::open_of(file).is_some())
}

/// Filesystems of each node's own: a path there names another file elsewhere.
const NODE_LOCAL: [u64; 5] = [0x9fa0, 0x6265_6572, 0x6367_7270, 0x6462_6720, 0x7472_6163];

fn by_path(info: &FileInfo) -> bool {
    let named = info.nameless == 0 && info.unlinked == 0 && !NODE_LOCAL.contains(&info.magic);
    named && matches!(info.kind, fileref::KIND_REGULAR | fileref::KIND_DIR)
}

/// Whether [`describe`] will know what to say. What a user's program serves stays: nobody but its
/// user may wait for that.
pub(crate) fn can_describe(file: &FileRef, info: &FileInfo) -> bool {
    let is_served = || info.flags & O_PATH == 0 && file.describe().steps;
    info.by_program == 0 && (by_path(info) || device(info).is_some() || is_served())
}

/// What an image says of which file it is.
pub(crate) fn inode(file: &FileRef) -> Result<Inode> {
    let inode = file.inode()?;
    Ok(Inode { number: inode.number, born_ns: inode.born_ns })
}

/// What a process does with a file that it has open so: `MAY_*`.
pub(crate) fn may(info: &FileInfo) -> u32 {
    const O_ACCMODE: u32 = 3;
    match info.flags & O_ACCMODE {
        _ if info.flags & O_PATH != 0 => 0,
        0 => fileref::MAY_READ,
        1 => fileref::MAY_WRITE,
        _ => fileref::MAY_READ | fileref::MAY_WRITE,
    }
}

/// What the image says of a file, and what must be kept until the target has it. Unless it
/// `is_alone`, others have it open too, and share its position.
/// Then it must stay where it is, as one must that can't be opened again.
pub(crate) fn describe(
    file: &FileRef,
    is_alone: bool,
    opener: &Opener<'_>,
) -> Result<(FileKind, Exported)> {
    let info = file.info();
    let alone = is_alone || info.kind == fileref::KIND_DIR;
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

/// How the target can open it by itself.
fn opened_again(file: &FileRef, info: &FileInfo) -> Result<Option<FileKind>> {
    let flags = (info.flags & !FLAGS_DROPPED) | O_NOCTTY;
    if let Some(path) = device(info) {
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

/// What is said of a file that was described before.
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
        Some(Exported::Plain) if !is_alone && file.info().kind == fileref::KIND_REGULAR => {
            Err(Errno::ESTALE)
        }
        // It lost its name, or was opened since: the difference is found by comparing.
        Some(Exported::Plain) => opened_again(file, &file.info())?.ok_or(Errno::ESTALE),
        None => Err(Errno::ESTALE),
    }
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
