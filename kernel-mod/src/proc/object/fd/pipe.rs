//! Pipes whose ends are all in the tree. Any other pipe is used through a proxy.

use ckpt::{
    object::fd::{
        pipe::{Pipe, PipeEnd},
        Earlier, FileKind,
    },
    Bytes,
};
use kapi::{fd::file_ref::FileRef, Result};
use sched_migrate::table::Table;

use crate::proc::types::sharing::Sharing;

/// The first end of each pipe that an image describes, by inode number.
#[derive(Default)]
pub(super) struct Described(Table<u64, Earlier>);

impl Described {
    /// Describes the file at the place `at` of the image, if it is an end of such a pipe.
    pub(super) fn describe(
        &mut self,
        sharing: &Sharing,
        file: &FileRef,
        at: Earlier,
    ) -> Result<Option<FileKind>> {
        let Some(pipe) = file.pipe().filter(|_| sharing.is_private_pipe(file)) else {
            return Ok(None);
        };
        let info = file.info();
        if let Some(first) = self.0.get(info.ino) {
            return Ok(Some(FileKind::PipeEnd(PipeEnd { of: *first, flags: info.flags })));
        }
        self.0.insert(info.ino, at)?;
        Ok(Some(FileKind::Pipe(Pipe {
            flags: info.flags,
            size: pipe.size,
            user: pipe.user,
            group: pipe.group,
            mode: info.mode,
            unread: Bytes::from(file.peek_pipe()?),
        })))
    }
}

/// Fills the pipe that the restorer has `created`, and opens its first end.
pub(crate) fn open(created: &FileRef, pipe: &Pipe) -> Result<FileRef> {
    if !pipe.unread.is_empty() {
        created.fill_pipe(&pipe.unread)?;
    }
    created.set_pipe_owner(pipe.user, pipe.group, pipe.mode);
    open_end(created, pipe.flags)
}

/// Opens one more end of the pipe that `other` belongs to.
pub(crate) fn open_end(other: &FileRef, flags: u32) -> Result<FileRef> {
    other.open_pipe(flags).inspect(|end| end.restore_pipe_end(flags))
}
