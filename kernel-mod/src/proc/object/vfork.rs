//! Lets a tree return home while a parent waits in `vfork`. Other moves wait for the child's exec.

use alloc::vec::Vec;

use ckpt::{limits::THREADS_MAX, object::vfork::Vfork};
use kapi::{
    task::{
        relatives::{self, Relative},
        syscall_guard, vfork, Task,
    },
    Result,
};
use netproto::{JobId, Pid};
use sched_migrate::eligible::Object;

use crate::{
    job, net,
    proc::types::{process::ProcessSnapshot, tree::Member},
};

/// Whether the job's home can restore a `vfork`.
pub(crate) fn can_return(job: JobId) -> bool {
    let home = job::lock().and_then(|tables| Ok(tables.jobs.get(job)?.home));
    home.ok().and_then(net::peer).is_some_and(|it| it.1.module_version >= Vfork::CLUSTER_VERSION)
}

/// Whether the caller is the child of a `vfork` that cannot return home before its exec.
pub(crate) fn keeps_caller_away() -> bool {
    let job = || job::lock().ok()?.jobs.current().map(|(_, process)| process.job);
    syscall_guard::is_vfork_child() && !(vfork::has_waiter() && job().is_some_and(can_return))
}

/// The threads of a tree. With `takes_vforks`, a child whose waiter is among them counts as
/// running. No other thread has a `vfork_waiter`.
pub(crate) fn threads_of(root: &Task, takes_vforks: bool) -> Result<Vec<Relative>> {
    let mut all = root.relatives(THREADS_MAX)?;
    for index in 0..all.len() {
        let is = all[index].is;
        let is_waiter = |it: &Relative| (it.is.tid, it.is.pid) == (is.vfork_waiter, is.parent);
        if takes_vforks && is.life == relatives::VFORKED && all.iter().any(is_waiter) {
            (all[index].is.life, all[index].is.odd_exit_signal) = (relatives::RUNS, 0);
        } else {
            all[index].is.vfork_waiter = 0;
        }
    }
    Ok(all)
}

/// Whether the main thread of a process waits for a child with which it can return home.
#[inline(never)]
pub(crate) fn waits_for_child(job: JobId, task: &Task) -> bool {
    let Ok(all) = threads_of(task, can_return(job)) else { return false };
    let main = all.iter().find(|it| it.task.identity() == task.identity());
    main.is_some_and(|main| all.iter().any(|it| it.is.vfork_waiter == main.is.tid))
}

/// Describes the `vfork` of a process, if any, and leaves shared memory to the parent's snapshot.
#[inline(never)]
pub(crate) fn dump(
    before: &[Member],
    main: &Relative,
    child: &mut ProcessSnapshot,
) -> Option<Vfork> {
    let waiter = Some(main.is.vfork_waiter).filter(|id| *id != 0).map(Pid)?;
    let parent = before.iter().find(|it| it.process.pid.0 == main.is.parent)?;
    let shares_memory = child.mm.id() == parent.snapshot.mm.id();
    child.outline.facts.vforked = 0;
    if shares_memory {
        child.outline.facts.shared.mm = 0;
        child.outline.locks.retain(|(object, _)| !matches!(object, Object::Mapping(_)));
        child.mappings.clear();
        child.ring_fds.retain(|_, _| false);
    }
    Some(Vfork { waiter, shares_memory, exit_signal: main.is.exit_signal })
}
