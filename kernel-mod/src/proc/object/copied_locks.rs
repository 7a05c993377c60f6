//! Locks on copied files, and adjustments of copied semaphores. The restored processes take them
//! again before any of them runs, which is safe if nobody else takes part in them.

use alloc::vec::Vec;

use ckpt::object::locks::{
    Adjustment, FileLock, LockKind, Locks as ImageLocks, Through, LOCKS_MAX,
};
use kapi::{
    alloc::collected,
    fd::{file_locks::Locks, file_ref::FileRef},
    Errno, Result,
};
use sched_migrate::{
    eligible::{Fact, Object},
    table::Table,
};

use super::{fd::copied, stores};
use crate::proc::types::{
    outcome::Obstacles,
    tree::{Member, ProcessTree},
};

/// Adds a blocker for each lock that cannot be taken again, and for each file through which the
/// process cooperates with one outside its job.
#[inline(never)]
pub(crate) fn check(tree: &ProcessTree, member: &Member, obstacles: &mut Obstacles) {
    let snapshot = &member.snapshot;
    for (object, locks) in &snapshot.outline.locks {
        let Some(file) = snapshot.file_of(*object) else { continue };
        let fact = match () {
            () if locks.has(Locks::LEASE) => Fact::FileLease,
            () if !copied::applies_to(tree, file) => Fact::HomeLock,
            () if tree.is_frozen && !tree.sharing.is_private(file) => Fact::HomeContested,
            () => continue,
        };
        obstacles.add(fact.about(*object));
    }
    if tree.is_frozen && matches!(adjustments(member), Err(Errno::EOPNOTSUPP | Errno::E2BIG)) {
        obstacles.add(Fact::HomeUndo.about(Object::Process));
    }
    if !stores::can_count_users(tree) {
        return;
    }
    let open = snapshot.outline.fds.iter().map(|it| (Object::Descriptor(it.fd), &it.file));
    let mapped = (0..).zip(&snapshot.mappings);
    let mapped = mapped.filter_map(|(index, it)| Some((Object::Mapping(index), it.file.as_ref()?)));
    let mut last = 0;
    for (object, file) in open.chain(mapped) {
        let is_new = core::mem::replace(&mut last, file.inode_identity()) != last;
        if is_new && copied::applies_to(tree, file) {
            contention(tree, file).into_iter().for_each(|it| obstacles.add(it.about(object)));
        }
    }
}

#[inline(never)]
fn contention(tree: &ProcessTree, file: &FileRef) -> Option<Fact> {
    let Ok(locks) = file.inode_locks(LOCKS_MAX) else { return Some(Fact::HomeLock) };
    let is_own = |file: u64| tree.open_files.id(file as usize).is_some();
    let (info, usage) = (file.info(), tree.open_files.usage(file));
    let takes_part = usage.writable_files != 0 || locks.iter().any(|it| is_own(it.file));
    // The daemons compare the system files that the job merely reads.
    if !takes_part && file.describe().uid == 0 && info.nlink != 0 {
        return None;
    }
    // Each job of a group gets its own copy of a file without a name.
    if tree.is_in_group && info.nlink != 0 {
        return None;
    }
    let is_contested = locks.iter().any(|it| !is_own(it.file) && (takes_part || it.is_exclusive))
        || file.writable_mappings() > usage.writable_mappings
        || info.nlink == 0 && file.writers() > usage.writable_files;
    is_contested.then_some(Fact::HomeContested)
}

/// What a frozen process has to take again.
#[inline(never)]
pub(crate) fn dump(tree: &ProcessTree, member: &Member) -> Result<ImageLocks> {
    if !tree.copies_state {
        return Ok(ImageLocks::default());
    }
    let (mut files, mut seen) = (Vec::new(), Table::new());
    for (object, _) in &member.snapshot.outline.locks {
        let file = member.snapshot.file_of(*object).ok_or(Errno::EBADF)?;
        // Each process that maps the open file takes its locks, since a repetition has no effect.
        let (through, is_first) = match (*object, tree.open_files.mapped_id(file)) {
            (Object::Descriptor(fd), _) => {
                (Through::Descriptor(fd), tree.sharing.is_first_holder(member, file))
            }
            (_, Some(id)) => (Through::Mapping(id), true),
            _ => continue,
        };
        if seen.get(file.identity()).is_some() {
            continue;
        }
        seen.insert(file.identity(), ())?;
        for lock in file.inode_locks(LOCKS_MAX)? {
            let kind = match () {
                () if lock.file != file.identity() as u64 => continue,
                () if lock.owner == member.task.lock_owner() => LockKind::Posix,
                () if lock.owner != lock.file || !is_first => continue,
                () if lock.is_flock => LockKind::Whole,
                () => LockKind::OpenFile,
            };
            let (is_exclusive, first, last) = (lock.is_exclusive, lock.first, lock.last);
            files.try_reserve(1)?;
            files.push(FileLock { through, kind, is_exclusive, first, last });
        }
    }
    Ok(ImageLocks { files, adjustments: adjustments(member)? })
}

fn adjustments(member: &Member) -> Result<Vec<Adjustment>> {
    let facts = &member.snapshot.outline.facts;
    if facts.sysv_semaphores == 0 {
        return Ok(Vec::new());
    }
    if facts.thread_sem_undo != 0 {
        return Err(Errno::EOPNOTSUPP);
    }
    let all = member.task.semaphore_adjustments(LOCKS_MAX)?.into_iter();
    collected(all.map(|it| Ok(Adjustment { set: it.set, index: it.index, amount: it.amount })))
}
