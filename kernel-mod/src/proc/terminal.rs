//! Job control for processes whose controlling terminal is on another node.
//!
//! The kernel gives such a process no controlling terminal, but the surrogate of its tree still has
//! one. This module asks the surrogate's node for the foreground group, and applies the rules of
//! the terminal layer. That node may have to ask another in turn. [`origin`] is the other side.

mod hangup;
pub(crate) mod origin;

use kapi::{
    task::{terminal, Task},
    uaccess, Errno, Result,
};
use netproto::{
    msg::file::{Op, Terminal},
    GlobalPid, Slot,
};
use sched_migrate::guard::Cause;

use super::{
    guard::{self, groups},
    runtime::rpc,
    surrogate::record::RECORDS,
};
use crate::{job, net};

const SIGTTIN: u32 = 21;
const SIGTTOU: u32 = 22;

/// The way from a task to the surrogate whose terminal it shares.
struct Link<'a> {
    task: &'a Task,
    origin: Slot,
    root: GlobalPid,
    /// The group that stands for the surrogate's on this node.
    group: u32,
}

impl<'a> Link<'a> {
    /// `ENOTTY` if the task is not part of a moved tree, or is in a session of a descendant.
    fn of(task: &'a Task) -> Result<Self> {
        let session = task.session();
        let record = match session {
            // A root that leads no session is restored into that of the job's init.
            0 | 1 => guard::root_of(task.clone()).ok().and_then(|(_, record)| record),
            _ => {
                let tables = job::lock()?;
                let mut all = tables[&RECORDS].iter().map(|(_, record)| record);
                let is_in_job = |job| tables.jobs.get(job).is_ok_and(|it| task.pid_in(&it.ns) > 0);
                all.find(|it| it.process.pid.0 == session && is_in_job(it.process.job)).cloned()
            }
        };
        let record = record.ok_or(Errno::ENOTTY)?;
        let state = record.state.lock();
        let group = state.group.ok_or(Errno::ENOTTY)?;
        Ok(Self { task, origin: state.slot, root: record.process, group })
    }

    fn call(&self, op: Op, arg: u32) -> Result<Option<Terminal>> {
        rpc::call_terminal(self.origin, self.root, self.task, (op, arg))
    }
}

/// The controlling terminal of a task, on whichever node. `ENOTTY` if it has none.
fn state_of(task: &Task) -> Result<Terminal> {
    if let Some(local) = task.terminal() {
        return Ok(Terminal {
            device: local.device.into(),
            session: local.session.into(),
            foreground: local.foreground.into(),
            holder: net::own_slot().ok_or(Errno::ENOTCONN)?.get(),
            stops_writers: local.stops_writers.into(),
        });
    }
    let link = Link::of(task)?;
    let mut state = link.call(Op::TERMINAL, 0)?.ok_or(Errno::EPROTO)?;
    if state.foreground == Terminal::SURROGATES_GROUP {
        state.foreground = link.group.into();
    }
    // The surrogate keeps its terminal when the root starts a session of its own.
    (task.session() <= 1 || state.session == task.session()).then_some(state).ok_or(Errno::ENOTTY)
}

/// `tcsetpgrp` for a task. `EREMOTE` if its tree has to return to the terminal first.
fn set_foreground(task: &Task, group: u32) -> Result {
    if task.terminal().is_some() {
        return task.set_foreground(group);
    }
    let (link, members) = (Link::of(task)?, task.members_of_group(group));
    let (op, group) = match () {
        () if group == link.group => (Op::SET_FOREGROUND, Terminal::SURROGATES_GROUP),
        () if members.in_session => (Op::DELEGATE_FOREGROUND, group),
        () if members.in_tree || members.outside_tree => return Err(Errno::EPERM),
        () => (Op::SET_FOREGROUND, group),
    };
    link.call(op, group).map(drop)
}

/// Signals the members of a task's group on the nodes that its tree has come from, because a shell
/// continues a pipeline only if all of it has stopped. `EIO` if the group is orphaned.
fn stop_rest_of_group(task: &Task, signal: u32) -> Result {
    match Link::of(task).ok().filter(|link| link.group == task.group()) {
        Some(link) => link.call(Op::STOP_GROUP, signal).map(drop),
        None if task.has_orphaned_group() => Err(Errno::EIO),
        None => Ok(()),
    }
}

/// A terminal that the calling process uses through a proxy file.
#[derive(Clone, Copy)]
pub(crate) struct Proxy {
    pub(crate) holder: Slot,
    pub(crate) device: u32,
}

impl Proxy {
    /// Its state, if it is the caller's controlling terminal.
    fn controls(self, caller: &Task) -> Result<Option<Terminal>> {
        const DEV_TTY: u32 = 0x500;
        match state_of(caller) {
            Ok(state) => Ok(Some(state).filter(|it| {
                it.holder == self.holder.get() && [DEV_TTY, it.device.get()].contains(&self.device)
            })),
            Err(Errno::ENOTTY) => Ok(None),
            Err(errno) => Err(errno),
        }
    }

    pub(crate) fn check_read(self) -> Result {
        let caller = Task::current()?;
        self.controls(&caller)?.map_or(Ok(()), |state| check(&caller, state, SIGTTIN))
    }

    pub(crate) fn check_write(self) -> Result {
        if terminal::ignores(SIGTTOU) {
            return Ok(());
        }
        let caller = Task::current()?;
        let state = self.controls(&caller)?.filter(|it| it.stops_writers != 0);
        state.map_or(Ok(()), |state| check(&caller, state, SIGTTOU))
    }

    /// Checks an ioctl, and returns whether it has also carried it out.
    pub(crate) fn ioctl(self, cmd: u32, arg: u64) -> Result<bool> {
        const TIOCGPGRP: u32 = 0x540f;
        const TIOCSPGRP: u32 = 0x5410;
        if !terminal::is_change(cmd) && cmd != TIOCGPGRP {
            return Ok(false);
        }
        let caller = Task::current()?;
        let Some(state) = self.controls(&caller)? else { return Ok(false) };
        let job = job::lock()?.jobs.current().ok_or(Errno::ENOTTY)?.0.id;
        if cmd == TIOCGPGRP {
            let group = groups::id_in_job(job, state.foreground.get())?;
            return uaccess::write(arg, &group).map(|()| true);
        }
        let checked = check(&caller, state, SIGTTOU);
        if cmd != TIOCSPGRP {
            return checked.map(|()| false);
        }
        checked.map_err(|errno| if errno == Errno::EIO { Errno::ENOTTY } else { errno })?;
        let group = u32::try_from(uaccess::read::<i32>(arg)?).map_err(|_| Errno::EINVAL)?;
        match set_foreground(&caller, groups::id_here(job, group)?) {
            Err(Errno::EREMOTE) => Err(guard::hold_call(Cause::JobControl)),
            other => other.map(|()| true),
        }
    }
}

/// Stops the caller's group with `signal` if it is in the background.
fn check(caller: &Task, state: Terminal, signal: u32) -> Result {
    if state.foreground == caller.group() {
        return Ok(());
    }
    if terminal::ignores(signal) {
        return if signal == SIGTTIN { Err(Errno::EIO) } else { Ok(()) };
    }
    stop_rest_of_group(caller, signal)?;
    caller.signal_as_terminal(caller.group(), signal, caller.user());
    Err(Errno::ERESTARTSYS)
}
