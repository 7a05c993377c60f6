//! Meets the needs of a balanced job's calls at its home: see [`sched_migrate::guard::at_home`].

use alloc::vec::Vec;

use holon_uapi::proc::PROXY_SAVED_GID;
use kapi::{
    alloc::collected,
    fd::file_ref::FileRef,
    task::{
        syscall_guard::{self, Current, Missed},
        Task,
    },
    Errno, Result,
};
use netproto::{
    msg::process::{Recall, Scope},
    release, GlobalPid, Slot,
};
use sched_migrate::guard::{
    at_home::{self, Hold, Need},
    relatives::{signal_by_pid, Target},
    Caller, Cause, Syscall,
};

use super::{
    caller::Guest,
    calling_program, groups,
    kill::Signal,
    relatives::{id_of, restart_if_transient},
    root_of, search,
};
use crate::{
    fs,
    job::{
        self,
        events::{self, ProcessEvent},
    },
    proc::{
        dump::outgoing::move_of,
        migrate::homeward::{
            self,
            recall::{self, Delay, Overdue},
            ReturnReason,
        },
        runtime::{residents::SETTLING, rpc, underway::Underway},
        surrogate::{
            departures::has_left,
            record::{is_surrogate, Role, RECORDS},
        },
    },
};

const _: () = assert!(syscall_guard::PROXY_SAVED_GID == PROXY_SAVED_GID);

pub(super) fn watch(call: &Syscall) -> Option<syscall_guard::Watch> {
    let at_home::Watch { need, hold, id, argument, result } = at_home::check(call)?;
    let hold = match hold {
        Hold::Never => syscall_guard::HOLD_NEVER,
        // Joining the group of a frozen tree would keep its leader's PID in use.
        _ if matches!(need, Need::SetGroup { .. }) && Underway::any() => syscall_guard::HOLD_ALWAYS,
        // A move would lose what is done to any task that it has dumped, or is restoring.
        Hold::ForProxy | Hold::ForStandIn if Underway::any() => syscall_guard::HOLD_FOR_OTHER,
        Hold::ForProxy => syscall_guard::HOLD_FOR_PROXY,
        Hold::ForStandIn => syscall_guard::HOLD_FOR_STAND_IN,
        Hold::Always => syscall_guard::HOLD_ALWAYS,
    };
    Some(syscall_guard::Watch { hold, id, argument: argument as u32, result })
}

#[inline(never)]
pub(super) fn missed(current: &Current, call: &Syscall) -> Missed {
    let program = calling_program().filter(|(it, _)| fs::is_exported(it.job));
    let (Some((caller, home)), Some(watch)) = (program, at_home::check(call)) else {
        return Missed::Repeat;
    };
    let here = |group| groups::id_here(caller.job, group).unwrap_or(group);
    let (need, repeat) = match watch.need {
        Need::Wait(group) => return Missed::RepeatWith(0, here(group).wrapping_neg()),
        Need::WaitId(group) => return Missed::RepeatWith(1, here(group)),
        Need::SetGroup { pid, group } if group != 0 => {
            let group = here(group);
            (Need::SetGroup { pid, group }, Missed::RepeatWith(1, group))
        }
        other => (other, Missed::Repeat),
    };
    let recaller = Recaller { caller, home, number: call.number };
    meet(need, &recaller, current, call).map_or(repeat, Missed::Return)
}

