//! The home's record of the recalls that one node has not acknowledged yet.
//!
//! A process that changes a file waits for the recalls of that file alone, so a client with much to
//! write back delays nobody who uses other files. A recall has a mandatory part (the lease ends,
//! and cached pages are written back and dropped) and an advisory part (a renamed file gets its new
//! name, inotify events are raised).
//!
//! The mandatory part never times out by itself. It ends with an ack, or when the export is
//! fenced: its session ends, or the home revokes it and fails its later requests. The advisory part
//! is awaited for one term at most. It cannot expose stale data, and the node may need directory
//! locks for it that are held by callers who are themselves waiting for an ack.

use alloc::{collections::TryReserveError, vec::Vec};

use netproto::{
    msg::fs::{Recall, RecallAck},
    Duration, Instant,
};

const ADVISORY: u64 = Recall::MOVED | Recall::EVENTS;

/// The file and lease holder to which a recall applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecallTarget {
    /// The export that holds the lease.
    pub export: u64,
    /// The file's handle in that export.
    pub handle: u64,
    /// Identifies the file at home. It is the same in all exports.
    pub file: u64,
}

#[derive(Debug, Clone, Copy)]
struct Pending {
    target: RecallTarget,
    number: u64,
    /// The work that is not acknowledged yet: flags of [`Recall`], and [`Ack::LEASES`].
    flags: u64,
    sent: Instant,
    /// When the recall was first sent, or last reported as overdue.
    progress: Instant,
    /// Whether the wait for the advisory part has timed out.
    is_late: bool,
}

impl Pending {
    fn is_mandatory(&self) -> bool {
        self.flags & !ADVISORY != 0
    }

    fn message(&self) -> Recall {
        Recall {
            number: self.number.into(),
            mount: self.target.export.into(),
            handle: self.target.handle.into(),
            flags: (self.flags & !RecallAck::LEASES).into(),
        }
    }
}

/// The recalls from a home to one node.
#[derive(Debug, Default, Clone)]
pub struct PendingRecalls {
    sent: u64,
    /// The node has received all recalls up to this one, or has noticed that it missed some.
    received: u64,
    /// Ordered by number.
    pending: Vec<Pending>,
}

impl PendingRecalls {
    /// Reserves capacity, so that [`PendingRecalls::recall`] seldom has to allocate.
    ///
    /// # Errors
    /// Allocation failed.
    pub fn reserve(&mut self, count: usize) -> Result<(), TryReserveError> {
        self.pending.try_reserve(count)
    }

    /// Records a recall and returns the message to send. If that is lost, the node notices the gap
    /// at the next number, and [`PendingRecalls::retransmit`] sends it again.
    ///
    /// # Errors
    /// No memory. The caller must then fence the node.
    pub fn recall(
        &mut self,
        now: Instant,
        target: RecallTarget,
        flags: u64,
    ) -> Result<Recall, TryReserveError> {
        self.pending.try_reserve(1)?;
        self.sent += 1;
        let flags = if flags == Recall::EVENTS { flags } else { flags | RecallAck::LEASES };
        let is_late = self.pending.iter().any(|it| it.is_late && it.target.export == target.export);
        let mut new =
            Pending { target, number: self.sent, flags, sent: now, progress: now, is_late: false };
        let message = new.message();
        // A client that is already late costs one wait, not one for each change.
        if is_late {
            new.flags &= !ADVISORY;
        }
        if new.flags != 0 {
            self.pending.push(new);
        }
        Ok(message)
    }

    /// The number of the last recall.
    #[must_use]
    pub fn sent(&self) -> u64 {
        self.sent
    }

    /// Whether no recall is still in transit, so that a reply cannot overtake one.
    #[must_use]
    pub fn have_arrived(&self) -> bool {
        self.received == self.sent
    }

    /// Whether all recalls are acknowledged.
    #[must_use]
    pub fn all_acked(&self) -> bool {
        self.pending.is_empty()
    }

    /// Handles an ack.
    pub fn handle_ack(&mut self, ack: &RecallAck) {
        let (number, flags) = (ack.number.get(), ack.flags.get());
        if number > self.sent {
            return;
        }
        let mut received = if flags & RecallAck::LEASES != 0 { number } else { 0 };
        for it in self.pending.iter_mut().take_while(|it| it.number <= number) {
            if it.target.export == ack.mount.get() {
                let is_same_file = it.target.handle == ack.handle.get();
                it.flags &= !(flags & if is_same_file { u64::MAX } else { Recall::EVENTS });
                // The export is known, so the ack is from this session, and the node has ended
                // the leases before it began any other work.
                received = number;
            }
        }
        self.received = self.received.max(received);
        self.pending.retain_mut(|it| {
            if it.number <= received {
                it.flags &= !RecallAck::LEASES;
            }
            it.is_late &= it.flags & ADVISORY != 0;
            it.flags != 0
        });
    }

    /// Drops all recalls at the end of the session, which fences all exports of the node.
    pub fn session_ended(&mut self) {
        self.received = self.sent;
        self.pending.clear();
    }

    /// Drops the recalls of an export that has ended or was revoked.
    pub fn forget(&mut self, export: u64) {
        self.pending.retain(|it| it.target.export != export);
    }

    /// Whether the process that changed something still has to wait for one of the recalls up to
    /// `last`. If this node requested the change, it receives the recalls before the reply, so the
    /// end of a lease needs no ack.
    pub fn blocks(
        &self,
        last: u64,
        is_requester: bool,
        matches: impl Fn(RecallTarget) -> bool,
    ) -> bool {
        let ignored = if is_requester { RecallAck::LEASES } else { 0 };
        self.pending.iter().take_while(|it| it.number <= last).any(|it| {
            let ignored = if it.is_late { ignored | ADVISORY } else { ignored };
            it.flags & !ignored != 0 && matches(it.target)
        })
    }

    /// Sends again the recalls that have been without an ack for a term, and stops waiting for
    /// their advisory parts. Returns how many waits ended that way.
    pub fn retransmit(
        &mut self,
        now: Instant,
        term: Duration,
        mut send: impl FnMut(Recall),
    ) -> u64 {
        let mut late = 0;
        for it in self.pending.iter_mut().filter(|it| now.since(it.sent) >= term) {
            it.sent = now;
            send(it.message());
            if it.flags & ADVISORY != 0 && !it.is_late {
                it.is_late = true;
                late += 1;
            }
        }
        late
    }

    /// Returns a recall whose mandatory part has been pending for `limit`. The caller revokes its
    /// export unless it can see progress. The same recall is reported again after another `limit`.
    pub fn overdue(&mut self, now: Instant, limit: Duration) -> Option<RecallTarget> {
        let mut mandatory = self.pending.iter_mut().filter(|it| it.is_mandatory());
        let found = mandatory.find(|it| now.since(it.progress) >= limit)?;
        found.progress = now;
        Some(found.target)
    }
}
