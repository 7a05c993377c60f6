//! `getppid` and `kill` for a process whose relatives run on other nodes.
//!
//! A signal for a PID that has no task on this node goes through [`route`], whether it comes from a
//! system call or from a proxy on the job's home. It is raised on the task that has the PID. If
//! that is a surrogate, it forwards the signal like any other.

use kapi::{
    fs::client,
    task::{syscall_guard::Current, Task},
    Errno, Result,
};
use netproto::{msg::file::Sender, GlobalPid, Slot};

use crate::{
    base::ioctl::{read_arg, OpenFile},
    job, net,
    proc::{
        restore::incoming::{restores_of, Phase},
        runtime::rpc,
        surrogate::{
            record::{is_surrogate, Role, RECORDS},
            signals,
        },
        types::ids::slot_of,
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
    let process = GlobalPid::new(caller.job.0, pid);
    // The receiver may read a file next, and must find what the caller has written to it.
    let result = client::flush_writes().and_then(|()| route(process, home, signal, &sender));
    Some(result).filter(|result| *result != Err(Errno::ESRCH))
}

/// Passes on a signal that a proxy has received. This kernel has checked the sender's permission.
pub(crate) fn kill_ioctl(_file: &OpenFile, arg: u64) -> Result<u64> {
    let holon_uapi::proc::Kill { job, pid, signal, sender_uid, slot } = read_arg(arg)?;
    let sender =
        Sender { uid: sender_uid.into(), euid: sender_uid.into(), may_signal_all: 1.into() };
    route(GlobalPid::new(job, pid), slot_of(slot)?, signal, &sender).map(|()| 0)
}

/// Offers a signal to one node after the other, so that it is delivered at most once.
fn route(process: GlobalPid, first: Slot, signal: u32, sender: &Sender) -> Result {
    let own = net::own_slot();
    let slots = [first].into_iter().chain(Slot::all().filter(|it| *it != first));
    let mut results = slots.filter_map(|slot| match Some(slot) == own {
        true => Some(serve_kill(process, signal.into(), sender)),
        false => net::is_up(slot).then(|| rpc::kill(slot, process, signal, sender)),
    });
    // The processes of a node that has just been lost are gone too.
    let found = results.find(|result| !matches!(*result, Err(Errno::ESRCH | Errno::EIO)));
    found.unwrap_or(Err(Errno::ESRCH))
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

/// Raises a signal on the task that has the PID on this node.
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
