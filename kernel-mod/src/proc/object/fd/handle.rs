//! Open files of the job's home that the target shares with the source instead of opening them
//! again: those that were unlinked or replaced, are locked, or are mapped for writing. The image
//! refers to them by the ID of the home's open file, which is valid on every node.

use ckpt::object::{
    fd::{handle::Handle, FileKind},
    fs::HomeFile,
};
use kapi::{
    fd::file_ref::{self, FileRef},
    fs::client,
    mm::vm_flags,
    task::Mapping,
    Errno, Mutex, Result,
};
use netproto::{FileId, JobId};
use sched_migrate::table::Table;

use super::{
    path::{self, FLAGS_OF_OPEN, O_DIRECTORY},
    O_PATH,
};
use crate::{
    job, net,
    proc::types::{
        file::is_proxy,
        tree::{Member, ProcessTree},
    },
    remote_fd::{export_file, import_file, ExportedFile},
};

/// `O_ACCMODE`, `O_APPEND`, `O_NONBLOCK`, `O_DSYNC`, `O_DIRECT`, `O_LARGEFILE`, `O_NOATIME` and
/// `O_SYNC`.
const FLAGS_KEPT: u32 = 3 | 0o2000 | 0o4000 | 0o10_000 | 0o40_000 | 0o100_000 | 0o5_000_000;

/// Whether it is a regular file or shared memory of the job's home.
pub(crate) fn is_of_home(file: &FileRef, is_at_home: bool) -> bool {
    let info = file.info();
    let is_served =
        || info.by_program == 0 && !path::is_node_local(&info) && file.describe().can_serve;
    if info.nameless != 0 {
        return is_at_home && file.is_lendable_memory();
    }
    is_open_regular(file) && (client::open_of(file).is_some() || is_at_home && is_served())
}

/// Whether it is a directory of holonfs. Only the home can take over its open file.
pub(crate) fn is_directory_of_home(file: &FileRef) -> bool {
    file.info().kind == file_ref::KIND_DIR && client::open_of(file).is_some()
}

/// Whether no path leads to a regular file.
pub(crate) fn has_no_path(file: &FileRef) -> bool {
    let info = file.info();
    info.unlinked != 0 || info.nameless != 0
}

fn is_open_regular(file: &FileRef) -> bool {
    let info = file.info();
    info.kind == file_ref::KIND_REGULAR && info.flags & O_PATH == 0 && !is_proxy(file)
}

/// Whether a process can get this open file on any node during the freeze. It cannot if it is in
/// a Landlock sandbox by then.
pub(crate) fn can_share(tree: &ProcessTree, member: &Member, file: &FileRef) -> bool {
    is_of_home(file, tree.is_at_home) && member.snapshot.outline.facts.sandboxed == 0
}

/// Whether the image names the file of a mapping by its ID, unless the mapping is a segment.
pub(crate) fn is_mapped_by_id(mapping: &Mapping) -> bool {
    let is_shared = mapping.flags & vm_flags::SHARED != 0;
    mapping.file.as_ref().is_some_and(|file| is_shared || mapping.keeps_lock || has_no_path(file))
}

/// The ID of a file for which [`is_of_home`] holds. At home, it is valid while a hand-over exists.
pub(crate) fn export(file: &FileRef) -> Result<(HomeFile, Option<ExportedFile>)> {
    let (id, kept) = match client::open_of(file) {
        Some(open) => (FileId(open.export()?), None),
        None => {
            file.prepare_for_lending();
            export_file(file).map(|handed| (handed.file, Some(handed)))?
        }
    };
    Ok((HomeFile { id, flags: file.info().flags & (FLAGS_KEPT | FLAGS_OF_OPEN) }, kept))
}

/// Like [`export`], for a file that a tree maps.
pub(crate) fn export_mapped(
    tree: &ProcessTree,
    file: &FileRef,
) -> Result<(HomeFile, Option<ExportedFile>)> {
    match tree.all.first().filter(|_| file.is_attached_segment()) {
        Some(root) => export(&file.lend_segment(&root.task)?),
        None => export(file),
    }
}

pub(super) fn describe(file: &FileRef) -> Result<(FileKind, Option<ExportedFile>)> {
    let (HomeFile { id, flags }, kept) = export(file)?;
    Ok((FileKind::Handle(Handle { file: id, flags, position: file.info().pos }), kept))
}

/// By their IDs, the open files of the home that a restored tree shares with the source.
pub(crate) type Adopted = Mutex<Table<u64, FileRef>>;

/// Opens the file for the calling process. All descriptors and mappings of a tree that had one open
/// file on the source get one here too.
pub(crate) fn open(job: JobId, adopted: &Adopted, wanted: HomeFile) -> Result<FileRef> {
    let home = job::lock()?.jobs.get(job)?.home;
    if Some(home) == net::own_slot() {
        let file = import_file(home, wanted.id, 0)?;
        let file = file.lent_segment().unwrap_or(file);
        // Away from home, the source could not tell what kind of file system it is on.
        let is_usable = is_open_regular(&file) || file.info().kind == file_ref::KIND_DIR;
        return is_usable.then_some(file).ok_or(Errno::EINVAL);
    }
    let known = || adopted.lock().get(wanted.id.0).cloned();
    if let Some(file) = known() {
        return Ok(file);
    }
    // The lock is not held during the request, so another process may have been faster.
    let root = FileRef::open(b"/", O_PATH | O_DIRECTORY)?;
    let file = client::adopt(&root, wanted.id.0, wanted.flags & FLAGS_KEPT)?;
    let mut adopted = adopted.lock();
    if let Some(first) = adopted.get(wanted.id.0) {
        return Ok(first.clone());
    }
    adopted.insert(wanted.id.0, file.clone())?;
    Ok(file)
}
