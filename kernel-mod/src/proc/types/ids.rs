//! Validates and classifies the IDs of nodes, processes and attempts.

use kapi::{Errno, Result};
use netproto::{AttemptId, GlobalPid, Slot};
use sched_migrate::attempt::Issuer;

pub(crate) fn slot_of(number: u32) -> Result<Slot> {
    u8::try_from(number).ok().and_then(Slot::new).ok_or(Errno::EINVAL)
}

pub(crate) fn process_of(job: u32, pid: i32) -> Result<GlobalPid> {
    let pid = u32::try_from(pid).ok().filter(|pid| *pid > 1).ok_or(Errno::EINVAL)?;
    if job == 0 {
        return Err(Errno::EINVAL);
    }
    Ok(GlobalPid::new(job, pid))
}

/// Whether an image never leaves this node.
pub(crate) fn is_local(attempt: AttemptId) -> bool {
    Issuer::Module.has_issued(attempt)
}
