//! Finds the trees of a balanced job that have to return home together.
//!
//! A daemon is a tree of its own once its parent has exited, and no system call announces that a
//! parent is killed. If the daemon still shares an open file, memory, a process group or a session
//! with another tree, each would keep the other on this node. For a return, it is therefore made a
//! *companion*: a part of that tree, whose root commits the move of both.
//!
//! A tree also depends on files that it has no descriptor for: those in its unread messages, and
//! those that its epoll instances watch. A refusal would not reveal all such links, because nothing
//! keeps a watched file from leaving.

use alloc::vec::Vec;

use ckpt::{
    limits::{FDS_MAX, MEMBERS_MAX, THREADS_MAX, VMAS_MAX},
    tree::INIT,
};
use kapi::{
    alloc::collected,
    fd::file_ref::FileRef,
    task::{
        relatives::{Companion, Relative, RUNS},
        Task,
    },
    Errno, Result,
};
use netproto::{release, GlobalPid, JobId};
use sched_migrate::table::Table;

use super::exclusion::Inspection;
use crate::proc::{
    dump::outgoing::is_moving,
    inspect::members,
    object::fd::{epoll, kernel_file, path},
    runtime::{rpc::lowest_version, Runtime},
    surrogate::record::{Role, RECORDS},
    types::{
        cause::Cause,
        file::{is_proxy, is_writable_shared},
    },
};

/// The most threads of a job on one node that are searched.
const SEARCHED_MAX: usize = 16 * THREADS_MAX;

/// A tree as it is without companions. Its root comes first.
struct Tree {
    processes: Vec<Relative>,
    has_surrogate: bool,
}

impl Tree {
    fn root(&self) -> &Relative {
        &self.processes[0]
    }

    /// Identifies what it could share: PIDs, and the addresses of open files and inodes. A watched
    /// file is represented by the root of each tree among `all` that has it open.
    #[inline(never)]
    fn keys(&self, all: &[Self]) -> Result<Vec<usize>> {
        let (mut keys, mut closed) = (Vec::new(), epoll::Closed::default());
        let mut add = |key| keys.try_reserve(1).map(|()| keys.push(key));
        for Relative { task, is } in &self.processes {
            let mut ids = [is.pid, is.group, is.session].into_iter().filter(|id| *id > INIT.0);
            ids.try_for_each(|id| add(id as usize))?;
            each_file(task, |file, is_mapped| {
                let info = file.info();
                closed.add(task, file, &info)?;
                if let Some(pid) = kernel_file::process_of(file, &info).filter(|it| *it > INIT.0) {
                    add(pid as usize)?;
                }
                // These remain usable as they are when only some of their users leave.
                let is_device = || !path::has_path(&info) && path::applies_to(file, &info);
                if !is_mapped && (is_proxy(file) || is_device()) {
                    return Ok(());
                }
                let related = match file.pair_end(task) {
                    Some(end) => end.peer as usize,
                    None if is_mapped || file.pipe().is_some() => file.inode_identity(),
                    None => file.pidfd_process(task) as usize,
                };
                let mut both = [file.identity(), related].into_iter().filter(|it| *it != 0);
                Ok(both.try_for_each(&mut add)?)
            })?;
        }
        // An entry whose file the tree has open itself needs no other tree.
        for tree in [self].into_iter().chain(all) {
            if !closed.is_empty() && tree.resolves(&mut closed)? {
                add(tree.root().is.pid as usize)?;
            }
        }
        Ok(keys)
    }

    /// Removes the entries for the files that it has open, and returns whether there were any.
    #[inline(never)]
    fn resolves(&self, closed: &mut epoll::Closed) -> Result<bool> {
        let mut has_any = false;
        for Relative { task, .. } in &self.processes {
            each_file(task, |file, _| {
                has_any |= closed.remove(file);
                Ok(())
            })?;
        }
        Ok(has_any)
    }
}

/// The files of a process's descriptors, followed by those in the unread messages of its pairs.
#[inline(never)]
fn open_files(task: &Task) -> Result<Vec<FileRef>> {
    let mut files =
        collected(task.fds(FDS_MAX).unwrap_or_default().into_iter().map(|it| Ok(it.file)))?;
    let (mut searched, mut at) = (Table::new(), 0);
    while let Some(file) = files.get(at).filter(|_| files.len() <= FDS_MAX) {
        at += 1;
        let is_new = searched.get(file.identity()).is_none();
        let Some(end) = file.pair_end(task).filter(|it| it.passed != 0 && is_new) else { continue };
        searched.insert(file.identity(), ())?;
        // This fails while the messages change. The next attempt looks again.
        let passed = file.pair_passed(&end).unwrap_or_default();
        files.try_reserve(passed.len())?;
        files.extend(passed.into_iter().map(|(_, file)| file));
    }
    Ok(files)
}

/// Visits the [`open_files`] of a process, and then (with `true`) its writable shared mappings. One
/// that has just exited has none.
#[inline(never)]
pub(crate) fn each_file(task: &Task, mut visit: impl FnMut(&FileRef, bool) -> Result) -> Result {
    open_files(task)?.iter().try_for_each(|file| visit(file, false))?;
    let mappings = task.mm().and_then(|mm| mm.vmas(VMAS_MAX)).unwrap_or_default();
    let shared = mappings.iter().filter(|it| is_writable_shared(it));
    shared.flat_map(|it| &it.file).try_for_each(|file| visit(file, true))
}

