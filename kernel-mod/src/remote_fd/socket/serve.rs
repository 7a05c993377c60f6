//! Attempts the operations of other nodes on this node's sockets.
//!
//! Most attempts run on the socket's worker. Those that need a process are added to the job's init
//! as task work, and their request stays parked until that has finished. No worker waits for the
//! init, so a job that blocks it, for example on a FUSE path, delays only itself.

use alloc::{boxed::Box, sync::Arc, vec::Vec};

use kapi::{
    alloc::{boxed, collected, copied_vec, shared},
    clock,
    fd::file_ref::FileRef,
    fs::client::Caller,
    lock_class,
    net::socket::{Call, Outcome},
    task::{
        current::CurrentTask,
        park::{self, AfterPark, Parked},
        Task,
    },
    wait::Completion,
    Errno, Result,
};
use netproto::{
    msg::{
        file::{Flags, Request},
        socket::{Action, Fields, Message, PassedFile},
    },
    FileId, JobId, Slot,
};

use super::rights::{open_passed, pass};
use crate::{
    job,
    net::session::Session,
    remote_fd::{
        hooks::{self, SocketRequest},
        request::{Interest, Response, Step},
        served_file::ServedFile,
        server,
        state::{files, find_served},
    },
};

const MSG_CTRUNC: u32 = 8;
/// A Unix socket can be writable although its destination's queue is full. Without a pause, the
/// worker and the init would pass such a request back and forth until there is room.
const FULL_PAUSE_NS: u64 = 10_000_000;
/// How long a `bind` is repeated while the address is in use and other sockets are being closed.
const CLOSE_WAIT_NS: u64 = 1_000_000_000;

/// A request, with everything that an attempt needs.
struct Operation {
    from: Session,
    header: Request,
    bytes: Vec<u8>,
}

impl Operation {
    /// Runs on the driver thread, so the current session is the one that has brought the request.
    fn new(from: Slot, header: Request, bytes: &[u8]) -> Result<Arc<Self>> {
        let from = Session::with(from).ok_or(Errno::EIO)?;
        shared(Self { from, header, bytes: copied_vec(bytes)? })
    }

    fn message(&self) -> Result<Message<'_>> {
        Message::decode(&self.bytes).map_err(|_| Errno::EPROTO)
    }

    fn may_wait(&self) -> bool {
        !self.header.flags.has(Flags::NOWAIT)
    }

    /// The call for the remainder after `sent` bytes.
    fn call<'a>(&'a self, sent: usize, files: &'a [FileRef]) -> Result<Call<'a>> {
        let Message { fields, name, cwd, control, data, .. } = self.message()?;
        let call = Call {
            action: fields.action.get().into(),
            args: fields.args.map(|it| it.get()),
            may_wait: self.may_wait(),
            sender: None,
            caller_pid: fields.flags.get(),
            name,
            cwd,
            control,
            data: data.get(sent..).unwrap_or_default(),
            files,
            data_room: fields.data_room.get().into(),
            control_room: fields.control_room.get().into(),
        };
        let rest = Call { args: [call.args[0], 1, 0], name: &[], files: &[], ..call };
        Ok(if sent == 0 { call } else { rest })
    }

    /// Makes the call with the requester's credentials, if its job may have them. A node other than
    /// the job's home knows only the job's user, and grants no groups or capabilities.
    #[inline(never)]
    fn attempt(&self, socket: Option<&FileRef>, call: Call<'_>) -> Result<Outcome> {
        let message @ Message { fields, .. } = self.message()?;
        let groups = collected(message.groups.iter().map(|it| Ok(it.get())))?;
        let claimed = Caller {
            uid: fields.uid.get(),
            gid: fields.gid.get(),
            groups: &groups,
            caps: fields.caps.get(),
            umask: fields.umask.get(),
        };
        let job = JobId(fields.job.get());
        match (hooks::fs()?.authorize)(job, claimed) {
            Some(caller) => call.attempt(socket, caller),
            None if matches!(message.action(), Action::CREATE | Action::BIND) => Err(Errno::EACCES),
            None if call.name.is_empty()
                && job::guest_may_have_ids(job, claimed.uid, claimed.gid) =>
            {
                call.attempt(socket, Caller { groups: &[], caps: 0, ..claimed })
            }
            None => call.attempt(socket, Caller::NOBODY),
        }
    }

    fn local_peer(&self, socket: &FileRef) -> Result<Outcome> {
        let identity = socket.peer_identity().ok_or(Errno::ENOTCONN)?;
        let (id, peer) = files()?.table.find(identity).ok_or(Errno::ENOENT)?;
        // The peer may have been closed, and its address reused, before it was found.
        if socket.peer_identity() != Some(identity) || !peer.has_only_user(self.from.slot) {
            return Err(Errno::ENOENT);
        }
        Ok(Outcome { data: copied_vec(&id.0.to_le_bytes())?, ..Outcome::default() })
    }

    fn open_files(&self) -> Result<Vec<FileRef>> {
        let Message { fields, files, .. } = self.message()?;
        collected(files.iter().map(|it| open_passed(it, JobId(fields.job.get()))))
    }

    fn init(&self) -> Result<Task> {
        match self.message()?.fields.job.get() {
            // The caller is outside all jobs; see `proxy::acting_job`.
            0 => Err(Errno::EACCES),
            job => job::init_of(JobId(job)).filter(|it| !it.dead()).ok_or(Errno::ESRCH),
        }
    }

    /// Encodes the reply. The requester gets a reference to each of its files.
    #[inline(never)]
    fn reply(&self, outcome: &Outcome) -> Result<Response> {
        let is_new = matches!(self.message()?.action(), Action::CREATE | Action::ACCEPT);
        let status = outcome.files.first().filter(|_| is_new).map(|it| Response::status(it, &[]));
        let mut refs = PassedRefs { to: self.from, files: Vec::new() };
        let is_complete = outcome.files.iter().try_for_each(|file| refs.add(file));
        if is_new {
            is_complete?;
        }
        let flags = outcome.flags | is_complete.map_or(MSG_CTRUNC, |()| 0);
        let reply = Message {
            fields: Fields { flags: flags.into(), ..Fields::default() },
            files: &refs.files,
            name: &outcome.name,
            control: &outcome.control,
            data: status.as_ref().map_or(&outcome.data, |it| &it.data),
            ..Message::default()
        };
        let data = reply.encode()?;
        refs.files.clear();
        Ok(Response { result: outcome.value as i64, data })
    }

    fn respond(&self, outcome: Result<Outcome>) -> Response {
        outcome.and_then(|it| self.reply(&it)).unwrap_or_else(|errno| {
            // `ESTALE` would tell the proxy that its socket is gone.
            Response::from_result(Err(if errno == Errno::ESTALE { Errno::EIO } else { errno }))
        })
    }
}

