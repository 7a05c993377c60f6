//! Open files of the home that cannot be reopened by path, because they were unlinked or replaced.
//! The image refers to them by the ID of the home's open file, which is valid on every node.

use ckpt::object::file::FileKind;
use kapi::{
    fileref::{self, FileInfo, FileRef},
    tree, Errno, Result,
};
use netproto::FileId;

use super::files;
use crate::{
    port::{
        file::{hand_over, take_over, HandOver},
        net,
    },
    proc::{
        inspect::paths::Opener,
        restore::incoming::{Incoming, Member},
        state,
    },
};

const O_DIRECTORY: u32 = 0o200_000;
/// `O_ACCMODE`, `O_APPEND`, `O_NONBLOCK`, `O_DSYNC`, `O_DIRECT`, `O_LARGEFILE`, `O_NOATIME` and
/// `O_SYNC`.
const FLAGS_KEPT: u32 = 3 | 0o2000 | 0o4000 | 0o10_000 | 0o40_000 | 0o100_000 | 0o5_000_000;

/// Describes a file by handle if possible, with the hand-over that keeps it open meanwhile.
pub(crate) fn describe(
    file: &FileRef,
    info: &FileInfo,
    opener: &Opener<'_>,
) -> Option<(FileKind, Option<HandOver>)> {
    if info.kind != fileref::KIND_REGULAR || info.nameless != 0 || files::is_ours(file) {
        return None;
    }
    let (flags, position) = (info.flags & FLAGS_KEPT, info.pos);
    let (id, kept) = match tree::open_of(file) {
        Some(open) => (open.export().ok()?, None),
        None if opener.is_at_home && info.nlink == 0 && info.flags & files::O_PATH == 0 => {
            let handed = hand_over(file).ok()?;
            (handed.file.0, Some(handed))
        }
        None => return None,
    };
    Some((FileKind::Handle { file: FileId(id), flags, position }, kept))
}

/// Opens a file for a restore helper, either by handle or from an earlier process of the tree.
pub(crate) fn open(incoming: &Incoming, member: &Member, group: u32) -> Result<FileRef> {
    let kind = member.manifest.files.description(group);
    if let Some(FileKind::Shared(of) | FileKind::PipeEnd { of, .. }) = kind {
        let other = incoming.members.get(usize::from(of.member)).ok_or(Errno::EINVAL)?;
        incoming.wait_for_files(other)?;
        let number = other.manifest.files.number_of(of.group).ok_or(Errno::EBADF)?;
        let file = other.task()?.file(number)?;
        return match kind {
            // The helper cannot open it through /proc, since another user may own the pipe.
            Some(FileKind::PipeEnd { flags, .. }) => file.open_pipe(*flags),
            _ => Ok(file),
        };
    }
    let Some(FileKind::Handle { file: id, flags, position }) = kind else {
        return Err(Errno::EINVAL);
    };
    let home = state::get()?.tables.lock().jobs.get(incoming.process.job)?.home;
    let file = if Some(home) == net::own_slot() {
        take_over(home, *id, 0)?
    } else {
        tree::adopt(&FileRef::open(b"/", files::O_PATH | O_DIRECTORY)?, id.0, flags & FLAGS_KEPT)?
    };
    file.set_flags(*flags);
    file.seek(*position).map(|()| file)
}
