//! Open files of the home that cannot be reopened by path, because they were unlinked or replaced.
//! The image refers to them by the ID of the home's open file, which is valid on every node.

use ckpt::object::fd::{handle::Handle, FileKind};
use kapi::{
    fileref::{self, FileInfo, FileRef},
    tree, Result,
};
use netproto::{FileId, JobId};

use super::{remote, O_PATH};
use crate::{
    port::{
        file::{hand_over, take_over, HandOver},
        net,
    },
    proc::{inspect::paths::Opener, state},
};

const O_DIRECTORY: u32 = 0o200_000;
/// `O_ACCMODE`, `O_APPEND`, `O_NONBLOCK`, `O_DSYNC`, `O_DIRECT`, `O_LARGEFILE`, `O_NOATIME` and
/// `O_SYNC`.
const FLAGS_KEPT: u32 = 3 | 0o2000 | 0o4000 | 0o10_000 | 0o40_000 | 0o100_000 | 0o5_000_000;

/// Describes a file by handle if possible, with the hand-over that keeps it open meanwhile.
pub(super) fn describe(
    file: &FileRef,
    info: &FileInfo,
    opener: &Opener<'_>,
) -> Option<(FileKind, Option<HandOver>)> {
    if info.kind != fileref::KIND_REGULAR || info.nameless != 0 || remote::is_proxy(file) {
        return None;
    }
    let (flags, position) = (info.flags & FLAGS_KEPT, info.pos);
    let (id, kept) = match tree::open_of(file) {
        Some(open) => (open.export().ok()?, None),
        None if opener.is_at_home && info.nlink == 0 && info.flags & O_PATH == 0 => {
            let handed = hand_over(file).ok()?;
            (handed.file.0, Some(handed))
        }
        None => return None,
    };
    Some((FileKind::Handle(Handle { file: FileId(id), flags, position }), kept))
}

/// Opens the file for the calling process, which belongs to `job`.
pub(super) fn open(job: JobId, handle: &Handle) -> Result<FileRef> {
    let home = state::get()?.tables.lock().jobs.get(job)?.home;
    if Some(home) == net::own_slot() {
        return take_over(home, handle.file, 0);
    }
    let root = FileRef::open(b"/", O_PATH | O_DIRECTORY)?;
    tree::adopt(&root, handle.file.0, handle.flags & FLAGS_KEPT)
}
