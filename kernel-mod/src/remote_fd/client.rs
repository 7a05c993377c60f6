//! The client side: the operations of proxy files, and their cached poll state.

use alloc::sync::{Arc, Weak};
use core::sync::atomic::{AtomicU32, Ordering};

use kapi::{
    alloc::{shared, zeroed_vec},
    chardev::{Blocking, PollTable},
    fd::{
        io::{ioctl_arg, At, Info, IoctlArg, Kind},
        proxy::{sigpipe, wake_poll, Buffers, Operations},
    },
    lock_class,
    net::socket::{Call, Outcome},
    uaccess::UserSlice,
    wait::Mode,
    Errno, Mutex, Result, SpinLock, WaitQueue,
};
use netproto::{
    limits::CHUNK_LEN_MAX,
    msg::file::{Event, Flags, Op, Status},
    FileId, JobId, Slot,
};
use sched_migrate::{guard::O_ASYNC, table::Table};

use super::{
    calls::{self, Pending, ReplyData, RequestArgs, WaitPolicy},
    counters,
    hooks::{self, TerminalId},
    state::{files, FILES},
};
use crate::net::session::Session;

/// `EPOLLERR` and `EPOLLHUP`.
const DEAD: u32 = 0x0018;
/// The bits of a poll mask that are events, as opposed to the flags of an epoll entry.
const EVENTS: u32 = 0x27ff;

/// Identifies a client by its holder's slot, its file and its own address, because a file can
/// have several proxies on one node.
type Key = (u8, FileId, usize);

/// All remote files that programs here have open.
pub(super) struct Clients(Mutex<Table<Key, Weak<Client>>>);

impl Clients {
    pub(super) fn new() -> Result<Self> {
        Mutex::new(lock_class!(c"holon-file-clients"), Table::new()).map(Self)
    }

    pub(super) fn len(&self) -> u64 {
        self.0.lock().len() as u64
    }

    pub(super) fn add(&self, client: &Arc<Client>) -> Result {
        Ok(self.0.lock().insert(client.key(), Arc::downgrade(client))?)
    }

    /// Calls a function for each client in a range of keys. The lock is not held meanwhile, because
    /// the function may be left with the last reference to the client.
    fn for_range(&self, mut after: Key, is_within: impl Fn(Key) -> bool, call: impl Fn(&Client)) {
        let next = |after| {
            let open = self.0.lock();
            let mut rest = open.after(after).take_while(|(key, _)| is_within(*key));
            rest.find_map(|(key, client)| Some((key, client.upgrade()?)))
        };
        while let Some((key, client)) = next(after) {
            after = key;
            call(&client);
        }
    }

    fn for_each(&self, call: impl Fn(&Client)) {
        self.for_range((0, FileId(0), 0), |_| true, call);
    }

    /// Handles the event that a file has become ready. Runs on the driver thread.
    pub(super) fn event(&self, from: Slot, event: Event) {
        counters::EVENT_RECEIVED.add(1);
        let is_it = |(slot, file, _)| slot == from.get() && file == event.file;
        self.for_range((from.get(), event.file, 0), is_it, |client| {
            client.handle_event(event.mask)
        });
    }

    /// Makes the pollers of all files with `O_ASYNC` ask their holders again.
    pub(super) fn wake_signalling(&self) {
        self.for_each(|client| {
            if client.info.flags & O_ASYNC != 0 {
                let armed = core::mem::take(&mut client.poll_state.lock().armed);
                wake_poll(&client.queue, armed & EVENTS);
            }
        });
    }

    /// Releases the proxy sockets of a job.
    pub(super) fn revoke_sockets(&self, job: u32) {
        self.for_each(|client| {
            if client.info.kind == Kind::Socket && client.job.load(Ordering::Relaxed) == job {
                client.close_early();
            }
        });
    }

    /// Fails all proxies whose holder has been lost. Runs on the driver thread.
    pub(super) fn node_lost(&self, lost: Slot) {
        self.for_range(
            (lost.get(), FileId(0), 0),
            |(slot, ..)| slot == lost.get(),
            Client::mark_lost,
        );
    }
}

/// The holder's reply to a poll for `events`.
#[derive(Clone, Copy)]
pub(super) struct PollReply {
    pub(super) mask: u32,
    pub(super) events: u32,
    /// A signal has ended the wait for this reply.
    pub(super) is_abandoned: bool,
}

