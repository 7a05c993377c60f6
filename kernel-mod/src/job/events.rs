//! The process events that the module sends to the daemon.

use holon_uapi::proc as uapi;
use kapi::alloc::collected;
use netproto::{GlobalPid, Slot};
use zerocopy::IntoBytes;

use crate::{
    base::events::{emit, emit_kept},
    net,
};

/// The kind of a process event.
#[derive(Clone, Copy)]
pub(crate) enum ProcessEvent {
    /// It exited on this node; the detail is its wait status.
    Exited,
    /// The node that it ran on was lost.
    NodeLost,
    /// The node that it started on was lost.
    OriginLost,
    /// Its exec was placed on the given node.
    Placed,
    /// Its placed exec was restarted on the given node.
    Restarted,
    /// It was denied a writable mapping of a file of the given home.
    MappingRefused,
    /// It moves to the given home, because it maps a file that is also written elsewhere.
    MappingAtHome,
    /// It has made very many synchronous requests for a file of the given home.
    FileSlow,
    /// Its tree returns to the given home for a system call.
    NeedsHome,
    /// A system call failed, because the process could not return to the given home.
    HomeRefused,
    /// A system call failed, because it needs a file that the job has left behind.
    FileUnavailable,
    /// It is the first process of its job on this node whose listed program is to run elsewhere.
    FirstListed,
    /// Its job needs the capacity of other nodes for its learned programs.
    NeedsCapacity,
    /// Its tree is frozen for a relocation to the given node, and waits for the daemon.
    Frozen,
}

pub(crate) fn own_slot() -> u32 {
    net::own_slot().map_or(u32::MAX, |slot| u32::from(slot.get()))
}

pub(crate) fn signed(pid: u32) -> i32 {
    i32::try_from(pid).unwrap_or(0)
}

/// Reports an event about a process.
pub(crate) fn process(process: GlobalPid, what: ProcessEvent, slot: Slot, detail: u64) {
    process_with(process, what, slot, detail, &[]);
}

/// The same with a text, which is left out if memory is short.
pub(crate) fn process_with(
    process: GlobalPid,
    what: ProcessEvent,
    slot: Slot,
    detail: u64,
    text: &[u8],
) {
    // A job whose loss went unreported would end with success.
    let is_loss = matches!(what, ProcessEvent::NodeLost | ProcessEvent::OriginLost);
    let what = match what {
        ProcessEvent::Exited => uapi::PEV_EXITED,
        ProcessEvent::NodeLost => uapi::PEV_NODE_LOST,
        ProcessEvent::OriginLost => uapi::PEV_ORIGIN_LOST,
        ProcessEvent::Placed => uapi::PEV_PLACED,
        ProcessEvent::Restarted => uapi::PEV_PLACED_AGAIN,
        ProcessEvent::MappingRefused => uapi::PEV_MAPPING_REFUSED,
        ProcessEvent::MappingAtHome => uapi::PEV_MAPPING_AT_HOME,
        ProcessEvent::FileSlow => uapi::PEV_FILE_SLOW,
        ProcessEvent::NeedsHome => uapi::PEV_NEEDS_HOME,
        ProcessEvent::HomeRefused => uapi::PEV_HOME_REFUSED,
        ProcessEvent::FileUnavailable => uapi::PEV_FILE_UNAVAILABLE,
        ProcessEvent::FirstListed => uapi::PEV_FIRST_LISTED,
        ProcessEvent::NeedsCapacity => uapi::PEV_WANTS_ROOM,
        ProcessEvent::Frozen => uapi::PEV_FROZEN,
    };
    let event = uapi::EvProcess {
        job: process.job.0,
        pid: signed(process.pid.0),
        what,
        slot: u32::from(slot.get()),
        detail,
    };
    if is_loss {
        return emit_kept(uapi::EV_PROCESS as u16, own_slot(), event.as_bytes());
    }
    let whole = collected(event.as_bytes().iter().chain(text).map(|byte| Ok(*byte)));
    emit(uapi::EV_PROCESS as u16, own_slot(), whole.as_deref().unwrap_or(event.as_bytes()));
}
