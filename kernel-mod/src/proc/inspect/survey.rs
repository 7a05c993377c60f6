//! A snapshot of a process's state, taken from outside. Both the eligibility check and the manifest
//! are computed from it.

use alloc::{boxed::Box, vec::Vec};

use ckpt::limits::{FDS_MAX, VMAS_MAX};
use kapi::{
    alloc::collected,
    fd::{file_locks::Locks, file_ref::FileRef},
    mm::Mm,
    task::{Facts, Fd, Mapping, MmInfo, Shared, Task},
    Errno, Result,
};
use sched_migrate::{eligible::Object, table::Table};

use crate::proc::object::fd::io_uring;

/// The state of a process without its address space, which is all that a placed exec needs.
pub(crate) struct Outline {
    pub(crate) facts: Box<Facts>,
    /// The descriptors through which it holds locks or leases. A survey adds the mappings.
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
pub(crate) struct Survey {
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

impl Survey {
    /// The file that a blocker's object refers to, if any.
    pub(crate) fn file_of(&self, object: Object) -> Option<&FileRef> {
        match object {
            Object::Descriptor(fd) => {
                self.outline.fds.iter().find(|it| it.fd == fd).map(|it| &it.file)
            }
            Object::Mapping(index) => self.mappings.get(index as usize)?.file.as_ref(),
            Object::Directory => Some(&self.outline.cwd),
            Object::Executable => Some(&self.exe),
            Object::Process | Object::Job | Object::Thread(_) => None,
        }
    }
}

fn locks<'a>(
    task: &'a Task,
    files: impl Iterator<Item = (Object, &'a FileRef)> + 'a,
) -> impl Iterator<Item = Result<(Object, Locks)>> + 'a {
    // A query may go to the home, and one file can have thousands of mappings in a row.
    let all = files.scan((0, Locks(0)), |(identity, locks), (object, file)| {
        if *identity != file.identity() {
            (*identity, *locks) = (file.identity(), task.locks(file));
        }
        Some((object, *locks))
    });
    all.filter(|it| !it.1.is_empty()).map(Ok)
}

/// Inspects a process that is about to execute a program; `init` has its job's namespaces.
///
/// Close-on-exec descriptors are left out, since our references would keep their files open.
pub(crate) fn before_exec(task: &Task, init: &Task) -> Result<Outline> {
    outline(task, init, task.facts(init)?, |fd| !fd.cloexec)
}

#[inline(never)]
fn outline(task: &Task, init: &Task, facts: Box<Facts>, keep: fn(&Fd) -> bool) -> Result<Outline> {
    let listed = task.fds(FDS_MAX);
    let too_many_files = matches!(listed, Err(Errno::E2BIG));
    let mut fds = if too_many_files { Vec::new() } else { listed? };
    fds.retain(keep);
    Ok(Outline {
        groups: task.groups(facts.groups_count)?,
        locks: collected(locks(task, fds.iter().map(|fd| (Object::Descriptor(fd.fd), &fd.file))))?,
        too_many_files,
        fds,
        cwd: task.cwd()?,
        root: task.root()?,
        init_root: init.root()?,
        facts,
    })
}

/// Inspects a process without stopping it. `shared` is its entry of [`Task::shared_by`].
#[inline(never)]
pub(crate) fn survey(task: &Task, init: &Task, shared: Shared) -> Result<Survey> {
    let mut outline = outline(task, init, task.facts_with(init, shared)?, |_| true)?;
    let mm = task.mm()?;
    let too_many_mappings = outline.facts.map_count > VMAS_MAX as u64;
    let mappings = if too_many_mappings { Vec::new() } else { mm.vmas(VMAS_MAX)? };
    // A mapping keeps the locks of its open file after the descriptor has been closed.
    let mapped = (0..).zip(&mappings).filter_map(|(index, it)| Some((index, it.file.as_ref()?)));
    for found in locks(task, mapped.map(|(index, file)| (Object::Mapping(index), file))) {
        outline.locks.try_reserve(1)?;
        outline.locks.extend(Some(found?).filter(|(_, locks)| *locks != Locks::POSIX));
    }
    Ok(Survey {
        ring_fds: io_uring::descriptors(&outline, &mappings)?,
        too_many_mappings,
        outline,
        mappings,
        mm_info: mm.info()?,
        exe: task.exe()?,
        mm,
    })
}
