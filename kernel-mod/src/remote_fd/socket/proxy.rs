//! Sends the operations on a proxy socket to the node that has the socket.

use alloc::vec::Vec;

use kapi::{
    alloc::{collected, copied_vec},
    fd::file_ref::FileRef,
    fs::client,
    net::socket::{Call, Outcome},
    Errno, Result,
};
use netproto::{
    msg::{
        file::{Flags, Op},
        fs::{GROUPS_MAX, NO_USER},
        socket::{Action, Fields, Message, PassedFile},
        stream::WANTS_READY,
    },
    stream::SHORT_SEND_MAX,
    FileId, JobId,
};

use super::{
    outgoing::Outgoing,
    rights::{location_of, open_passed, with_job},
};
use crate::{
    job,
    net::session::Session,
    remote_fd::{
        calls::{self, ReplyData, RequestArgs, WaitPolicy},
        client::Client,
        proxy_file::make_proxy,
        state::files,
    },
};

const O_RDWR: u32 = 2;
const MSG_PEEK: i32 = 2;
const MSG_CTRUNC: u32 = 8;
/// `MSG_DONTWAIT`, `MSG_WAITALL`, `MSG_NOSIGNAL` and `MSG_CMSG_CLOEXEC`, which the proxy handles.
const PLAIN_FLAGS: i32 = 0x40 | 0x100 | 0x4000 | 0x4000_0000;

/// Creates a socket on the home of the caller's job.
pub(crate) fn create(call: Call<'_>) -> Result<Outcome> {
    let (job, home) = job::current_job().ok_or(Errno::ESRCH)?;
    perform(calls::session_with(home)?, FileId(0), job, (call, &[]), |request, data, mode| {
        files()?.calls.call(request, data, mode)
    })
}

/// Forwards a call on a proxy socket to its holder.
pub(super) fn forward(proxy: &Client, call: Call<'_>) -> Result<Outcome> {
    if matches!(Action(call.action as u16), Action::SEND | Action::CONNECT | Action::SHUTDOWN) {
        // The peer may read a file next, and must find what the caller has written to it.
        client::flush_writes()?;
    }
    let is_plain = is_plain_transfer(&call);
    if let Some(outcome) = if is_plain { under_lease(proxy, &call)? } else { None } {
        return Ok(outcome);
    }
    if !call.files.is_empty() {
        return send_files(proxy, call);
    }
    let outcome = request(proxy, call, &[]);
    if is_plain && call.data.len() <= SHORT_SEND_MAX && outcome.is_ok() {
        proxy.endpoint.accept_offer();
    }
    outcome
}

fn request(proxy: &Client, call: Call<'_>, passed: &[PassedFile]) -> Result<Outcome> {
    let _guard = proxy.endpoint.begin_request()?;
    let send = |request, data: &[u8], mode| proxy.call(request, data, mode);
    perform(proxy.session, proxy.file, proxy.job(), (call, passed), send)
}

#[inline(never)]
fn send_files(proxy: &Client, call: Call<'_>) -> Result<Outcome> {
    let outgoing = Outgoing::new(proxy, call.files, &|| local_peer(proxy, call))?;
    let outcome = request(proxy, call, &outgoing.passed);
    // A stream drops the files of a message without data. A killed sender gets no reply.
    let is_sent = |it: &Outcome| it.value != 0 || !proxy.is_stream_socket();
    if outcome.as_ref().map_or_else(|_| kapi::thread::fatal_signal_pending(), is_sent) {
        outgoing.confirm();
    }
    outcome
}

/// The socket that would receive a message, if only this node uses it.
#[inline(never)]
fn local_peer(proxy: &Client, message: Call<'_>) -> Option<FileId> {
    let action = Action::LOCAL_PEER.0.into();
    let query = Call { action, may_wait: false, control: &[], data: &[], files: &[], ..message };
    let outcome = message.name.is_empty().then(|| request(proxy, query, &[]))?.ok()?;
    Some(FileId(u64::from_le_bytes(outcome.data.try_into().ok()?)))
}

fn is_plain_transfer(call: &Call<'_>) -> bool {
    matches!(Action(call.action as u16), Action::SEND | Action::RECEIVE)
        && call.args[0] & !PLAIN_FLAGS == 0
        && call.name.is_empty()
        && call.control.is_empty()
}

/// Makes a plain transfer without a request, if the proxy's lease allows that.
#[inline(never)]
fn under_lease(proxy: &Client, call: &Call<'_>) -> Result<Option<Outcome>> {
    let outcome = |len: usize, data| Outcome { value: len as u64, data, ..Outcome::default() };
    if Action(call.action as u16) == Action::RECEIVE {
        let received = proxy.endpoint.receive(call.data_room, call.may_wait)?;
        return Ok(received.map(|data| outcome(data.len(), data)));
    }
    Ok(proxy.endpoint.send(call.data)?.map(|()| outcome(call.data.len(), Vec::new())))
}

