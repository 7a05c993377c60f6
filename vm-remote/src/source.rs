//! The source's side of post-copy: controls access to the address space that a move leaves behind.
//!
//! ```text
//!           open         settle            done, peer down, drop
//!  Closed ────────> Open ───────> Settled ─────────────> Released
//!     │               └── done, peer down, drop ────────────┘
//!     └────────────────── drop, peer down ──────────────────┘
//! ```
//!
//! # States
//! - `Closed`: the process still runs here. A page read now could become stale, so the target is
//!   told to retry.
//! - `Open`: the process is frozen. Pages are copied for sending, because a failed move may still
//!   thaw it. Another attempt then needs a new address space.
//! - `Settled`: the process runs on the target and cannot be thawed here. Pages cannot change in
//!   flight, so they are sent without copying.
//! - `Released`: the memory is no longer kept. This state is final.
//!
//! # Invariants
//! - Only the target can read the pages or declare the transfer done.
//! - The caller is told to free the memory exactly once, on the transition to `Released`.

use alloc::collections::TryReserveError;
use alloc::vec::Vec;

use netproto::{RequestId, Slot};

/// The stream's requests that the source has accepted and not finished.
///
/// The target repeats a request that is late or has been overtaken, as are those for pages that
/// are swapped out. Serving each repetition would send these pages several times.
#[derive(Debug)]
pub struct Unanswered(Vec<(Slot, RequestId)>);

impl Unanswered {
    /// Allocates room for `capacity` requests.
    ///
    /// # Errors
    /// Allocation failed.
    pub fn new(capacity: usize) -> Result<Self, TryReserveError> {
        let mut requests = Vec::new();
        requests.try_reserve_exact(capacity)?;
        Ok(Self(requests))
    }

    /// Returns whether to serve a request. Does not allocate: without room, it is not remembered.
    pub fn admit(&mut self, from: Slot, request: RequestId) -> bool {
        let is_new = !self.0.contains(&(from, request));
        if is_new && self.0.len() < self.0.capacity() {
            self.0.push((from, request));
        }
        is_new
    }

    /// Admits the request again, because it was given up or its reply may get lost.
    pub fn finish(&mut self, from: Slot, request: RequestId) {
        self.0.retain(|it| *it != (from, request));
    }
}

/// Why an address space was released.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Release {
    /// The target needs no more pages.
    Done,
    /// The target went down or restarted.
    PeerDown,
    /// This node cancelled the move.
    Dropped,
}

/// The state of an address space on its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// The process may still change its pages.
    Closed,
    /// The process is frozen, but the move can still fail.
    Open,
    /// The process has moved, so the pages can never change.
    Settled,
    /// The pages are no longer kept.
    Released(Release),
}

/// The response to a request for pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Send copies of the pages.
    Serve,
    /// Send the pages without copying them.
    ServeInPlace,
    /// Tell the target to retry later.
    Busy,
    /// Reply that the address space no longer exists.
    Gone,
    /// Do not reply: the requester is not the target.
    Refuse,
}

/// The state machine of one address space on its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Source {
    target: Slot,
    phase: Phase,
}

impl Source {
    /// A closed address space for `target`.
    #[must_use]
    pub const fn new(target: Slot) -> Self {
        Self { target, phase: Phase::Closed }
    }

    /// The node that may read the address space.
    #[must_use]
    pub const fn target(&self) -> Slot {
        self.target
    }

    /// The current state.
    #[must_use]
    pub const fn phase(&self) -> Phase {
        self.phase
    }

    /// Decides how to respond to a request from `from`.
    #[must_use]
    pub fn check(&self, from: Slot) -> Verdict {
        if from != self.target {
            return Verdict::Refuse;
        }
        match self.phase {
            Phase::Closed => Verdict::Busy,
            Phase::Open => Verdict::Serve,
            Phase::Settled => Verdict::ServeInPlace,
            Phase::Released(_) => Verdict::Gone,
        }
    }

