//! Requests of this node's programs that other nodes have not answered yet.

use alloc::{
    sync::{Arc, Weak},
    vec::Vec,
};
use core::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use kapi::{
    alloc::{copied_vec, shared},
    clock, lock_class,
    wait::{Completion, Mode},
    Errno, Mutex, Result,
};
use netproto::{
    msg::file::{Cancel, Flags, Op, Ref, Reply, Request},
    FileId, Kind, RequestId, SendError, Slot,
};
use sched_migrate::table::Table;

use super::{
    client::{Client, Polled},
    counters, server, socket,
};
use crate::net::{self, session::Session};

/// How long a task that is being killed stays to hear that its request is cancelled. Without that
/// word the request may still take what others are to read: a byte of a jobserver's pipe, say.
const LAST_WORD: Duration = Duration::from_millis(200);

/// The limit of [`Ends::Bounded`], times the time scale.
const BOUND: Duration = Duration::from_secs(10);

/// What a program asks for.
#[derive(Clone, Copy)]
pub(super) struct Ask {
    pub(super) session: Session,
    pub(super) file: FileId,
    pub(super) op: Op,
    pub(super) flags: Flags,
    pub(super) arg0: u64,
    pub(super) arg1: u64,
}

/// What came back: the result, not negative, and its data.
pub(super) type Answer = (u64, Vec<u8>);

/// Whether the call can be taken back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ends {
    /// By any signal: the request is cancelled, and what it did until then counts.
    Cancelled,
    /// By a signal that kills: it has an effect once it was sent.
    Killed,
    /// The same, or by `ETIMEDOUT`. For calls that are made from the system call hook, where a
    /// sleeper holds up the grace periods of all tracing on this node.
    Bounded,
}

/// What has to be done with a reply, even if the caller no longer waits for it.
enum Purpose {
    Plain,
    /// The client gets the result of polling for these events.
    Poll(Weak<Client>, u32),
    /// The reply brings a reference to this file, which must not be leaked.
    Open(FileId),
}

struct Call {
    session: Session,
    done: Completion<Result<Answer>>,
    purpose: Purpose,
    /// The caller no longer waits. Changes only under the lock of the table.
    is_abandoned: AtomicBool,
}

/// An open or a poll that has been sent. Dropping it abandons the reply.
pub(super) struct Pending<'a> {
    calls: &'a Calls,
    pub(super) session: Session,
    id: RequestId,
    /// `None` once the reply has been taken.
    call: Option<Arc<Call>>,
}

impl Pending<'_> {
    /// Waits for the reply, the loss of the node, or a signal that `mode` admits.
    pub(super) fn wait(mut self, mode: Mode) -> Result<Answer> {
        let call = self.call.take().ok_or(Errno::EIO)?;
        let waited = call.done.wait(mode, None);
        waited.unwrap_or_else(|errno| self.calls.abandon(self.id, &call).unwrap_or(Err(errno)))
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        let Some(call) = self.call.take() else { return };
        let answer = self.calls.abandon(self.id, &call);
        if let (Some(Ok(_)), Purpose::Open(file)) = (answer, &call.purpose) {
            close(call.session, *file);
        }
    }
}

/// The requests in flight.
pub(super) struct Calls {
    last: AtomicU64,
    // The last comes last: adding one moves no other.
    open: Mutex<Table<u64, Arc<Call>>>,
}

impl Calls {
    pub(super) fn new() -> Result<Self> {
        let open = Mutex::new(lock_class!(c"holon-file-calls"), Table::new())?;
        Ok(Self {
            // An answer to a former incarnation of this node must not be taken for one to this.
            last: AtomicU64::new(u64::from_ne_bytes(clock::random()) >> 1),
            open,
        })
    }

    fn begin(&self, session: Session, purpose: Purpose) -> Result<(RequestId, Arc<Call>)> {
        let done = Completion::new(lock_class!(c"holon-file-call"))?;
        let call = shared(Call { session, done, purpose, is_abandoned: false.into() })?;
        let id = self.last.fetch_add(1, Ordering::Relaxed) + 1;
        self.open.lock().insert(id, Arc::clone(&call))?;
        counters::CALLS.add(1);
        Ok((RequestId(id), call))
    }

    fn forget(&self, id: RequestId) {
        let call = self.open.lock().remove(id.0);
        drop(call);
    }

    /// Stops waiting for a reply that still matters: one to a poll, or one that may bring
    /// references to files. Returns it if it has just arrived.
    fn abandon(&self, id: RequestId, call: &Call) -> Option<Result<Answer>> {
        let open = self.open.lock();
        if open.get(id.0).is_some() {
            call.is_abandoned.store(true, Ordering::Relaxed);
            return None;
        }
        drop(open);
        // The driver thread has taken it from the table, and completes it without blocking.
        call.done.wait(Mode::Idle, None).ok()
    }

    /// Ends the wait of a caller that is being killed.
    fn give_up(&self, id: RequestId, ask: Ask, call: &Call) -> Result<Answer> {
        if ask.op == Op::SOCKET {
            return self.abandon(id, call).unwrap_or(Err(Errno::EINTR));
        }
        self.forget(id);
        Err(Errno::EINTR)
    }

