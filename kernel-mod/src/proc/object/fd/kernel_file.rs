//! Open files of `/proc` and `/sys`. The target opens them again during the freeze, when the
//! processes and threads that they may describe exist there.

use alloc::vec::Vec;

use ckpt::{
    object::fd::{
        kernel_file::{KernelFile, UNREAD_LEN_MAX},
        FileKind,
    },
    Bytes,
};
use kapi::{
    fd::file_ref::{self, FileInfo, FileRef},
    fs::{client, sysview},
    Errno, Result,
};
use sched_migrate::guard::paths;

use super::{handle, own_memory, path, Holder, O_PATH};
use crate::{
    job,
    proc::types::tree::{Member, ProcessTree},
};

/// The last cluster version that would look for a file of the job's cgroup under its old path.
const VERSION_WITHOUT_CGROUP: u32 = 9;

/// Whether it belongs to the system view.
pub(crate) fn is_in_view(info: &FileInfo) -> bool {
    info.magic == u64::from(sysview::MAGIC)
}

/// Whether it can be used remotely. A file of the view always appears to.
pub(crate) fn can_serve(file: &FileRef) -> bool {
    sysview::real_file(file).is_some_and(|real| real.describe().can_serve)
}

/// Whether [`describe`] handles the file.
pub(crate) fn applies_to(file: &FileRef, info: &FileInfo) -> bool {
    // epoll refuses the proxy of a regular file.
    let is_wanted = || is_in_view(info) || !can_serve(file) || file.is_polled();
    path::is_node_local(info) && is_wanted() && path_to_reopen(file, info).is_some()
}

fn path_to_reopen(file: &FileRef, info: &FileInfo) -> Option<Vec<u8>> {
    let exists = path::is_node_local(info)
        && info.unlinked == 0
        && matches!(info.kind, file_ref::KIND_REGULAR | file_ref::KIND_DIR)
        && !sysview::is_gone(file);
    let writes = info.flags & path::O_ACCMODE != 0;
    let can_reopen =
        |path: &Vec<u8>| paths::can_reopen(path, writes) || own_memory::owner(path).is_some();
    exists.then(|| file.path().ok())?.filter(can_reopen)
}

/// Whether the job's next home opens its own file in place of this one. A displaced job has no
/// `/proc`.
#[inline(never)]
pub(crate) fn is_carried(tree: &ProcessTree, file: &FileRef) -> bool {
    let is_known = |path: Vec<u8>| {
        let is_found = || {
            tree.reader_version > VERSION_WITHOUT_CGROUP && file.info().kind != file_ref::KIND_DIR
        };
        tree.all.first().is_some_and(|it| paths::is_on_every_home(&path, it.process.job.0))
            && (paths::job_cgroup_file(&path).is_none() || is_found())
    };
    tree.copies_state && path_to_reopen(file, &file.info()).is_some_and(is_known)
}

/// Whether a process that stays behind would no longer share the file's position. A file of the
/// view is exempt, because it must not prevent a return home.
#[inline(never)]
pub(super) fn needs_all_users(file: &FileRef, info: &FileInfo) -> bool {
    has_position(info) && !is_in_view(info) && applies_to(file, info)
}

fn has_position(info: &FileInfo) -> bool {
    info.kind == file_ref::KIND_REGULAR && info.flags & O_PATH == 0
}

/// Whether the file's other users keep a tree at home.
#[inline(never)]
pub(super) fn must_stay(holder: Holder<'_>, file: &FileRef, info: &FileInfo) -> bool {
    holder.tree.is_at_home
        && (needs_all_users(file, info) || has_position(info) && is_carried(holder.tree, file))
        && (holder.tree.is_used_outside(file) || would_lend_rights(holder, file))
}

/// procfs checks many rights only at the open, which the first holder repeats. If that has executed
/// a set-ID program since, the others could read that program's `maps` or `environ`.
fn would_lend_rights(Holder { member, tree }: Holder<'_>, file: &FileRef) -> bool {
    let rights = |it: &Member| {
        let facts = &it.snapshot.outline.facts;
        (facts.euid, facts.fsuid, facts.egid, facts.fsgid, facts.cap_effective)
    };
    let is_dumpable = member.snapshot.outline.facts.dumpable == 1;
    let others = tree.all.iter().filter(|it| it.process != member.process);
    others
        .filter(|it| !is_dumpable || rights(it) != rights(member))
        .flat_map(|it| &it.snapshot.outline.fds)
        .any(|fd| fd.file.identity() == file.identity())
}

/// A file that is partly read must continue with the same text, or a line would be torn.
pub(super) fn describe(file: &FileRef, info: &FileInfo) -> Result<FileKind> {
    let is_begun = info.kind == file_ref::KIND_REGULAR && info.pos != 0;
    let of_home = sysview::real_file(file).filter(|it| is_begun && client::open_of(it).is_some());
    if let Some(Ok((FileKind::Handle(mut open), _))) = of_home.as_ref().map(handle::describe) {
        open.position = info.pos;
        return Ok(FileKind::Handle(open));
    }
    let unread = if is_begun { sysview::unread(file, UNREAD_LEN_MAX)? } else { None };
    Ok(FileKind::KernelFile(KernelFile {
        path: Bytes::from(file.path()?),
        flags: info.flags & path::FLAGS_KEPT,
        mode: info.mode,
        position: info.pos,
        unread: unread.map(|(index, text)| (index, Bytes::from(text))),
    }))
}

/// Opens the file for the calling process, which is being restored.
pub(crate) fn open(wanted: &KernelFile) -> Result<FileRef> {
    let own = job::lock()?.jobs.current().ok_or(Errno::ESRCH)?.1.pid.0;
    let writes = wanted.flags & path::O_ACCMODE != 0;
    if !paths::can_reopen(&wanted.path, writes) && own_memory::owner(&wanted.path) != Some(own) {
        return Err(Errno::EINVAL);
    }
    let open = match paths::is_own_entry(&wanted.path, own) {
        true => sysview::open_own,
        false => FileRef::open_no_symlinks,
    };
    // In any other move, the cgroup keeps its name, and may be that of another job.
    let in_cgroup = paths::job_cgroup_file(&wanted.path).filter(|_| job::is_arriving());
    let in_cgroup = in_cgroup.map(|(_, name)| in_own_cgroup(name)).transpose()?;
    let name = in_cgroup.as_deref().unwrap_or(&wanted.path);
    let file = open(name, wanted.flags & path::FLAGS_KEPT, wanted.mode)?;
    if !path::is_node_local(&file.info()) {
        return Err(Errno::ESTALE);
    }
    if let Some((index, text)) = &wanted.unread {
        sysview::resume(&file, wanted.position, *index, text)?;
    }
    Ok(file)
}

/// The path of a file in the caller's cgroup, which is that of its job.
fn in_own_cgroup(name: &[u8]) -> Result<Vec<u8>> {
    let (cgroup, mut path) = (sysview::own_cgroup()?, Vec::new());
    for part in [paths::CGROUPS, &cgroup, b"/", name] {
        path.try_reserve(part.len())?;
        path.extend_from_slice(part);
    }
    Ok(path)
}
