//! The holder's side: validates and queues the requests of other nodes, and sends replies.

use alloc::vec::Vec;
use core::time::Duration;

use kapi::{fd::io::Watch, wait::Mode, Errno, Result};
use netproto::{
    msg::{
        file::{Cancel, Event, Flags, Op, Ref, Reply, Request},
        stream::Ready,
    },
    FileId, Kind, Lane, SendError, Slot,
};
use sched_migrate::guard::files::O_NONBLOCK;

use super::{
    batch, counters, hooks,
    request::{QueuedRequest, Response},
    state::{files, Files},
    stream_holder::recall,
};
use crate::net::{
    self,
    session::{Recipient, Session},
};

/// The interval and the number of a task's retries when it cannot queue a send for a worker.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
const RETRIES_MAX: u32 = 25;

/// Queues a request, or replies with an error. Runs on the driver thread.
pub(super) fn handle_request(files: &'static Files, from: Slot, request: Request, data: &[u8]) {
    if let Err(errno) = accept(files, from, request, data) {
        counters::REFUSED.add(1);
        defer_reply(files, from, &request, Response::from_result(Err(errno)));
    }
}

fn accept(files: &'static Files, from: Slot, mut header: Request, data: &[u8]) -> Result {
    if ![Flags::default(), Flags::NOWAIT, Flags::AS_FILE].contains(&header.flags) {
        return Err(Errno::EINVAL);
    }
    if header.op == Op::OPEN_REF {
        return open(files, from, header);
    }
    if matches!(header.op, Op::OPEN_MANY | Op::POLL_MANY) {
        return batch::serve(files, from, header, data);
    }
    if header.op == Op::AWAIT_CLOSE {
        return reply_from_worker(from, header, move || {
            Watch::await_close(header.file.0);
            Ok((0, Vec::new()))
        });
    }
    if header.op == Op::SOCKET && header.file == FileId(0) {
        return (files.sockets.create)(from, header, data);
    }
    if header.file == FileId(0) {
        if let Some(result) = (hooks::process()?.serve)(from, header, data) {
            return result;
        }
    }
    match header.op {
        Op::SOCKET => counters::SERVED_SOCKET.add(1),
        Op::READ => counters::SERVED_READ.add(1),
        Op::WRITE => counters::SERVED_WRITE.add(1),
        Op::POLL => counters::SERVED_POLL.add(1),
        Op::IOCTL => counters::SERVED_IOCTL.add(1),
        _ => counters::SERVED_OTHER.add(1),
    }
    let served = files.table.held_by(header.file, from).ok_or(Errno::ESTALE)?;
    if !served.supports(header.op) {
        return Err(Errno::EOPNOTSUPP);
    }
    if header.flags == Flags::AS_FILE && served.file().describe().flags & O_NONBLOCK != 0 {
        header.flags = Flags::NOWAIT;
    }
    served.push(QueuedRequest::new(from, header, data)?)
}

/// Gives the requester a reference to a file, and replies with the file's status and name.
fn open(files: &'static Files, from: Slot, header: Request) -> Result {
    let session = Session::with(from).ok_or(Errno::EIO)?;
    let served = files.table.acquire(header.file, from)?;
    let queued = files.deferred.push(move || {
        let name = served.file().display_name().unwrap_or_default();
        let status = match recall(header.file) {
            Ok(()) => Response::status(served.file(), &name),
            Err(errno) => Response::from_result(Err(errno)),
        };
        // The requester releases the reference only after a successful reply.
        if status.result < 0 {
            files.table.release(header.file, session, 1);
        }
        send_reply(from, &header, &status);
    });
    queued.inspect_err(|_| files.table.release(header.file, from, 1))
}

/// Sends a reply without waiting for the peer. If the reply cannot be queued, the session is ended,
/// because the requester would otherwise wait forever. That takes a mutex, so this may sleep.
pub(super) fn defer_reply(files: &'static Files, to: Slot, header: &Request, result: Response) {
    if try_defer_reply(files, to, *header, result).is_err() {
        net::end_session(to);
    }
}

/// Like [`defer_reply`], but drops the reply if it cannot be queued.
pub(super) fn try_defer_reply(
    files: &'static Files,
    to: Slot,
    header: Request,
    reply: Response,
) -> Result {
    let queued = files.deferred.push(move || send_reply(to, &header, &reply));
    queued.inspect_err(|_| counters::REPLY_LOST.add(1))
}

