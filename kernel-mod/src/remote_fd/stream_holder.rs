//! The leases that this node has granted. The driver thread applies what the programs have done,
//! and the thread `holon-push` sends them what their connections have received.

use alloc::boxed::Box;
use core::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use kapi::{
    alloc::{boxed, zeroed_vec},
    clock, lock_class,
    module::Unloading,
    net::stream::Stream,
    thread::{self, KThread},
    wait::Mode,
    Errno, Global, Mutex, Result, WaitQueue,
};
use netproto::{
    msg::stream::{LeaseId, Record, Verb},
    stream::{Connection, Holder, Queues, WINDOW},
    FileId, Slot,
};
use sched_migrate::table::Table;

use super::stream_links::{Doorbell, Links};
use crate::{
    net::{self, session::Session},
    remote_fd::{counters, hooks, state::files},
};

/// The most connections that are examined between two flushes.
const BATCH_LEN: usize = 64;
/// How long a new user waits for the end of a lease, times the time scale.
const RECALL_TIMEOUT_NS: u64 = 10_000_000_000;

struct Socket(Stream);

impl Connection for Socket {
    fn queues(&self) -> Option<Queues> {
        self.0.queues().map(|(unread, room)| Queues { unread, room })
    }

    fn peek(&self, offset: usize, to: &mut [u8]) -> bool {
        self.0.peek(offset, to)
    }

    fn consume(&self, count: usize) {
        self.0.consume(count);
    }

    fn send(&self, data: &[u8]) {
        self.0.send(data);
    }
}

struct Lease {
    user: Session,
    socket: Socket,
    state: Holder,
}

#[derive(Default)]
struct Inner {
    /// By file ID.
    leases: Table<u64, Box<Lease>>,
    /// Only `holon-push` flushes these, after it has sent the recalls of holonfs.
    links: Links,
    /// The number of leases with unread data.
    unread: usize,
}

struct Granted {
    inner: Mutex<Inner>,
    doorbell: Doorbell,
    /// Counts the ends of leases, each of which wakes `ended`.
    ends: AtomicU64,
    ended: WaitQueue,
}

static GRANTED: Global<Granted> = Global::new();

pub(super) fn start() -> Result<KThread> {
    let granted = GRANTED.set(Granted {
        inner: Mutex::new(lock_class!(c"holon-stream-holder"), Inner::default())?,
        doorbell: Doorbell::new()?,
        ends: 0.into(),
        ended: WaitQueue::new()?,
    })?;
    let mut buffer = zeroed_vec(WINDOW)?;
    KThread::spawn(c"holon-push", move || granted.run(&mut buffer))
}

pub(super) fn unload(token: &Unloading) {
    GRANTED.clear(token);
}

impl Granted {
    fn run(&self, buffer: &mut [u8]) {
        while !thread::should_stop() {
            for file in core::iter::from_fn(Stream::next_marked).take(BATCH_LEN) {
                self.inner.lock().update(file, buffer);
            }
            if let Ok(fs) = hooks::fs() {
                (fs.before_send)();
            }
            let mut inner = self.inner.lock();
            let pending = inner.unread;
            let flushed = inner.links.flush_paced(pending);
            drop(inner);
            self.doorbell.wait(flushed, Stream::is_any_marked);
        }
    }

    #[inline(never)]
    fn begin(&'static self, user: Session, id: LeaseId) {
        let served = files().ok().and_then(|it| it.table.held_by(id.file, user.slot));
        let Inner { leases, links, .. } = &mut *self.inner.lock();
        let Some(link) = links.get_or_add(user) else { return };
        // A new user takes its reference before it calls `recall`, which needs this lock.
        let served = served
            .as_ref()
            .filter(|it| it.is_idle() && it.has_outside_peer() && it.has_only_user(user.slot));
        let granted = served.filter(|_| leases.get(id.file.0).is_none()).and_then(|served| {
            let socket = Socket(Stream::new(served.file(), id.file.0, &self.doorbell.queue)?);
            leases.reserve(1).ok()?;
            let state = Holder::begin(id, &mut link.outbox).ok()?;
            socket.0.mark();
            let lease =
                boxed(Lease { user, socket, state }).inspect_err(|_| link.outbox.unreserve());
            leases.insert(id.file.0, lease.ok()?).ok()
        });
        if granted.is_some() {
            counters::STREAM_LEASES.add(1);
        } else if !link.outbox.is_full() {
            // Without an answer, the proxy gives up after a timeout.
            let _ = link.outbox.push(Record::new(Verb::Recall, id));
            self.doorbell.ring();
        }
    }

