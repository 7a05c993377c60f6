//! RPCs to the holders of remote files: sending them, and handling signals and abandoned replies.

use alloc::{
    sync::{Arc, Weak},
    vec::Vec,
};
use core::time::Duration;

use kapi::{alloc::copied_vec, lock_class, wait::Mode, Errno, Result};
use netproto::{
    msg::file::{Cancel, Flags, Op, Ref, Reply, Request},
    FileId, Kind, RequestId, SendError, Slot,
};

use super::{
    client::{Client, PollReply},
    counters, server,
    state::files,
};
use crate::net::{
    self,
    rpc::{Rpc, RpcTable},
    session::Session,
};

/// The limit of [`WaitMode::Timed`], times the time scale.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A request that has not been sent yet.
#[derive(Clone, Copy)]
pub(super) struct RequestArgs {
    pub(super) session: Session,
    pub(super) file: FileId,
    pub(super) op: Op,
    pub(super) flags: Flags,
    pub(super) arg0: u64,
    pub(super) arg1: u64,
}

/// The value and data of a successful reply.
pub(super) type ReplyData = (u64, Vec<u8>);

/// How a caller waits for its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitPolicy {
    /// Any signal cancels the request. The caller still gets a partial result.
    Interruptible,
    /// Only a fatal signal ends the wait, because the request takes effect once it has been sent.
    Killable,
    /// The same, but with a timeout. For calls from the system call hook, where a sleeping task
    /// holds up the grace periods of all tracing on this node.
    Timed,
}

/// What has to be done with a reply, even if the caller no longer waits for it.
enum OnReply {
    Plain,
    /// The client gets the result of polling for these events.
    Poll(Weak<Client>, u32),
    /// The reply brings a reference to this file, which must not be leaked.
    Open(FileId),
    /// The same for each of these.
    OpenMany(Vec<FileId>),
}

impl OnReply {
    fn release(&self, session: Session) {
        match self {
            Self::Open(file) => close(session, *file),
            Self::OpenMany(all) => all.iter().for_each(|file| close(session, *file)),
            _ => {}
        }
    }
}

struct Context {
    session: Session,
    on_reply: OnReply,
}

type FileRpc = Rpc<ReplyData, Context>;

/// An open or a poll that has been sent. Dropping it abandons the reply.
pub(super) struct Pending<'a> {
    calls: &'a Calls,
    pub(super) session: Session,
    /// `None` once the reply has been taken.
    rpc: Option<Arc<FileRpc>>,
}

impl Pending<'_> {
    /// Waits for the reply, the loss of the node, or a signal that `mode` admits.
    pub(super) fn wait(mut self, mode: Mode) -> Result<ReplyData> {
        let rpc = self.rpc.take().ok_or(Errno::EIO)?;
        rpc.wait(mode, None).unwrap_or_else(|errno| self.calls.abandon(&rpc, errno))
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        let Some(rpc) = self.rpc.take() else { return };
        let reply = self.calls.rpcs.abandon(&rpc);
        if let Some(Ok(_)) = reply {
            rpc.context.on_reply.release(self.session);
        }
    }
}

/// The requests in flight.
pub(super) struct Calls {
    rpcs: RpcTable<ReplyData, Context>,
}

impl Calls {
    pub(super) fn new() -> Result<Self> {
        let rpcs = RpcTable::new(lock_class!(c"holon-file-calls"), lock_class!(c"holon-file-call"));
        Ok(Self { rpcs: rpcs? })
    }

    /// Fails with `errno` and leaves the reply to [`Self::handle_reply`], unless it has just
    /// arrived.
    fn abandon(&self, rpc: &FileRpc, errno: Errno) -> Result<ReplyData> {
        self.rpcs.abandon(rpc).unwrap_or(Err(errno))
    }

    /// Sends a request, and waits for its reply, the loss of the node, or a signal. `ERESTARTSYS`
    /// means that the request has had no effect and may be repeated.
    pub(super) fn call(
        &self,
        request: RequestArgs,
        data: &[u8],
        mode: WaitPolicy,
    ) -> Result<ReplyData> {
        let rpc = self.send(request, data, OnReply::Plain)?;
        let reply = if mode == WaitPolicy::Interruptible {
            match rpc.wait_or_cancel(|| cancel(request, RequestId(rpc.id))) {
                (Some(Err(Errno::EINTR)), true) => return Err(Errno::ERESTARTSYS),
                (reply, _) => reply,
            }
        } else {
            let timeout = (mode == WaitPolicy::Timed).then(|| TIMEOUT * net::timescale());
            let is_prompt = request.op == Op::SOCKET && request.flags.has(Flags::NOWAIT);
            let wait = if is_prompt { FileRpc::wait_prompt } else { FileRpc::wait };
            match wait(&rpc, Mode::Killable, timeout) {
                Err(Errno::ETIMEDOUT) => return self.abandon(&rpc, Errno::ETIMEDOUT),
                waited => waited.ok(),
            }
        };
        match reply {
            Some(reply) => reply,
            // The caller is being killed, but a socket's reply may carry references to files.
            None if request.op == Op::SOCKET => self.abandon(&rpc, Errno::EINTR),
            None => {
                self.rpcs.remove(&rpc);
                Err(Errno::EINTR)
            }
        }
    }