/// The references that a reply is about to give to the requester. Dropping takes them back.
struct PassedRefs {
    to: Session,
    files: Vec<PassedFile>,
}

impl PassedRefs {
    fn add(&mut self, file: &FileRef) -> Result {
        self.files.try_reserve(1)?;
        let (passed, _handed) = pass(file)?;
        let kept = files()?.table.add(file, self.to)?;
        self.files.push(PassedFile { kept: kept.0.into(), ..passed });
        Ok(())
    }
}

impl Drop for PassedRefs {
    fn drop(&mut self) {
        if let Ok(files) = files() {
            self.files.iter().for_each(|it| files.table.release(FileId(it.kept.get()), self.to, 1));
        }
    }
}

/// A request to create a socket. The job's init does that, so that the socket belongs to the job's
/// cgroup and network namespace.
struct Creation(Arc<Operation>);

/// Queues a request to create a socket. Runs on the driver thread.
pub(super) fn create(from: Slot, header: Request, bytes: &[u8]) -> Result {
    let operation = Operation::new(from, header, bytes)?;
    files()?.deferred.push(move || {
        let creation = shared(Creation(operation.clone()));
        if let Err(errno) = creation.and_then(|it| park::request(&operation.init()?, it)) {
            server::send_reply(from, &header, &Response::from_result(Err(errno)));
        }
    })
}

impl Parked for Creation {
    fn parked(self: Arc<Self>, _own: &CurrentTask) -> AfterPark {
        let Self(operation) = &*self;
        let outcome = operation.call(0, &[]).and_then(|call| operation.attempt(None, call));
        if let Ok(files) = files() {
            let response = operation.respond(outcome);
            server::defer_reply(files, operation.from.slot, &operation.header, response);
        }
        AfterPark::Resume
    }
}

/// An attempt that the job's init makes.
struct InitAttempt {
    operation: Arc<Operation>,
    /// A reference to its file would look like another user of the socket.
    served: Arc<ServedFile>,
    sent: usize,
    files: Vec<FileRef>,
    outcome: Completion<Result<Outcome>>,
}

impl Parked for InitAttempt {
    fn parked(self: Arc<Self>, _own: &CurrentTask) -> AfterPark {
        let Self { operation, served, sent, files, outcome } = &*self;
        let call = operation.call(*sent, files);
        drop(outcome.complete(call.and_then(|call| operation.attempt(Some(served.file()), call))));
        served.kick();
        AfterPark::Resume
    }
}

/// The progress of a request for an existing socket.
struct Progress {
    operation: Arc<Operation>,
    action: Action,
    data_len: usize,
    /// The files that it sends, once they have been opened.
    files: Option<Vec<FileRef>>,
    sent: usize,
    in_init: Option<Arc<InitAttempt>>,
    not_before_ns: u64,
    /// When the socket's timeout ends the wait.
    deadline_ns: Option<u64>,
}