/// The result of a call, or `None` if this kernel is to give it.
#[inline(never)]
fn meet(need: Need, recaller: &Recaller, current: &Current, call: &Syscall) -> Option<Result<u64>> {
    let caller = recaller.caller;
    let result = match need {
        // Another node could not apply a security module's rules.
        Need::Signal { .. } | Need::Id(..) | Need::Directory(_) if !current.rights().is_plain => {
            return None
        }
        Need::Signal { target, number, info } => {
            match (Signal::of_call(current, caller, target, number, info), target) {
                (Ok(signal), Target::Group(_)) => signal.send_from_home()?,
                (signal, _) => signal.and_then(|it| it.send()),
            }
            .map(|()| 0)
        }
        Need::Id(_, 1) => return None,
        Need::Id(of, pid) => {
            let key = search::wait_key(call.number, pid);
            let id = id_of(of, if pid == 0 { caller } else { recaller.other(pid) });
            // The call is made again until a move of the process is over.
            if id == Err(Errno::EBUSY) {
                let _ = recall::pause(key, Delay::Return);
            }
            id
        }
        Need::Task(id) => return recaller.task(id),
        Need::Descendant(id) if is_surrogate(&*job::lock().ok()?, recaller.other(id)) => {
            return None
        }
        Need::Descendant(id) => return recaller.task(id),
        Need::Tasks(first, second) => {
            let asked = [first, second].map(|id| recaller.ask(Scope::THREAD, id));
            let pending = asked.into_iter().find(|it| it.is_err_and(|it| it != Errno::ESRCH));
            return recaller.wait(first, pending.unwrap_or(Ok(())));
        }
        Need::TaskInHeader(at) => return recaller.task((Guest(current).word(at)? >> 32) as u32),
        Need::TaskOfPidFd(fd) => {
            let file = FileRef::of_fd(fd as i32).ok()?;
            return recaller.task(file.pidfd_process(&Task::current().ok()?));
        }
        Need::Wait(_) | Need::WaitId(_) => return None,
        Need::SetGroup { pid, group } => return recaller.wait(pid, recaller.set_group(pid, group)),
        Need::Directory(fd) => return recaller.signal_through(current, call, fd),
        Need::Descendants => return recaller.wait(0, recaller.descendants()),
    };
    Some(result.map(u64::from).map_err(restart_if_transient))
}

/// A process at home whose call needs others there. Its methods fail as [`serve`] does.
struct Recaller {
    caller: GlobalPid,
    home: Slot,
    number: u32,
}

impl Recaller {
    fn other(&self, id: u32) -> GlobalPid {
        GlobalPid::new(self.caller.job.0, id)
    }

    fn ask(&self, scope: Scope, id: u32) -> Result {
        let (id, recall) = (self.other(id), Recall { call: self.number.into(), scope });
        // A process that is on its way out or back must not be recalled yet.
        match serve(id, recall) {
            Err(Errno::ESRCH) => {}
            here => return here,
        }
        search::each_node(self.home, |slot| match slot {
            None => Err(Errno::ESRCH),
            Some(slot) if rpc::lowest_version(Some(slot)) < release::RECALLS => Err(Errno::ESRCH),
            Some(slot) => rpc::recall(slot, id, &recall),
        })
    }

    fn task(&self, id: u32) -> Option<Result<u64>> {
        (id != 0).then(|| self.wait(id, self.ask(Scope::THREAD, id)))?
    }

    /// Has the call made again after a pause, unless `asked` leaves nothing to wait for.
    fn wait(&self, id: u32, asked: Result) -> Option<Result<u64>> {
        let key = search::wait_key(self.number, id);
        let delay = match asked {
            Ok(()) | Err(Errno::ESRCH) => {
                homeward::forget(key);
                return None;
            }
            Err(Errno::EBUSY | Errno::ETIMEDOUT) => Delay::Return,
            Err(_) => Delay::Blocker,
        };
        let Err(Overdue { is_first }) = recall::pause(key, delay) else {
            return Some(Err(Errno::ERESTARTNOINTR));
        };
        let (what, detail) = (ProcessEvent::HomeRefused, detail(self.number));
        if is_first {
            events::process_with(self.caller, what, self.home, detail, &[]);
        }
        None
    }

    /// A shell repeats the call of its child, which may have been placed by then. The kernel
    /// refuses that after an exec, and before it the call changes nothing.
    fn set_group(&self, pid: u32, group: u32) -> Result {
        let pid = if pid == 0 { self.caller.pid.0 } else { pid };
        let group = if group == 0 { pid } else { group };
        if pid != self.caller.pid.0 {
            let child = job::lock()?.jobs.find(self.other(pid)).map_err(|_| Errno::ESRCH)?;
            let record = job::lock()?[&RECORDS].get(self.other(pid)).cloned();
            let is_settled = match record.filter(|it| it.role() == Role::Surrogate) {
                Some(surrogate) => surrogate.has_executed,
                None => child.group() == group && !is_arriving(self.other(pid))?,
            };
            if is_settled || !child.parent()?.is_current() {
                return Ok(());
            }
            self.ask(Scope::THREAD, pid)?;
        }
        if group == pid {
            return Ok(());
        }
        self.ask(Scope::GROUP, group)
    }

