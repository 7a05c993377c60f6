//! Requests about a process of a job on another node: who its parent is, and signals for it.

use kapi::{tree, Errno, Result};
use netproto::{
    msg::file::{Flags, Op, Request, Sender},
    FileId, GlobalPid, Slot,
};
use zerocopy::{FromBytes, IntoBytes};

use super::{
    calls::{Ask, Ends},
    files,
    request::Answer,
    server,
};
use crate::proc::relatives;

fn call(slot: Slot, op: Op, process: GlobalPid, arg1: u64, data: &[u8]) -> Result<u64> {
    let arg0 = u64::from(process.job.0) << 32 | u64::from(process.pid.0);
    let ask = Ask { slot, file: FileId(0), op, flags: Flags::NOWAIT, arg0, arg1 };
    files()?.calls.call(ask, data, Ends::Bounded).map(|(value, _)| value)
}

/// The parent of a process or surrogate on the node `slot`.
pub(crate) fn ask_parent(slot: Slot, process: GlobalPid) -> Result<u32> {
    u32::try_from(call(slot, Op::PARENT, process, 0, &[])?).map_err(|_| Errno::EPROTO)
}

/// Signals a process or surrogate on the node `slot`, with the results of `kill`.
pub(crate) fn kill(slot: Slot, process: GlobalPid, signal: u32, sender: &Sender) -> Result {
    // The receiver may read a file next, and must find what the caller has written to it.
    tree::settle()?;
    call(slot, Op::KILL, process, signal.into(), sender.as_bytes()).map(drop)
}

/// Takes such a request. Runs on the driver thread.
pub(super) fn serve(from: Slot, head: Request, data: &[u8]) -> Result {
    let process = GlobalPid::new((head.arg0 >> 32) as u32, head.arg0 as u32);
    let sender = match head.op {
        Op::KILL => Some(Sender::read_from_bytes(data).map_err(|_| Errno::EPROTO)?),
        _ => None,
    };
    files()?.late.push(move || {
        let result = match &sender {
            Some(sender) => relatives::kill_here(process, head.arg1, sender).map(|()| 0),
            None => relatives::parent_here(process).map(u64::from),
        };
        server::answer(from, &head, &Answer::number(result));
    })
}
