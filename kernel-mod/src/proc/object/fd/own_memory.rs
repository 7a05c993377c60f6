//! A process's open `/proc/PID/mem`, through which Julia and other compilers write their code.
//!
//! Such a file refers to an address space, not to a PID. It is opened again only by the process
//! that still has that address space, and which needs no permission for it. Any other could gain
//! access to a program that has been executed since.

use kapi::{
    fd::file_ref::{FileInfo, FileRef},
    fs::sysview,
    task::Fd,
};

use super::{path, Holder};

/// The first cluster version that opens such a file again. Only for cluster version 10.
const FIRST_VERSION: u32 = 11;

/// The process whose memory a path names.
pub(super) fn owner(path: &[u8]) -> Option<u32> {
    let digits = path.strip_prefix(b"/proc/")?.strip_suffix(b"/mem")?;
    core::str::from_utf8(digits).ok()?.parse().ok()
}

fn owner_of(file: &FileRef, info: &FileInfo) -> Option<u32> {
    path::is_node_local(info).then(|| owner(&file.path().ok()?))?
}

/// Whether it is the memory of any process. An exec that inherits it has to stay on this node.
#[inline(never)]
pub(crate) fn applies_to(file: &FileRef, info: &FileInfo) -> bool {
    owner_of(file, info).is_some()
}

/// Whether it is such a file, and the target could not open the same memory for all its users.
#[inline(never)]
pub(super) fn must_stay(Holder { member, tree }: Holder<'_>, fd: &Fd, info: &FileInfo) -> bool {
    owner_of(&fd.file, info).is_some_and(|pid| {
        pid != member.process.pid.0
            || !sysview::is_memory_of(&fd.file, &member.task)
            || tree.is_used_outside(&fd.file)
            || tree.reader_version < FIRST_VERSION
            // After an exec on another node, the process could not return.
            || tree.is_automatic && !tree.returns_home && !fd.cloexec
    })
}
