//! Finds processes that have lowered a resource limit below what they already use. The restorer
//! recreates that state with system calls, which the limit would make fail.

use anyhow::{ensure, Result};
use ckpt::object::fd::FileKind;
use ckpt::{FreezeImage, Manifest};

/// The restorer of a trusted image has root's capabilities, which lift all but one of the limits.
pub(super) fn check(manifest: &Manifest, frozen: &FreezeImage, is_confined: bool) -> Result<()> {
    let limit = |resource: u32| manifest.task.rlimits[resource as usize];
    let require = |used: u64, max: u64, what: &str| {
        let (pid, name) = (manifest.subject.process.pid.0, manifest.task.comm.escape_ascii());
        ensure!(used <= max, "process {pid} ({name}) exceeds its own limit on {what}");
        Ok(())
    };
    let timers = frozen.timers.posix.len() as u64;
    require(timers, limit(libc::RLIMIT_SIGPENDING).soft, "timers (RLIMIT_SIGPENDING)")?;
    if !is_confined || manifest.creds.user.real == 0 {
        return Ok(());
    }
    let locked: u64 = frozen.regions.locked.iter().map(|it| it.end - it.start).sum();
    // `mlockall` fails with a limit of 0, even if it concerns only future mappings.
    let locked = locked.max(frozen.regions.lock_future.into());
    require(locked, limit(libc::RLIMIT_MEMLOCK).hard, "locked memory (RLIMIT_MEMLOCK)")?;
    // The process itself exists before the limit is set. A reaped process is created for a moment.
    let forks = frozen.files.descriptions.iter().any(|it| matches!(it, FileKind::ReapedPidFd(_)));
    let tasks = frozen.threads.0.len() as u64 + u64::from(forks);
    require(tasks, limit(libc::RLIMIT_NPROC).hard.max(1), "threads (RLIMIT_NPROC)")
}