struct PollState {
    /// The ready events, according to the last reply or event.
    mask: u32,
    /// The events that the holder will report. It reports only once, which resets this to 0.
    armed: u32,
    /// The next poll is that of the `epoll_ctl` in a restore, and may use `mask` even if the file
    /// was ready. That only puts the entry on the ready list, and `epoll_wait` polls it again.
    is_for_restore: bool,
    lost: bool,
}

/// A file of another node, with one reference to it there.
pub(super) struct Client {
    pub(super) session: Session,
    pub(super) file: FileId,
    info: Info,
    /// The job that uses it, or 0.
    job: AtomicU32,
    queue: WaitQueue,
    poll_state: SpinLock<PollState>,
}

impl Client {
    /// Takes over a reference that this node has.
    pub(super) fn new(session: Session, file: FileId, info: Info) -> Result<Arc<Self>> {
        let state = PollState { mask: 0, armed: 0, is_for_restore: false, lost: false };
        let made = WaitQueue::new()
            .and_then(|queue| Ok((queue, SpinLock::new(lock_class!(c"holon-file-seen"), state)?)));
        match made {
            // If the allocation fails, the drop releases the reference.
            Ok((queue, state)) => {
                shared(Self { session, file, info, job: 0.into(), queue, poll_state: state })
            }
            Err(errno) => {
                calls::close(session, file);
                Err(errno)
            }
        }
    }

    fn key(&self) -> Key {
        (self.session.slot.get(), self.file, core::ptr::from_ref(self).addr())
    }

    /// Handles the reply to a poll. Runs on the driver thread, in order with the file's events.
    pub(super) fn handle_poll_reply(&self, polled: PollReply) {
        let mut state = self.poll_state.lock();
        state.mask = polled.mask;
        state.armed |= polled.events;
        drop(state);
        if polled.is_abandoned && polled.mask != 0 {
            wake_poll(&self.queue, polled.mask);
        }
    }

    fn handle_event(&self, mask: u32) {
        let mut state = self.poll_state.lock();
        state.mask = mask;
        let armed = core::mem::take(&mut state.armed);
        drop(state);
        // The event has unregistered this node at the holder, so every poller must poll again.
        wake_poll(&self.queue, mask | armed & EVENTS);
    }

    fn mark_lost(&self) {
        self.poll_state.lock().lost = true;
        wake_poll(&self.queue, DEAD);
    }

    pub(super) fn job(&self) -> JobId {
        JobId(self.job.load(Ordering::Relaxed))
    }

    pub(super) fn set_job(&self, job: u32) {
        self.job.store(job, Ordering::Relaxed);
    }

    /// Releases the reference before the drop. Returns whether it still had one.
    fn close_early(&self) -> bool {
        let had_one = !core::mem::replace(&mut self.poll_state.lock().lost, true);
        if had_one {
            calls::close(self.session, self.file);
        }
        had_one
    }

    fn is_lost(&self) -> bool {
        self.poll_state.lock().lost
    }

    fn request(&self, op: Op, arg0: u64, arg1: u64) -> RequestArgs {
        RequestArgs {
            session: self.session,
            file: self.file,
            op,
            flags: Flags::default(),
            arg0,
            arg1,
        }
    }

    pub(super) fn call(
        &self,
        request: RequestArgs,
        data: &[u8],
        mode: WaitPolicy,
    ) -> Result<ReplyData> {
        if self.is_lost() {
            return Err(Errno::EIO);
        }
        match files()?.calls.call(request, data, mode) {
            // The holder no longer has our reference.
            Err(Errno::ESTALE) => {
                self.mark_lost();
                Err(Errno::EIO)
            }
            result => result,
        }
    }

    fn terminal(&self) -> Option<TerminalId> {
        (self.info.kind == Kind::Terminal).then_some((self.session.slot, self.info.rdev))
    }

    fn is_seekable(&self) -> bool {
        matches!(self.info.kind, Kind::Regular | Kind::Deleted)
    }

    /// One request of a longer read or write.
    fn chunk_request(
        &self,
        op: Op,
        len: usize,
        at: At,
        done: usize,
        blocking: Blocking,
    ) -> RequestArgs {
        let offset = match at {
            At::Position => u64::MAX,
            At::Offset(offset) => offset.wrapping_add(done as u64),
        };
        let mut request = self.request(op, len as u64, offset);
        if blocking == Blocking::DontWait {
            request.flags = Flags::NOWAIT;
        }
        request
    }

