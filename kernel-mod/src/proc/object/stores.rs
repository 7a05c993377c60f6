//! Writable shared mappings of the home's files.
//!
//! Only one node at a time may store to a file, and holonfs permits that while nobody else has the
//! file open for writing. A tree that is the only writer can therefore move: the target shares the
//! source's open files, so no second writer appears. The source writes its dirty pages back in the
//! freeze, and the target discards what it has cached before the tree resumes.
//!
//! If a file in the home's memory has other users, its mappings become *uncached* instead: they get
//! no pages on other nodes, and the home executes each access.

use alloc::vec::Vec;

use ckpt::{
    manifest::Memory,
    object::vma::{VmaKind, Writers},
};
use kapi::{
    alloc::collected, fd::file_ref::FileRef, fs::client, mm::vm_flags, task::Mapping, Result,
};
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
        () if !can_count_users(tree) => None,
        () => (is_only_writer(tree, file) != Ok(true)).then_some(Fact::SharedWriters),
    }
}

/// The same for any mapping of shared memory that stays on the job's home. holonfs would not notice
/// the stores of a process that stays there too, so the tree must be its only user.
#[inline(never)]
pub(crate) fn memory_blocker(tree: &ProcessTree, member: &Member, file: &FileRef) -> Option<Fact> {
    match () {
        () if !handle::can_share(tree, member, file) => Some(Fact::SharedFile),
        () if !can_count_users(tree) => None,
        () => has_other_users(tree, file).then_some(Fact::SharedOutside),
    }
}

fn has_other_users(tree: &ProcessTree, memory: &FileRef) -> bool {
    // A segment has no descriptors, and its loan holds a reference.
    is_mapped_outside(tree, memory) || !memory.is_attached_segment() && tree.is_used_outside(memory)
}

fn is_mapped_outside(tree: &ProcessTree, file: &FileRef) -> bool {
    let mapped = tree.all.iter().flat_map(|it| &it.snapshot.mappings).flat_map(|it| &it.file);
    let own = mapped.filter(|it| it.inode_identity() == file.inode_identity());
    file.mappings() > own.count() as u64
}

fn shared_files(tree: &ProcessTree) -> impl Iterator<Item = &FileRef> {
    let mappings = tree.all.iter().flat_map(|it| &it.snapshot.mappings);
    mappings.filter(|it| it.flags & vm_flags::SHARED != 0).flat_map(|it| &it.file)
}

/// Decides which of the tree's mapped files are uncached after a move. Away from home, those that
/// are uncached stay so, and no others can become so while this node may have dirty pages.
#[inline(never)]
pub(crate) fn choose_uncached(tree: &mut ProcessTree) -> Result {
    if tree.copies_state {
        return Ok(());
    }
    let (mut seen, mut uncached) = (Table::new(), Table::new());
    for file in shared_files(tree) {
        if seen.get(file.identity()).is_some() {
            continue;
        }
        seen.insert(file.identity(), ())?;
        let is_uncached = match file.uncached_ops() {
            Some(ops) => ops.is_uncached(),
            None if !file.is_writable_memory() || tree.sharing.segment(file).is_some() => false,
            None if !handle::is_of_home(file, tree.is_at_home) => false,
            None if file.info().nameless != 0 => has_other_users(tree, file),
            None => !is_only_writer(tree, file)?,
        };
        if is_uncached {
            uncached.insert(file.inode_identity(), ())?;
        }
    }
    tree.sharing.is_uncertain |= !uncached.is_empty() && !can_count_users(tree);
    tree.sharing.uncached = uncached;
    Ok(())
}

/// Whether a file may have been chosen only for the references of an earlier move or of an exited
/// child, which are about to go.
pub(crate) fn is_choice_doubtful(tree: &ProcessTree) -> bool {
    let mut chosen = shared_files(tree).filter(|it| writers(tree, it) == Writers::Uncached);
    tree.is_at_home && chosen.any(|it| tree.all.len() > 1 || !is_mapped_outside(tree, it))
}

/// How the image describes a writable shared mapping of this file.
pub(crate) fn writers(tree: &ProcessTree, file: &FileRef) -> Writers {
    let is_chosen = tree.sharing.uncached.get(file.inode_identity()).is_some();
    if is_chosen && file.uncached_ops().is_none_or(|it| it.is_uncached()) {
        Writers::Uncached
    } else if tree.takes_stores {
        Writers::Contested
    } else {
        Writers::OnlyTree
    }
}

/// Why a mapping cannot leave as an uncached one. Nothing may prevent its return.
#[inline(never)]
pub(crate) fn uncached_blocker(
    tree: &ProcessTree,
    member: &Member,
    mapping: &Mapping,
) -> Option<Fact> {
    let is_sandboxed = member.snapshot.outline.facts.sandboxed != 0;
    let needs_pages = mapping.flags & (vm_flags::EXEC | vm_flags::LOCKED) != 0;
    // Only the kernel that has the waiters can tell them of the owner's death.
    let holds_mutex = || member.threads.iter().any(|(_, thread)| thread.holds_robust_mutex());
    match () {
        () if is_sandboxed && !tree.takes_stores => Some(Fact::SharedFile),
        () => (tree.is_at_home && (needs_pages || holds_mutex())).then_some(Fact::SharedOutside),
    }
}

/// Whether a tree with uncached mappings reads a file that others store to through a mapping. Other
/// nodes see such stores late, so a semaphore would not order them.
pub(crate) fn reads_foreign_stores(tree: &ProcessTree, mapping: &Mapping, file: &FileRef) -> bool {
    let (uncached, inode) = (&tree.sharing.uncached, file.inode_identity());
    tree.is_at_home
        && !uncached.is_empty()
        && mapping.flags & (vm_flags::MAYSHARE | vm_flags::SHARED) == vm_flags::MAYSHARE
        && file.writable_mappings()
            > shared_files(tree).filter(|it| it.inode_identity() == inode).count() as u64
}

/// The children of a running server come and go while they are inspected, and would be taken for
/// outsiders. Such a tree is checked when it is frozen.
pub(crate) fn can_count_users(tree: &ProcessTree) -> bool {
    tree.is_frozen || tree.all.len() == 1 && !tree.is_partial
}

/// Whether the tree accounts for all writable open files and shared mappings of the inode.
fn is_only_writer(tree: &ProcessTree, file: &FileRef) -> Result<bool> {
    let inode = file.inode_identity();
    let mappings = || tree.all.iter().flat_map(|it| &it.snapshot.mappings);
    let own = shared_files(tree).filter(|it| it.inode_identity() == inode);
    if file.writable_mappings() > own.count() as u64 {
        return Ok(false);
    }
    let open = tree.all.iter().flat_map(|it| &it.snapshot.outline.fds).map(|fd| &fd.file);
    let all = open.chain(mappings().flat_map(|it| &it.file));
    let mut writers = Table::new();
    for file in all.filter(|it| it.inode_identity() == inode && it.info().flags & O_ACCMODE != 0) {
        if tree.is_used_outside(file) || client::proxy_of(file).is_some() {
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

    pub(crate) fn write_back(self, on_progress: impl Fn()) -> Result {
        self.0.iter().try_for_each(|(_, file)| client::write_back_reporting(file, &on_progress))
    }
}

/// Discards the pages that the target may have cached before the source's last stores, and returns
/// the files.
pub(crate) fn invalidate(adopted: &handle::Adopted, memory: &Memory) -> Result<Vec<FileRef>> {
    let files = collected(memory.vmas.0.iter().filter_map(|vma| match vma.kind {
        VmaKind::Held { writers: Writers::Uncached, .. } => None,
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
