//! Restores untrusted images with no more rights than their user has.
//!
//! The helper gives up root's credentials before it opens the first file. The kernel's own checks
//! then apply to every open, mapping and system call of the restore. The functions here cover the
//! steps that bypass those checks, and `ckpt::confine` covers the values that are set directly.

use ckpt::{
    limits::FD_NUMBER_MAX,
    object::fd::{fifo::Fifo, FileKind},
    Manifest,
};
use kapi::{
    fd::file_ref::{FileRef, Revalidate, KIND_REGULAR, MAY_EXEC, MAY_READ, MAY_WRITE},
    task::current::{CurrentTask, Limits},
    Errno, Result,
};

use crate::proc::object::{creds, fd::O_PATH};

/// Gives the calling helper the credentials of its process, and its hard limits, which it could
/// not raise afterwards. It is not dumpable until the process runs.
#[inline(never)]
pub(super) fn drop_privileges(current: &CurrentTask, manifest: &Manifest) -> Result {
    use ckpt::object::task::{RLIMIT_AS, RLIMIT_DATA, RLIMIT_FSIZE, RLIMIT_NOFILE};

    let mut hard = manifest.task.rlimits.map(|limit| limit.hard);
    // The helper itself needs more of these than the process may have.
    hard[RLIMIT_NOFILE] = FD_NUMBER_MAX.into();
    for resource in [RLIMIT_AS, RLIMIT_DATA, RLIMIT_FSIZE] {
        hard[resource] = u64::MAX;
    }
    current.set_limits(&Limits { soft: hard, hard });
    current.commit_creds(creds::prepare(current, &manifest.creds)?);
    Ok(())
}

/// Checks the files of an address space. `/proc/PID/exe` may name only a program that the user
/// could have started under a debugger, and the flags of a device's mapping are for its driver to
/// choose.
#[inline(never)]
pub(super) fn check_mapped(
    current: &CurrentTask,
    user: u32,
    exe: &FileRef,
    all: &[Option<FileRef>],
) -> Result {
    const SET_ID: u32 = 0o6000;
    let is_regular = |file: &FileRef| file.info().kind == KIND_REGULAR;
    if exe.info().mode & SET_ID != 0 || !all.iter().flatten().chain([exe]).all(is_regular) {
        return Err(Errno::EACCES);
    }
    match exe.info().nlink {
        // The daemon has created it from the user's own data.
        0 if exe.describe().uid == user => Ok(()),
        _ => exe.check_reachable(&current.thread()?, MAY_EXEC, Revalidate::Always),
    }
}

/// Only an open checks that the caller may use `O_NOATIME`, so a file must not get that flag later.
#[inline(never)]
pub(super) fn check_flags(file: &FileRef, kind: &FileKind) -> Result {
    const O_NOATIME: u32 = 0o1_000_000;
    let (FileKind::Path(wanted), info) = (kind, file.info()) else { return Ok(()) };
    let gains_it = wanted.flags & !info.flags & O_NOATIME != 0;
    (!gains_it || info.nlink == 0).then_some(()).ok_or(Errno::EPERM)
}

/// Checks that the caller may open both ends of a named pipe, which restoring either one does.
#[inline(never)]
pub(super) fn check_fifo(fifo: &Fifo) -> Result {
    const S_IFIFO: u32 = 0o10_000;
    let place = FileRef::open_no_symlinks(&fifo.path, O_PATH, S_IFIFO)?;
    place.check_reachable(&kapi::task::Task::current()?, MAY_READ | MAY_WRITE, Revalidate::Always)
}