    /// Only the home can tell that the PID has not been reused.
    #[inline(never)]
    fn signal_through(&self, current: &Current, call: &Syscall, fd: u32) -> Option<Result<u64>> {
        let pid = current.proc_directory(fd, None)?;
        let by_pid = signal_by_pid(call, pid, &Guest(current))?;
        let Need::Signal { target, number, info } = at_home::check(&by_pid)?.need else {
            return None;
        };
        self.task(pid).or_else(|| {
            current.proc_directory(fd, Some(&search::find(self.other(pid)).ok()?))?;
            let signal = Signal::of_call(current, self.caller, target, number, info);
            Some(signal.and_then(|it| it.send()).map(|()| 0).map_err(restart_if_transient))
        })
    }

    fn descendants(&self) -> Result {
        let (own, mut result) = (Task::current()?, Ok(()));
        for it in own.relatives(search::TASKS_MAX)? {
            if it.is.pid != it.is.tid || it.task.is_current() || !it.task.is_within(&own) {
                continue;
            }
            match self.ask(Scope::THREAD, it.is.pid) {
                Ok(()) | Err(Errno::ESRCH) => {}
                Err(_) if result == Err(Errno::EBUSY) => {}
                pending => result = pending,
            }
        }
        result
    }
}

fn detail(number: u32) -> u64 {
    u64::from(Cause::OtherProcess.number()) << 32 | u64::from(number)
}

/// Sends this node's trees with a thread or with members of a group home, and fails as
/// [`netproto::msg::file::Op::RECALL`] describes. Only the home succeeds.
#[inline(never)]
pub(crate) fn serve(id: GlobalPid, Recall { call, scope }: Recall) -> Result {
    let found = job::lock()?.jobs.get(id.job).map(|it| (it.home, it.is_guarded()));
    let (home, is_guarded) = found.map_err(|_| Errno::ESRCH)?;
    let members = match scope {
        Scope::THREAD => collected([search::find(id).map(|task| (id.pid.0, task))])?,
        Scope::GROUP => groups::members(id.job, id.pid.0)?,
        _ => return Err(Errno::EPROTO),
    };
    let mut roots: Vec<Task> = Vec::new();
    for (member, task) in &members {
        let member = GlobalPid::new(id.job.0, *member);
        if is_in_transit(member, task)? {
            return Err(Errno::EBUSY);
        }
        if is_surrogate(&*job::lock()?, member) && (is_guarded || scope == Scope::THREAD) {
            continue;
        }
        if !is_guarded {
            return Ok(());
        }
        let (root, _) = root_of(task.clone())?;
        if roots.iter().all(|it| it.identity() != root.identity()) {
            roots.try_reserve(1)?;
            roots.push(root);
        }
    }
    roots.retain(|it| !it.dead());
    if roots.is_empty() {
        return Err(Errno::ESRCH);
    }
    recall::start(id.job, &Recalled { roots, home, number: call.get() }).and(Err(Errno::EBUSY))
}

fn is_in_transit(id: GlobalPid, task: &Task) -> Result<bool> {
    let tables = job::lock()?;
    let pid = task.pid_in(&tables.jobs.get(id.job)?.ns).unsigned_abs();
    let process = GlobalPid::new(id.job.0, pid);
    let is_leaving = has_left(&tables, process)
        || move_of(&tables, process).is_some_and(|it| task.is_in_tree_of(it.scope()));
    drop(tables);
    Ok(is_leaving || is_arriving(process)?)
}

fn is_arriving(process: GlobalPid) -> Result<bool> {
    let tables = job::lock()?;
    let is_it =
        |id: &usize| tables.jobs.find(process).is_ok_and(|it| it.identity() == *id && !it.dead());
    Ok(search::is_restoring(&tables, process) || tables[&SETTLING].get(process).is_some_and(is_it))
}

/// Trees that a call at home is waiting for.
struct Recalled {
    roots: Vec<Task>,
    home: Slot,
    number: u32,
}

impl ReturnReason for Recalled {
    fn processes(&self) -> Result<Vec<Task>> {
        collected(self.roots.iter().cloned().map(Ok))
    }

    fn report(&self, process: GlobalPid, goes: bool) {
        if goes {
            let (what, detail) = (ProcessEvent::NeedsHome, detail(self.number));
            events::process_with(process, what, self.home, detail, &[]);
        }
    }
}