/// Runs `handler` on a worker, and replies to a request with the value and data that it returns.
pub(crate) fn reply_from_worker(
    to: Slot,
    header: Request,
    handler: impl FnOnce() -> Result<(u32, Vec<u8>)> + Send + 'static,
) -> Result {
    files()?.deferred.push(move || {
        let response = match handler() {
            Ok((value, data)) => Response { result: value.into(), data },
            Err(errno) => Response::from_result(Err(errno)),
        };
        send_reply(to, &header, &response);
    })
}

/// Cancels a request that is still waiting. Runs on the driver thread.
pub(super) fn cancel(files: &'static Files, from: Slot, cancel: Cancel) {
    if let Some(served) = files.table.held_by(cancel.file, from) {
        if served.cancel(from, cancel.request).is_err() {
            counters::REFUSED.add(1);
        }
    }
}

/// Drops references of a node. Only `OPEN_REF` may ask for more. Runs on the driver thread.
pub(super) fn handle_ref(files: &'static Files, from: Slot, change: Ref) {
    if change.delta < 0 {
        files.table.release(change.file, from, change.delta.unsigned_abs());
    } else {
        counters::REFUSED.add(1);
    }
}

/// Drops the references and requests of a node whose session has ended.
pub(super) fn node_lost(files: &'static Files, slot: Slot) {
    let mut last = 0;
    while let Some((id, served)) = files.table.release_next(slot, last) {
        last = id;
        served.node_lost(slot);
    }
}

/// Sends a reply. Only for workers, because it waits for room in the send queue.
pub(super) fn send_reply(to: Slot, request: &Request, response: &Response) {
    let header = Reply { request: request.request, result: response.result }.encode();
    if send(to, request.file, Kind::FILE_REPLY, &[&header, &response.data]).is_err() {
        counters::REPLY_LOST.add(1);
    }
}

/// Sends the state of a socket, with a reply or as an event. Only for workers.
pub(super) fn send_ready(to: Slot, ready: Ready, reply: Option<(&Request, &Response)>) {
    let (file, state) = (ready.file, ready.encode());
    let sent = match reply {
        Some((request, response)) => {
            let header = Reply { request: request.request, result: response.result }.encode();
            send(to, file, Kind::FILE_READY, &[&state, &header, &response.data])
        }
        None => send(to, file, Kind::FILE_READY, &[&state]),
    };
    counters::REPLY_LOST.add(sent.is_err().into());
}

/// Reports that a polled file is ready. Only for workers.
pub(super) fn send_event(to: Slot, event: Event) {
    if send(to, event.file, Kind::FILE_EVENT, &[&event.encode()]).is_err() {
        counters::REPLY_LOST.add(1);
    }
}

/// Sends a cancel or a close from any thread. These must arrive even if the caller is being killed
/// and cannot wait, so a worker takes over if the send queue is full.
pub(super) fn send_or_defer(to: Session, file: FileId, kind: Kind, bytes: [u8; 16]) {
    let try_send = || net::send_in(to, (kind.class(), Lane::of(file.0)), kind, &[&bytes]);
    // If the session has ended, the peer has already dropped our references and requests.
    let is_done = || !matches!(try_send(), Err(SendError::Busy | SendError::NoMemory));
    if is_done() {
        return;
    }
    let Ok(files) = files() else { return };
    let later = files.deferred.push(move || {
        let _ = send(to, file, kind, &[&bytes]);
    });
    if later.is_err() && !(0..RETRIES_MAX).any(|_| sleep_before_retry(files) && is_done()) {
        counters::REPLY_LOST.add(1);
    }
}

/// Sleeps before a retry. An OOM victim may fail to allocate a work item, so it retries itself.
fn sleep_before_retry(files: &Files) -> bool {
    files.retry_sleep.wait(Mode::Idle, Some(RETRY_INTERVAL), || false).is_ok()
}

/// Sends a message, and waits for room while the peer is up. The file selects the lane, so its
/// messages arrive in order, and a packet lost on another lane does not delay them.
pub(super) fn send(
    to: impl Into<Recipient>,
    file: FileId,
    kind: Kind,
    parts: &[&[u8]],
) -> core::result::Result<(), SendError> {
    if let Ok(fs) = hooks::fs() {
        (fs.before_send)();
    }
    net::send_or_disconnect(to, (kind.class(), Lane::of(file.0)), kind, parts)
}