    /// Opens the address space once the process is frozen. Returns false if it was already
    /// released.
    pub fn open(&mut self) -> bool {
        if self.phase == Phase::Closed {
            self.phase = Phase::Open;
        }
        self.is_open()
    }

    const fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open | Phase::Settled)
    }

    /// Records that the process runs on the target and can never resume here.
    pub fn settle(&mut self) {
        if self.phase == Phase::Open {
            self.phase = Phase::Settled;
        }
    }

    fn release(&mut self, reason: Release) -> bool {
        let held = !matches!(self.phase, Phase::Released(_));
        if held {
            self.phase = Phase::Released(reason);
        }
        held
    }

    /// Handles a SPACE_DONE, and returns whether to free the memory now.
    ///
    /// A closed address space ignores the message, because the process cannot have run on the
    /// target yet.
    pub fn done(&mut self, from: Slot) -> bool {
        from == self.target && self.is_open() && self.release(Release::Done)
    }

    /// Handles a node that went down or restarted, and returns whether to free the memory now.
    pub fn peer_down(&mut self, slot: Slot) -> bool {
        slot == self.target && self.release(Release::PeerDown)
    }

    /// Cancels the move, and returns whether to free the memory now.
    pub fn cancel(&mut self) -> bool {
        self.release(Release::Dropped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deferred_request_is_served_once_however_often_it_is_overtaken() {
        let [target, other] = [1, 2].map(|it| Slot::new(it).expect("a slot"));
        let (mut unanswered, deferred) = (Unanswered::new(2).expect("memory"), RequestId(0));
        assert!(unanswered.admit(target, deferred));
        for later in (1..6).map(RequestId) {
            assert!(unanswered.admit(target, later));
            unanswered.finish(target, later);
            assert!(!unanswered.admit(target, deferred));
        }
        assert!(unanswered.admit(other, deferred), "each node has its own IDs");
        assert!(unanswered.admit(other, RequestId(9)), "a full set refuses nothing new");
        unanswered.finish(target, deferred);
        assert!(unanswered.admit(target, deferred), "the reply may have been lost");
    }

    fn slot(number: u8) -> Slot {
        Slot::new(number).expect("a slot")
    }

    #[test]
    fn serves_its_target_only_and_only_while_open() {
        let mut source = Source::new(slot(2));
        assert_eq!(source.check(slot(2)), Verdict::Busy);
        assert_eq!(source.check(slot(3)), Verdict::Refuse);
        assert!(source.open());
        assert_eq!(source.check(slot(2)), Verdict::Serve);
        assert_eq!(source.check(slot(3)), Verdict::Refuse);
        assert!(!source.done(slot(3)), "not the target");
        assert!(source.done(slot(2)));
        assert_eq!(source.check(slot(2)), Verdict::Gone);
    }

    #[test]
    fn serves_in_place_only_once_settled() {
        let mut source = Source::new(slot(2));
        source.settle();
        assert_eq!(source.check(slot(2)), Verdict::Busy, "it may still run here");
        assert!(source.open());
        assert_eq!(source.check(slot(2)), Verdict::Serve);
        source.settle();
        assert_eq!(source.check(slot(2)), Verdict::ServeInPlace);
        assert_eq!(source.check(slot(3)), Verdict::Refuse);
        assert!(source.open(), "opening is idempotent");
        assert_eq!(source.check(slot(2)), Verdict::ServeInPlace);
        assert!(source.done(slot(2)));
        source.settle();
        assert_eq!(source.check(slot(2)), Verdict::Gone);
    }

    #[test]
    fn is_released_once() {
        let mut source = Source::new(slot(2));
        assert!(!source.done(slot(2)), "never opened");
        assert!(!source.peer_down(slot(1)));
        assert!(source.peer_down(slot(2)));
        assert!(!source.cancel());
        assert!(!source.open());
        assert_eq!(source.phase(), Phase::Released(Release::PeerDown));
    }
}
