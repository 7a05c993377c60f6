//! Finds the open files, pipes and shared memory that only the processes of one tree use. These
//! move with the tree, while anything that an outside process also uses has to stay behind.
//!
//! The kernel cannot list the users of a file, so they are inferred from its reference count: the
//! file is private to the tree if the tree's descriptors and mappings account for every reference.

use alloc::vec::Vec;

use ckpt::{limits::SHARED_LEN_MAX, object::vma::VmaKind, Bytes};
use kapi::{
    alloc::collected,
    fd::{
        file_locks::Locks,
        file_ref::{self, FileRef},
    },
    mm::vm_flags,
    task::Mapping,
    Result,
};
use netproto::Pid;
use sched_migrate::table::Table;

use super::{
    file::{has_sigio, is_proxy},
    tree::Member,
};

/// Each descriptor and mapping accounts for two references: its own, and the one our snapshot
/// holds.
const REFS_EACH: u64 = 2;

/// Which of a tree's files are private to it.
#[derive(Default)]
pub(crate) struct Sharing {
    /// By file identity, the number of references from outside the tree.
    others: Table<usize, u64>,
    /// By file identity, the first process of the tree that has a descriptor for it.
    first_holders: Table<usize, Pid>,
    /// By inode number, how many open files of a pipe are not private to the tree.
    pipes: Table<u64, u32>,
    /// The same for named pipes, by the identity of their inodes.
    fifos: Table<usize, u32>,
    /// The shared memory that moves with the tree, with its length.
    segments: Vec<(FileRef, usize)>,
    /// The identities of the shared memory that would move, but exceeds the limit.
    too_large: Table<usize, ()>,
    /// The device and inode numbers of unlinked files that are open as descriptors.
    unlinked: Table<(u64, u64), ()>,
    /// The identities of the files through which the tree holds locks, each with whether the file
    /// itself owns one.
    locked: Table<usize, bool>,
    /// The identities of the inodes that the tree maps shared and writable.
    stored: Table<usize, ()>,
    /// Those among them whose pages stay at home, because other processes use them too.
    pub(crate) uncached: Table<usize, ()>,
    /// The total size of the queues of its idle io_uring instances.
    pub(crate) ring_bytes: usize,
    /// While the tree runs, an extra reference may come from its own system call, fork or close.
    pub(crate) is_uncertain: bool,
}

impl Sharing {
    /// `queued` has the identity of a file for each further reference from the tree's messages.
    pub(crate) fn of(members: &[Member], queued: &[usize], copies_state: bool) -> Result<Self> {
        let mut this = Self::default();
        let open = || members.iter().flat_map(|it| &it.snapshot.outline.fds).map(|fd| &fd.file);
        let mappings = || members.iter().flat_map(|it| &it.snapshot.mappings);
        let shared =
            mappings().filter(|it| it.flags & vm_flags::SHARED != 0).flat_map(|it| &it.file);
        let (files, unopened) = (this.note(open())?, this.note(shared)?);
        if copies_state {
            this.note_locked(members)?;
        }
        for file in open().chain(mappings().flat_map(|it| &it.file)) {
            if let Some(refs) = this.others.get_mut(file.identity()) {
                *refs = refs.saturating_sub(REFS_EACH);
            }
        }
        let threads = members.iter().flat_map(|it| &it.threads);
        let rings = threads.flat_map(|(_, thread)| thread.registered_rings()).map(|(_, it)| it);
        for other in rings.chain(queued.iter().copied()) {
            this.others.get_mut(other).into_iter().for_each(|refs| *refs = refs.saturating_sub(1));
        }
        for member in members {
            for identity in member.snapshot.outline.fds.iter().map(|it| it.file.identity()) {
                if this.first_holders.get(identity).is_none() {
                    this.first_holders.insert(identity, member.process.pid)?;
                }
            }
        }

        for file in files {
            let (info, is_alone) = (file.info(), this.is_private(file));
            if let Some(pipe) = file.pipe() {
                let left = this.pipes.get(info.ino).copied().unwrap_or(pipe.open_files);
                let can_leave = is_alone && !has_sigio(&info);
                this.pipes.insert(info.ino, left.saturating_sub(can_leave.into()))?;
            }
            if let Some(open_files) = file.fifo() {
                let left = this.fifos.get(file.inode_identity()).copied().unwrap_or(open_files);
                this.fifos.insert(file.inode_identity(), left.saturating_sub(is_alone.into()))?;
            }
            if info.nlink == 0 {
                this.unlinked.insert((info.dev, info.ino), ())?;
            }
            this.ring_bytes += file.ring(&mut []).map_or(0, |ring| ring.len as usize);
            let could_go = file.pipe().is_some() || info.kind == file_ref::KIND_REGULAR;
            this.is_uncertain |= !is_alone && could_go && !is_proxy(file);
        }
        this.is_uncertain |= this.pipes.iter().any(|(_, others)| *others != 0);
        this.note_pinned(members)?;
        let mut room = SHARED_LEN_MAX;
        for file in unopened {
            let len = file.info().size as usize;
            if !this.is_private(file) || !file.is_segment() || len == 0 {
                continue;
            }
            if len > room {
                this.too_large.insert(file.identity(), ())?;
                continue;
            }
            room -= len;
            this.segments.try_reserve(1)?;
            this.segments.push((file.clone(), len));
        }
        Ok(this)
    }

