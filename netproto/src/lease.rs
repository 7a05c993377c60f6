//! The lease under which a node runs jobs that other nodes would restart.
//!
//! A pong proves that its sender has heard from this node since the ping was sent. The lease holds
//! while the voters without such a recent proof are too few for a majority. A majority that has
//! heard nothing for longer therefore knows that it has lapsed.
//!
//! This node's clock may have stood still for any time, during which the voters ended their
//! sessions and restarted its jobs. A new session therefore cancels that peer's earlier answers,
//! and is *unproven* until the others have upheld the lease for a ping sent after its start.
//! If the pings of such a session show that this node has lost a whole term, it lapses at once.

use alloc::vec::Vec;

use crate::config::SILENCE;
use crate::id::Slot;
use crate::limits::SLOT_COUNT;
use crate::time::{Duration, Instant};

/// For how long an answered ping upholds the lease, before the time scale is applied.
pub const LEASE: Duration = SILENCE;
/// The silence after which a node's jobs are dead. The margin is for clock drift and the kill.
pub const FENCED_AFTER: Duration = LEASE.plus(Duration::from_ms(1000));
/// The most sets of voters that can be in force at once.
pub const SETS_MAX: usize = 8;
/// The expiry of a lease that depends on no other node.
pub const NEVER: Instant = Instant::from_ns(u64::MAX);

/// Whether a voter's `silence` had already lasted for `needed` when the question was sent, which
/// was `asked` ago. Only then do the periods of all voters overlap.
#[must_use]
pub fn proves_silence(silence: Duration, asked: Duration, needed: Duration) -> bool {
    silence >= needed.plus(asked)
}

/// Nodes of which a majority may restart jobs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct VoterSet {
    /// A bit for the slot of each voter, which may include this node.
    pub slots: u64,
    /// The number of voters, including those whose slot has been given to another machine.
    pub size: u32,
}

impl VoterSet {
    /// The nodes in these slots.
    #[must_use]
    pub const fn of(slots: u64) -> Self {
        Self { slots, size: slots.count_ones() }
    }
}

/// A peer's clock when it sent a ping, and this node's when that arrived.
#[derive(Debug, Clone, Copy)]
struct Clocks {
    peer: Instant,
    own: Instant,
}

/// The current or most recent session with a peer.
#[derive(Debug, Clone, Copy)]
struct Support {
    began: Instant,
    until: Instant,
    latest: Option<Clocks>,
    /// `latest` as of the last answer that counted. Later pings may have been queued in a pause.
    reference: Option<Clocks>,
}

impl Support {
    const NONE: Self =
        Self { began: Instant::ZERO, until: Instant::ZERO, latest: None, reference: None };
}

/// A node's lease. Each `u64` except `lapses` has a bit for each slot.
#[derive(Debug, Clone)]
pub struct Lease {
    own: u64,
    time: Duration,
    sets: Vec<VoterSet>,
    /// Indexed by slot.
    support: Vec<Support>,
    connected: u64,
    unproven: u64,
    departed: u64,
    expiry: Instant,
    is_held: bool,
    lapses: u64,
}

impl Lease {
    /// A lease that lasts for `time` after a ping, and is not held until it has voters. Returns
    /// `None` if allocation fails.
    #[must_use]
    pub fn new(own: Slot, time: Duration) -> Option<Self> {
        let (mut sets, mut support) = (Vec::new(), Vec::new());
        sets.try_reserve_exact(SETS_MAX).ok()?;
        support.try_reserve_exact(SLOT_COUNT.into()).ok()?;
        support.resize(SLOT_COUNT.into(), Support::NONE);
        Some(Self {
            own: own.bit(),
            time,
            sets,
            support,
            connected: 0,
            unproven: 0,
            departed: 0,
            expiry: Instant::ZERO,
            is_held: false,
            lapses: 0,
        })
    }

    /// Replaces the sets in each of which the lease has to hold. With none, or more than
    /// [`SETS_MAX`], it is not held. The `departed` nodes are known to be off until they connect.
    pub fn set_voters(&mut self, now: Instant, sets: &[VoterSet], departed: u64) {
        self.on_time(now);
        self.sets.clear();
        if sets.len() <= SETS_MAX {
            self.sets.extend_from_slice(sets);
        }
        self.departed = departed & !self.connected;
        self.update(now);
    }