/// The trees of a job on this node that are not moving, in the order of their creation.
#[inline(never)]
fn trees(proc: &Runtime, job: JobId) -> Result<Vec<Tree>> {
    let init = proc.tables.lock().jobs.get(job)?.init.clone();
    let mut trees: Vec<Tree> = Vec::new();
    for process in init.relatives(SEARCHED_MAX)? {
        if process.is.pid != process.is.tid || process.is.life != RUNS {
            continue;
        }
        if let Some(tree) = trees.iter_mut().find(|it| process.task.is_in_tree_of(&it.root().task))
        {
            tree.processes.try_reserve(1)?;
            tree.processes.push(process);
            continue;
        }
        let (id, tables) = (GlobalPid::new(job.0, process.is.pid), proc.tables.lock());
        let role = tables[&RECORDS].get(id).map(|it| it.role());
        if process.is.parent == INIT.0 && role != Some(Role::Surrogate) && !is_moving(&tables, id) {
            trees.try_reserve(1)?;
            trees
                .push(Tree { processes: collected([Ok(process)])?, has_surrogate: role.is_some() });
        }
    }
    Ok(trees)
}

/// The tree of `task`, followed by those that share something with it, directly or not. At most one
/// has a surrogate, because a move changes a single directory entry.
#[inline(never)]
fn linked(proc: &Runtime, job: JobId, task: &Task) -> Result<Vec<Tree>> {
    let mut others = trees(proc, job)?;
    let own = others.iter().position(|it| task.is_in_tree_of(&it.root().task));
    let mut found = collected([Ok(others.remove(own.ok_or(Errno::ESRCH)?))])?;
    let home = proc.tables.lock().jobs.get(job)?.home;
    others.retain(|it| !(it.has_surrogate && found[0].has_surrogate));
    if others.is_empty() || lowest_version(Some(home)) < release::COMPANIONS {
        return Ok(found);
    }
    // The references to the files must not be counted by a move that starts meanwhile.
    let root = GlobalPid::new(job.0, found[0].root().is.pid);
    let _inspection = Inspection::begin(proc, root).map_err(|_| Errno::EBUSY)?;
    others.try_reserve(1)?;
    others.append(&mut found);
    let keys = collected(others.iter().map(|it| it.keys(&others)))?;
    let mut others = collected(keys.into_iter().zip(others).map(Ok))?;
    let (mut keys, own) = others.pop().ok_or(Errno::ESRCH)?;
    let (mut used, mut found) = (Table::new(), collected([Ok(own)])?);
    while found.len() < MEMBERS_MAX {
        keys.iter().try_for_each(|key| used.insert(*key, ()))?;
        let has_surrogate = found.iter().any(|it| it.has_surrogate);
        let next = others.iter().position(|(keys, tree)| {
            !(has_surrogate && tree.has_surrogate) && keys.iter().any(|it| used.get(*it).is_some())
        });
        let Some((its_keys, tree)) = next.map(|at| others.remove(at)) else { break };
        keys = its_keys;
        found.try_reserve(1)?;
        found.push(tree);
    }
    Ok(found)
}

/// The root whose return takes `task` home together with all that it is linked to.
pub(super) fn head(proc: &Runtime, job: JobId, task: &Task) -> Result<Task> {
    // A restore can give the companions new sessions, but not that of the job's init. That has the
    // ID 0 unless the init leads it.
    let rank = |it: &&Tree| (!it.has_surrogate, it.root().is.session > INIT.0, it.root().is.pid);
    let all = linked(proc, job, task)?;
    all.iter().min_by_key(rank).map(|it| it.root().task.clone()).ok_or(Errno::ESRCH)
}

/// The companions of the root of a balanced tree away from home. `None` if the move would separate
/// it from a tree that it is linked to.
#[inline(never)]
pub(super) fn gather(
    proc: &Runtime,
    process: GlobalPid,
    cause: Cause,
) -> Result<Option<Vec<Companion>>> {
    let (root, applies, goes_home) = {
        let tables = proc.tables.lock();
        let job = tables.jobs.get(process.job)?;
        let goes_home = members::target_of(cause, job.home) == Some(job.home);
        (tables.jobs.find(process)?, job.balance && job.is_away(), goes_home)
    };
    if !applies || !root.is_orphan() {
        return Ok(Some(Vec::new()));
    }
    let all = linked(proc, process.job, &root)?;
    let (own, others) = all.split_first().ok_or(Errno::ESRCH)?;
    let is_head = own.root().is.pid == process.pid.0 && !others.iter().any(|it| it.has_surrogate);
    if !is_head || !goes_home && !others.is_empty() {
        return Ok(None);
    }
    let orphans = others.iter().flat_map(|it| &it.processes).filter(|it| it.is.parent == INIT.0);
    collected(orphans.map(|it| Companion::new(&it.task, &root))).map(Some)
}