/// Carries out a call on a socket of another node, with `send` making the request.
#[inline(never)]
fn perform(
    session: Session,
    file: FileId,
    proxy_job: JobId,
    (call, passed): (Call<'_>, &[PassedFile]),
    send: impl FnOnce(RequestArgs, &[u8], WaitPolicy) -> Result<ReplyData>,
) -> Result<Outcome> {
    let action = Action(call.action as u16);
    let job = acting_job(session, proxy_job, call);
    let encoded = encode(call, job, passed)?;
    let (flags, mode) = match call.may_wait {
        true => (Flags::default(), WaitPolicy::Interruptible),
        false if matches!(action, Action::CREATE | Action::GET_OPTION | Action::IOCTL) => {
            (Flags::NOWAIT, WaitPolicy::Timed)
        }
        false => (Flags::NOWAIT, WaitPolicy::Killable),
    };
    let request = RequestArgs { session, file, op: Op::SOCKET, flags, arg0: 0, arg1: WANTS_READY };
    let (value, bytes) = send(request, &encoded, mode).map_err(|errno| match errno {
        // See `serve::interrupted`.
        Errno::ETIME => Errno::EINTR,
        other => other,
    })?;
    decode((session, file), job, call, &bytes).map(|outcome| Outcome { value, ..outcome })
}

/// The job whose init acts for the caller. A proxy can reach a process of no job, or of one that
/// the holder does not know, and then its own job is used. That must not look up an address for
/// such a process, which may have another root directory or a sandbox.
fn acting_job(holder: Session, proxy_job: JobId, call: Call<'_>) -> JobId {
    let may_borrow = call.name.is_empty() && proxy_job.0 != 0;
    match job::current_job() {
        Some((job, home)) if home == holder.slot || !may_borrow => job,
        _ if may_borrow => proxy_job,
        _ => JobId(0),
    }
}

/// The caller's PID, if it is in this job and the holder has a use for it.
#[inline(never)]
fn caller_pid(action: Action, job: JobId) -> Option<u32> {
    if !matches!(action, Action::LISTEN | Action::SEND) {
        return None;
    }
    let process = job::lock().ok()?.jobs.current()?.1;
    (process.job == job).then_some(process.pid.0)
}

#[inline(never)]
fn encode(call: Call<'_>, job: JobId, files: &[PassedFile]) -> Result<Vec<u8>> {
    let mut fields = Fields {
        action: (call.action as u16).into(),
        job: job.0.into(),
        uid: NO_USER.into(),
        args: call.args.map(Into::into),
        flags: caller_pid(Action(call.action as u16), job).unwrap_or(0).into(),
        data_room: (call.data_room as u16).into(),
        control_room: (call.control_room as u16).into(),
        ..Fields::default()
    };
    let groups = client::with_caller(|caller| {
        let Some(caller) = caller.filter(|it| it.groups.len() <= GROUPS_MAX) else {
            return Ok(Vec::new());
        };
        let (uid, gid) = call.sender.unwrap_or((caller.uid, caller.gid));
        (fields.uid, fields.gid) = (uid.into(), gid.into());
        (fields.caps, fields.umask) = (caller.caps.into(), caller.umask.into());
        collected(caller.groups.iter().map(|group| Ok((*group).into())))
    })?;
    let Call { name, cwd, control, data, .. } = call;
    Ok(Message { fields, groups: &groups, files, name, cwd, control, data }.encode()?)
}

#[inline(never)]
fn decode(socket: (Session, FileId), job: JobId, call: Call<'_>, bytes: &[u8]) -> Result<Outcome> {
    let (session, action) = (socket.0, Action(call.action as u16));
    let reply = Message::decode(bytes).map_err(|_| Errno::EPROTO)?;
    let mut outcome = Outcome { flags: reply.fields.flags.get(), ..Outcome::default() };
    if let (Action::CREATE | Action::ACCEPT, [new]) = (action, reply.files) {
        let socket = make_proxy(session, FileId(new.kept.get()), reply.data, O_RDWR);
        outcome.files = collected([socket.map(|it| with_job(it, job))])?;
    } else {
        outcome.files = received_files(socket, job, call.args[0] & MSG_PEEK != 0, reply.files)?;
        outcome.flags |= if outcome.files.len() < reply.files.len() { MSG_CTRUNC } else { 0 };
        if outcome.flags & MSG_CTRUNC != 0 {
            // Some files have been dropped, and it is not known which. A failure only leaves them
            // open until the socket is closed.
            let _ = files()?.in_flight.give_up((session.slot, socket.1));
        }
        outcome.data = copied_vec(reply.data)?;
    }
    (outcome.name, outcome.control) = (copied_vec(reply.name)?, copied_vec(reply.control)?);
    Ok(outcome)
}

/// Opens the files of a received message up to the first failure, as the kernel does.
fn received_files(
    (session, socket): (Session, FileId),
    job: JobId,
    peeks: bool,
    passed: &[PassedFile],
) -> Result<Vec<FileRef>> {
    let (in_flight, socket) = (&files()?.in_flight, (session.slot, socket));
    let open = |passed| {
        let original = location_of(passed).ok()?;
        let own =
            if peeks { in_flight.peek(socket, original) } else { in_flight.take(socket, original) };
        own.or_else(|| open_passed(passed, job).ok())
    };
    let opened = collected(passed.iter().map_while(open).map(Ok));
    release(session, passed);
    opened
}

fn release(session: Session, passed: &[PassedFile]) {
    passed.iter().for_each(|it| calls::close(session, FileId(it.kept.get())));
}

/// Releases the references in a reply whose caller has stopped waiting.
pub(super) fn discard(session: Session, reply: &[u8]) {
    if let Ok(reply) = Message::decode(reply) {
        release(session, reply.files);
    }
}

/// Releases the proxy sockets of a job that has ended on this node.
///
/// Any that are left are in flight in Unix sockets. Two sockets on different nodes can each hold a
/// proxy for the other in that way, and neither kernel's garbage collector would see the cycle.
pub(crate) fn revoke_sockets(job: JobId) {
    if let Ok(files) = files() {
        // Without memory, they last until the session with their node ends.
        let _ = files.deferred.push(move || files.clients.revoke_sockets(job.0));
    }
}