    /// Sends a poll. The reply also goes to the client, in order with the file's events. If it has
    /// been abandoned, it wakes the client's pollers.
    pub(super) fn poll(
        &self,
        request: RequestArgs,
        client: &Arc<Client>,
        events: u32,
    ) -> Result<Pending<'_>> {
        self.start(request, OnReply::Poll(Arc::downgrade(client), events))
    }

    /// Requests a reference to a file. The data of the reply is the file's status and name.
    pub(super) fn open(&self, session: Session, file: FileId) -> Result<Pending<'_>> {
        let (op, flags) = (Op::OPEN_REF, Flags::default());
        let request = RequestArgs { session, file, op, flags, arg0: 0, arg1: 0 };
        self.start(request, OnReply::Open(file))
    }

    /// Sends a request about many files, whose reply brings a reference to each of `opened`.
    pub(super) fn batch(
        &self,
        session: Session,
        op: Op,
        data: &[u8],
        opened: Vec<FileId>,
    ) -> Result<Pending<'_>> {
        let (file, flags) = (FileId(0), Flags::default());
        let request = RequestArgs { session, file, op, flags, arg0: 0, arg1: 0 };
        let rpc = Some(self.send(request, data, OnReply::OpenMany(opened))?);
        Ok(Pending { calls: self, session, rpc })
    }

    /// Sends an [`Op::REOPEN`], whose reply brings a reference too.
    pub(super) fn reopen(&self, request: RequestArgs) -> Result<Pending<'_>> {
        self.start(request, OnReply::Open(FileId(request.arg1)))
    }

    fn start(&self, request: RequestArgs, on_reply: OnReply) -> Result<Pending<'_>> {
        let rpc = Some(self.send(request, &[], on_reply)?);
        Ok(Pending { calls: self, session: request.session, rpc })
    }

    fn send(&self, request: RequestArgs, data: &[u8], on_reply: OnReply) -> Result<Arc<FileRpc>> {
        let RequestArgs { session, file, op, flags, arg0, arg1 } = request;
        let rpc = self.rpcs.begin(session.slot, Context { session, on_reply })?;
        counters::CALLS.add(1);
        let header = Request { request: RequestId(rpc.id), op, flags, file, arg0, arg1 }.encode();
        server::send(session, file, Kind::FILE_REQUEST, &[&header, data]).map_err(|error| {
            self.rpcs.remove(&rpc);
            match error {
                SendError::NoMemory => Errno::ENOMEM,
                SendError::TooLong => Errno::EMSGSIZE,
                SendError::Busy => Errno::ERESTARTSYS,
                SendError::Down | SendError::UnknownPeer => Errno::EIO,
            }
        })?;
        Ok(rpc)
    }

    /// Passes a reply to its caller, or cleans up if it was abandoned. Runs on the driver thread.
    pub(super) fn handle_reply(&self, from: Slot, reply: Reply, data: &[u8]) {
        let Some(rpc) = self.rpcs.take(from, reply.request.0) else {
            counters::REPLY_UNKNOWN.add(1);
            return;
        };
        let response = u64::try_from(reply.result)
            .map_err(|_| Errno::from_code(reply.result))
            .and_then(|value| Ok((value, copied_vec(data)?)));
        let (Context { session, on_reply }, is_abandoned) = (&rpc.context, rpc.is_abandoned());
        match (on_reply, u32::try_from(reply.result)) {
            (OnReply::Poll(client, events), Ok(mask)) => {
                let polled = PollReply { mask, events: *events, is_abandoned };
                client.upgrade().inspect(|client| client.handle_poll_reply(polled));
            }
            (OnReply::Open(_) | OnReply::OpenMany(_), Ok(_))
                if is_abandoned || response.is_err() =>
            {
                on_reply.release(*session)
            }
            (OnReply::Plain, _) if is_abandoned => {
                if let Ok(files) = files() {
                    (files.sockets.discard)(*session, data);
                }
            }
            _ => {}
        }
        rpc.complete(response);
    }

    /// Fails the requests to a node whose session has ended. Runs on the driver thread.
    pub(super) fn node_lost(&self, slot: Slot) {
        counters::CALLS_LOST.add(self.rpcs.fail_all(slot));
    }
}

fn cancel(request: RequestArgs, id: RequestId) {
    counters::CALLS_CANCELLED.add(1);
    let cancel = Cancel { request: id, file: request.file };
    server::send_or_defer(request.session, request.file, Kind::FILE_CANCEL, cancel.encode());
}

/// Makes a request that names no file, which the peer passes to `ProcessHooks::serve`.
pub(crate) fn call_node(
    slot: Slot,
    op: Op,
    [arg0, arg1]: [u64; 2],
    data: &[u8],
    mode: WaitPolicy,
) -> Result<ReplyData> {
    let (calls, session) = (&files()?.calls, session_with(slot)?);
    calls.call(
        RequestArgs { session, file: FileId(0), op, flags: Flags::NOWAIT, arg0, arg1 },
        data,
        mode,
    )
}

/// The session in which to make a request to a node.
pub(super) fn session_with(slot: Slot) -> Result<Session> {
    Session::with(slot).ok_or(Errno::EIO)
}

/// Releases a reference to a remote file, unless it has ended with its session.
pub(super) fn close(session: Session, file: FileId) {
    server::send_or_defer(session, file, Kind::FILE_REF, Ref { file, delta: -1 }.encode());
}
