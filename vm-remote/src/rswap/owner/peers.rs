//! The owner's record of each holder and of its reservation there.
//!
//! A holder starts as `Dead`, and alternates between `Up` and `Silent` as its sessions begin and
//! end. Once it is declared `Dead`, only a new incarnation brings it back.
//!
//! The owner requests an absolute limit, and the holder grants at most that. `used` counts a copy
//! from before its STORE is sent until its RELEASE is acknowledged, so the holder never has more
//! than `used` pages. A store starts only if it keeps `used` within `limit`, and therefore always
//! has a frame reserved.

use alloc::collections::TryReserveError;
use alloc::vec::Vec;

use netproto::limits::SLOT_COUNT;
use netproto::msg::rswap::Limit;
use netproto::{Duration, Incarnation, Instant, Slot};

use crate::retry::{Policy, Retry, RttEstimator};
use crate::rswap::Peer;

/// The reachability of a holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reachability {
    /// The holder has never connected, or has been declared dead.
    Dead,
    /// The holder is reachable.
    Up,
    /// The holder is unreachable, but has not been declared dead.
    Silent,
}

/// The owner's record of one holder.
#[derive(Debug, Clone, Copy)]
pub struct HolderRecord {
    pub(super) peer: Peer,
    pub(super) reachability: Reachability,
    pub(super) limit: u32,
    pub(super) used: u32,
    /// The number of copies in the `Held` stage.
    pub(super) held: u32,
    /// The number of held copies that the scan has yet to mark `Unwanted`.
    pub(super) to_shed: u32,
    /// Whether entries may still refer to copies on a dead incarnation.
    pub(super) has_dead_copies: bool,
    /// The number of additional frames that the holder last offered.
    pub(super) spare: u32,
    pub(super) sequence: u64,
    pub(super) pending_reserve: Option<(Limit, Retry)>,
    pub(super) reserve_unsent: bool,
    pub(super) shed_until: Instant,
    pub(super) is_drained: bool,
    pub(super) rtt: RttEstimator,
}

impl HolderRecord {
    /// The holder's reachability.
    #[must_use]
    pub const fn reachability(&self) -> Reachability {
        self.reachability
    }

    /// The number of frames reserved on the holder.
    #[must_use]
    pub const fn limit(&self) -> u32 {
        self.limit
    }

    /// The number of copies that the holder may currently have.
    #[must_use]
    pub const fn used(&self) -> u32 {
        self.used
    }

    /// The number of confirmed copies that are not being removed.
    #[must_use]
    pub const fn held(&self) -> u32 {
        self.held
    }

    /// The number of additional frames that the holder last offered.
    #[must_use]
    pub const fn spare(&self) -> u32 {
        self.spare
    }

    /// The number of reserved frames that are still unused.
    #[must_use]
    pub const fn unused(&self) -> u32 {
        self.limit.saturating_sub(self.used)
    }

    /// The number of unused frames if the pending RESERVE is granted in full.
    pub(super) fn expected(&self) -> u32 {
        let limit =
            self.pending_reserve.map_or(self.limit, |(request, _)| request.limit.max(self.limit));
        limit.saturating_sub(self.used)
    }

    /// Whether the holder has granted or offered any frames.
    pub(super) fn has_frames(&self) -> bool {
        self.spare > 0 || self.limit > 0
    }

    /// Whether the holder is eligible for new pages.
    pub(super) fn is_target(&self, now: Instant) -> bool {
        self.reachability == Reachability::Up
            && !self.has_dead_copies
            && !self.is_drained
            && now >= self.shed_until
    }

    /// Requests a new limit, unless a request is pending or the holder is unreachable.
    pub(super) fn request_limit(&mut self, now: Instant, limit: u32, policy: Policy) {
        if self.pending_reserve.is_some() || self.reachability != Reachability::Up {
            return;
        }
        self.sequence = self.sequence.saturating_add(1);
        let forever = Policy { give_up: Duration::from_ns(u64::MAX), ..policy };
        let request = Limit { sequence: self.sequence, limit, spare: 0 };
        // A reduction applies immediately, because the holder may act on it at any time.
        self.limit = self.limit.min(limit);
        self.pending_reserve = Some((request, Retry::new(forever, now)));
    }

    pub(super) fn handle_grant(&mut self, grant: &Limit) -> bool {
        let Some((request, _)) = self.pending_reserve else {
            return false;
        };
        if grant.sequence != request.sequence || grant.limit > request.limit {
            return false;
        }
        self.pending_reserve = None;
        self.reserve_unsent = false;
        self.limit = grant.limit;
        self.spare = grant.spare;
        true
    }
}

/// The holders, indexed by slot.
#[derive(Debug)]
pub(super) struct Holders(Vec<HolderRecord>);

impl Holders {
    pub(super) fn new() -> Result<Self, TryReserveError> {
        let mut list = Vec::new();
        list.try_reserve_exact(usize::from(SLOT_COUNT))?;
        list.extend(Slot::all().map(|slot| HolderRecord {
            peer: Peer { slot, incarnation: Incarnation::NONE },
            reachability: Reachability::Dead,
            limit: 0,
            used: 0,
            held: 0,
            to_shed: 0,
            has_dead_copies: false,
            spare: 0,
            sequence: 0,
            pending_reserve: None,
            reserve_unsent: false,
            shed_until: Instant::ZERO,
            is_drained: false,
            rtt: RttEstimator::new(),
        }));
        Ok(Self(list))
    }

    pub(super) fn get(&self, slot: Slot) -> Option<&HolderRecord> {
        self.0.get(slot.index())
    }

    pub(super) fn get_mut(&mut self, slot: Slot) -> Option<&mut HolderRecord> {
        self.0.get_mut(slot.index())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &HolderRecord> {
        self.0.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut HolderRecord> {
        self.0.iter_mut()
    }

    /// Looks up a holder, if its incarnation matches and it is not dead.
    pub(super) fn lookup(&mut self, peer: Peer) -> Option<&mut HolderRecord> {
        let holder = self.get_mut(peer.slot)?;
        (holder.peer == peer && holder.reachability != Reachability::Dead).then_some(holder)
    }

    pub(super) fn is_up(&self, slot: Slot) -> bool {
        self.get(slot).is_some_and(|holder| holder.reachability == Reachability::Up)
    }

    /// The eligible holder with the most unused frames, at least `count`. `exclude` excludes
    /// holders.
    pub(super) fn best(
        &self,
        now: Instant,
        count: u32,
        exclude: impl Fn(Slot) -> bool,
    ) -> Option<Slot> {
        let fits = |holder: &&HolderRecord| {
            holder.is_target(now) && holder.unused() >= count && !exclude(holder.peer.slot)
        };
        self.iter().filter(fits).max_by_key(|holder| holder.unused()).map(|holder| holder.peer.slot)
    }

    pub(super) fn charge(&mut self, slot: Slot, count: u32) {
        if let Some(holder) = self.get_mut(slot) {
            holder.used = holder.used.saturating_add(count);
        }
    }

    /// Records that a copy has left the `Held` stage.
    pub(super) fn decrement_held(&mut self, slot: Slot) {
        if let Some(holder) = self.get_mut(slot) {
            holder.held = holder.held.saturating_sub(1);
        }
    }

    pub(super) fn uncharge(&mut self, slot: Slot, count: u32) {
        if let Some(holder) = self.get_mut(slot) {
            holder.used = holder.used.saturating_sub(count);
        }
    }
}
