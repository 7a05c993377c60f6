//! Applies the rules of [`sched_migrate::guard::paths`] to `/proc` and `/sys` away from home.

use alloc::vec::Vec;

use kapi::{
    fs::sysview::{self, Policy, Route},
    task::{syscall_guard, Task},
    Errno, Result,
};
use netproto::{msg::process::StatFields, GlobalPid, Slot};
use sched_migrate::guard::{
    paths::{self, relatives::Relatives, Access, Reader, Source},
    Syscall,
};

use super::{calling_program, hold_path, relatives::serve_parent, root_of};
use crate::{job, net, proc::runtime::rpc};

/// The policy of the system view, and the task that it is applied to.
pub(crate) struct KernelFiles;

impl Reader for KernelFiles {
    fn has_task(&self, id: u32) -> bool {
        sysview::has_task(id)
    }

    fn has_own_network(&self) -> bool {
        sysview::caller().has_own_network
    }

    fn can_read_home_proc(&self) -> bool {
        let home = job::lock().ok().and_then(|tables| Some(tables.jobs.current()?.0.home));
        // The home knows nothing of a sandbox, which may forbid inspecting other processes.
        sysview::caller().is_plain && home.and_then(net::peer).is_some()
    }
}

impl Policy for KernelFiles {
    fn is_seen(&self) -> bool {
        let changes = || {
            syscall_guard::with_call(|_, call| {
                paths::needs_real_file(&Syscall { number: call.number, args: call.args })
            })
        };
        syscall_guard::is_guarded() || sysview::caller().is_plain && changes() != Some(true)
    }

    fn route(&self, path: &[u8], access: u32) -> Result<Route> {
        let access = match access {
            sysview::INSPECT => Access::Inspect,
            sysview::FOLLOW => Access::Follow,
            sysview::READ => Access::Read,
            sysview::WRITE => Access::Write,
            _ => Access::Change,
        };
        let node = Route::default();
        match paths::source(path, access, self) {
            Source::OnlyAtHome if syscall_guard::is_guarded() && calling_program().is_some() => {
                Err(hold_path(path))
            }
            Source::Node | Source::OnlyAtHome => Ok(node),
            Source::NodeWithRelatives(pid) => Ok(Route { pid, ..node }),
            Source::Home => Ok(Route { is_home: true, ..node }),
            Source::HomeInit(entry) => {
                Ok(Route { is_home: true, of_init_len: entry.len() as u32, ..node })
            }
        }
    }

    fn rewrite(&self, pid: u32, text: &[u8]) -> Result<Option<Vec<u8>>> {
        let Some((home, root, group)) = tree_of(pid) else { return Ok(None) };
        let surrogate = match rpc::query_relatives(home, root) {
            // The root has just exited.
            Err(Errno::ENOENT | Errno::ESRCH) => return Ok(None),
            result => result?.map(|field| field.get()),
        };
        Ok(Some(Relatives::new(surrogate, pid == root.pid.0, group).rewrite(text)?))
    }
}

/// The relatives of a surrogate on this node, as `do_task_stat()` reports them.
pub(crate) fn serve_relatives(process: GlobalPid) -> Result<StatFields> {
    /// The device and foreground group, which is shown as -1.
    const NO_TERMINAL: (u32, u32) = (0, u32::MAX);
    let task = job::lock()?.jobs.find(process)?;
    let (device, foreground) = task.terminal().map_or(NO_TERMINAL, |it| (it.device, it.foreground));
    let (group, session) = (task.group(), task.session());
    // The parent comes last, because that lookup fails if the task has been reaped meanwhile.
    Ok([serve_parent(process)?, group, session, device, foreground].map(|it| (it as i32).into()))
}

/// The home and the root of a process's tree, if its surrogate is at home, and the group that
/// stands for the surrogate's on this node.
fn tree_of(pid: u32) -> Option<(Slot, GlobalPid, Option<u32>)> {
    let (task, home) = {
        let tables = job::lock().ok()?;
        let (job, _) = tables.jobs.current()?;
        (Task::find_thread(&job.ns, pid).ok()?, job.home)
    };
    let record = root_of(task).ok()?.1?;
    let (root, state) = (record.process, record.state.lock());
    (state.slot == home).then_some((home, root, state.group.filter(|group| *group != root.pid.0)))
}
