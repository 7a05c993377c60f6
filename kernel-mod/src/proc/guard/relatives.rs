//! `getppid` and `kill` for a process whose relatives run on other nodes.

use kapi::{
    task::{syscall_guard::Current, Task},
    Errno, Result,
};
use netproto::{msg::file::Sender, GlobalPid, Slot};

use crate::{
    job, net,
    proc::{
        restore::incoming::{restores_of, Phase},
        runtime::rpc,
        surrogate::{
            record::{is_surrogate, Role, RECORDS},
            signals,
        },
    },
};

const SIGNAL_MAX: u64 = 64;

/// The caller's parent, if the caller has a surrogate whose node responds.
pub(super) fn own_parent() -> Option<u32> {
    let record = {
        let tables = job::lock().ok()?;
        tables[&RECORDS].get(tables.jobs.current()?.1).cloned()?
    };
    let origin = Some(record.peer().0).filter(|_| record.role() == Role::Body)?;
    rpc::query_parent(origin, record.process).ok()
}

/// Signals a process of the caller's job on whichever node has it or its surrogate. `None` leaves
/// the call to this node's kernel.
pub(super) fn kill(current: &Current, pid: u32, signal: u32) -> Option<Result> {
    let (caller, home) = {
        let tables = job::lock().ok()?;
        let (job, caller) = tables.jobs.current()?;
        // A surrogate on this node forwards the signal itself.
        Task::find_thread(&job.ns, pid).err()?;
        (caller, job.home)
    };
    // The other node could not apply a security module's rules.
    let rights = Some(current.rights()).filter(|it| it.is_plain)?;
    let sender = Sender {
        uid: rights.uid.into(),
        euid: rights.euid.into(),
        may_signal_all: u32::from(rights.may_signal_all).into(),
    };
    let others = Slot::all().filter(|it| *it != home && Some(*it) != net::own_slot());
    let mut results = [home]
        .into_iter()
        .chain(others.filter(|it| net::is_up(*it)))
        .map(|slot| rpc::kill(slot, GlobalPid::new(caller.job.0, pid), signal, &sender));
    // The processes of a node that has just been lost are gone too.
    results.find(|result| !matches!(*result, Err(Errno::ESRCH | Errno::EIO)))
}

/// A process or surrogate on this node. A restore helper is neither, and may yet be discarded.
fn find(process: GlobalPid) -> Result<Task> {
    let tables = job::lock()?;
    let is_helper = restores_of(&tables, process).any(|it| it.phase() != Phase::Release);
    let found = tables.jobs.find(process).ok();
    found.filter(|_| !is_helper || is_surrogate(&tables, process)).ok_or(Errno::ESRCH)
}

/// Serves [`own_parent`] for another node.
pub(crate) fn serve_parent(process: GlobalPid) -> Result<u32> {
    let parent = find(process)?.parent()?;
    let pid = parent.pid_in(&job::lock()?.jobs.get(process.job)?.ns);
    u32::try_from(pid).map_err(|_| Errno::ESRCH)
}

/// Serves [`kill`] for another node.
pub(crate) fn serve_kill(process: GlobalPid, signal: u64, sender: &Sender) -> Result {
    let task = find(process)?;
    if signal > SIGNAL_MAX {
        return Err(Errno::EINVAL);
    }
    let (uid, euid) = (sender.uid.get(), sender.euid.get());
    if sender.may_signal_all == 0 && !task.is_owned_by(uid) && !task.is_owned_by(euid) {
        return Err(Errno::EPERM);
    }
    match signal {
        0 => Ok(()),
        _ => task.signal(&signals::from_user(signal as u32, uid)),
    }
}