    /// Asks another node and waits for the answer: until it comes, the node is down, or a signal
    /// ends it. `ERESTARTSYS`: nothing has happened, the call may be made again.
    pub(super) fn call(&self, ask: Ask, data: &[u8], ends: Ends) -> Result<Answer> {
        let (id, call) = self.begin(ask.session, Purpose::Plain)?;
        self.send(id, ask, data)?;
        kapi::task::load::charge_request();
        let mode = match ends {
            Ends::Cancelled => Mode::Interruptible,
            Ends::Killed | Ends::Bounded => Mode::Killable,
        };
        match call.done.wait(mode, (ends == Ends::Bounded).then(|| BOUND * net::timescale())) {
            Err(Errno::ETIMEDOUT) => self.abandon(id, &call).unwrap_or(Err(Errno::ETIMEDOUT)),
            Err(Errno::ERESTARTSYS) if ends == Ends::Cancelled => self.cancel(id, ask, &call),
            Err(Errno::ERESTARTSYS) => self.give_up(id, ask, &call),
            Err(errno) => Err(errno),
            Ok(answer) => answer,
        }
    }

    /// Sends a poll. The reply also goes to the client, in order with the file's events. If it has
    /// been abandoned, it wakes the client's pollers.
    pub(super) fn poll(&self, ask: Ask, client: &Arc<Client>, events: u32) -> Result<Pending<'_>> {
        self.start(ask, Purpose::Poll(Arc::downgrade(client), events))
    }

    /// Requests a reference to a file. The data of the reply is the file's status and name.
    pub(super) fn open(&self, session: Session, file: FileId) -> Result<Pending<'_>> {
        let (op, flags) = (Op::OPEN_REF, Flags::default());
        let ask = Ask { session, file, op, flags, arg0: 0, arg1: 0 };
        self.start(ask, Purpose::Open(file))
    }

    fn start(&self, ask: Ask, purpose: Purpose) -> Result<Pending<'_>> {
        let (id, call) = self.begin(ask.session, purpose)?;
        self.send(id, ask, &[])?;
        Ok(Pending { calls: self, session: ask.session, id, call: Some(call) })
    }

    fn send(&self, id: RequestId, ask: Ask, data: &[u8]) -> Result {
        let Ask { file, op, flags, arg0, arg1, .. } = ask;
        let head = Request { request: id, op, flags, file, arg0, arg1 }.encode();
        server::send(ask.session, file, Kind::FILE_REQUEST, &[&head, data]).map_err(|error| {
            self.forget(id);
            match error {
                SendError::NoMemory => Errno::ENOMEM,
                SendError::TooLong => Errno::EMSGSIZE,
                SendError::Busy => Errno::ERESTARTSYS,
                SendError::Down | SendError::UnknownPeer => Errno::EIO,
            }
        })
    }

    /// The holder answers a cancelled request too: with what was done, or `EINTR` if nothing was.
    fn cancel(&self, id: RequestId, ask: Ask, call: &Call) -> Result<Answer> {
        counters::CALLS_CANCELLED.add(1);
        let cancel = Cancel { request: id, file: ask.file };
        server::send_soon(ask.session, ask.file, Kind::FILE_CANCEL, cancel.encode());
        match call.done.wait(Mode::Killable, None) {
            Ok(Err(Errno::EINTR)) => Err(Errno::ERESTARTSYS),
            Ok(answer) => answer,
            Err(_) => {
                // Once its end is reported, nothing written later may go to it.
                let bound = LAST_WORD * net::timescale();
                let answer = call.done.wait(Mode::Idle, Some(bound));
                answer.unwrap_or_else(|_| self.give_up(id, ask, call))
            }
        }
    }

    /// Takes an answer. On the driver thread.
    pub(super) fn reply(&self, from: Slot, reply: Reply, data: &[u8]) {
        let mut open = self.open.lock();
        let ours = open.get(reply.request.0).is_some_and(|call| call.session.slot == from);
        let call = if ours { open.remove(reply.request.0) } else { None };
        drop(open);
        let Some(call) = call else {
            counters::REPLY_UNKNOWN.add(1);
            return;
        };
        let answer = u64::try_from(reply.result)
            .map_err(|_| Errno::from_code(reply.result))
            .and_then(|value| Ok((value, copied_vec(data)?)));
        let is_abandoned = call.is_abandoned.load(Ordering::Relaxed);
        match (&call.purpose, u32::try_from(reply.result)) {
            (Purpose::Poll(client, events), Ok(mask)) => {
                let polled = Polled { mask, events: *events, is_abandoned };
                client.upgrade().inspect(|client| client.polled(polled));
            }
            (Purpose::Open(file), Ok(_)) if is_abandoned || answer.is_err() => {
                close(call.session, *file)
            }
            (Purpose::Plain, _) if is_abandoned => socket::proxy::discard(call.session, data),
            _ => {}
        }
        // Answered once: it is not in the map any more.
        drop(call.done.complete(answer));
    }

    /// Ends all that a lost node can't answer any more. On the driver thread.
    pub(super) fn node_lost(&self, slot: Slot) {
        let mut last = 0;
        while let Some((id, call)) = self.take_next(slot, last) {
            last = id;
            counters::CALLS_LOST.add(1);
            drop(call.done.complete(Err(Errno::EIO)));
        }
    }

    fn take_next(&self, slot: Slot, last: u64) -> Option<(u64, Arc<Call>)> {
        let mut open = self.open.lock();
        let id = open.after(last).find(|(_, call)| call.session.slot == slot).map(|(id, _)| id)?;
        open.remove(id).map(|call| (id, call))
    }
}

/// The session in which to make a request to a node.
pub(super) fn session_with(slot: Slot) -> Result<Session> {
    Session::with(slot).ok_or(Errno::EIO)
}

/// Returns a reference, unless it has ended with its session.
pub(super) fn close(session: Session, file: FileId) {
    server::send_soon(session, file, Kind::FILE_REF, Ref { file, delta: -1 }.encode());
}
