//! Holds back or fails a system call that has used a stub; see `docs/internals/drains.md`.

use alloc::sync::Arc;
use core::sync::atomic::Ordering::Relaxed;

use holon_uapi::{continuity as uapi, relocate::WaitingCall};
use kapi::{
    alloc::shared,
    fs::traps::{Kind, Traps},
    task::syscall_guard::{self, Action, Current, Syscall},
    Errno, Result,
};
use netproto::{GlobalPid, JobId};
use zerocopy::FromZeros;

use super::{calling_program, detour, displaced};
use crate::{
    base::ioctl::{read_arg, OpenFile},
    job::{
        self,
        continuity::Stubs,
        events::{self, ProcessEvent},
    },
};

/// After this many failures, only each doubling of their number causes an event.
const REPORTED_FAILURES: u64 = 16;

/// Returns whether a call that has failed at a trap waits, and is then made again.
pub(super) fn trapped(current: &Current, call: &Syscall, path: &[u8]) -> bool {
    let Some((process, home)) = calling_program() else { return false };
    let Ok(stubs) = of_job(process.job) else { return false };
    let waits = stubs.waits.load(Relaxed);
    if waits && !syscall_guard::is_vfork_child() {
        // Without memory for the wait, the call is made again at once.
        if let Ok(call) = describe(process, call.number, path) {
            let _: Action = current.defer(move |_| {
                displaced::wait(&call, || !stubs.waits.load(Relaxed));
                Err(Errno::ERESTARTNOINTR)
            });
        }
        return true;
    }
    if waits && detour::through_env(current, call).is_ok() {
        return true;
    }
    let earlier = stubs.failures.fetch_add(1, Relaxed);
    if earlier < REPORTED_FAILURES || earlier.is_power_of_two() {
        events::process_with(process, ProcessEvent::FileUnavailable, home, 0, path);
    }
    false
}

#[inline(never)]
fn describe(process: GlobalPid, number: u32, path: &[u8]) -> Result<Arc<WaitingCall>> {
    let (job, pid) = (process.job.0, process.pid.0);
    let mut call = WaitingCall { job, pid, number, ..WaitingCall::new_zeroed() };
    call.path.iter_mut().zip(path).for_each(|(to, from)| *to = *from);
    shared(call)
}

fn of_job(job: JobId) -> Result<Arc<Stubs>> {
    job::lock()?.jobs.get(job)?.continuity.stubs.clone().ok_or(Errno::ENOENT)
}

#[inline(never)]
fn get_or_create(job: JobId) -> Result<Arc<Stubs>> {
    let mut tables = job::lock()?;
    let job = tables.jobs.get_mut(job)?;
    if let Some(stubs) = &job.continuity.stubs {
        return Ok(stubs.clone());
    }
    let stubs = Stubs { traps: Traps::new(&job.ns)?, waits: false.into(), failures: 0.into() };
    // Through holonfs, a process on another node would take a stub for an empty file.
    (job.place, job.balance) = (false, false);
    Ok(job.continuity.stubs.insert(shared(stubs)?).clone())
}

/// These traps also apply through holonfs, so the job's processes may leave.
#[inline(never)]
fn absent(job: JobId) -> Result<Arc<Traps>> {
    let mut tables = job::lock()?;
    let job = tables.jobs.get_mut(job)?;
    if let Some(traps) = &job.continuity.absent {
        return Ok(traps.clone());
    }
    let traps = shared(Traps::new(&job.ns)?)?;
    Ok(job.continuity.absent.insert(traps).clone())
}

/// [`uapi::TRAP_ADD`].
pub(crate) fn add(_file: &OpenFile, arg: u64) -> Result<u64> {
    let add: uapi::TrapAdd = read_arg(arg)?;
    let kind = match add.kind {
        uapi::TRAP_STUB => Kind::Stub,
        uapi::TRAP_ABOVE_STUB => Kind::AboveStub,
        uapi::TRAP_WRITABLE => Kind::Writable,
        uapi::TRAP_UNLISTED => Kind::Unlisted,
        uapi::TRAP_ABSENT => {
            return absent(JobId(add.job))?.add(add.fd, Kind::Absent, &add.path).map(|()| 0)
        }
        _ => return Err(Errno::EINVAL),
    };
    get_or_create(JobId(add.job))?.traps.add(add.fd, kind, &add.path).map(|()| 0)
}

/// [`uapi::TRAP_MODE`].
pub(crate) fn set_mode(_file: &OpenFile, arg: u64) -> Result<u64> {
    let uapi::TrapMode { job, waits: waits @ 0..=1 } = read_arg(arg)? else {
        return Err(Errno::EINVAL);
    };
    if of_job(JobId(job))?.waits.swap(waits == 1, Relaxed) && waits == 0 {
        displaced::wake();
    }
    Ok(0)
}
