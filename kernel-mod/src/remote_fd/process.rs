//! Requests about a process of a job on another node: its parent, its controlling terminal, and
//! signals for it.

use kapi::{alloc::copied_vec, fs::client, task::Task, Errno, Result};
use netproto::{
    msg::file::{Flags, Op, Request, Sender, Terminal},
    FileId, GlobalPid, Slot,
};
use zerocopy::{FromBytes, IntoBytes};

use super::{
    calls::{session_with, Ask, Ends},
    files,
    request::Answer,
    server,
};
use crate::proc::{relatives, terminal};

fn ask(slot: Slot, op: Op, process: GlobalPid, arg1: u64) -> Result<Ask> {
    let arg0 = u64::from(process.job.0) << 32 | u64::from(process.pid.0);
    Ok(Ask { session: session_with(slot)?, file: FileId(0), op, flags: Flags::NOWAIT, arg0, arg1 })
}

fn call(slot: Slot, op: Op, process: GlobalPid, arg1: u64, data: &[u8]) -> Result<u64> {
    files()?.calls.call(ask(slot, op, process, arg1)?, data, Ends::Bounded).map(|(value, _)| value)
}

/// Makes a request about the terminal of a surrogate on the node `slot`, for the task `user`.
pub(crate) fn call_terminal(
    slot: Slot,
    process: GlobalPid,
    user: &Task,
    (op, arg): (Op, u32),
) -> Result<Option<Terminal>> {
    // A worker that passes on another node's request cannot be killed.
    let ends = if user.is_current() { Ends::Killed } else { Ends::Bounded };
    let (_, data) = files()?.calls.call(ask(slot, op, process, arg.into())?, &[], ends)?;
    Ok(Terminal::read_from_bytes(&data).ok())
}

/// The parent of a process or surrogate on the node `slot`.
pub(crate) fn ask_parent(slot: Slot, process: GlobalPid) -> Result<u32> {
    u32::try_from(call(slot, Op::PARENT, process, 0, &[])?).map_err(|_| Errno::EPROTO)
}

/// Signals a process or surrogate on the node `slot`, with the results of `kill`.
pub(crate) fn kill(slot: Slot, process: GlobalPid, signal: u32, sender: &Sender) -> Result {
    // The receiver may read a file next, and must find what the caller has written to it.
    client::settle()?;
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
        let answer = match (&sender, head.op) {
            (Some(sender), _) => {
                Answer::number(relatives::kill_here(process, head.arg1, sender).map(|()| 0))
            }
            (None, Op::PARENT) => Answer::number(relatives::parent_here(process).map(u64::from)),
            (None, Op::TERMINAL) => {
                if head.arg1 == u64::from(Terminal::AFTER_CLOSES) {
                    kapi::task::terminal::await_closes();
                }
                match terminal::origin::state(process).and_then(|it| copied_vec(it.as_bytes())) {
                    Ok(data) => Answer { result: 0, data },
                    Err(errno) => Answer::number(Err(errno)),
                }
            }
            (None, op) => {
                Answer::number(terminal::origin::change(process, op, head.arg1 as u32).map(|()| 0))
            }
        };
        server::answer(from, &head, &answer);
    })
}

/// Whether [`serve`] takes this operation.
pub(super) fn serves(op: Op) -> bool {
    matches!(
        op,
        Op::PARENT
            | Op::KILL
            | Op::TERMINAL
            | Op::SET_FOREGROUND
            | Op::DELEGATE_FOREGROUND
            | Op::STOP_GROUP
    )
}
