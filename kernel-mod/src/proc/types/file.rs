//! Classifies paths, open files and mappings.

use kapi::{
    fd::{
        file_ref::{FileInfo, FileRef},
        proxy,
    },
    fs::client,
    mm::vm_flags,
    task::Mapping,
};
use sched_migrate::guard::O_ASYNC;

/// Whether another node could pass this path to `open`.
pub(crate) fn is_openable_path(path: &[u8]) -> bool {
    path.first() == Some(&b'/') && !path.ends_with(ckpt::object::fs::DELETED_SUFFIX)
}

/// Whether it is a proxy for a file on another node.
pub(crate) fn is_proxy(file: &FileRef) -> bool {
    proxy::operations_of(file).is_some()
}

/// Whether a file is set up to send signals.
pub(crate) fn has_sigio(info: &FileInfo) -> bool {
    info.flags & O_ASYNC != 0 || info.has_owner != 0
}

/// The holonfs file behind a writable shared mapping.
pub(crate) fn writable_holonfs_file(mapping: &Mapping) -> Option<&FileRef> {
    let is_shared = mapping.flags & vm_flags::SHARED != 0;
    mapping.file.as_ref().filter(|file| is_shared && client::open_of(file).is_some())
}

/// Whether the process can store to memory that others see, now or after an `mprotect`.
pub(crate) fn is_writable_shared(mapping: &Mapping) -> bool {
    mapping.flags & vm_flags::SHARED != 0
        && mapping.flags & (vm_flags::WRITE | vm_flags::MAYWRITE) != 0
}
