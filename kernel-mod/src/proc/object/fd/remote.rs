//! Files that stay on their node, and are used through a proxy.

use alloc::vec::Vec;

use ckpt::object::fd::{remote::Remote, FileKind, Files};
use kapi::{alloc::collected, fd::file_ref::FileRef, Result};

use crate::remote_fd::{
    flags_of, import_file, import_files, ExportedFile, FileImport, NONBLOCK_CHANGED,
};

/// Describes a file that has been handed over. Its flags may have changed since then.
pub(super) fn describe(file: &FileRef, handed: &ExportedFile) -> FileKind {
    let flags = flags_of(file);
    FileKind::Remote(Remote { holder: handed.holder, file: handed.file, flags })
}

/// Makes a proxy, or finds the file itself if this node has it.
pub(crate) fn open(remote: &Remote) -> Result<FileRef> {
    import_file(remote.holder, remote.file, remote.flags)
}

/// Opens the remote files of a freeze image that the manifest's table did not have, in their order.
#[inline(never)]
pub(crate) fn open_late(files: &Files, manifest: &Files) -> Result<Vec<FileRef>> {
    let all = files.each().zip(files.watched_events()?);
    let wanted = all.filter_map(|((first, kind), events)| match *kind {
        FileKind::Remote(Remote { holder, file, flags }) if is_late(first.fd, kind, manifest) => {
            Some(Ok(FileImport { holder, file, flags, events }))
        }
        _ => None,
    });
    import_files(&collected(wanted)?)
}

/// Whether [`open_late`] opens the remote file whose first descriptor is `fd`.
pub(crate) fn is_late(fd: u32, kind: &FileKind, manifest: &Files) -> bool {
    changes_flags(kind) || manifest.prepared(fd, kind).is_none()
}

/// Whether [`open`] may change the flags of the file itself. That has to wait for the freeze,
/// because a running process can change them back.
pub(crate) fn changes_flags(kind: &FileKind) -> bool {
    matches!(kind, FileKind::Remote(it) if it.flags & NONBLOCK_CHANGED != 0)
}
