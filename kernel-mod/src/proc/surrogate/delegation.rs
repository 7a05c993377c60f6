//! The controlling terminal of a surrogate, on the surrogate's node.
//!
//! A terminal can signal only processes of its own node. While a process group of a moved tree is
//! in the foreground, the terminal's foreground group is therefore that of the surrogate, which
//! passes the terminal's signals on. This *delegation* is recorded only here, so it is unaffected
//! when the tree moves between other nodes.

use kapi::{
    task::{
        current::{CurrentTask, SigInfo},
        Task,
    },
    Result,
};

use super::{record::Record, signals};

/// The foreground group of a terminal, which is on another node.
#[derive(Clone, Copy)]
pub(crate) struct Delegation {
    pub(crate) group: u32,
    /// The surrogate's group, which the terminal has in its place.
    pub(crate) through: u32,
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

/// Any other member of the root's group would get the signals of the delegated group too.
pub(crate) fn can_delegate(root: &Task) -> bool {
    root.terminal().is_some() && !root.members_of_group(root.group()).outside_tree
}

pub(crate) fn delegate(record: &Record, group: u32) -> Result {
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
pub(crate) fn pass_on_pending(current: &CurrentTask, record: &Record) {
    let Some(delegation @ Delegation { group, .. }) = record.state.lock().delegation else {
        return;
    };
    let is_foreground = record.task.terminal().is_some_and(|it| it.foreground == group);
    let user = if is_foreground { 0 } else { record.task.user() };
    let pending = record.task.pending(true, 64).unwrap_or_default();
    for signal in pending.iter().filter(|it| delegation.takes(it)) {
        current.drop_pending(&[*signal]);
        record.task.signal_as_terminal(group, signal.signo, user);
    }
}
