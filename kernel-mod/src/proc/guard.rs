//! Applies the system call guard ([`sched_migrate::guard`]) to the processes that run away from
//! home. The submodules forward calls. One that needs the home itself is [`held`] back, the process
//! tree migrates home, and the call is made again there.

pub(crate) mod aliases;
pub(crate) mod at_home;
mod caller;
pub(crate) mod cpu;
pub(crate) mod cpu_waits;
mod daemons;
mod detour;
pub(crate) mod displaced;
pub(crate) mod files;
mod frames;
mod futex;
pub(crate) mod groups;
mod held;
pub(crate) mod kernel_files;
pub(crate) mod kill;
mod pins;
pub(crate) mod relatives;
mod search;
pub(crate) mod stubs;
mod sysinfo;
pub(crate) mod ticks;
pub(crate) mod uncached;

use alloc::sync::Arc;

use kapi::{
    task::{
        syscall_guard::{self, Action, Current, Hook, Hooked},
        Task,
    },
    Errno, Result,
};
use netproto::{GlobalPid, Slot};
use sched_migrate::guard::{self, Cause, Forward, Syscall, Verdict};

use self::{
    caller::Guest,
    held::{hold, Otherwise},
};
use super::{
    restore::incoming::{restores_of, Phase},
    surrogate::record::{is_surrogate, Record, Role, RECORDS},
};
use crate::job;

const _: () = assert!(guard::SHARED_LEN_MAX == ckpt::limits::SHARED_LEN_MAX as u64);
const _: () = assert!(guard::MOVABLE_RING_FLAGS == ckpt::object::fd::io_uring::SETUP_FLAGS);

/// The hook that the module installs.
pub(crate) struct Guard;

impl Hook for Guard {
    fn enter(&self, current: &Current, call: &syscall_guard::Syscall, why: Hooked) -> Action {
        let call = Syscall { number: call.number, args: call.args };
        match why {
            Hooked::Displaced => displaced::enter(current, &call),
            _ if frames::sets_small_stack(&call) => {
                apply(Verdict::PreferHome(Cause::Node), current, &call)
            }
            _ => uncached::enter(current, &call)
                .unwrap_or_else(|| apply(guard::check(&call, &Guest(current)), current, &call)),
        }
    }

    fn sigreturn(&self, current: &Current, number: u32) -> bool {
        frames::sigreturn(current, &Syscall { number, args: [0; 6] })
    }

    fn trapped(&self, current: &Current, call: &syscall_guard::Syscall, path: &[u8]) -> bool {
        stubs::trapped(current, call, path)
    }

    fn watch(&self, call: &syscall_guard::Syscall) -> Option<syscall_guard::Watch> {
        at_home::watch(&Syscall { number: call.number, args: call.args })
    }

    fn missed(&self, current: &Current, call: &syscall_guard::Syscall) -> syscall_guard::Missed {
        at_home::missed(current, &Syscall { number: call.number, args: call.args })
    }

    fn open_at_home(&self) -> Errno {
        hold_call(Cause::FileOperation)
    }

    fn returns_for_socket(&self) -> bool {
        matches!(hold_in_progress((Cause::Network, Otherwise::Fails), None), Action::Restart)
    }
}

fn apply(verdict: Verdict, current: &Current, call: &Syscall) -> Action {
    match verdict {
        Verdict::Local => Action::Run,
        Verdict::Forward(Forward::Files(request)) => files::forward(current, call, request),
        Verdict::Forward(Forward::Relatives(request)) => relatives::forward(current, call, request),
        Verdict::Forward(Forward::Ticks) => ticks::forward(current),
        Verdict::Forward(Forward::Sysinfo) => sysinfo::forward(current, call.args[0]),
        Verdict::PreferHome(cause) => hold(current, call, (cause, Otherwise::Runs), None),
        Verdict::Home(cause) => hold(current, call, (cause, Otherwise::Fails), None),
    }
}

/// Holds back an exec that works only at home, and returns the error with which it ends for now.
/// There is none if the tree cannot return, and the program `can_go_alone`.
pub(crate) fn hold_exec(can_go_alone: bool) -> Result {
    let otherwise = if can_go_alone { Otherwise::Runs } else { Otherwise::Fails };
    match hold_in_progress((Cause::Node, otherwise), None) {
        Action::Run => Ok(()),
        held => Err(error_of(&held)),
    }
}

/// The same for a call that turns out to need the home when it is already in progress.
pub(crate) fn hold_call(cause: Cause) -> Errno {
    error_of(&hold_in_progress((cause, Otherwise::Fails), None))
}

/// The same for a call on this file of the home's kernel.
pub(crate) fn hold_path(path: &[u8]) -> Errno {
    error_of(&hold_in_progress((Cause::NodeFile, Otherwise::Fails), Some(path)))
}

fn error_of(held: &Action) -> Errno {
    match held {
        Action::Restart => Errno::ERESTARTNOINTR,
        Action::Run | Action::Return(_) => Errno::EREMOTE,
    }
}

fn hold_in_progress(need: (Cause, Otherwise), path: Option<&[u8]>) -> Action {
    let held = syscall_guard::with_call(|current, call| {
        hold(current, &Syscall { number: call.number, args: call.args }, need, path)
    });
    held.unwrap_or(Action::Run)
}

/// The calling process and its job's home. None for a surrogate or a process that is still being
/// restored, since their calls are Holon's own.
pub(super) fn calling_program() -> Option<(GlobalPid, Slot)> {
    let tables = job::lock().ok()?;
    let (job, process) = tables.jobs.current()?;
    let is_restoring = restores_of(&tables, process).any(|it| it.phase() != Phase::Release);
    (!is_restoring && !is_surrogate(&tables, process)).then_some((process, job.home))
}

fn root_of_tree() -> Result<(Task, Option<Arc<Record>>)> {
    root_of(Task::current()?)
}

/// The root of a process's tree on this node, and its record if it has a surrogate. That is the
/// ancestor which is a child of the job's init, unless it is an orphan of another tree.
pub(crate) fn root_of(task: Task) -> Result<(Task, Option<Arc<Record>>)> {
    let mut top = task.clone();
    for _ in 0..ckpt::limits::MEMBERS_MAX {
        if top.is_orphan() {
            let tables = job::lock()?;
            let mut records = tables[&RECORDS].iter().map(|(_, record)| record);
            let body = records.find(|it| it.role() == Role::Body && top.is_in_tree_of(&it.task));
            return Ok(body.map_or((top.clone(), None), |it| (it.task.clone(), Some(it.clone()))));
        }
        // An ancestor may have been reaped meanwhile.
        top = top.parent().or_else(|_| task.parent().map(|_| task.clone()))?;
    }
    Err(Errno::E2BIG)
}
