//! Takes the snapshot of one process, without stopping it.

use alloc::{boxed::Box, vec::Vec};

use ckpt::limits::{FDS_MAX, VMAS_MAX};
use kapi::{
    alloc::collected,
    fd::{file_locks::Locks, file_ref::FileRef},
    fs::client,
    task::{Facts, Fd, Shared, Task},
    Errno, Result,
};
use sched_migrate::eligible::Object;

use crate::proc::{
    object::fd::io_uring,
    types::process::{Outline, ProcessSnapshot},
};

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
pub(crate) fn of_process(task: &Task, init: &Task, shared: Shared) -> Result<ProcessSnapshot> {
    let mut outline = outline(task, init, task.facts_with(init, shared)?, |_| true)?;
    let mm = task.mm()?;
    let too_many_mappings = outline.facts.map_count > VMAS_MAX as u64;
    let mut mappings = if too_many_mappings { Vec::new() } else { mm.vmas(VMAS_MAX)? };
    // A mapping keeps the locks of its open file after the descriptor has been closed.
    let mapped = (0..).zip(&mappings).filter_map(|(index, it)| Some((index, it.file.as_ref()?)));
    for found in locks(task, mapped.map(|(index, file)| (Object::Mapping(index), file))) {
        outline.locks.try_reserve(1)?;
        outline.locks.extend(Some(found?).filter(|(_, locks)| *locks != Locks::POSIX));
    }
    for (object, locks) in &outline.locks {
        let Object::Mapping(index) = *object else { continue };
        let Some(mapping) = mappings.get_mut(index as usize) else { continue };
        let is_remote = mapping.file.as_ref().is_some_and(|it| client::open_of(it).is_some());
        mapping.keeps_lock = is_remote && locks.has(Locks::OF_FILE);
    }
    Ok(ProcessSnapshot {
        ring_fds: io_uring::descriptors(&outline, &mappings)?,
        too_many_mappings,
        outline,
        mappings,
        mm_info: mm.info()?,
        exe: task.exe()?,
        mm,
    })
}
