//! How a tree uses its files, for a relocation or checkpoint that copies them.

use kapi::{fd::file_ref::FileRef, mm::vm_flags, Result};
use netproto::Pid;
use sched_migrate::table::Table;

use super::tree::Member;

/// The tree's share in the users of an inode.
#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    pub(crate) writable_mappings: u64,
    pub(crate) writable_files: u64,
}

/// The open files of a tree, including those that only mappings keep.
#[derive(Default)]
pub(crate) struct OpenFiles {
    /// By file identity, the ID of each in the image.
    ids: Table<usize, u64>,
    /// By inode identity.
    usage: Table<usize, Usage>,
}

/// The ID of an open file, given the first process and descriptor that have it.
pub(crate) fn descriptor_id(pid: Pid, fd: u32) -> u64 {
    u64::from(pid.0) << 32 | u64::from(fd)
}

impl OpenFiles {
    #[inline(never)]
    pub(crate) fn of(members: &[Member]) -> Result<Self> {
        let mut this = Self::default();
        for member in members {
            for fd in &member.snapshot.outline.fds {
                this.add(&fd.file, descriptor_id(member.process.pid, fd.fd), false)?;
            }
        }
        for mapping in members.iter().flat_map(|it| &it.snapshot.mappings) {
            let Some(file) = &mapping.file else { continue };
            this.add(file, this.ids.len() as u64, mapping.flags & vm_flags::SHARED != 0)?;
        }
        Ok(this)
    }

    fn add(&mut self, file: &FileRef, id: u64, is_writable_mapping: bool) -> Result {
        let mut usage = self.usage(file);
        usage.writable_mappings += u64::from(is_writable_mapping);
        if self.id(file.identity()).is_none() {
            self.ids.insert(file.identity(), id)?;
            usage.writable_files += u64::from(file.describe().writable);
        }
        Ok(self.usage.insert(file.inode_identity(), usage)?)
    }

    /// `None` if the tree does not have the open file with this identity.
    pub(crate) fn id(&self, identity: usize) -> Option<u64> {
        self.ids.get(identity).copied()
    }

    /// The ID of an open file that the tree has only through mappings.
    pub(crate) fn mapped_id(&self, file: &FileRef) -> Option<u32> {
        self.id(file.identity())?.try_into().ok()
    }

    pub(crate) fn usage(&self, file: &FileRef) -> Usage {
        self.usage.get(file.inode_identity()).copied().unwrap_or_default()
    }
}
