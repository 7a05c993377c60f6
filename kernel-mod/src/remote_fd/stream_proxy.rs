//! The leases of this node's proxy sockets.
//!
//! A send transmits at once unless other connections are waiting for their replies. Records that
//! stay behind are sent by the thread `holon-flush`. It does not preempt the server, so the replies
//! of one turn of an event loop share a message.

use alloc::{boxed::Box, sync::Arc, vec::Vec};
use core::{
    sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::SeqCst},
    time::Duration,
};

use kapi::{
    alloc::{boxed, shared},
    clock,
    fd::proxy::wake_poll,
    lock_class,
    module::Unloading,
    net::stream::stop_preempting,
    thread::{self, KThread},
    wait::{Mode, Waited},
    Errno, Global, Result, RtMutex, WaitQueue,
};
use netproto::{
    msg::stream::{LeaseId, Record, Verb},
    stream::{Miss, Outbox, Proxy},
    FileId, Slot,
};
use sched_migrate::table::Table;

use super::stream_links::{Doorbell, Links, RETRY_INTERVAL};
use crate::{
    net::{self, rpc::charged, session::Session},
    remote_fd::counters,
};

/// `EPOLLIN` and `EPOLLRDNORM`; `EPOLLOUT` and `EPOLLWRNORM`; all events.
const READABLE: u32 = 0x0041;
const WRITABLE: u32 = 0x0104;
const EVENTS: u32 = 0x27ff;
/// A bit that no poller waits for. A wakeup with 0 would wake them all.
const NO_EVENT: u32 = 0x0800;
/// The most memory for pushed data. A lease that needs more ends.
const MEMORY_MAX: usize = 16 << 20;
/// A lease with fewer transfers was not worth its pushes.
const USEFUL_TRANSFERS: u32 = 16;
/// After such leases in a row, a proxy ignores exponentially more offers, up to 512.
const FAILURES_MAX: u32 = 12;
/// After this wait for a push (times the time scale), the caller makes a request instead.
const PUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// How often `owes_reply` is cleared (times the time scale), since some connections never reply.
const FORGET_INTERVAL_NS: u64 = 250_000_000;
/// A holder that accepts nothing for so long (times the time scale) loses its session.
const FLUSH_TIMEOUT_NS: u64 = 30_000_000_000;

/// The part of a proxy file that its leases need. Unlike the file, it may be dropped under a lock.
pub(super) struct Endpoint {
    session: Session,
    file: FileId,
    /// The file's pollers, and the tasks that wait for a push.
    pub(super) queue: WaitQueue,
    /// The number of its latest lease, or 0. Unless it is 0, a `Close` is reserved in the outbox.
    number: AtomicU64,
    /// The ready events while a lease is granted, and otherwise 0.
    mask: AtomicU32,
    /// Counts the pushes and the ends of leases.
    changes: AtomicU32,
    /// The socket requests in flight. A closed endpoint has one for ever.
    requests: AtomicU32,
    /// The transfers under its lease, the useless leases in a row, and the offers to ignore.
    transfers: AtomicU32,
    failures: AtomicU32,
    skips: AtomicU32,
    /// The holder's last reply has offered a lease.
    pub(super) has_offer: AtomicBool,
    /// A lease has ended, so the result of an earlier poll request is out of date.
    pub(super) is_poll_stale: AtomicBool,
}

struct Lease {
    endpoint: Arc<Endpoint>,
    state: Proxy,
    /// It has received data since its last send.
    owes_reply: bool,
}

impl Lease {
    fn publish_mask(&self) {
        let mask = |is_readable| if is_readable { READABLE | WRITABLE } else { WRITABLE };
        self.endpoint.mask.store(self.state.is_readable().map_or(0, mask), SeqCst);
    }
}

#[derive(Default)]
struct Inner {
    /// By number. They are boxed, because each removal in a freeze shifts the others.
    leases: Table<u64, Box<Lease>>,
    links: Links,
    last_number: u64,
    /// The totals over all leases.
    memory: usize,
    replies_owed: usize,
}

