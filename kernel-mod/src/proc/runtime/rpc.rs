//! Sends requests about a process on another node: its parent, its controlling terminal, and
//! signals for it. They are encoded as requests of the remote file protocol that name no file.

use kapi::{task::Task, Errno, Result};
use netproto::{
    msg::file::{Op, Sender, Terminal},
    GlobalPid, Slot,
};
use zerocopy::{FromBytes, IntoBytes};

use crate::remote_fd::{call_node, WaitPolicy};

fn args(process: GlobalPid, arg: u32) -> [u64; 2] {
    [u64::from(process.job.0) << 32 | u64::from(process.pid.0), arg.into()]
}

/// Makes a request about the terminal of a surrogate on the node `slot`, for the task `user`.
pub(crate) fn call_terminal(
    slot: Slot,
    process: GlobalPid,
    user: &Task,
    (op, arg): (Op, u32),
) -> Result<Option<Terminal>> {
    // A worker that passes on another node's request cannot be killed.
    let wait = if user.is_current() { WaitPolicy::Killable } else { WaitPolicy::Timed };
    let (_, data) = call_node(slot, op, args(process, arg), &[], wait)?;
    Ok(Terminal::read_from_bytes(&data).ok())
}

/// The parent of a process or surrogate on the node `slot`.
pub(crate) fn query_parent(slot: Slot, process: GlobalPid) -> Result<u32> {
    let (pid, _) = call_node(slot, Op::PARENT, args(process, 0), &[], WaitPolicy::Timed)?;
    u32::try_from(pid).map_err(|_| Errno::EPROTO)
}

/// Signals a process or surrogate on the node `slot`, with the results of `kill`.
pub(crate) fn kill(slot: Slot, process: GlobalPid, signal: u32, sender: &Sender) -> Result {
    call_node(slot, Op::KILL, args(process, signal), sender.as_bytes(), WaitPolicy::Timed).map(drop)
}
