//! Translates the IDs of process groups and sessions.
//!
//! A root that does not lead its group is restored into a new one, the *substitute*, and one that
//! does not lead its session into that of the job's init. Programs see the IDs of the surrogate
//! instead. Any other group or session has the same ID on every node.

use alloc::{sync::Arc, vec::Vec};

use kapi::{alloc::collected, task::Task, Errno, Result};
use netproto::{msg::process::Ids, GlobalPid, JobId};

use super::{root_of, root_of_tree, search};
use crate::{
    job,
    proc::{
        runtime::rpc,
        surrogate::{
            record::{Record, RECORDS},
            sessions,
            signals::EXITED_GROUPS,
        },
    },
};

/// The body through whose surrogate a group of this node may have members on other nodes.
pub(super) fn link(job: JobId, group: u32) -> Option<Arc<Record>> {
    let tables = job::lock().ok()?;
    let mut records = tables[&RECORDS].iter().map(|(_, record)| record);
    records.find(|it| it.process.job == job && it.state.lock().group == Some(group)).cloned()
}

/// The IDs of the orphans in a group whose body has exited, unless its ID has been reused.
fn of_orphans(job: JobId, group: u32) -> Option<Ids> {
    let tables = job::lock().ok()?;
    let is_reused = tables.jobs.find(GlobalPid::new(job.0, group)).is_ok();
    tables[&EXITED_GROUPS].ids(job, group).filter(|_| !is_reused)
}

/// This node's parts of a group of the job, except those that get its signals from a surrogate.
pub(super) fn unlinked(job: JobId, group: u32) -> Result<Vec<u32>> {
    let mut parts = {
        let tables = job::lock()?;
        let exited = &tables[&EXITED_GROUPS];
        let is_part = |it: &u32| exited.ids(job, *it).is_some_and(|ids| ids.group == group);
        collected(exited.of_job(job).filter(is_part).chain([group]).map(Ok))?
    };
    netproto::sort::by_key(&mut parts, |it| *it);
    parts.dedup();
    parts.retain(|it| link(job, *it).is_none() && id_in_job(job, *it) == Ok(group));
    Ok(parts)
}

/// The processes in those parts, with their PIDs.
#[inline(never)]
pub(super) fn members(job: JobId, group: u32) -> Result<Vec<(u32, Task)>> {
    let init = job::lock()?.jobs.get(job).map_err(|_| Errno::ESRCH)?.init.clone();
    let (parts, all) = (unlinked(job, group)?, init.relatives(search::TASKS_MAX)?.into_iter());
    let members = all.filter(|it| it.is.pid == it.is.tid && parts.contains(&it.is.group));
    collected(members.map(|it| Ok((it.is.pid, it.task))))
}

/// Whether this node's kernel can reach all members of a group.
pub(super) fn is_local(job: JobId, group: u32) -> bool {
    link(job, group).is_none()
        && of_orphans(job, group).is_none()
        && root_of_tree().is_ok_and(|(root, _)| root.members_of_group(group).in_tree)
}

/// The root of the caller's tree, if its IDs have yet to be asked for.
pub(super) fn root_without_ids() -> Option<Arc<Record>> {
    root_of_tree().ok()?.1.filter(|it| it.state.lock().home_ids.is_none())
}

/// What the substitutes of a tree stand for. The first call may wait for the surrogate's node.
pub(super) fn ids_of_root(root: &Record) -> Result<Ids> {
    let (known, group, origin) = {
        let state = root.state.lock();
        (state.home_ids, state.group.unwrap_or(0), state.slot)
    };
    let substitutes = Ids { group: group.into(), session: ckpt::tree::INIT.0.into() };
    let ids = match known.map_or_else(|| rpc::query_ids(origin, root.process), Ok) {
        // The surrogate is gone, and the root is about to be killed.
        Err(Errno::ESRCH | Errno::EIO) => substitutes,
        other => other?,
    };
    root.state.lock().home_ids = Some(ids);
    Ok(ids)
}

/// The ID by which programs know a group of this node.
pub(crate) fn id_in_job(job: JobId, group: u32) -> Result<u32> {
    let ids = match link(job, group) {
        Some(root) if root.process.pid.0 == group => None,
        Some(root) => Some(ids_of_root(&root)?),
        None => of_orphans(job, group),
    };
    Ok(ids.map_or(group, |it| it.group.get()))
}

/// The reverse for the caller's tree. Several trees can have substitutes for the same group.
pub(crate) fn id_here(job: JobId, group: u32) -> Result<u32> {
    let (root, record) = root_of_tree()?;
    let substitute = record.and_then(|it| it.state.lock().group).unwrap_or_else(|| root.group());
    Ok(if id_in_job(job, substitute)? == group { substitute } else { group })
}

pub(super) fn session_in_job(job: JobId, task: &Task) -> Result<u32> {
    let session = task.session();
    if !sessions::is_in_substitute(task) {
        return Ok(session);
    }
    let group = match root_of(task.clone())? {
        (_, Some(root)) => return Ok(ids_of_root(&root)?.session.get()),
        (orphan, None) => orphan.group(),
    };
    let of_exited_root = of_orphans(job, group).map(|it| it.session.get());
    Ok(of_exited_root.or_else(|| sessions::of(GlobalPid::new(job.0, group))).unwrap_or(session))
}

/// The IDs of a process or surrogate on this node.
pub(crate) fn ids_here(process: GlobalPid) -> Result<Ids> {
    let task = search::find(process)?;
    let group = id_in_job(process.job, task.group())?;
    Ok(Ids { group: group.into(), session: session_in_job(process.job, &task)?.into() })
}

pub(super) fn ids_anywhere(process: GlobalPid) -> Result<Ids> {
    ids_here(process).or_else(|_| {
        search::each_node(search::home_of(process)?, |slot| {
            slot.map_or_else(|| ids_here(process), |slot| rpc::query_ids(slot, process))
        })
    })
}
