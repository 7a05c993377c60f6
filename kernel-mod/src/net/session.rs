//! Tells the sessions with one peer apart.
//!
//! A session can end and the next one begin without a new incarnation. Both nodes drop the state of
//! the old session, such as references to files, so a task that was delayed across the change must
//! not apply its part of that state to the new one.

use core::sync::atomic::{AtomicU64, Ordering};

use netproto::{limits::SLOT_COUNT, Slot};

const SLOTS: usize = SLOT_COUNT as usize;

/// For each slot, a number that grows with every change and is odd while a session lasts.
static NUMBERS: [AtomicU64; SLOTS] = [const { AtomicU64::new(0) }; SLOTS];

/// Records the start or end of a session. Only `holon-driver` calls this.
pub(super) fn change(slot: Slot, is_up: bool) {
    let number = &NUMBERS[slot.index()];
    let next_even = (number.load(Ordering::Relaxed) | 1) + 1;
    number.store(next_even + u64::from(is_up), Ordering::SeqCst);
}

/// One session with a peer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Session {
    pub(crate) slot: Slot,
    number: u64,
}

impl Session {
    /// The current session, if the peer is up. Never sleeps.
    pub(crate) fn with(slot: Slot) -> Option<Self> {
        let number = NUMBERS[slot.index()].load(Ordering::SeqCst);
        if number & 1 == 0 {
            return None;
        }
        Some(Self { slot, number })
    }

    /// Whether the session is still up. This becomes false before the `peer_down` handlers run, so
    /// they see any state that was registered before a successful check.
    pub(crate) fn is_current(self) -> bool {
        Self::with(self.slot) == Some(self)
    }
}

/// The node that a message or a reference is for.
#[derive(Clone, Copy)]
pub(crate) enum Recipient {
    /// The node in this slot, in whichever session.
    Node(Slot),
    /// A peer, only while this session lasts.
    Session(Session),
}

impl Recipient {
    pub(crate) fn slot(self) -> Slot {
        match self {
            Self::Node(slot) | Self::Session(Session { slot, .. }) => slot,
        }
    }

    pub(crate) fn has_ended(self) -> bool {
        matches!(self, Self::Session(session) if !session.is_current())
    }
}

impl From<Slot> for Recipient {
    fn from(slot: Slot) -> Self {
        Self::Node(slot)
    }
}

impl From<Session> for Recipient {
    fn from(session: Session) -> Self {
        Self::Session(session)
    }
}
