//! The client side: a reference to a remote file, with its cached poll state and status flags.

use alloc::sync::{Arc, Weak};
use core::{
    cell::Cell,
    sync::atomic::{AtomicBool, AtomicU32, Ordering},
    time::Duration,
};

use kapi::{
    alloc::shared,
    chardev::PollTable,
    fd::{
        file_ref::FileRef,
        io::{At, Info, Kind},
        proxy::{has_pollers, wake_poll, Blocking, Buffers},
    },
    lock_class,
    wait::Mode,
    Errno, Mutex, Result, SpinLock,
};
use netproto::{
    limits::CHUNK_LEN_MAX,
    msg::{
        file::{Event, Flags, Op},
        stream::Ready,
    },
    FileId, JobId, Slot,
};
use sched_migrate::{
    guard::{files::O_NONBLOCK, O_ASYNC},
    table::Table,
};

use super::{
    calls::{self, Pending, ReplyData, RequestArgs, WaitPolicy},
    close_burst, counters,
    hooks::TerminalId,
    in_flight::Location,
    state::{files, FILES},
    stream_proxy::Endpoint,
};
use crate::net::session::Session;

/// Among the flags of a file: `O_NONBLOCK` has been changed on a proxy, and not on the file itself.
pub(crate) const NONBLOCK_CHANGED: u32 = 1 << 31;

const AF_UNIX: u32 = 1;
const SOCK_STREAM: u32 = 1;
const SOCK_DGRAM: u32 = 2;
/// `EPOLLERR` and `EPOLLHUP`.
const DEAD: u32 = 0x0018;
/// The bits of a poll mask that are events, as opposed to the flags of an epoll entry.
const EVENTS: u32 = 0x27ff;

