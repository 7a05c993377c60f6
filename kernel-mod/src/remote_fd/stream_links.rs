//! The records that wait to be sent to each node, and the wakeup of the thread that sends them.

use core::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use kapi::{clock, thread, wait::Mode, Result, WaitQueue};
use netproto::{stream::Outbox, Kind, Lane, Slot};
use sched_migrate::table::Table;

use crate::{
    net::{self, session::Session},
    remote_fd::counters,
};

/// How soon a full send queue is tried again.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// With requests pending on so many connections, the servers are busy, and gain more from fewer
/// messages than from early ones.
const BUSY_CONNECTIONS: usize = 4;
/// A thread then pauses for a multiple of the time that its flush took, which limits the share of
/// the CPU that messages take on any machine. The maximum is multiplied by the time scale.
const PAUSE_FACTOR: u32 = 12;
const PAUSE_MAX: Duration = Duration::from_millis(2);

/// What a thread has to do after its flush.
#[derive(Clone, Copy)]
pub(super) struct Flushed {
    is_complete: bool,
    pause: Option<Duration>,
}

pub(super) struct Link {
    session: Session,
    pub(super) outbox: Outbox,
    /// The bytes that have left the outbox.
    pub(super) sent: usize,
}

impl Link {
    /// Returns false if records are left. It never waits for room, because the driver thread needs
    /// the caller's lock. The strict lane orders the records with the messages about every file.
    pub(super) fn flush(&mut self) -> bool {
        let (to, kind) = (self.session, Kind::FILE_STREAMS);
        self.sent += self.outbox.flush(|message| {
            let is_sent = net::send_in(to, (kind.class(), Lane::Strict), kind, &[message]).is_ok();
            counters::STREAM_MESSAGES.add(is_sent.into());
            is_sent
        });
        self.outbox.is_empty()
    }
}

#[derive(Default)]
pub(super) struct Links(Table<u8, Link>);

impl Links {
    pub(super) fn get(&mut self, session: Session) -> Option<&mut Link> {
        self.0.get_mut(session.slot.get()).filter(|it| it.session == session)
    }

    pub(super) fn get_or_add(&mut self, session: Session) -> Option<&mut Link> {
        let slot = session.slot.get();
        if self.0.get(slot).is_none() && session.is_current() {
            self.0.insert(slot, Link { session, outbox: Outbox::default(), sent: 0 }).ok()?;
        }
        self.get(session)
    }

    pub(super) fn remove(&mut self, slot: Slot) {
        self.0.remove(slot.get());
    }

    /// Returns false if records are left.
    pub(super) fn flush(&mut self) -> bool {
        self.0.iter_mut().fold(true, |is_done, (_, link)| link.flush() & is_done)
    }

    /// The flush of a thread. `pending` is the number of connections that wait for a server.
    pub(super) fn flush_paced(&mut self, pending: usize) -> Flushed {
        let has_records = self.0.iter().any(|(_, link)| !link.outbox.is_empty());
        let began_ns = (has_records && pending >= BUSY_CONNECTIONS).then(clock::now_ns);
        let is_complete = self.flush();
        let took = began_ns.map(|it| Duration::from_nanos(clock::now_ns().saturating_sub(it)));
        let pause = took.map(|it| (it * PAUSE_FACTOR).min(PAUSE_MAX * net::timescale()));
        Flushed { is_complete, pause }
    }
}

/// Wakes a thread that flushes links.
pub(super) struct Doorbell {
    pub(super) queue: WaitQueue,
    has_rung: AtomicBool,
    /// Never woken.
    sleep: WaitQueue,
}

impl Doorbell {
    pub(super) fn new() -> Result<Self> {
        Ok(Self { queue: WaitQueue::new()?, has_rung: false.into(), sleep: WaitQueue::new()? })
    }

    pub(super) fn ring(&self) {
        if !self.has_rung.swap(true, Ordering::AcqRel) {
            self.queue.wake_all();
        }
    }

    /// Waits for a ring, for other work, or for the next attempt at an incomplete flush.
    pub(super) fn wait(&self, flushed: Flushed, has_work: fn() -> bool) {
        if flushed.pause.is_some() {
            let _ = self.sleep.wait(Mode::Idle, flushed.pause, || false);
        }
        let is_due =
            || has_work() || self.has_rung.load(Ordering::Acquire) || thread::should_stop();
        thread::cond_resched();
        // An idle wait cannot fail.
        let _ =
            self.queue.wait(Mode::Idle, (!flushed.is_complete).then_some(RETRY_INTERVAL), is_due);
        self.has_rung.store(false, Ordering::SeqCst);
    }
}
