//! Files of the home's that have no path any more, or whose path another one has: away from home
//! they are known by a handle that leads to them on every node: the file server's, or with the tree
//! the number of the home's open file.

use ckpt::{
    object::{file::FileKind, handle::Handle},
    Bytes,
};
use kapi::{
    fileref::{self, FileInfo, FileRef},
    tree, Errno, Result,
};
use netproto::FileId;

use super::{
    files,
    incoming::{Incoming, Member},
    paths::Opener,
    state,
};
use crate::port::{
    file::{hand_over, take_over, HandOver},
    net,
};

/// The kind of the tree's handles; a file server's have one byte.
const OF_TREE: u32 = 0x100;
const O_DIRECTORY: u32 = 0o200_000;
/// `O_ACCMODE`, `O_APPEND`, `O_NONBLOCK`, `O_DSYNC`, `O_DIRECT`, `O_LARGEFILE`, `O_NOATIME` and
/// `O_SYNC`.
const FLAGS_KEPT: u32 = 3 | 0o2000 | 0o4000 | 0o10_000 | 0o40_000 | 0o100_000 | 0o5_000_000;

/// What the image says of one, if it can be opened so, and what has to be kept until then.
pub(super) fn describe(
    file: &FileRef,
    info: &FileInfo,
    opener: &Opener<'_>,
) -> Option<(FileKind, Option<HandOver>)> {
    if info.kind != fileref::KIND_REGULAR || info.nameless != 0 || files::is_ours(file) {
        return None;
    }
    let (flags, position) = (info.flags & FLAGS_KEPT, info.pos);
    let described = |mount: &[u8], kind, bytes: &[u8]| {
        let handle = Handle { kind, bytes: Bytes::copy_of(bytes).ok()? };
        Some(FileKind::Handle { mount: Bytes::copy_of(mount).ok()?, handle, flags, position })
    };
    let of_tree = |id: u64| described(b"/", OF_TREE, &id.to_le_bytes());
    if let Some(open) = tree::open_of(file) {
        return Some((of_tree(open.export().ok()?)?, None));
    }
    if opener.serves_tree && info.nlink == 0 && info.flags & files::O_PATH == 0 {
        let handed = hand_over(file).ok()?;
        return Some((of_tree(handed.file.0)?, Some(handed)));
    }
    if opener.is_at_home {
        return None;
    }
    let raw = file.handle(opener.task, files::may(info)).ok()?;
    Some((described(&file.mount().ok()?, raw.kind, raw.bytes.get(..raw.len as usize)?)?, None))
}

/// Opens one for a helper, with the helper's rights; or gives it what an earlier member has.
pub(super) fn open(incoming: &Incoming, member: &Member, group: u32) -> Result<FileRef> {
    let kind = member.manifest.files.description(group);
    if let Some(FileKind::Shared(of) | FileKind::PipeEnd { of, .. }) = kind {
        let other = incoming.members.get(usize::from(of.member)).ok_or(Errno::EINVAL)?;
        incoming.wait_for_files(other)?;
        let number = other.manifest.files.number_of(of.group).ok_or(Errno::EBADF)?;
        let file = other.task()?.file(number)?;
        return match kind {
            // The pipe is its maker's, who may be another user.
            Some(FileKind::PipeEnd { flags, .. }) => file.open_pipe(*flags),
            _ => Ok(file),
        };
    }
    let Some(FileKind::Handle { mount, handle, flags, position }) = kind else {
        return Err(Errno::EINVAL);
    };
    let home = state::get()?.tables.lock().jobs.get(incoming.process.job)?.home;
    let is_at_home = Some(home) == net::own_slot();
    let mount = FileRef::open(mount, files::O_PATH | O_DIRECTORY)?;
    if handle.kind == OF_TREE {
        let id = u64::from_le_bytes(*handle.bytes.first_chunk().ok_or(Errno::EINVAL)?);
        let file = match is_at_home {
            true => take_over(home, FileId(id), 0)?,
            false => tree::adopt(&mount, id, flags & FLAGS_KEPT)?,
        };
        file.set_flags(*flags);
        return file.seek(*position).map(|()| file);
    }
    let (kind, bytes) = if is_at_home {
        handle.at_home().ok_or(Errno::ESTALE)?
    } else {
        (handle.kind, &handle.bytes[..])
    };
    let mut raw = fileref::Handle { kind, len: bytes.len() as u32, ..Default::default() };
    raw.bytes.get_mut(..bytes.len()).ok_or(Errno::EINVAL)?.copy_from_slice(bytes);
    let info = FileInfo { flags: flags & FLAGS_KEPT, ..FileInfo::default() };
    let file = mount.open_by_handle(&raw, files::may(&info), info.flags)?;
    file.seek(*position)?;
    Ok(file)
}
