//! The jobs whose files this home serves, and the credentials that other nodes may use for each.

use alloc::{sync::Arc, vec::Vec};

use ckpt::object::creds::{Creds, Ids};
use kapi::{
    alloc::shared,
    fs::{
        client::Caller,
        server::{ServerContext, Worker},
        trigger::{Trigger, TriggerInfo},
    },
    lock_class, Errno, Mutex, Result,
};
use netproto::{
    msg::fs::{Request, NO_USER},
    JobId,
};
use sched_migrate::table::Table;
use vm_remote::fs::credentials::{self, Ceiling};

use super::{export, server};
use crate::fs::counters;

/// The most distinct sets of credentials that are recorded for one job.
const CEILINGS_MAX: usize = 1024;

/// A job whose files other nodes may mount.
pub(super) struct Job {
    pub(super) id: JobId,
    /// The open device of the job's init. The job is served until that is closed.
    pub(super) opener: u64,
    pub(super) context: ServerContext,
    ceilings: Mutex<Vec<Ceiling>>,
    /// Makes its lock owners differ from those of other jobs.
    salt: u64,
    /// By file identity and owner, the number of `LockRef`s.
    pub(super) lock_refs: Mutex<Table<(usize, u64), u32>>,
    _mounts: Trigger,
}

/// Starts serving the caller's root directory and mounts as the files of a job.
pub(crate) fn serve(id: JobId, opener: u64) -> Result {
    let server = server()?;
    let job = shared(Job {
        id,
        opener,
        context: ServerContext::of_caller()?,
        ceilings: Mutex::new(lock_class!(c"holon-tree-ceilings"), Vec::new())?,
        salt: u64::from_ne_bytes(kapi::clock::random()),
        lock_refs: Mutex::new(lock_class!(c"holon-tree-lock-refs"), Table::new())?,
        _mounts: server
            .recalls
            .triggers
            .of_mounts(TriggerInfo { export: opener, ..TriggerInfo::default() })?,
    })?;
    let mut jobs = server.jobs.lock();
    if id.0 == 0 || jobs.iter().any(|job| job.opener == opener) {
        return Err(Errno::EINVAL);
    }
    jobs.try_reserve(1)?;
    jobs.push(job);
    Ok(())
}

pub(crate) fn opener_closed(opener: u64) {
    let Ok(server) = server() else { return };
    let mut jobs = server.jobs.lock();
    let job = jobs.iter().position(|job| job.opener == opener).map(|at| jobs.remove(at));
    drop(jobs);
    if job.is_some() {
        export::end_all(server, |export| export.job.opener == opener);
    }
}

/// Calls `act` on the latest run of a job, which cannot end in the meantime.
pub(super) fn with<T>(id: JobId, act: impl FnOnce(&Arc<Job>) -> T) -> Option<T> {
    server().ok()?.jobs.lock().iter().rfind(|job| job.id == id).map(act)
}

/// Records the credentials of a process that is about to leave. If this is its job's home, other
/// nodes may then make requests with them.
pub(crate) fn allow_credentials(id: JobId, creds: &Creds) -> Result {
    let Some(job) = with(id, Arc::clone) else { return Ok(()) };
    let all = |ids: Ids| [ids.fs, ids.real, ids.effective, ids.saved];
    let (users, gids, mut groups) = (all(creds.user), all(creds.group), Vec::new());
    groups.try_reserve_exact(creds.groups.len())?;
    groups.extend_from_slice(&creds.groups);
    let at_exec = if users.contains(&0) { creds.caps.bounding } else { 0 };
    let ceiling = Ceiling { users, gids, groups, caps: creds.caps.permitted | at_exec };
    let mut ceilings = job.ceilings.lock();
    if !ceilings.contains(&ceiling) {
        if ceilings.len() == CEILINGS_MAX {
            return Err(Errno::ENOSPC);
        }
        ceilings.try_reserve(1)?;
        ceilings.push(ceiling);
    }
    Ok(())
}

/// Limits a remote caller's credentials to those recorded for its job. `None` if the job has none
/// like them, or if this is not its home.
pub(crate) fn authorize(id: JobId, claimed: Caller<'_>) -> Option<Caller<'_>> {
    let job = with(id, Arc::clone)?;
    let most =
        credentials::authorize(&job.ceilings.lock(), claimed.uid, claimed.gid, claimed.groups)?;
    Some(Caller { caps: claimed.caps & most, ..claimed })
}

impl Job {
    /// The real UID of the first process that has left. Other nodes have no say in this.
    pub(super) fn user(&self) -> Result<u32> {
        self.ceilings.lock().first().map(|it| it.users[1]).ok_or(Errno::EACCES)
    }

    /// The owner of a process's POSIX locks while it is not running at home. The result is odd, so
    /// that it never equals one of this kernel's own owners, which are pointers.
    pub(super) fn lock_owner(&self, pid: u32) -> u64 {
        (self.salt ^ u64::from(pid) << 1) | 1
    }

    /// Gives a worker the credentials in a request, limited to those recorded for the job.
    pub(super) fn set_credentials(&self, worker: &Worker, request: &Request<'_>) -> Result {
        let head = request.header;
        let (uid, gid, umask) = (head.uid.get(), head.gid.get(), head.umask.get());
        let mut groups = Vec::new();
        groups.try_reserve_exact(request.groups.len())?;
        groups.extend(request.groups.iter().map(|group| group.get()));
        let ceilings = self.ceilings.lock();
        let caller = match ceilings.first() {
            Some(Ceiling { users, gids, groups, caps }) if uid == NO_USER => {
                Some(Caller { uid: users[0], gid: gids[0], groups, caps: *caps, umask })
            }
            _ => credentials::authorize(&ceilings, uid, gid, &groups).map(|most| Caller {
                uid,
                gid,
                groups: &groups,
                caps: head.caps.get() & most,
                umask,
            }),
        };
        if caller.is_none() {
            counters::SQUASHED.add(1);
            if !request.reads_only_metadata() {
                return Err(Errno::EACCES);
            }
        }
        worker.act_as(caller.unwrap_or(Caller::NOBODY))
    }
}