    fn apply(&self, from: Session, record: Record<'_>) -> Option<()> {
        let Inner { leases, links, unread } = &mut *self.inner.lock();
        let file = record.lease.file.0;
        let Lease { socket, state, .. } = leases
            .get_mut(file)
            .filter(|it| it.user == from && it.state.lease() == record.lease)?
            .as_mut();
        *unread -= usize::from(state.has_unread());
        if record.verb == Verb::End {
            leases.remove(file)?.state.end(&mut links.get(from)?.outbox);
            self.note_end();
            return Some(());
        }
        match state.handle_use(record, socket) {
            Some(true) => socket.0.mark(),
            Some(false) => {}
            None => {
                counters::REFUSED.add(1);
                socket.0.abort();
            }
        }
        *unread += usize::from(state.has_unread());
        Some(())
    }

    fn note_end(&self) {
        self.ends.fetch_add(1, Ordering::Release);
        self.ended.wake_all();
    }
}

impl Inner {
    fn update(&mut self, file: u64, buffer: &mut [u8]) {
        let Some(Lease { user, socket, state }) = self.leases.get_mut(file).map(Box::as_mut) else {
            return;
        };
        let Some(link) = self.links.get(*user) else { return };
        self.unread -= usize::from(state.has_unread());
        state.update(socket, buffer, &mut link.outbox);
        self.unread += usize::from(state.has_unread());
    }

    /// Returns `None` if the file has no lease.
    fn recall(&mut self, file: FileId) -> Option<()> {
        let lease = self.leases.get_mut(file.0)?;
        lease.state.recall(&mut self.links.get(lease.user)?.outbox);
        Some(())
    }
}

/// Handles a record from a proxy. No program can hold the lock of a leased socket, and nothing here
/// waits for its peer, so this runs on the driver thread.
pub(super) fn handle(from: Session, record: Record<'_>) {
    let (Some(granted), Ok(files)) = (GRANTED.get(), files()) else { return };
    match record.verb {
        Verb::Begin => granted.begin(from, record.lease),
        Verb::Close => files.table.release(record.lease.file, from, 1),
        _ => {
            // The end of a lease that was refused matches nothing.
            granted.apply(from, record);
        }
    }
}

/// Waits until a file has no lease. A new user calls this after it has taken its reference.
#[inline(never)]
pub(super) fn recall(file: FileId) -> Result {
    let granted = GRANTED.get().ok_or(Errno::ENODEV)?;
    let mut deadline_ns = None;
    loop {
        let ends = granted.ends.load(Ordering::Acquire);
        if granted.inner.lock().recall(file).is_none() {
            return Ok(());
        }
        granted.doorbell.ring();
        let now = clock::now_ns();
        let until =
            deadline_ns.get_or_insert(now + RECALL_TIMEOUT_NS * u64::from(net::timescale()));
        let left = Duration::from_nanos(until.checked_sub(now).ok_or(Errno::ETIMEDOUT)?);
        let has_changed = || granted.ends.load(Ordering::Acquire) != ends;
        granted.ended.wait(Mode::Killable, Some(left), has_changed)?;
    }
}

/// Ends the leases of a lost node. Its last transfers are unknown, so its connections are reset: a
/// new user or the peer must not take them for intact.
pub(super) fn node_lost(slot: Slot) {
    let Some(granted) = GRANTED.get() else { return };
    let Inner { leases, links, unread } = &mut *granted.inner.lock();
    leases.retain(|_, lease| {
        if lease.user.slot == slot {
            *unread -= usize::from(lease.state.has_unread());
            lease.socket.0.abort();
        }
        lease.user.slot != slot
    });
    links.remove(slot);
    granted.note_end();
}
