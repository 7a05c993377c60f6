//! Writable shared mappings of the home's files.
//!
//! Only one node at a time may store to a file, and holonfs permits that while nobody else has the
//! file open for writing. A tree that is the only writer can therefore move: the target shares the
//! source's open files, so no second writer appears. The source writes its dirty pages back in the
//! freeze, and the target discards what it has cached before the tree resumes.

use alloc::vec::Vec;

use ckpt::{manifest::Memory, object::vma::VmaKind};
use kapi::{alloc::collected, fd::file_ref::FileRef, fs::client, mm::vm_flags, Result};
use sched_migrate::{eligible::Fact, table::Table};

use super::fd::handle;
use crate::proc::types::{
    file::writable_holonfs_file,
    tree::{Member, ProcessTree},
};

const O_ACCMODE: u32 = 3;

/// Why a writable shared mapping of this file keeps its tree from moving.
#[inline(never)]
pub(crate) fn blocker(tree: &ProcessTree, member: &Member, file: &FileRef) -> Option<Fact> {
    match () {
        () if tree.takes_stores && client::open_of(file).is_some() => None,
        () if !handle::can_share(tree, member, file) => Some(Fact::SharedFile),
        () if tree.is_automatic => Some(Fact::SharedBalanced),
        () if !can_count_users(tree) => None,
        () => (is_only_writer(tree, file) != Ok(true)).then_some(Fact::SharedWriters),
    }
}

/// The same for any mapping of shared memory that stays on the job's home. holonfs would not notice
/// the stores of a process that stays there too, so the tree must be its only user.
#[inline(never)]
pub(crate) fn memory_blocker(tree: &ProcessTree, member: &Member, file: &FileRef) -> Option<Fact> {
    let mapped = tree.all.iter().flat_map(|it| &it.snapshot.mappings).flat_map(|it| &it.file);
    let own = mapped.filter(|it| it.inode_identity() == file.inode_identity()).count() as u64;
    // A segment has no descriptors, and its loan holds a reference.
    let is_open_outside = || !file.is_attached_segment() && tree.is_used_outside(file);
    match () {
        () if !handle::can_share(tree, member, file) => Some(Fact::SharedFile),
        () if tree.is_automatic => Some(Fact::SharedBalanced),
        () if !can_count_users(tree) => None,
        () => (file.mappings() > own || is_open_outside()).then_some(Fact::SharedOutside),
    }
}

/// The children of a running server come and go while they are inspected, and would be taken for
/// outsiders. Such a tree is checked when it is frozen.
fn can_count_users(tree: &ProcessTree) -> bool {
    tree.is_frozen || tree.all.len() == 1 && !tree.is_partial
}

/// Whether the tree accounts for all writable open files and shared mappings of the inode.
fn is_only_writer(tree: &ProcessTree, file: &FileRef) -> Result<bool> {
    let inode = file.inode_identity();
    let mappings = || tree.all.iter().flat_map(|it| &it.snapshot.mappings);
    let shared = mappings().filter(|it| it.flags & vm_flags::SHARED != 0).flat_map(|it| &it.file);
    if file.writable_mappings() > shared.filter(|it| it.inode_identity() == inode).count() as u64 {
        return Ok(false);
    }
    let open = tree.all.iter().flat_map(|it| &it.snapshot.outline.fds).map(|fd| &fd.file);
    let all = open.chain(mappings().flat_map(|it| &it.file));
    let mut writers = Table::new();
    for file in all.filter(|it| it.inode_identity() == inode && it.info().flags & O_ACCMODE != 0) {
        if tree.is_used_outside(file) {
            return Ok(false);
        }
        writers.insert(file.identity(), ())?;
    }
    // The count now includes the target's references to files that the tree has closed since. A
    // new writer is handled like one that comes just after the move: it brings the tree home.
    if tree.were_writers_counted {
        return Ok(true);
    }
    let count = match client::open_of(file) {
        Some(open) => open.writers()?,
        None => file.writers(),
    };
    Ok(count <= writers.len() as u64)
}

/// The files of holonfs that a tree can store to. Each appears once, however many processes map it,
/// because a running tree would make its pages dirty again after each writeback.
pub(crate) struct WritableFiles(Table<usize, FileRef>);

impl WritableFiles {
    pub(crate) fn of(tree: &ProcessTree) -> Result<Self> {
        let mut by_inode = Table::new();
        for file in
            tree.all.iter().flat_map(|it| &it.snapshot.mappings).filter_map(writable_holonfs_file)
        {
            if by_inode.get(file.inode_identity()).is_none() {
                by_inode.insert(file.inode_identity(), file.clone())?;
            }
        }
        Ok(Self(by_inode))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn write_back(self) -> Result {
        self.0.iter().try_for_each(|(_, file)| client::write_back(file))
    }
}

/// Discards the pages that the target may have cached before the source's last stores, and returns
/// the files.
pub(crate) fn invalidate(adopted: &handle::Adopted, memory: &Memory) -> Result<Vec<FileRef>> {
    let files = collected(memory.vmas.0.iter().filter_map(|vma| match vma.kind {
        VmaKind::Held { file, .. } => adopted.lock().get(file.id.0).cloned().map(Ok),
        _ => None,
    }))?;
    files.iter().filter_map(client::open_of).for_each(|open| open.invalidate());
    Ok(files)
}

/// Requests permission to store, after the commit. A refusal takes the process home.
pub(crate) fn resume(files: Vec<FileRef>) {
    for open in files.iter().filter_map(client::open_of) {
        let _ = open.request_stores();
    }
}