    /// Records the start of a session.
    pub fn on_session_start(&mut self, now: Instant, slot: Slot) {
        self.on_time(now);
        let was_excused = self.is_held && self.departed & slot.bit() != 0;
        self.departed &= !slot.bit();
        self.connected |= slot.bit();
        self.unproven |= slot.bit();
        let mut until = Instant::ZERO;
        // The return of a node must not end a lease that has rested on its absence.
        if was_excused && self.supported_until() <= now {
            self.unproven &= !slot.bit();
            until = now.after(self.time);
        }
        if let Some(support) = self.support.get_mut(slot.index()) {
            (support.began, support.until) = (now, until);
        }
        self.update(now);
    }

    /// Records the end of a session. Its answers stay valid until the next one starts.
    pub fn on_session_end(&mut self, slot: Slot) {
        self.connected &= !slot.bit();
    }

    /// Forgets a peer's clock, because its next session may be with another machine.
    pub fn on_new_incarnation(&mut self, slot: Slot) {
        if let Some(support) = self.support.get_mut(slot.index()) {
            (support.latest, support.reference) = (None, None);
        }
    }

    /// Records a ping of the current session, which a peer has `sent` by its own clock.
    pub fn on_ping(&mut self, now: Instant, slot: Slot, sent: Instant) {
        let is_in_doubt = self.unproven & slot.bit() != 0 && self.depends_on(slot);
        let Some(support) = self.support.get_mut(slot.index()) else { return };
        if support.latest.is_none_or(|it| it.peer < sent) {
            support.latest = Some(Clocks { peer: sent, own: now });
        }
        let Some(then) = support.reference.filter(|_| is_in_doubt) else { return };
        let elapsed = now.since(then.own);
        // Over a long absence, the difference could be drift.
        if elapsed < self.time.times(2) && sent.since(then.peer) >= elapsed.plus(self.time) {
            self.support.fill(Support::NONE);
            self.update(now);
        }
    }

    /// Records the answer to a ping that was `sent` in the current session.
    pub fn on_pong(&mut self, now: Instant, slot: Slot, sent: Instant) {
        self.on_time(now);
        if let Some(support) = self.support.get_mut(slot.index()) {
            support.until = support.until.max(sent.after(self.time));
            if self.unproven & slot.bit() == 0 {
                support.reference = support.latest;
            }
        }
        self.update(now);
    }

    /// Counts a lapse if the expiry has passed.
    pub fn on_time(&mut self, now: Instant) {
        if self.is_held && self.expiry <= now {
            self.update(now);
        }
    }

    /// When the lease ends unless it is renewed. It is in the past if the lease is not held.
    #[must_use]
    pub const fn expiry(&self) -> Instant {
        self.expiry
    }

    /// For how long after a ping its answer upholds the lease.
    #[must_use]
    pub const fn term(&self) -> Duration {
        self.time
    }

    /// How often the lease has ended. No job may survive a change of this number, even if the next
    /// lease has begun at once.
    #[must_use]
    pub const fn lapses(&self) -> u64 {
        self.lapses
    }

    /// Whether the lease can depend on this peer's answers.
    pub(crate) fn depends_on(&self, slot: Slot) -> bool {
        self.expiry != NEVER && self.sets.iter().any(|set| set.slots & slot.bit() != 0)
    }

    fn update(&mut self, now: Instant) {
        let expiry = self.supported_until();
        if expiry <= now {
            self.lapses = self.lapses.saturating_add(self.is_held.into());
            // No job is left that an earlier silence could have condemned.
            self.unproven = 0;
        }
        for slot in Slot::each(self.unproven) {
            if self.support_of(slot).began.after(self.time) <= expiry {
                self.unproven &= !slot.bit();
            }
        }
        self.expiry = self.supported_until();
        self.is_held = now < self.expiry;
    }

    fn support_of(&self, slot: Slot) -> &Support {
        self.support.get(slot.index()).unwrap_or(&Support::NONE)
    }

    fn supported_until(&self) -> Instant {
        self.sets.iter().map(|set| self.half_supports_until(set)).min().unwrap_or(Instant::ZERO)
    }

    /// Until when at least half of a set upholds the lease, so that the rest is no majority.
    fn half_supports_until(&self, set: &VoterSet) -> Instant {
        let voters = || {
            Slot::each(set.slots).map(|slot| match () {
                () if (self.own | self.departed) & slot.bit() != 0 => NEVER,
                () if self.unproven & slot.bit() != 0 => Instant::ZERO,
                () => self.support_of(slot).until,
            })
        };
        let half = usize::try_from(set.size.div_ceil(2)).unwrap_or(usize::MAX);
        let has_half = |at: &Instant| voters().filter(|until| until >= at).count() >= half;
        voters().filter(has_half).max().unwrap_or(Instant::ZERO)
    }
}
