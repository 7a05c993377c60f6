//! The holder's side of the requests that open or poll many files at once.

use alloc::vec::Vec;

use kapi::{
    alloc::{collected, copied_vec},
    Errno, Result,
};
use netproto::{
    msg::{
        file::{Op, Request},
        file_batch::{push_opened, Entry, NOT_POLLED, OPEN_MAX, POLL_MAX},
    },
    FileId, Slot,
};

use super::{request::Response, server::send_reply, state::Files, stream_holder::recall};
use crate::net::session::Session;

/// Queues an `OPEN_MANY` or a `POLL_MANY`. Runs on the driver thread.
#[inline(never)]
pub(super) fn serve(files: &'static Files, from: Slot, header: Request, data: &[u8]) -> Result {
    let opens = header.op == Op::OPEN_MANY;
    let entries = Entry::decode_all(data, if opens { OPEN_MAX } else { POLL_MAX });
    let mut entries = collected(entries.map_err(|_| Errno::EINVAL)?.iter().copied().map(Ok))?;
    let session = Session::with(from).ok_or(Errno::EIO)?;
    // A served file pins the module, so that the table outlives the work.
    let first =
        entries.first().and_then(|it| files.table.get(it.file.get())).ok_or(Errno::ESTALE)?;
    files.deferred.push(move || {
        let reply =
            if opens { open(files, session, &entries) } else { poll(files, from, &mut entries) };
        drop(first);
        let mut response = Response::from_result(reply.as_ref().map(|_| 0).map_err(|it| *it));
        response.data = reply.unwrap_or_default();
        if session.is_current() {
            send_reply(from, &header, &response);
        }
    })
}

#[inline(never)]
fn open(files: &Files, session: Session, entries: &[Entry]) -> Result<Vec<u8>> {
    let ids = || entries.iter().map(|it| FileId(it.file.get()));
    let (mut reply, mut acquired) = (Vec::new(), 0);
    let opened = ids().try_for_each(|id| {
        let served = files.table.acquire(id, session)?;
        acquired += 1;
        recall(id)?;
        let name = served.file().display_name().unwrap_or_default();
        let status = Response::status(served.file(), &name);
        if status.result < 0 {
            return Err(Errno::from_code(status.result));
        }
        Ok(push_opened(&mut reply, &status.data)?)
    });
    if opened.is_err() {
        ids().take(acquired).for_each(|id| files.table.release(id, session, 1));
    }
    opened.map(|()| reply)
}

#[inline(never)]
fn poll(files: &Files, from: Slot, entries: &mut [Entry]) -> Result<Vec<u8>> {
    for Entry { file, events } in entries.iter_mut() {
        let served = files.table.held_by(FileId(file.get()), from);
        let ready = served.and_then(|it| it.try_poll(from, events.get()));
        events.set(ready.unwrap_or(NOT_POLLED));
    }
    copied_vec(Entry::encode_all(entries))
}
