//! The records that wait to be sent to each node, and the wakeup of the thread that sends them.

use core::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use kapi::{thread, wait::Mode, Result, WaitQueue};
use netproto::{stream::Outbox, Kind, Lane, Slot};
use sched_migrate::table::Table;

use crate::{
    net::{self, session::Session},
    remote_fd::counters,
};

/// How soon a full send queue is tried again.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(1);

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
}

/// Wakes a thread that flushes links.
pub(super) struct Doorbell {
    pub(super) queue: WaitQueue,
    has_rung: AtomicBool,
}

impl Doorbell {
    pub(super) fn new() -> Result<Self> {
        Ok(Self { queue: WaitQueue::new()?, has_rung: false.into() })
    }

    pub(super) fn ring(&self) {
        if !self.has_rung.swap(true, Ordering::AcqRel) {
            self.queue.wake_all();
        }
    }

    /// Waits for a ring, for other work, or for the next attempt at an incomplete flush.
    pub(super) fn wait(&self, is_flushed: bool, has_work: fn() -> bool) {
        let is_due =
            || has_work() || self.has_rung.load(Ordering::Acquire) || thread::should_stop();
        thread::cond_resched();
        // An idle wait cannot fail.
        let _ = self.queue.wait(Mode::Idle, (!is_flushed).then_some(RETRY_INTERVAL), is_due);
        self.has_rung.store(false, Ordering::SeqCst);
    }
}