impl Inner {
    /// Changes a lease, and updates what is derived from it.
    fn change<T>(
        &mut self,
        number: u64,
        change: impl FnOnce(&mut Lease, &mut Outbox) -> T,
    ) -> Option<T> {
        let lease = self.leases.get_mut(number)?;
        let link = self.links.get(lease.endpoint.session)?;
        self.memory -= lease.state.memory();
        self.replies_owed -= usize::from(lease.owes_reply);
        let result = change(lease, &mut link.outbox);
        self.memory += lease.state.memory();
        self.replies_owed += usize::from(lease.owes_reply);
        lease.publish_mask();
        Some(result)
    }

    /// Returns whether the lease existed.
    fn end(&mut self, number: u64) -> bool {
        let Some(Lease { endpoint, state, owes_reply }) = self.leases.remove(number).map(|it| *it)
        else {
            return false;
        };
        self.memory -= state.memory();
        self.replies_owed -= usize::from(owes_reply);
        endpoint.back_off();
        endpoint.is_poll_stale.fetch_or(state.is_readable().is_some(), SeqCst);
        if let Some(link) = self.links.get(endpoint.session) {
            state.end(&mut link.outbox);
        }
        // The pollers of a granted lease have to register with the holder again.
        endpoint.wake(if endpoint.mask.swap(0, SeqCst) == 0 { NO_EVENT } else { EVENTS });
        true
    }
}

struct Held {
    /// A preempted program must not keep this from the driver thread. Holders sleep only to
    /// allocate, as that thread does itself.
    inner: RtMutex<Inner>,
    doorbell: Doorbell,
}

static HELD: Global<Held> = Global::new();

pub(super) fn start() -> Result<KThread> {
    let inner = RtMutex::new(lock_class!(c"holon-stream-proxy"), Inner::default())?;
    let held = HELD.set(Held { inner, doorbell: Doorbell::new()? })?;
    KThread::spawn(c"holon-flush", move || {
        stop_preempting();
        let mut forget_at_ns = 0;
        while !thread::should_stop() {
            let mut inner = held.inner.lock();
            let pending = inner.replies_owed;
            let flushed = inner.links.flush_paced(pending);
            if inner.replies_owed != 0 && clock::now_ns() > forget_at_ns {
                inner.leases.iter_mut().for_each(|(_, it)| it.owes_reply = false);
                inner.replies_owed = 0;
                forget_at_ns = clock::now_ns() + FORGET_INTERVAL_NS * u64::from(net::timescale());
            }
            drop(inner);
            held.doorbell.wait(flushed, || false);
        }
    })
}

pub(super) fn unload(token: &Unloading) {
    HELD.clear(token);
}

/// Handles a `Push` or a `Recall`. Runs on the driver thread.
pub(super) fn handle(from: Session, record: Record<'_>) {
    let Some(held) = HELD.get() else { return };
    let (mut inner, number) = (held.inner.lock(), record.lease.number);
    if inner.leases.get(number).is_none_or(|it| it.endpoint.session != from) {
        return;
    }
    let push = |lease: &mut Lease, _: &mut Outbox| {
        let (is_taken, has_data) = (lease.state.handle_push(record), !record.data.is_empty());
        lease.owes_reply |= has_data;
        lease.publish_mask();
        lease.endpoint.wake(if has_data { READABLE } else { NO_EVENT });
        is_taken
    };
    let is_wanted = record.verb == Verb::Push && inner.memory < MEMORY_MAX;
    if !is_wanted || inner.change(number, push) != Some(true) {
        inner.end(number);
        held.doorbell.ring();
    }
}

pub(super) fn node_lost(slot: Slot) {
    let Some(held) = HELD.get() else { return };
    let mut inner = held.inner.lock();
    inner.links.remove(slot);
    let mut next = inner.leases.before(u64::MAX);
    while let Some(number) = next {
        if inner.leases.get(number).is_some_and(|it| it.endpoint.session.slot == slot) {
            inner.end(number);
        }
        next = inner.leases.before(number);
    }
}

