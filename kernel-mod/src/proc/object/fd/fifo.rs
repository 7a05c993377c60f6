//! Named pipes among the temporary files of a job whose home moves, such as the jobserver of GNU
//! make. The new home has a copy of the name, and gets the unread data from here. In any other move
//! the name stays on its node, so the pipe is used through a proxy.

use ckpt::{
    object::fd::{fifo::Fifo, FileKind},
    Bytes,
};
use kapi::{fd::file_ref::FileRef, Errno, Result};
use sched_migrate::table::Table;

use super::{opener::Opener, Holder, O_PATH};
use crate::proc::types::{file::is_openable_path, tree::ProcessTree};

const S_IFIFO: u32 = 0o10_000;

/// Whether the file is an end of such a pipe. Its other users are known only during the freeze.
pub(super) fn is_carried(tree: &ProcessTree, file: &FileRef) -> bool {
    let is_named = || file.fifo().is_some() && file.info().unlinked == 0;
    tree.is_relocation && is_named() && (!tree.is_frozen || tree.sharing.is_private_fifo(file))
}

/// The identities of the inodes whose data an image has already.
#[derive(Default)]
pub(super) struct Described(Table<usize, ()>);

impl Described {
    /// Describes the file, if it is an end of such a pipe.
    pub(super) fn describe(
        &mut self,
        Holder { member, tree }: Holder<'_>,
        file: &FileRef,
    ) -> Result<Option<FileKind>> {
        if !is_carried(tree, file) {
            return Ok(None);
        }
        // The target opens the name without a check of its own. It could belong to another pipe,
        // if this one comes from a different mount namespace.
        if !Opener::new(&member.task, member.process.job)?.finds_open(file, &file.info()) {
            return Err(Errno::ESTALE);
        }
        let path = Some(file.path()?).filter(|it| is_openable_path(it)).ok_or(Errno::ESTALE)?;
        let mut unread = Bytes::default();
        if self.0.get(file.inode_identity()).is_none() {
            self.0.insert(file.inode_identity(), ())?;
            unread = Bytes::from(file.peek_pipe()?);
        }
        Ok(Some(FileKind::Fifo(Fifo { path: Bytes::from(path), flags: file.info().flags, unread })))
    }
}

/// Opens one end, without waiting for the other.
pub(crate) fn open(fifo: &Fifo) -> Result<FileRef> {
    FileRef::open_no_symlinks(&fifo.path, O_PATH, S_IFIFO)?.open_fifo(fifo.flags, &fifo.unread)
}
