//! Reports accesses to lost pages. The event is queued before the access fails and identifies the
//! process completely, because that has usually died by the time the daemon reads it.

use holon_uapi::memory as uapi;
use kapi::mm::page_fault::PageFault;
use netproto::Slot;
use zerocopy::IntoBytes;

use crate::base::events::{self, RateLimit};

/// The restart of a job depends on the report about its command, which therefore does not compete
/// with those about its many workers, or with a reader of `/proc/PID/mem`.
static COMMANDS: RateLimit = RateLimit::new();
static OTHERS: RateLimit = RateLimit::new();

/// Why a page cannot be fetched, with the node that had it.
#[derive(Clone, Copy)]
pub(crate) enum Cause {
    PeerDown(Slot),
    Refused(Slot),
    Corrupt(Slot),
    /// The page may still exist.
    TimedOut,
}

/// Reports to the daemon and the kernel log that a fault is about to fail.
#[inline(never)]
pub(crate) fn report(fault: &PageFault<'_>, cause: Cause) {
    let owner = fault.owner();
    // A core dump or an exit also accesses memory, but cannot be the cause of the crash.
    let is_own = owner.is_current && !fault.is_dying();
    let limit = if is_own && owner.is_child_of_init { &COMMANDS } else { &OTHERS };
    if !limit.admits(owner.pid) {
        return;
    }
    let (slot, reason, text) = match cause {
        Cause::PeerDown(slot) => (Some(slot), uapi::LOST_PEER_DOWN, "has failed"),
        Cause::Refused(slot) => (Some(slot), uapi::LOST_REFUSED, "no longer has it"),
        Cause::Corrupt(slot) => (Some(slot), uapi::LOST_CORRUPT, "returned corrupt data"),
        Cause::TimedOut => (None, uapi::LOST_TIMED_OUT, "no reply within give_up_ms"),
    };
    match slot {
        Some(slot) => log::error!("process {} lost a remote page: node {slot} {text}", owner.pid),
        None => log::error!("process {} lost a remote page: {text}", owner.pid),
    }
    let lost = uapi::PageLost {
        pid: owner.pid.into(),
        reason: reason.into(),
        job: owner.job.into(),
        job_pid: owner.job_pid.into(),
        is_own_access: u32::from(is_own).into(),
        comm: owner.comm,
    };
    // The job's status depends on a loss that ends one of its processes.
    let emit = if is_own && owner.job != 0 { events::emit_kept } else { events::emit };
    emit(uapi::PAGE_LOST, slot.map_or(u32::MAX, |it| it.get().into()), lost.as_bytes());
}
