//! Validates and queues requests on the driver thread, and sends their replies.

use alloc::{sync::Arc, vec::Vec};

use kapi::{Errno, Result};
use netproto::{
    msg::fs::{Op, Reply, Request},
    Class, DecodeError, JobId, Kind, Lane, Slot,
};
use zerocopy::IntoBytes;

use super::{
    export::{self, Export},
    jobs, pool,
    serve::Work,
    server,
    staged::Staged,
    Server,
};
use crate::{fs::counters, net};

/// The most exports of one job on one node. The previous init's export may still exist when the
/// next init mounts.
const EXPORTS_MAX: usize = 8;

pub(crate) fn request(from: Slot, payload: Vec<u8>) -> core::result::Result<(), DecodeError> {
    let request = Request::decode(&payload)?;
    let Ok(server) = server() else { return Ok(()) };
    let id = request.header.request.get();
    let is_chunk = request.op() == Op::STAGE;
    let taken = resolve(server, from, &request).and_then(|work| match work {
        Some((export, work)) if is_chunk => stage(&export, work, payload),
        Some((export, work)) => pool::push(&export, Work { payload, ..work }),
        None => Ok(()),
    });
    if let Err(errno) = taken {
        refuse(from, id, errno);
    }
    Ok(())
}

/// Stores a chunk of a long write. If that fails, the write finds the chunk missing and fails.
fn stage(export: &Export, work: Work, chunk: Vec<u8>) -> Result {
    let staged = Staged::append(work.staged, chunk, &export.long_writes)?;
    *work.open.ok_or(Errno::EBADF)?.staged.lock() = Some(staged);
    Ok(())
}

/// Takes references to a request's handles and open file now, because a later request may release
/// them before a worker starts on this one.
fn resolve(
    server: &Server,
    from: Slot,
    request: &Request<'_>,
) -> Result<Option<(Arc<Export>, Work)>> {
    let (head, [first, second, ..]) = (request.header, request.args());
    let (id, handle) = (head.mount.get(), head.handle.get());
    if !request.is_valid() {
        return Err(Errno::EINVAL);
    }
    if request.op() == Op::MOUNT {
        mount(server, from, id, JobId(u32::try_from(first).map_err(|_| Errno::EINVAL)?))?;
    }
    let export = server.exports.lock().get((from, id)).cloned().ok_or(Errno::EIO)?;
    let open = match request.op() {
        Op::UNMOUNT => {
            drop(export);
            export::end_all(server, |export| (export.slot, export.id) == (from, id));
            return Ok(None);
        }
        Op::CANCEL => {
            export.pool.cancel(first);
            return Ok(None);
        }
        Op::CLOSE => None,
        Op::WRITE if request.is_page_io() => export.open_for_writeback(handle),
        _ => export.open(head.open.get(), handle)?,
    };
    let (handle, other) = (export.handle(handle)?, export.handle(head.other.get())?);
    let take_staged =
        |count| Staged::checked(open.as_ref().and_then(|it| it.staged.lock().take()), count);
    let staged = match request.op() {
        Op::STAGE => take_staged(first)?,
        Op::WRITE if !request.is_page_io() => take_staged(second)?,
        _ => None,
    };
    let work = Work {
        id: head.request.get(),
        class: pool::Class::of(request, handle.as_ref().map_or(0, |it| it.key.0)),
        can_be_cancelled: request.can_be_cancelled(),
        releases_lock: request.releases_lock(),
        is_ordered_close: request.is_ordered_close(),
        follows_closes: request.follows_closes(),
        is_cancelled: false,
        handle,
        other,
        open,
        staged,
        payload: Vec::new(),
    };
    Ok(Some((export, work)))
}

fn mount(server: &Server, from: Slot, id: u64, job: JobId) -> Result {
    server.recalls.reserve(from)?;
    let mounted = jobs::with(job, |job| {
        let export = Export::new(from, id, job)?;
        let mut exports = server.exports.lock();
        let had =
            exports.iter().filter(|(_, export)| export.slot == from && export.job.id == job.id);
        if had.count() >= EXPORTS_MAX || exports.get((from, id)).is_some() {
            return Err(Errno::EBUSY);
        }
        Ok(exports.insert((from, id), export)?)
    });
    mounted.unwrap_or(Err(Errno::ESRCH))
}

/// Replies with an error, without blocking. If the reply cannot be queued, the session is ended,
/// because the node would otherwise wait forever.
pub(super) fn refuse(to: Slot, request: u64, errno: Errno) {
    counters::REFUSED.add(1);
    let result = i64::from(errno.code()).into();
    let reply = Reply { request: request.into(), result, ..Reply::default() };
    let kind = Kind::FS_REPLY;
    if request == 0 || net::send(to, kind.class(), kind, &[reply.as_bytes()]).is_ok() {
        return;
    }
    let later = move || send_reply(to, reply, &[], false);
    if server().and_then(|server| server.deferred.push(later)).is_err() {
        net::end_session(to);
    }
}

/// Sends a reply, ordered after all earlier recalls. Page data uses the bulk class, where it delays
/// nothing else, unless it could overtake a recall there.
pub(super) fn send_reply(to: Slot, mut reply: Reply, data: &[u8], has_pages: bool) {
    let Ok(server) = server() else { return };
    let (recalls, have_arrived) = server.recalls.before_reply(to);
    reply.recalls = recalls.into();
    let order = match has_pages && have_arrived {
        true => (Class::Bulk, Lane::Free),
        false => (Class::Control, Lane::of(reply.request.get())),
    };
    // If the session has ended, nobody waits for the reply.
    let _ = net::send_or_disconnect(to, order, Kind::FS_REPLY, &[reply.as_bytes(), data]);
}