pub(super) fn begin(from: Slot, header: Request, bytes: &[u8]) -> Result<Box<dyn SocketRequest>> {
    let operation = Operation::new(from, header, bytes)?;
    let (action, data_len) = operation.message().map(|it| (it.action(), it.data.len()))?;
    let (files, in_init, deadline_ns) = (None, None, None);
    Ok(boxed(Progress {
        operation,
        action,
        data_len,
        files,
        sent: 0,
        in_init,
        not_before_ns: 0,
        deadline_ns,
    })?)
}

impl SocketRequest for Progress {
    fn len(&self) -> usize {
        self.operation.bytes.len()
    }

    /// While the init has the request, only the init's result can end it.
    fn deadline_ns(&self) -> Option<u64> {
        self.deadline_ns.filter(|_| self.in_init.is_none())
    }

    fn interest(&self) -> Option<Interest> {
        match self.action {
            _ if self.in_init.is_some() => None,
            Action::ACCEPT | Action::RECEIVE => Some(Interest::Input),
            Action::BIND | Action::CONNECT | Action::SEND => Some(Interest::Output),
            _ => None,
        }
    }

    fn step(&mut self, socket: &FileRef, is_cancelled: bool) -> Step {
        let last = loop {
            match self.attempt(socket).transpose() {
                None => return Step::Wait,
                Some(Ok(outcome)) if self.action == Action::SEND => {
                    self.sent += outcome.value as usize;
                    if outcome.value == 0 || self.sent >= self.data_len || !self.may_wait() {
                        break Ok(outcome);
                    }
                }
                Some(Err(Errno::EAGAIN)) if self.action == Action::BIND => {
                    let now = clock::now_ns();
                    match now < *self.deadline_ns.get_or_insert(now + CLOSE_WAIT_NS) {
                        true => return Step::Wait,
                        false => break Err(Errno::EADDRINUSE),
                    }
                }
                Some(Err(Errno::EAGAIN)) if self.may_wait() => match self.has_timed_out(socket) {
                    true if self.action == Action::CONNECT => break Err(Errno::EINPROGRESS),
                    true => break Err(Errno::EAGAIN),
                    false if is_cancelled => break Err(self.interrupted()),
                    false => return Step::Wait,
                },
                Some(other) => break other,
            }
        };
        let sent = Outcome { value: self.sent as u64, ..Outcome::default() };
        Step::Done(self.operation.respond(if self.sent == 0 { last } else { Ok(sent) }))
    }
}

impl Progress {
    fn may_wait(&self) -> bool {
        self.operation.may_wait() && self.interest().is_some()
    }

    /// A call on a socket with a timeout is not restarted after a signal handler. `EINTR` would
    /// make the proxy restart it, so that case is reported as `ETIME`.
    fn interrupted(&self) -> Errno {
        self.deadline_ns.map_or(Errno::EINTR, |_| Errno::ETIME)
    }

    fn has_timed_out(&mut self, socket: &FileRef) -> bool {
        let (now, of_send) = (clock::now_ns(), self.interest() == Some(Interest::Output));
        if self.deadline_ns.is_none() {
            self.deadline_ns = socket.socket_timeout_ms(of_send).map(|ms| now + ms * 1_000_000);
        }
        self.deadline_ns.is_some_and(|until| until <= now)
    }

    /// `None` while the job's init is making the attempt.
    #[inline(never)]
    fn attempt(&mut self, socket: &FileRef) -> Result<Option<Outcome>> {
        if self.action == Action::LOCAL_PEER {
            return self.operation.local_peer(socket).map(Some);
        }
        if let Some(in_init) = &self.in_init {
            let outcome = in_init.outcome.try_take();
            self.in_init.take_if(|_| outcome.is_some());
            if matches!(outcome, Some(Err(Errno::EAGAIN)))
                && self.interest() == Some(Interest::Output)
            {
                self.not_before_ns = clock::now_ns() + FULL_PAUSE_NS;
            }
            return outcome.transpose();
        }
        if clock::now_ns() < self.not_before_ns {
            return Err(Errno::EAGAIN);
        }
        let operation = &self.operation;
        let files = match &mut self.files {
            Some(files) => files,
            none => none.insert(operation.open_files()?),
        };
        let call = operation.call(self.sent, files)?;
        let needs_process = call.needs_process(Some(socket));
        let init = match (needs_process || call.reveals_pid(socket)).then(|| operation.init()) {
            Some(Ok(init)) => init,
            // A socket can outlive its job. Its data can still be read, without control messages.
            Some(Err(_)) if self.action == Action::RECEIVE => {
                return operation.attempt(Some(socket), Call { control_room: 0, ..call }).map(Some)
            }
            Some(Err(errno)) if needs_process => return Err(errno),
            _ => return operation.attempt(Some(socket), call).map(Some),
        };
        let in_init = shared(InitAttempt {
            operation: operation.clone(),
            served: find_served(operation.header.file.0).ok_or(Errno::EIO)?,
            sent: self.sent,
            files: collected(files.iter().cloned().map(Ok))?,
            outcome: Completion::new(lock_class!(c"holon-socket-init"))?,
        })?;
        park::request(&init, in_init.clone())?;
        self.in_init = Some(in_init);
        Ok(None)
    }
}
