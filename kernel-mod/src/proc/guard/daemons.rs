//! Detects the call with which a daemon leaves its tree while it still shares state with it.
//! Afterwards they could return home only as [companions](crate::proc::migrate::companions), which
//! a home with release 0.3.0 cannot restore.
//!
//! A process leaves once it is both an orphan and outside the root's group. Only the second of
//! these steps counts, because servers such as PostgreSQL give every child a session.

use ckpt::limits::THREADS_MAX;
use kapi::{
    alloc::collected,
    fd::{file_locks::Locks, file_ref::FileRef},
    task::{
        relatives::{Relative, ENDING, RUNS},
        Task,
    },
    Result,
};
use sched_migrate::{guard::relatives::Detachment, table::Table};

use super::root_of_tree;
use crate::proc::{migrate::companions::each_file, object::fd, types::file::is_proxy};

/// Whether this step of the calling process, whose ID is `pid`, is such a call.
#[inline(never)]
pub(super) fn splits_shared_state(pid: u32, step: Detachment) -> Result<bool> {
    let (root, _) = root_of_tree()?;
    if root.is_current() {
        return Ok(false);
    }
    let (mut all, group) = (root.relatives(THREADS_MAX)?, root.group());
    all.retain(|it| it.is.pid == it.is.tid);
    // In daemon(3), the child's `setsid` races with the parent's exit.
    let is_ending = |id| all.iter().any(|it| it.is.pid == id && it.is.life == ENDING);
    let leaves = |Relative { task, is }: &&Relative| match step {
        Detachment::Exit => is.parent == pid && is.group != group,
        Detachment::NewGroup => is.pid == pid && (task.is_orphan() || is_ending(is.parent)),
    };
    let running = || all.iter().filter(|it| it.is.life == RUNS);
    let daemons = collected(running().filter(leaves).map(|it| Ok(&it.task)))?;
    if daemons.is_empty() {
        return Ok(false);
    }
    let is_leaving = |it: &&Relative| daemons.iter().any(|daemon| it.task.is_within(daemon));
    let mut kept = Table::new();
    for other in running().filter(|it| it.is.pid != pid && !is_leaving(it)) {
        each_file(&other.task, |file, _| Ok(kept.insert(file.identity(), ())?))?;
    }
    let mut is_shared = false;
    for Relative { task, .. } in running().filter(is_leaving) {
        each_file(task, |file, is_mapped| {
            is_shared = is_shared
                || kept.get(file.identity()).is_some() && (is_mapped || blocks_move(task, file));
            Ok(())
        })?;
    }
    Ok(is_shared)
}

/// Whether a tree cannot return while a process outside it has this file open too.
fn blocks_move(task: &Task, file: &FileRef) -> bool {
    fd::blocker_if_shared(file, &file.info()).is_some()
        || !is_proxy(file) && task.locks(file).has(Locks::OF_FILE)
}