/// How long a transfer waits before it is sent again to a holder whose queue was full.
const BUSY_PAUSE: Duration = Duration::from_millis(50);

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

    /// Whether this node has a job's open proxy for a file, and is not handing it to another node.
    pub(super) fn is_staying(&self, (holder, id): Location, job: JobId) -> bool {
        let is_staying = Cell::new(false);
        let is_it = |(slot, file, _)| slot == holder.get() && file == id;
        self.for_range((holder.get(), id, 0), is_it, |client| {
            let state = client.state.lock();
            is_staying.set(!state.expects_user && !state.lost && client.job() == job);
        });
        is_staying.get()
    }

    /// Handles the event that a file has become ready. Runs on the driver thread.
    pub(super) fn event(&self, from: Slot, event: Event) {
        counters::EVENT_RECEIVED.add(1);
        let is_it = |(slot, file, _)| slot == from.get() && file == event.file;
        self.for_range((from.get(), event.file, 0), is_it, |client| {
            client.handle_event(event.mask)
        });
    }

    /// Handles the state of a socket, from an event or a reply. Runs on the driver thread.
    pub(super) fn ready(&self, from: Slot, ready: Ready, is_event: bool) {
        counters::EVENT_RECEIVED.add(is_event.into());
        let is_it = |(slot, file, _)| slot == from.get() && file == ready.file;
        self.for_range((from.get(), ready.file, 0), is_it, |it| it.handle_ready(ready, is_event));
    }

    /// Makes the pollers of all files with `O_ASYNC` ask their holders again.
    pub(super) fn wake_signalling(&self) {
        self.for_each(|client| {
            if client.info.flags & O_ASYNC != 0 {
                let armed = core::mem::take(&mut client.state.lock().armed);
                wake_poll(&client.endpoint.queue, armed & EVENTS);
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

struct State {
    /// The ready events, according to the last reply or event.
    mask: u32,
    /// The events that the holder will report. An [`Event`] resets this to 0.
    armed: u32,
    /// The next poll is that of the `epoll_ctl` in a restore, and may use `mask` even if the file
    /// was ready. That only puts the entry on the ready list, and `epoll_wait` polls it again.
    is_for_restore: bool,
    /// Nothing can have undone the events in `mask`, so the next poll may report them.
    is_fresh: bool,
    /// It has been exported, and the holder has not reported the new user yet.
    expects_user: bool,
    lost: bool,
    /// The status flags that the holder has last reported, or those of the import.
    flags: u32,
}

/// A file of another node, with one reference to it there.
pub(super) struct Client {
    pub(super) session: Session,
    pub(super) file: FileId,
    pub(super) info: Info,
    /// The open file may have users other than this proxy.
    pub(super) is_shared: AtomicBool,
    /// The job that uses it, or 0.
    job: AtomicU32,
    pub(super) endpoint: Arc<Endpoint>,
    state: SpinLock<State>,
}

impl Client {
    /// Takes over a reference that this node has.
    pub(super) fn new(session: Session, file: FileId, info: Info) -> Result<Arc<Self>> {
        let state = State {
            mask: 0,
            armed: 0,
            is_for_restore: false,
            is_fresh: false,
            expects_user: false,
            lost: false,
            flags: info.flags,
        };
        let made = Endpoint::new(session, file)
            .and_then(|it| Ok((it, SpinLock::new(lock_class!(c"holon-file-seen"), state)?)));
        match made {
            // If the allocation fails, the drop releases the reference.
            Ok((endpoint, state)) => shared(Self {
                session,
                file,
                info,
                is_shared: false.into(),
                job: 0.into(),
                endpoint,
                state,
            }),
            Err(errno) => {
                calls::close(session, file);
                Err(errno)
            }
        }
    }

    pub(super) fn location(&self) -> Location {
        (self.session.slot, self.file)
    }

    fn key(&self) -> Key {
        (self.session.slot.get(), self.file, core::ptr::from_ref(self).addr())
    }

    /// Handles the reply to a poll. Runs on the driver thread, in order with the file's events.
    pub(super) fn handle_poll_reply(&self, polled: PollReply) {
        let mut state = self.state.lock();
        (state.mask, state.is_fresh) = (polled.mask, false);
        state.armed |= polled.events;
        drop(state);
        if polled.is_abandoned && polled.mask != 0 {
            wake_poll(&self.endpoint.queue, polled.mask);
        }
    }

    fn handle_event(&self, mask: u32) {
        let mut state = self.state.lock();
        state.mask = mask;
        let armed = core::mem::take(&mut state.armed);
        drop(state);
        // The event has unregistered this node at the holder, so every poller must poll again.
        wake_poll(&self.endpoint.queue, mask | armed & EVENTS);
    }

    fn handle_ready(&self, ready: Ready, is_event: bool) {
        // Other senders can fill the destination of a Unix datagram socket.
        let is_fresh = ready.is_exclusive && self.info.rdev != AF_UNIX << 16 | SOCK_DGRAM;
        self.endpoint.has_offer.store(ready.offers_lease, Ordering::Relaxed);
        let mut state = self.state.lock();
        state.expects_user &= ready.is_exclusive;
        (state.mask, state.is_fresh) = (ready.mask, is_fresh && !state.expects_user);
        drop(state);
        if is_event {
            wake_poll(&self.endpoint.queue, ready.mask);
        }
    }

    /// Prepares for another user of the open file.
    pub(super) fn mark_shared(&self) {
        self.is_shared.store(true, Ordering::Relaxed);
        let mut state = self.state.lock();
        (state.is_fresh, state.expects_user) = (false, true);
        drop(state);
        self.endpoint.end_lease();
    }

    fn mark_lost(&self) {
        self.state.lock().lost = true;
        wake_poll(&self.endpoint.queue, DEAD);
    }

    pub(super) fn job(&self) -> JobId {
        JobId(self.job.load(Ordering::Relaxed))
    }

    pub(super) fn set_job(&self, job: u32) {
        self.job.store(job, Ordering::Relaxed);
    }

    /// Releases the reference before the drop. Returns whether it still had one.
    pub(super) fn close_early(&self) -> bool {
        let had_one = !core::mem::replace(&mut self.state.lock().lost, true);
        if had_one && !self.endpoint.close() {
            calls::close(self.session, self.file);
        }
        had_one
    }

    pub(super) fn is_lost(&self) -> bool {
        self.state.lock().lost
    }

    pub(super) fn request(&self, op: Op, arg0: u64, arg1: u64) -> RequestArgs {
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
        let is_transfer = matches!(request.op, Op::READ | Op::WRITE | Op::SOCKET)
            && (self.is_pipe() || matches!(self.info.kind, Kind::Socket | Kind::Terminal))
            && matches!(mode, WaitPolicy::Interruptible);
        while !self.is_lost() {
            match files()?.calls.call(request, data, mode) {
                // The holder no longer has our reference.
                Err(Errno::ESTALE) => self.mark_lost(),
                // So many requests wait for the file that this one would have to wait too.
                Err(Errno::EBUSY) if is_transfer && request.flags.has(Flags::NOWAIT) => {
                    return Err(Errno::EAGAIN)
                }
                Err(Errno::EBUSY) if is_transfer => {
                    files()?.retry_sleep.wait(Mode::Interruptible, Some(BUSY_PAUSE), || false)?;
                }
                result => return result,
            }
        }
        Err(Errno::EIO)
    }

    pub(super) fn terminal(&self) -> Option<TerminalId> {
        (self.info.kind == Kind::Terminal).then_some((self.session.slot, self.info.rdev))
    }

    pub(super) fn is_seekable(&self) -> bool {
        matches!(self.info.kind, Kind::Regular | Kind::Deleted)
    }

    pub(super) fn is_stream_socket(&self) -> bool {
        self.info.kind == Kind::Socket && self.info.rdev & 0xffff == SOCK_STREAM
    }

    pub(super) fn is_pipe(&self) -> bool {
        matches!(self.info.kind, Kind::Pipe | Kind::Fifo)
    }

    /// Whether a proxy with these flags has an `O_NONBLOCK` that the holder has not been told of.
    pub(super) fn has_own_nonblock(&self, flags: impl FnOnce() -> u32) -> bool {
        let state = self.state.lock();
        (state.flags ^ flags()) & (O_NONBLOCK | NONBLOCK_CHANGED) != 0
    }

    /// Gives the proxy the flags that the holder has reported.
    pub(super) fn adopt_flags(&self, proxy: &FileRef, flags: u32) {
        let mut state = self.state.lock();
        state.flags = flags & !NONBLOCK_CHANGED;
        proxy.set_flags(flags);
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
        let flags = || if blocking.is_nowait { O_NONBLOCK } else { 0 };
        if blocking.follows_holder && !self.has_own_nonblock(flags) {
            request.flags = Flags::AS_FILE;
        } else if blocking.is_nowait {
            request.flags = Flags::NOWAIT;
        }
        request
    }

    pub(super) fn read_chunk(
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

    pub(super) fn write_chunk(
        &self,
        data: &[u8],
        at: At,
        done: usize,
        blocking: Blocking,
    ) -> Result<usize> {
        let request = self.chunk_request(Op::WRITE, data.len(), at, done, blocking);
        let (len, _) = self.call(request, data, WaitPolicy::Interruptible)?;
        usize::try_from(len).ok().filter(|len| *len <= data.len()).ok_or(Errno::EPROTO)
    }

    fn send_poll(self: &Arc<Self>, events: u32) -> Result<Pending<'static>> {
        // The holder would report data that has been read under a lease.
        self.endpoint.flush()?;
        files()?.calls.poll(self.request(Op::POLL, events.into(), 0), self, events)
    }

    /// Precedes a `POLL_MANY` for a new client, because an event can overtake the reply.
    pub(super) fn begin_first_poll(&self, events: u32, is_for_restore: bool) {
        let mut state = self.state.lock();
        (state.armed, state.is_for_restore) = (events, is_for_restore);
    }

    /// Takes the result of that poll, unless an event has brought a newer one.
    pub(super) fn end_first_poll(&self, mask: Option<u32>) {
        let mut state = self.state.lock();
        match mask {
            Some(mask) if state.armed != 0 => state.mask |= mask,
            _ => state.armed = 0,
        }
    }

    pub(super) fn poll(self: &Arc<Self>, table: &PollTable<'_>, events: u32) -> u32 {
        table.register(&self.endpoint.queue);
        self.endpoint.poll().unwrap_or_else(|| {
            let mask = self.poll_holder(events);
            self.endpoint.poll().unwrap_or(mask)
        })
    }

    /// The ready events without a lease. It makes a request unless they are known.
    fn poll_holder(self: &Arc<Self>, events: u32) -> u32 {
        // A poll that does not wait would miss data whose event is still on its way. Programs
        // expect such a delay from a network, but not from a pipe or a Unix socket.
        let is_unix = self.info.kind == Kind::Socket && self.info.rdev >> 16 == AF_UNIX;
        let must_ask = (self.is_pipe() || is_unix) && !has_pollers(&self.endpoint.queue);
        let mut state = self.state.lock();
        if self.endpoint.is_poll_stale.swap(false, Ordering::SeqCst) {
            state.armed = 0;
        }
        // The holder reports when a file becomes ready, but not when it ceases to be.
        let may_be_stale = core::mem::take(&mut state.is_for_restore);
        let is_ready = state.mask & (events | DEAD) != 0;
        let is_armed = state.armed & events == events;
        let is_fresh = core::mem::take(&mut state.is_fresh) && !self.endpoint.has_requests();
        let known = if is_ready { may_be_stale || is_armed && is_fresh } else { is_armed };
        // The signal of a file with `O_ASYNC` can overtake the event.
        let known = known && !must_ask && self.info.flags & O_ASYNC == 0;
        let lost = state.lost;
        drop(state);
        if !known && !lost && !self.poll_now(events) {
            return 0;
        }
        let state = self.state.lock();
        if state.lost {
            DEAD
        } else {
            state.mask
        }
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
            files.in_flight.forget(self.location());
        }
        let may_have_moved = self.info.kind == Kind::Socket && *self.is_shared.get_mut();
        match self.is_lost() || self.endpoint.close() {
            true => {}
            false if may_have_moved => close_burst::close(self.session, self.file),
            false => calls::close(self.session, self.file),
        }
    }
}