    fn read_chunk(
        &self,
        to: &mut Buffers<'_>,
        at: At,
        done: usize,
        blocking: Blocking,
    ) -> Result<usize> {
        let len = to.len().min(CHUNK_LEN_MAX);
        let (_, data) = self.call(
            self.chunk_request(Op::READ, len, at, done, blocking),
            &[],
            WaitPolicy::Interruptible,
        )?;
        if data.len() > len {
            return Err(Errno::EPROTO);
        }
        if to.put(&data) == data.len() {
            Ok(data.len())
        } else {
            Err(Errno::EFAULT)
        }
    }

    fn write_chunk(&self, data: &[u8], at: At, done: usize, blocking: Blocking) -> Result<usize> {
        let request = self.chunk_request(Op::WRITE, data.len(), at, done, blocking);
        let (len, _) = self.call(request, data, WaitPolicy::Interruptible)?;
        usize::try_from(len).ok().filter(|len| *len <= data.len()).ok_or(Errno::EPROTO)
    }

    fn send_poll(self: &Arc<Self>, events: u32) -> Result<Pending<'static>> {
        files()?.calls.poll(self.request(Op::POLL, events.into(), 0), self, events)
    }

    /// Sends the poll that adding the file to a restored epoll instance will need.
    pub(super) fn prefetch_poll(self: &Arc<Self>, events: u32) -> Result<Pending<'static>> {
        self.poll_state.lock().is_for_restore = true;
        self.send_poll(events)
    }

    /// Asks the holder what is ready. Returns false if a signal has ended the wait.
    fn poll_now(self: &Arc<Self>, events: u32) -> bool {
        let response = self.send_poll(events).and_then(|poll| poll.wait(Mode::Interruptible));
        if response == Err(Errno::ESTALE) {
            self.mark_lost();
        }
        response != Err(Errno::ERESTARTSYS)
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        if let Some(files) = FILES.get() {
            files.clients.0.lock().remove(self.key());
        }
        if !self.is_lost() {
            calls::close(self.session, self.file);
        }
    }
}

/// The result of a transfer that has failed after `done` bytes. A partial count hides the error.
fn partial_result(done: usize, errno: Errno) -> Result<usize> {
    if done == 0 {
        Err(errno)
    } else {
        Ok(done)
    }
}

/// A proxy file's reference to its [`Client`].
pub(super) struct ProxyFile(pub(super) Arc<Client>);

impl Drop for ProxyFile {
    fn drop(&mut self) {
        if let (Some(terminal), Ok(hooks)) = (self.0.terminal(), hooks::process()) {
            (hooks.terminal_release)(terminal, &|| self.close_and_wait());
        }
    }
}

impl Operations for ProxyFile {
    fn read(&self, to: &mut Buffers<'_>, at: At, blocking: Blocking) -> Result<usize> {
        self.0.terminal().map_or(Ok(()), |it| (hooks::process()?.terminal_read)(it))?;
        let mut done = 0;
        while !to.is_empty() {
            let wanted = to.len().min(CHUNK_LEN_MAX);
            match self.0.read_chunk(to, at, done, blocking) {
                Ok(len) => {
                    done += len;
                    if len < wanted || !self.0.is_seekable() {
                        break;
                    }
                }
                Err(errno) => return partial_result(done, errno),
            }
        }
        Ok(done)
    }

    fn write(&self, from: &mut Buffers<'_>, at: At, blocking: Blocking) -> Result<usize> {
        self.0.terminal().map_or(Ok(()), |it| (hooks::process()?.terminal_write)(it))?;
        // The reader may open a file next, and must see the writer's stores through mappings.
        kapi::fs::client::flush_writes()?;
        let mut done = 0;
        let mut buffer = zeroed_vec(from.len().min(CHUNK_LEN_MAX))?;
        while !from.is_empty() {
            let len = from.len().min(CHUNK_LEN_MAX);
            let chunk = &mut buffer[..len];
            if from.take(chunk) != len {
                return partial_result(done, Errno::EFAULT);
            }
            match self.0.write_chunk(chunk, at, done, blocking) {
                Ok(written) => {
                    done += written;
                    if written < len {
                        break;
                    }
                }
                Err(errno) => {
                    if errno == Errno::EPIPE && matches!(self.0.info.kind, Kind::Pipe | Kind::Fifo)
                    {
                        sigpipe();
                    }
                    return partial_result(done, errno);
                }
            }
        }
        Ok(done)
    }

