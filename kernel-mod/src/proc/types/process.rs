//! A snapshot of a process's state, taken from outside. Both the eligibility check and the manifest
//! are computed from it.

use alloc::{boxed::Box, vec::Vec};

use kapi::{
    fd::{file_locks::Locks, file_ref::FileRef},
    mm::Mm,
    task::{Facts, Fd, Mapping, MmInfo},
};
use sched_migrate::{eligible::Object, table::Table};

/// The state of a process without its address space, which is all that a placed exec needs.
pub(crate) struct Outline {
    pub(crate) facts: Box<Facts>,
    /// The descriptors through which it holds locks or leases. A snapshot adds the mappings.
    pub(crate) locks: Vec<(Object, Locks)>,
    /// It has more descriptors than an image can hold, and `fds` is empty.
    pub(crate) too_many_files: bool,
    pub(crate) groups: Vec<u32>,
    pub(crate) fds: Vec<Fd>,
    pub(crate) cwd: FileRef,
    pub(crate) root: Vec<u8>,
    pub(crate) init_root: Vec<u8>,
}

/// The state of a process, including its address space. It holds references to all its files.
pub(crate) struct ProcessSnapshot {
    pub(crate) outline: Outline,
    /// It has more mappings than an image can hold, and `mappings` is empty.
    pub(crate) too_many_mappings: bool,
    pub(crate) mappings: Vec<Mapping>,
    /// By the start of each mapping of an io_uring instance, the descriptor of that instance.
    pub(crate) ring_fds: Table<u64, u32>,
    pub(crate) mm: Mm,
    pub(crate) mm_info: Box<MmInfo>,
    pub(crate) exe: FileRef,
}

impl ProcessSnapshot {
    /// The file that a blocker's object refers to, if any.
    pub(crate) fn file_of(&self, object: Object) -> Option<&FileRef> {
        match object {
            Object::Descriptor(fd) => {
                let fds = &self.outline.fds;
                fds.get(fds.binary_search_by_key(&fd, |it| it.fd).ok()?).map(|it| &it.file)
            }
            Object::Mapping(index) => self.mappings.get(index as usize)?.file.as_ref(),
            Object::Directory => Some(&self.outline.cwd),
            Object::Executable => Some(&self.exe),
            Object::Process | Object::Job | Object::Thread(_) => None,
        }
    }
}