    /// A lock that is taken again must not have another holder, even if only a read-only or private
    /// mapping keeps it.
    #[inline(never)]
    fn note_locked(&mut self, members: &[Member]) -> Result {
        for Member { snapshot, .. } in members {
            let locks = snapshot.outline.locks.iter();
            self.note(locks.filter_map(|(object, _)| snapshot.file_of(*object)))?;
        }
        Ok(())
    }

    fn note_pinned(&mut self, members: &[Member]) -> Result {
        for Member { snapshot, .. } in members {
            for (object, locks) in &snapshot.outline.locks {
                let Some(file) = snapshot.file_of(*object) else { continue };
                self.locked.insert(file.identity(), locks.has(Locks::OF_FILE))?;
            }
            let shared = snapshot.mappings.iter().filter(|it| it.flags & vm_flags::SHARED != 0);
            for file in shared.flat_map(|it| &it.file) {
                self.stored.insert(file.inode_identity(), ())?;
                // Only a frozen tree's references to the file can be counted.
                self.is_uncertain |= !self.is_private(file);
            }
        }
        Ok(())
    }

    /// Whether the target must share this open file with the source instead of opening it again,
    /// because it has a lock, or would otherwise be a second writer of a mapped file.
    pub(crate) fn is_pinned(&self, file: &FileRef) -> bool {
        let inode = file.inode_identity();
        // An uncached file may have other writers, and they may share its position.
        let may_stay = || self.uncached.get(inode).is_some() && !self.is_private(file);
        self.locked.get(file.identity()).is_some()
            || file.describe().writable && self.stored.get(inode).is_some() && !may_stay()
    }

    /// For a tree that goes home, where a mapped file can have any number of writers.
    pub(crate) fn unpin_writers(&mut self) {
        self.stored = Table::new();
    }

    /// For a tree whose files and shared memory the daemon copies.
    pub(crate) fn unpin_all(&mut self) {
        (self.stored, self.locked, self.segments) = Default::default();
    }

    /// Whether the open file has a `flock` or OFD lock.
    pub(crate) fn has_own_lock(&self, file: &FileRef) -> bool {
        self.locked.get(file.identity()) == Some(&true)
    }

    /// Corrects the count of a file whose other references belong to the move itself.
    pub(crate) fn set_private(&mut self, file: &FileRef) {
        self.others.get_mut(file.identity()).into_iter().for_each(|refs| *refs = 0);
    }

    /// Records the reference counts of these files, and returns those not seen before.
    fn note<'a>(&mut self, all: impl Iterator<Item = &'a FileRef>) -> Result<Vec<&'a FileRef>> {
        let mut new = Vec::new();
        for file in all {
            if self.others.get(file.identity()).is_none() {
                self.others.insert(file.identity(), file.info().refs)?;
                new.try_reserve(1)?;
                new.push(file);
            }
        }
        Ok(new)
    }

    pub(crate) fn is_private(&self, file: &FileRef) -> bool {
        self.others.get(file.identity()) == Some(&0)
    }

    /// Whether the tree has a descriptor for the file with this identity.
    pub(crate) fn has_descriptor(&self, identity: usize) -> bool {
        self.first_holders.get(identity).is_some()
    }

    pub(crate) fn is_first_holder(&self, member: &Member, file: &FileRef) -> bool {
        self.first_holders.get(file.identity()) == Some(&member.process.pid)
    }

    /// Whether it is an end of a pipe whose ends are all private to the tree.
    pub(crate) fn is_private_pipe(&self, file: &FileRef) -> bool {
        file.pipe().is_some() && self.pipes.get(file.info().ino) == Some(&0)
    }

    /// Like [`Self::is_private_pipe`], for an end of a named pipe.
    pub(crate) fn is_private_fifo(&self, file: &FileRef) -> bool {
        self.fifos.get(file.inode_identity()) == Some(&0)
    }

    /// Whether only its size keeps this shared memory from moving.
    pub(crate) fn is_too_large(&self, file: &FileRef) -> bool {
        self.too_large.get(file.identity()).is_some()
    }

    /// Whether the tree also has a descriptor for this unlinked file.
    pub(crate) fn is_open(&self, file: &FileRef) -> bool {
        let info = file.info();
        self.unlinked.get((info.dev, info.ino)).is_some()
    }

    /// The index of this shared memory among the segments that move with the tree.
    pub(crate) fn segment(&self, file: &FileRef) -> Option<u32> {
        let mut all = self.segments.iter();
        all.position(|(one, _)| one.identity() == file.identity()).map(|index| index as u32)
    }

    /// The current contents of all segments.
    pub(crate) fn read_segments(&self) -> Result<Vec<Bytes>> {
        collected(self.segments.iter().map(|(file, len)| file.read_segment(*len).map(Bytes::from)))
    }
}

/// The kind of a mapping, if it is shared memory that moves with the tree.
pub(crate) fn segment(mapping: &Mapping, sharing: &Sharing) -> Option<VmaKind> {
    let file = mapping.file.as_ref().filter(|_| mapping.flags & vm_flags::SHARED != 0)?;
    Some(VmaKind::Segment { segment: sharing.segment(file)?, page_offset: mapping.page_off })
}