/// Keeps a socket without a lease while a request for it is in flight.
pub(super) struct RequestGuard<'a>(&'a Endpoint);

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        self.0.requests.fetch_sub(1, SeqCst);
    }
}

impl Endpoint {
    pub(super) fn new(session: Session, file: FileId) -> Result<Arc<Self>> {
        shared(Self {
            session,
            file,
            queue: WaitQueue::new()?,
            number: 0.into(),
            mask: 0.into(),
            changes: 0.into(),
            requests: 0.into(),
            transfers: 0.into(),
            failures: 0.into(),
            skips: 0.into(),
            has_offer: false.into(),
            is_poll_stale: false.into(),
        })
    }

    fn back_off(&self) {
        let was_useful = self.transfers.swap(0, SeqCst) >= USEFUL_TRANSFERS;
        let failures =
            if was_useful { 0 } else { self.failures.load(SeqCst) + 1 }.min(FAILURES_MAX);
        self.failures.store(failures, SeqCst);
        self.skips.store((1 << failures) / 8, SeqCst);
    }

    fn wake(&self, events: u32) {
        self.changes.fetch_add(1, SeqCst);
        wake_poll(&self.queue, events);
    }

    /// `None` if it has never asked for a lease, so that other files do not take the lock.
    fn held(&self) -> Option<&'static Held> {
        HELD.get().filter(|_| self.number.load(SeqCst) != 0)
    }

    /// The ready events, if it has a lease.
    pub(super) fn poll(&self) -> Option<u32> {
        Some(self.mask.load(SeqCst)).filter(|mask| *mask != 0)
    }

    pub(super) fn has_requests(&self) -> bool {
        self.requests.load(SeqCst) != 0
    }

    /// Asks for a lease if the holder has offered one.
    #[inline(never)]
    pub(super) fn accept_offer(self: &Arc<Self>) {
        let Some(held) = HELD.get().filter(|_| self.has_offer.swap(false, SeqCst)) else { return };
        let Inner { leases, links, last_number, memory, .. } = &mut *held.inner.lock();
        let skips = self.skips.load(SeqCst);
        if skips != 0 || *memory >= MEMORY_MAX {
            self.skips.store(skips.saturating_sub(1), SeqCst);
            return;
        }
        let Some(link) = links.get_or_add(self.session) else { return };
        let last = self.number.load(SeqCst);
        if self.has_requests() || leases.get(last).is_some() || leases.reserve(1).is_err() {
            return;
        }
        if last == 0 && link.outbox.reserve().is_err() {
            return;
        }
        *last_number += 1;
        let id = LeaseId { file: self.file, number: *last_number };
        // A request that this check misses sees the number, and ends the lease.
        self.number.store(id.number, SeqCst);
        if self.has_requests() {
            return;
        }
        let lease = Lease { endpoint: self.clone(), state: Proxy::new(id), owes_reply: false };
        if let Some(lease) = boxed(lease).ok().filter(|it| it.state.begin(&mut link.outbox).is_ok())
        {
            // The room is reserved.
            let _ = leases.insert(id.number, lease);
            if !link.flush() {
                held.doorbell.ring();
            }
        }
    }

    /// Ends the lease ahead of a recall, because the socket is about to get another user.
    pub(super) fn end_lease(&self) {
        if let Some(held) = self.held().filter(|it| it.inner.lock().end(self.number.load(SeqCst))) {
            held.doorbell.ring();
        }
    }

    /// Ends the lease, and waits until a request cannot overtake its records.
    #[inline(never)]
    pub(super) fn begin_request(&self) -> Result<RequestGuard<'_>> {
        self.requests.fetch_add(1, SeqCst);
        let guard = RequestGuard(self);
        if let Some(held) = self.held() {
            held.inner.lock().end(self.number.load(SeqCst));
        }
        self.flush().map(|()| guard)
    }

    /// Waits until the records that are queued now have been sent.
    #[inline(never)]
    pub(super) fn flush(&self) -> Result {
        let Some(held) = self.held() else { return Ok(()) };
        let (mut goal, mut deadline_ns) = (None, None);
        loop {
            let mut inner = held.inner.lock();
            let Some(link) = inner.links.get(self.session) else { return Ok(()) };
            let goal = *goal.get_or_insert(link.sent + link.outbox.len());
            if link.flush() || link.sent >= goal {
                return Ok(());
            }
            drop(inner);
            held.doorbell.ring();
            let (now, timeout) = (clock::now_ns(), FLUSH_TIMEOUT_NS * u64::from(net::timescale()));
            if now > *deadline_ns.get_or_insert(now + timeout) {
                net::end_session(self.session.slot);
                return Err(Errno::EIO);
            }
            self.queue.wait(Mode::Killable, Some(RETRY_INTERVAL), || false)?;
        }
    }

    /// Ends the lease for good, without waiting or allocating. Returns true if records are still
    /// queued, in which case it has queued the release of the reference behind them.
    #[inline(never)]
    pub(super) fn close(&self) -> bool {
        self.requests.fetch_add(1, SeqCst);
        let Some(held) = self.held() else { return false };
        let mut inner = held.inner.lock();
        let number = self.number.load(SeqCst);
        inner.end(number);
        let Some(link) = inner.links.get(self.session) else { return false };
        if link.flush() {
            link.outbox.unreserve();
            return false;
        }
        link.outbox.push_reserved(Verb::Close, LeaseId { file: self.file, number });
        held.doorbell.ring();
        true
    }

    /// Receives under the lease. `None` if the caller has to make a request.
    pub(super) fn receive(&self, room: usize, may_wait: bool) -> Result<Option<Vec<u8>>> {
        self.transfer(may_wait, |held| {
            let receive = |lease: &mut Lease, to: &mut Outbox| lease.state.receive(room, to);
            let data = held.inner.lock().change(self.number.load(SeqCst), receive);
            let data = data.ok_or(Miss::Request)??;
            counters::STREAM_RECEIVES.add(1);
            held.doorbell.ring();
            Ok(data)
        })
    }

    /// Sends all of the data under the lease. `None` if the caller has to make a request.
    pub(super) fn send(&self, data: &[u8]) -> Result<Option<()>> {
        self.transfer(false, |held| {
            let send = |lease: &mut Lease, to: &mut Outbox| {
                lease.state.send(data, to).map(|()| lease.owes_reply = false)
            };
            let mut inner = held.inner.lock();
            inner.change(self.number.load(SeqCst), send).ok_or(Miss::Request)??;
            counters::STREAM_SENDS.add(1);
            if inner.replies_owed != 0 || !inner.links.flush() {
                drop(inner);
                held.doorbell.ring();
            }
            Ok(())
        })
    }

    fn transfer<T>(
        &self,
        may_wait: bool,
        attempt: impl Fn(&Held) -> core::result::Result<T, Miss>,
    ) -> Result<Option<T>> {
        let Some(held) = self.held() else { return Ok(None) };
        loop {
            let changes = self.changes.load(SeqCst);
            let wait = |timeout| {
                let has_changed = || self.changes.load(SeqCst) != changes;
                self.queue.wait(Mode::Interruptible, timeout, has_changed)
            };
            match attempt(held) {
                Ok(result) => {
                    self.transfers.fetch_add(1, SeqCst);
                    return Ok(Some(result));
                }
                Err(Miss::Request) => return Ok(None),
                Err(Miss::Empty) if !may_wait => return Err(Errno::EAGAIN),
                Err(Miss::Empty) => {
                    wait(None)?;
                }
                Err(Miss::AwaitPush) => {
                    counters::STREAM_WAITS.add(1);
                    let timeout = PUSH_TIMEOUT * net::timescale();
                    // The call would not have slept at home, so a signal must not make it fail.
                    if charged(self.session.slot, || wait(Some(timeout))) != Ok(Waited::Ready) {
                        return Ok(None);
                    }
                }
            }
        }
    }
}
