//! Finds the node that has a thread, process or process group of a job. Descendants move without
//! leaving a surrogate, so no node knows where all of them are.

use ckpt::limits::THREADS_MAX;
use holon_uapi::proc::PROXY_SAVED_GID;
use kapi::{task::Task, Errno, Result};
use netproto::{GlobalPid, Slot};

use crate::{
    job::{self, Tables},
    net,
    proc::{
        restore::incoming::{restores_of, Phase},
        surrogate::record::{is_surrogate, Role, RECORDS},
    },
};

/// The most threads of a job on one node that are searched.
pub(super) const TASKS_MAX: usize = 16 * THREADS_MAX;

/// The key under which a system call waits for the process or group `id`. Those of other needs are
/// file handles and the highest numbers.
pub(super) fn wait_key(call: u32, id: u32) -> u64 {
    1 << 63 | u64::from(call) << 32 | u64::from(id)
}

pub(super) fn is_restoring(tables: &Tables, process: GlobalPid) -> bool {
    restores_of(tables, process).any(|it| it.phase() != Phase::Release)
}

/// The thread or surrogate with this ID on this node. `EBUSY` if the task is only a copy that a
/// move has prepared or left behind.
pub(super) fn find(id: GlobalPid) -> Result<Task> {
    let tables = job::lock()?;
    let ns = &tables.jobs.get(id.job).map_err(|_| Errno::ESRCH)?.ns;
    let task = Task::find_thread(ns, id.pid.0)?;
    let process = GlobalPid::new(id.job.0, task.pid_in(ns).unsigned_abs());
    if process.pid.0 <= 1 || task.saved_gid() == PROXY_SAVED_GID {
        return Err(Errno::ESRCH);
    }
    if is_surrogate(&tables, id) {
        return Ok(task);
    }
    let mut records =
        tables[&RECORDS].iter().map(|(_, it)| it).filter(|it| it.process.job == id.job);
    let is_copy = is_restoring(&tables, process)
        || records.any(|it| it.role() == Role::Surrogate && task.is_within(&it.task));
    if is_copy {
        return Err(Errno::EBUSY);
    }
    Ok(task)
}

/// Asks one node after the other, until one has what is looked for. `ask` gets `None` for this
/// node. If none has it, the error is `ETIMEDOUT` if a node was silent, `EBUSY` if it may have been
/// missed because it was moving, and otherwise `ESRCH`.
pub(super) fn each_node<T>(first: Slot, ask: impl Fn(Option<Slot>) -> Result<T>) -> Result<T> {
    let (own, mut failure) = (net::own_slot(), Errno::ESRCH);
    let slots = [first].into_iter().chain(Slot::all().filter(|it| *it != first));
    for slot in slots.filter(|it| Some(*it) == own || net::is_up(*it)) {
        match ask(Some(slot).filter(|_| Some(slot) != own)) {
            Err(errno @ (Errno::ETIMEDOUT | Errno::EBUSY)) if failure != Errno::ETIMEDOUT => {
                failure = errno
            }
            // The processes of a node that has just been lost (`EIO`) are gone too.
            Err(Errno::ESRCH | Errno::EIO | Errno::ETIMEDOUT | Errno::EBUSY) => {}
            found => return found,
        }
    }
    Err(failure)
}

pub(super) fn home_of(process: GlobalPid) -> Result<Slot> {
    job::lock()?.jobs.get(process.job).map(|it| it.home)
}
