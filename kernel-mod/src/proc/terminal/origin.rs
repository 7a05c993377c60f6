//! The controlling terminal of a surrogate, on the surrogate's node.
//!
//! A terminal can signal only processes of its own node. While a process group of a moved tree is
//! in the foreground, the terminal's foreground group is therefore that of the surrogate, which
//! passes the terminal's signals on. This *delegation* is recorded only here, so it is unaffected
//! when the tree moves between other nodes.

use alloc::sync::Arc;
use core::time::Duration;

use kapi::{
    task::{
        current::{Own, SigInfo},
        Task,
    },
    Errno, Result,
};
use netproto::{
    msg::file::{Op, Terminal},
    GlobalPid,
};
use sched_migrate::eligible::{Fact, Object};

use super::{SIGTTIN, SIGTTOU};
use crate::{
    net,
    proc::{
        inspect::members::{Member, Members, Trouble},
        state,
        surrogate::{
            record::{Record, Role},
            signals,
        },
    },
};

/// How long a request waits for the source to learn of the commit, times the time scale.
const COMMIT_TIME: Duration = Duration::from_secs(5);

/// The foreground group of a terminal, which is on another node.
#[derive(Clone, Copy)]
pub(crate) struct Delegation {
    pub(crate) group: u32,
    /// The surrogate's group, which the terminal has in its place.
    through: u32,
    /// The surrogate leads the terminal's session, so its exit hangs the group up.
    pub(crate) is_of_leader: bool,
}

impl Delegation {
    /// Whether the terminal has meant a signal of the surrogate for its foreground group.
    pub(crate) fn takes(&self, signal: &SigInfo) -> bool {
        /// `SIGINT`, `SIGQUIT`, `SIGTSTP` and `SIGWINCH`.
        const SIGNALS: [u32; 4] = [2, 3, 20, 28];
        let is_hangup = signal.signo == signals::SIGHUP && !self.is_of_leader;
        signals::is_from_kernel(signal) && (is_hangup || SIGNALS.contains(&signal.signo))
    }
}

/// The body runs before its source has created the surrogate, so a request may have to wait.
fn surrogate(process: GlobalPid) -> Result<Arc<Record>> {
    let proc = state::get()?;
    let find = || proc.tables.lock().records.get(process).cloned();
    let leaving = proc.tables.lock().leaving.get(process).cloned();
    if let Some(leaving) = leaving.filter(|_| find().is_none()) {
        leaving.wait_over(COMMIT_TIME * net::timescale());
    }
    find().filter(|it| it.role() == Role::Surrogate).ok_or(Errno::ENOTTY)
}

/// Serves [`Op::TERMINAL`].
pub(crate) fn state(process: GlobalPid) -> Result<Terminal> {
    let record = surrogate(process)?;
    let state = super::state_of(&record.task)?;
    let delegation = record.state.lock().delegation;
    let foreground = match delegation.filter(|it| state.foreground == it.through) {
        Some(delegation) => delegation.group,
        None if state.foreground == record.task.group() => Terminal::SURROGATES_GROUP,
        None => state.foreground.get(),
    };
    Ok(Terminal { foreground: foreground.into(), ..state })
}

/// Serves the other requests about a surrogate's terminal.
pub(crate) fn change(process: GlobalPid, op: Op, arg: u32) -> Result {
    let record = surrogate(process)?;
    let task = &record.task;
    match op {
        Op::SET_FOREGROUND => {
            let group = if arg == Terminal::SURROGATES_GROUP { task.group() } else { arg };
            super::set_foreground(task, group).map(|()| record.state.lock().delegation = None)
        }
        Op::DELEGATE_FOREGROUND if can_delegate(task) => delegate(&record, arg),
        Op::DELEGATE_FOREGROUND => Err(Errno::EREMOTE),
        Op::STOP_GROUP if matches!(arg, SIGTTIN | SIGTTOU) => {
            super::stop_rest_of_group(task, arg)?;
            let tables = state::get()?.tables.lock();
            tables.jobs.get(process.job)?.ns.signal_group(
                process.pid.0,
                &signals::to_group(arg, 0),
                0,
            );
            Ok(())
        }
        _ => Err(Errno::EINVAL),
    }
}

/// Any other member of the root's group would get the signals of the delegated group too.
fn can_delegate(root: &Task) -> bool {
    root.terminal().is_some() && !root.members_of_group(root.group()).outside_tree
}

fn delegate(record: &Record, group: u32) -> Result {
    let (through, is_of_leader) =
        (record.task.group(), record.task.session() == record.process.pid.0);
    record.state.lock().delegation = Some(Delegation { group, through, is_of_leader });
    record.task.set_foreground(through)
}

/// Delegates the foreground if it belongs to a tree that has just left, and is still frozen here.
pub(crate) fn depart(record: &Record) {
    let root = &record.task;
    let foreground = root.terminal().map(|it| it.foreground).filter(|it| *it != root.group());
    if let Some(group) = foreground.filter(|it| root.members_of_group(*it).in_tree) {
        // This fails only after a hangup.
        let _ = delegate(record, group);
    }
}

/// Gives the foreground back to its group, before a tree that has returned runs.
pub(crate) fn arrive(record: &Record) {
    let Some(Delegation { group, through, .. }) = record.state.lock().delegation else { return };
    if record.task.terminal().is_some_and(|it| it.foreground == through) {
        // If the group has ended, its shell is about to take the foreground anyway.
        let _ = record.task.set_foreground(group);
    }
}

/// Passes on the terminal's signals that the surrogate has received while it was the helper.
#[inline(never)]
pub(crate) fn pass_on_pending(own: &Own, record: &Record) {
    let Some(delegation @ Delegation { group, .. }) = record.state.lock().delegation else {
        return;
    };
    let is_foreground = record.task.terminal().is_some_and(|it| it.foreground == group);
    let user = if is_foreground { 0 } else { record.task.user() };
    let pending = record.task.pending(true, 64).unwrap_or_default();
    for signal in pending.iter().filter(|it| delegation.takes(it)) {
        own.drop_pending(&[*signal]);
        record.task.signal_as_terminal(group, signal.signo, user);
    }
}

/// Adds a blocker if a process could not keep its job control on another node.
#[inline(never)]
pub(crate) fn check(tree: &Members, member: &Member, trouble: &mut Trouble) {
    let Some(root) = tree.all.first() else { return };
    let (its, roots) = (&member.survey.outline.facts, &root.survey.outline.facts);
    let has_own_group = its.has_tty != 0 && its.pgid != roots.pgid;
    // The surrogate of a tree that is split off away from home has no terminal to delegate.
    let is_split_off = !tree.is_at_home && !tree.has_surrogate && its.leader_of_session == 0;
    let is_shell = its.job_control != 0 && (its.has_tty != 0 || is_split_off);
    let is_group_split = || root.task.members_of_group(member.task.group()).outside_tree;
    let fact = match () {
        () if its.has_tty != 0 && its.sid != roots.sid => Fact::ChildTerminal,
        // The terminal moves too, so job control stays local.
        () if tree.is_relocation => return,
        () if !is_shell && !has_own_group => return,
        () if !tree.is_balanced && can_delegate(&root.task) && !is_group_split() => return,
        () if !is_shell => Fact::ChildJobControl,
        () if tree.is_balanced => Fact::JobControlBalanced,
        () => Fact::JobControl,
    };
    trouble.add(fact.about(Object::Process));
}
