//! File locks. They stay on the job's home, and the target uses the same open file there as the
//! source did (see `fd::handle`). That is all that `flock` and OFD locks need.
//!
//! POSIX locks belong to a process. The freeze *detaches* them from the source's tasks, so that
//! these can exit without releasing them. The process *attaches* them again just before it resumes,
//! on whichever node that is. For a move of the home itself, see `copied_locks`.

use alloc::vec::Vec;

use kapi::{
    fd::{
        file_locks::Locks,
        file_ref::{self, FileRef},
    },
    fs::client,
    task::{current::CurrentTask, Fd},
    Result,
};
use netproto::GlobalPid;
use sched_migrate::eligible::{Fact, Object};

use super::fd::handle;
use crate::{
    fs::{lock_owner, LockRef},
    proc::types::{
        file::is_proxy,
        outcome::Obstacles,
        tree::{Member, ProcessTree},
    },
};

/// Adds a blocker for each lock of a process that cannot move.
#[inline(never)]
pub(crate) fn check(tree: &ProcessTree, member: &Member, obstacles: &mut Obstacles) {
    let snapshot = &member.snapshot;
    for (object, locks) in &snapshot.outline.locks {
        let fact = snapshot.file_of(*object).and_then(|file| blocker(tree, member, file, *locks));
        fact.into_iter().for_each(|fact| obstacles.add(fact.about(*object)));
    }
    // The target opens such a file again, and would lose the lock when the descriptor is closed.
    for (index, mapping) in (0..).zip(&snapshot.mappings) {
        let is_locked = |file| tree.sharing.has_own_lock(file) && !handle::is_mapped_by_id(mapping);
        if mapping.file.as_ref().is_some_and(is_locked) {
            obstacles.add(Fact::MappedFileLock.about(Object::Mapping(index)));
        }
    }
}

fn blocker(tree: &ProcessTree, member: &Member, file: &FileRef, locks: Locks) -> Option<Fact> {
    let is_regular = file.info().kind == file_ref::KIND_REGULAR;
    let is_sandboxed = member.snapshot.outline.facts.sandboxed != 0;
    Some(match () {
        () if locks.has(Locks::LEASE) => Fact::FileLease,
        () if locks.has(Locks::FIXED_OWNER) => Fact::LockedKind,
        // Locks on forwarded files and on directories can follow a process only to its home.
        () if is_proxy(file) && tree.returns_home => return None,
        () if client::regular_of(file).is_some() && tree.returns_home && !is_sandboxed => {
            return None
        }
        () if is_proxy(file) || client::proxy_of(file).is_some() => Fact::LockedShared,
        () if handle::is_directory_of_home(file) && tree.returns_home => return None,
        () if !is_regular || !handle::can_share(tree, member, file) => Fact::LockedKind,
        () if tree.is_used_outside(file) => Fact::LockedShared,
        // The lock keeps this open file, which would then count as a writer on another node.
        () if file.describe().writable && tree.has_outside_storer(file) != Ok(false) => {
            Fact::LockedShared
        }
        () => return None,
    })
}

/// The POSIX locks that a process holds through one open file, while it runs nowhere.
pub(crate) enum Detached {
    /// This is the job's home. Dropping it releases the locks, unless another node has them.
    AtHome(LockRef),
    /// A file of holonfs, whose open file at home keeps the locks.
    Away(FileRef),
}

/// Detaches the locks of a frozen process, and adds them to `all`.
pub(crate) fn detach(member: &Member, all: &mut Vec<(GlobalPid, Detached)>) -> Result {
    let Member { process, snapshot, task, .. } = member;
    // This includes files without a lock: the process may take one on the target, before its task
    // on this node has closed the file.
    for Fd { file, .. } in &snapshot.outline.fds {
        let file = &file.lock_file();
        all.try_reserve(1)?;
        if client::open_of(file).is_some_and(|it| it.detach_locks(task.lock_owner(), process.pid.0))
        {
            all.push((*process, Detached::Away(file.clone())));
        }
    }
    let Some(owner) = lock_owner(*process) else { return Ok(()) };
    let posix = snapshot.outline.locks.iter().filter(|(_, locks)| locks.has(Locks::POSIX));
    for file in posix.filter_map(|(object, _)| snapshot.file_of(*object)) {
        all.try_reserve(1)?;
        all.push((*process, Detached::AtHome(LockRef::of_job(process.job, file, owner)?)));
        file.detach_locks(task, owner);
    }
    Ok(())
}

/// Finds the detached locks of the calling process on the target, and keeps them from being
/// released with the source's files.
pub(crate) fn claim(
    current: &CurrentTask,
    process: GlobalPid,
    files: &[FileRef],
) -> Result<Vec<Detached>> {
    let (owner, mut all) = (lock_owner(process), Vec::new());
    for file in files {
        let detached = match (client::open_of(file), owner) {
            (Some(open), _) if open.claim_locks(current.id())? => Detached::Away(file.clone()),
            (None, Some(owner)) if file.locks_of(owner).has(Locks::POSIX) => {
                Detached::AtHome(LockRef::of_job(process.job, file, owner)?)
            }
            _ => continue,
        };
        all.try_reserve(1)?;
        all.push(detached);
    }
    Ok(all)
}

impl Detached {
    /// Releases the locks of a process that was killed while they were detached.
    pub(crate) fn release(self, process: GlobalPid) {
        if let Self::Away(file) = &self {
            client::open_of(file).into_iter().for_each(|open| open.release_locks(process.pid.0));
        }
    }

    /// Gives the locks to the calling process, none of whose threads may have resumed.
    pub(crate) fn attach(&self, current: &CurrentTask, process: GlobalPid) {
        match self {
            Self::AtHome(locks) => locks.file().attach_locks(current, locks.owner()),
            Self::Away(file) => {
                let attached = current.thread().and_then(|task| {
                    let open = client::open_of(file).ok_or(kapi::Errno::EINVAL)?;
                    open.attach_locks(task.lock_owner(), process.pid.0)
                });
                if let Err(errno) = attached {
                    log::warn!("{process}: a file stays locked until its last close: {errno}");
                }
            }
        }
    }
}
