//! Files that stay on their node, and are used through a proxy.

use ckpt::object::fd::{remote::Remote, FileKind};
use kapi::{fileref::FileRef, rfile, Result};

use crate::port::file::{flags_of, take_over, HandOver, NONBLOCK_CHANGED};

/// Whether it is a proxy for a file on another node.
pub(crate) fn is_proxy(file: &FileRef) -> bool {
    rfile::operations_of(file).is_some()
}

/// Describes a file that has been handed over. Its flags may have changed since then.
pub(super) fn describe(file: &FileRef, handed: &HandOver) -> FileKind {
    let flags = flags_of(file);
    FileKind::Remote(Remote { holder: handed.holder, file: handed.file, flags })
}

/// Makes a proxy, or finds the file itself if this node has it.
pub(super) fn open(remote: &Remote) -> Result<FileRef> {
    take_over(remote.holder, remote.file, remote.flags)
}

/// Whether [`open`] may change the flags of the file itself. That has to wait for the freeze,
/// because a running process can change them back.
pub(super) fn changes_flags(kind: &FileKind) -> bool {
    matches!(kind, FileKind::Remote(it) if it.flags & NONBLOCK_CHANGED != 0)
}
