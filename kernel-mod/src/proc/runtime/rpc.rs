//! Sends requests about a process on another node: its parent, its controlling terminal, and
//! signals for it. They are encoded as requests of the remote file protocol that name no file.

use kapi::{task::Task, Errno, Result};
use netproto::{
    msg::{
        file::{Op, Terminal},
        process::{Ids, Recall, SignalRequest, StatFields},
    },
    GlobalPid, Slot,
};
use zerocopy::{FromBytes, IntoBytes};

use crate::{
    net,
    remote_fd::{call_node, WaitPolicy},
};

/// The cluster version of a node, or the lowest of all nodes if none is given. A node that is down
/// counts as running this release.
pub(crate) fn lowest_version(node: Option<Slot>) -> u32 {
    let peers = Slot::all().filter(|it| node.is_none_or(|node| node == *it) && net::is_up(*it));
    let versions = peers.filter_map(net::peer).map(|(_, info, _)| info.module_version);
    versions.fold(netproto::release::VERSION, u32::min)
}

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

/// The group and session of a process or surrogate on the node `slot`.
pub(crate) fn query_ids(slot: Slot, process: GlobalPid) -> Result<Ids> {
    let (_, data) = call_node(slot, Op::IDS, args(process, 0), &[], WaitPolicy::Timed)?;
    Ids::read_from_bytes(&data).map_err(|_| Errno::EPROTO)
}

/// What the `stat` file of a surrogate on the node `slot` shows of its relatives.
pub(crate) fn query_relatives(slot: Slot, process: GlobalPid) -> Result<StatFields> {
    let (_, data) = call_node(slot, Op::RELATIVES, args(process, 0), &[], WaitPolicy::Killable)?;
    StatFields::read_from_bytes(&data).map_err(|_| Errno::EPROTO)
}

/// Changes a surrogate on the node `slot`. The request can be repeated.
pub(crate) fn change_surrogate(slot: Slot, process: GlobalPid, op: Op, arg: u32) -> Result {
    call_node(slot, op, args(process, arg), &[], WaitPolicy::Timed).map(drop)
}

/// Has the node `slot` send the trees with a thread or group home.
pub(crate) fn recall(slot: Slot, id: GlobalPid, recall: &Recall) -> Result {
    call_node(slot, Op::RECALL, args(id, 0), recall.as_bytes(), WaitPolicy::Timed).map(drop)
}

/// Sends a signal on the node `slot`, with the results of `kill`.
pub(crate) fn signal(slot: Slot, to: GlobalPid, signal: u32, request: &SignalRequest) -> Result {
    call_node(slot, Op::SIGNAL, args(to, signal), request.as_bytes(), WaitPolicy::Timed).map(drop)
}
