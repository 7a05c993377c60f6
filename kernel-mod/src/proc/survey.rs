//! All that can be told of a process from outside: the ground for its eligibility and its manifest.

use alloc::{boxed::Box, vec::Vec};

use ckpt::limits::{FDS_MAX, VMAS_MAX};
use kapi::{
    fileref::FileRef,
    mm::Mm,
    task::{Facts, Fd, Mapping, MmInfo, Task},
    Errno, Result,
};

/// A look at a process, but for its address space.
pub(crate) struct Outline {
    pub(crate) facts: Box<Facts>,
    /// It holds a lock or lease on one of the files.
    pub(crate) locks: bool,
    /// More than an image holds: none is listed.
    pub(crate) too_many_files: bool,
    pub(crate) groups: Vec<u32>,
    pub(crate) fds: Vec<Fd>,
    pub(crate) cwd: FileRef,
    pub(crate) root: Vec<u8>,
    pub(crate) init_root: Vec<u8>,
}

/// A look at a process.
pub(crate) struct Survey {
    pub(crate) outline: Outline,
    /// It holds a lock or lease on a file that it maps, which then outlives its descriptor.
    pub(crate) locks: bool,
    /// More than an image holds: none is listed.
    pub(crate) too_many_mappings: bool,
    pub(crate) mappings: Vec<Mapping>,
    pub(crate) mm: Mm,
    pub(crate) mm_info: Box<MmInfo>,
    pub(crate) exe: FileRef,
}

/// Which of a process's open files count.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Files {
    /// All.
    All,
    /// Those that an exec leaves open. What it closes must not be kept open by us either.
    OverExec,
}

/// Looks at a process without disturbing it; `init` has its job's namespaces.
#[inline(never)]
pub(crate) fn outline(task: &Task, init: &Task, files: Files) -> Result<Outline> {
    let facts = task.facts(init)?;
    let listed = task.fds(FDS_MAX);
    let too_many_files = matches!(listed, Err(Errno::E2BIG));
    let mut fds = if too_many_files { Vec::new() } else { listed? };
    fds.retain(|fd| files == Files::All || !fd.cloexec);
    Ok(Outline {
        groups: task.groups(facts.groups_count)?,
        locks: fds.iter().any(|fd| task.holds_lock(&fd.file)),
        too_many_files,
        fds,
        cwd: task.cwd()?,
        root: task.root()?,
        init_root: init.root()?,
        facts,
    })
}

/// The same, with its address space.
#[inline(never)]
pub(crate) fn survey(task: &Task, init: &Task) -> Result<Survey> {
    let outline = outline(task, init, Files::All)?;
    let mm = task.mm()?;
    let too_many_mappings = outline.facts.map_count > VMAS_MAX as u64;
    let mappings = if too_many_mappings { Vec::new() } else { mm.vmas(VMAS_MAX)? };
    let mut mapped = mappings.iter().filter_map(|mapping| mapping.file.as_ref());
    Ok(Survey {
        locks: mapped.any(|file| task.holds_lock(file)),
        too_many_mappings,
        outline,
        mappings,
        mm_info: mm.info()?,
        exe: task.exe()?,
        mm,
    })
}