    fn poll(&self, table: &PollTable<'_>, events: u32) -> u32 {
        let client = &self.0;
        table.register(&client.queue);
        let mut state = client.poll_state.lock();
        // The holder reports when a file becomes ready, but not when it ceases to be.
        let may_be_stale = core::mem::take(&mut state.is_for_restore);
        let known =
            state.armed & events == events && (may_be_stale || state.mask & (events | DEAD) == 0);
        // The signal of a file with `O_ASYNC` can overtake the event.
        let known = known && client.info.flags & O_ASYNC == 0;
        let lost = state.lost;
        drop(state);
        if !known && !lost && !client.poll_now(events) {
            return 0;
        }
        let state = client.poll_state.lock();
        if state.lost {
            DEAD
        } else {
            state.mask
        }
    }

    fn ioctl(&self, cmd: u32, arg: u64) -> Result<u64> {
        if self
            .0
            .terminal()
            .map_or(Ok(false), |it| (hooks::process()?.terminal_ioctl)(it, cmd, arg))?
        {
            return Ok(0);
        }
        let request = self.0.request(Op::IOCTL, cmd.into(), 0);
        match ioctl_arg(cmd).ok_or(Errno::ENOTTY)? {
            IoctlArg::Number => self
                .0
                .call(RequestArgs { arg1: arg, ..request }, &[], WaitPolicy::Killable)
                .map(|(value, _)| value),
            IoctlArg::In(len) => {
                let data = UserSlice::new(arg, len).read_all(len)?;
                self.0.call(request, &data, WaitPolicy::Killable).map(|(value, _)| value)
            }
            IoctlArg::Out(len) => {
                let (value, data) = self.0.call(request, &[], WaitPolicy::Killable)?;
                if data.len() != len {
                    return Err(Errno::EPROTO);
                }
                UserSlice::new(arg, len).write(&data).map(|()| value)
            }
        }
    }

    fn llseek(&self, offset: i64, whence: u32) -> Result<u64> {
        let request = self.0.request(Op::LSEEK, offset as u64, whence.into());
        self.0.call(request, &[], WaitPolicy::Killable).map(|(pos, _)| pos)
    }

    fn fsync(&self, data_only: bool) -> Result {
        let request = self.0.request(Op::FSYNC, data_only.into(), 0);
        self.0.call(request, &[], WaitPolicy::Killable).map(drop)
    }

    fn stat(&self) -> Result<Info> {
        if !self.0.is_seekable() {
            return Ok(self.0.info);
        }
        let (_, data) = self.0.call(self.0.request(Op::FSTAT, 0, 0), &[], WaitPolicy::Killable)?;
        let (status, _) = Status::decode(&data).map_err(|_| Errno::EPROTO)?;
        info_of(&status, self.0.info.flags)
    }

    fn socket_call(&self, call: Call<'_>) -> Result<Outcome> {
        (files()?.sockets.call)(&self.0, call).map_err(|errno| match errno {
            Errno::EIO if self.0.is_lost() => Errno::ECONNRESET,
            other => other,
        })
    }

    fn close_and_wait(&self) {
        let Self(client) = self;
        if !client.close_early() {
            return;
        }
        // Messages about one file arrive in order, so any reply to this confirms the close.
        let _ = files().and_then(|it| {
            it.calls.call(client.request(Op::FSTAT, 0, 0), &[], WaitPolicy::Killable)
        });
    }

    fn set_job(&self, job: u32) {
        self.0.set_job(job);
    }

    fn location(&self) -> (u32, u64) {
        (self.0.session.slot.get().into(), self.0.file.0)
    }
}

/// Validates and converts the status that a holder has sent.
pub(super) fn info_of(status: &Status, flags: u32) -> Result<Info> {
    const TYPE: u32 = 0o170_000;
    const TYPES: [u32; 3] = [0o010_000, 0o020_000, 0o100_000];
    let kind = Kind::from_number(status.kind).ok_or(Errno::EPROTO)?;
    // The kernel takes any inode with the mode of a socket for one of its socket file system.
    let types = if kind == Kind::Socket { &[0o140_000] } else { &TYPES[..] };
    if !types.contains(&(status.mode & TYPE)) || status.mode & !0o177_777 != 0 {
        return Err(Errno::EPROTO);
    }
    Ok(Info {
        kind,
        flags,
        readable: flags & 3 != 1,
        writable: flags & 3 != 0,
        can_serve: false,
        mode: status.mode,
        uid: status.uid,
        gid: status.gid,
        rdev: status.rdev,
        dev: status.dev,
        nlink: status.nlink,
        blksize: status.blksize,
        ino: status.ino,
        size: status.size,
        pos: 0,
    })
}
