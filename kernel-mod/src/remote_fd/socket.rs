//! Sockets as remote files. The [`proxy`] turns each operation into a request, and the node that
//! has the socket attempts it in [`serve`]. `docs/internals/sockets.md` describes the design.

pub(super) mod proxy;
pub(super) mod serve;

use kapi::{fd::file_ref::FileRef, net::socket::numbers::*, Errno, Result};
use netproto::{
    msg::socket::{self as wire, Action, Passed},
    FileId, JobId,
};

use super::handover::{flags_of, hand_over, slot_of, take_over, HandOver};
use crate::{net, proc};

// Actions and buffers pass between the wire and the shims unchanged.
const _: () = {
    let pairs = [
        (Action::CREATE.0 as usize, KPI_SOCKET_CREATE),
        (Action::BIND.0 as usize, KPI_SOCKET_BIND),
        (Action::CONNECT.0 as usize, KPI_SOCKET_CONNECT),
        (Action::LISTEN.0 as usize, KPI_SOCKET_LISTEN),
        (Action::ACCEPT.0 as usize, KPI_SOCKET_ACCEPT),
        (Action::NAME.0 as usize, KPI_SOCKET_NAME),
        (Action::SHUTDOWN.0 as usize, KPI_SOCKET_SHUTDOWN),
        (Action::SET_OPTION.0 as usize, KPI_SOCKET_SET_OPTION),
        (Action::GET_OPTION.0 as usize, KPI_SOCKET_GET_OPTION),
        (Action::IOCTL.0 as usize, KPI_SOCKET_IOCTL),
        (Action::SEND.0 as usize, KPI_SOCKET_SEND),
        (Action::RECEIVE.0 as usize, KPI_SOCKET_RECEIVE),
        (Action::FLUSH.0 as usize, KPI_SOCKET_FLUSH),
        (Action::SET_ATTRIBUTES.0 as usize, KPI_SOCKET_SET_ATTRIBUTES),
        (wire::NAME_LEN_MAX, KPI_SOCKET_NAME_MAX),
        (wire::CONTROL_LEN_MAX, KPI_SOCKET_CONTROL_MAX),
        (wire::DATA_LEN_MAX, KPI_SOCKET_DATA_MAX),
        (wire::FILES_MAX, KPI_SOCKET_FILES_MAX),
    ];
    let mut index = 0;
    while index < pairs.len() {
        assert!(pairs[index].0 == pairs[index].1 as usize);
        index += 1;
    }
};

/// Makes a file of a message available to other nodes, for as long as the hand-over is kept.
fn pass(file: &FileRef) -> Result<(Passed, HandOver)> {
    // Only its own user may be made to wait for a FUSE server.
    if file.info().by_program != 0 {
        return Err(Errno::EOPNOTSUPP);
    }
    let handed = hand_over(file)?;
    let passed = Passed {
        holder: u32::from(handed.holder.get()).into(),
        flags: flags_of(file).into(),
        file: handed.file.0.into(),
        kept: 0.into(),
    };
    Ok((passed, handed))
}

/// The file itself if this node has it, and otherwise a proxy. `job` is that of the request.
fn open_passed(passed: &Passed, job: JobId) -> Result<FileRef> {
    let holder = slot_of(passed.holder.get())?;
    let file = take_over(holder, FileId(passed.file.get()), passed.flags.get())?;
    Ok(if net::own_slot() == Some(holder) { file } else { with_job(file, job) })
}

/// Assigns a new proxy to `job`, unless it belongs to the caller's.
fn with_job(proxy: FileRef, job: JobId) -> FileRef {
    if proc::current_job().is_none() {
        kapi::fd::proxy::operations_of(&proxy).inspect(|it| it.set_job(job.0));
    }
    proxy
}
