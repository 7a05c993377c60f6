//! The holder's state, configuration and counters, and its handling of membership changes.

use alloc::collections::TryReserveError;
use alloc::vec::Vec;

use netproto::limits::SLOT_COUNT;
use netproto::msg::rswap::{HandBackReason, Horizon};
use netproto::{Duration, Incarnation, Instant, Slot};

use crate::rswap::holder::table::{Frame, Key, State, Table};
use crate::rswap::holder::walk::Walk;
use crate::rswap::Peer;

/// The holder's capacities and timing.
#[derive(Debug, Clone, Copy)]
pub struct Config {
    /// The maximum number of frames to lend, for which the table is sized.
    pub frames: u32,
    /// The maximum number of tombstones, which all owners share.
    pub tombstones: u32,
    /// The interval between HAND_BACK messages to one owner.
    pub hand_back_pause: Duration,
    /// The number of table buckets that one call of [`Holder::walk`] examines.
    pub step: u32,
}

/// The holder's cumulative counters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "named after what is counted, in pages unless said otherwise")]
pub struct Stats {
    pub stored: u64,
    pub read: u64,
    pub released: u64,
    /// Pages dropped because their owner died.
    pub dropped: u64,
    pub refused_no_room: u64,
    pub refused_stale: u64,
    pub damaged: u64,
    pub not_held: u64,
    /// Releases that the owner must repeat because no tombstone was available.
    pub busy: u64,
    /// HAND_BACK messages sent.
    pub hand_backs: u64,
    /// Requests and events for an unknown incarnation.
    pub stray: u64,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Tenant {
    pub(super) peer: Peer,
    /// Incremented when an incarnation dies, which makes its records unreachable.
    pub(super) epoch: u16,
    pub(super) is_up: bool,
    pub(super) limit: u32,
    pub(super) held: u32,
    pub(super) tombstones: u32,
    /// The horizon at the start of the last tombstone scan. `items_since_scan` counts the items
    /// since then.
    pub(super) scanned_horizon: Horizon,
    pub(super) items_since_scan: u32,
    pub(super) quota: u32,
    pub(super) sequence: u64,
    pub(super) horizon: Horizon,
    pub(super) hand_back_at: Instant,
}

/// The pages and reservations that this node holds for other nodes.
#[derive(Debug)]
pub struct Holder {
    pub(super) config: Config,
    pub(super) table: Table,
    pub(super) tombstones: u32,
    pub(super) free: Vec<Frame>,
    /// The number of frames supplied by the driver.
    pub(super) frames: u32,
    pub(super) tenants: Vec<Tenant>,
    pub(super) walk: Walk,
    /// The number of frames to shrink to, under pressure or in a drain.
    pub(super) target: Option<(u32, HandBackReason)>,
    pub(super) stats: Stats,
}

impl Holder {
    /// Allocates the tables of a holder that has no frames yet.
    ///
    /// # Errors
    /// Allocation failed.
    pub fn new(config: Config) -> Result<Self, TryReserveError> {
        let mut free = Vec::new();
        free.try_reserve_exact(usize::try_from(config.frames).unwrap_or(usize::MAX))?;
        let mut tenants = Vec::new();
        tenants.try_reserve_exact(usize::from(SLOT_COUNT))?;
        tenants.extend(Slot::all().map(|slot| Tenant {
            peer: Peer { slot, incarnation: Incarnation::NONE },
            epoch: 0,
            is_up: false,
            limit: 0,
            held: 0,
            tombstones: 0,
            scanned_horizon: Horizon(0),
            items_since_scan: 0,
            quota: u32::MAX,
            sequence: 0,
            horizon: Horizon(0),
            hand_back_at: Instant::ZERO,
        }));
        let table = Table::new(config.frames.saturating_add(config.tombstones))?;
        let (walk, stats) = (Walk::default(), Stats::default());
        Ok(Self {
            config,
            table,
            tombstones: 0,
            free,
            frames: 0,
            tenants,
            walk,
            target: None,
            stats,
        })
    }

    pub(super) fn tenant(&self, slot: Slot) -> Option<&Tenant> {
        self.tenants.get(slot.index())
    }

    /// Looks up an owner by slot and incarnation. A mismatch is counted as stray.
    pub(super) fn lookup(&mut self, peer: Peer) -> Option<&mut Tenant> {
        let tenant = self.tenants.get_mut(peer.slot.index()).filter(|it| it.peer == peer);
        self.stats.stray = self.stats.stray.saturating_add(u64::from(tenant.is_none()));
        tenant
    }

    /// Marks an owner as reachable. A new incarnation implies that the previous one is dead.
    pub fn peer_up(&mut self, peer: Peer) {
        let Some(before) = self.tenant(peer.slot).map(|tenant| tenant.peer) else {
            return;
        };
        if before != peer {
            self.peer_dead(before);
        }
        if let Some(tenant) = self.tenants.get_mut(peer.slot.index()) {
            tenant.peer = peer;
            tenant.is_up = true;
        }
    }

    /// Marks an owner as unreachable. Its pages are kept, because it may only be partitioned.
    pub fn peer_silent(&mut self, peer: Peer) {
        if let Some(tenant) = self.lookup(peer) {
            tenant.is_up = false;
        }
    }

    /// Handles an owner that has been declared dead. Its pages become inaccessible immediately, and
    /// [`Self::walk`] frees them later.
    pub fn peer_dead(&mut self, peer: Peer) {
        let Some(tenant) = self.lookup(peer).copied() else {
            return;
        };
        self.walk.add_dead_owner(tenant.held, tenant.tombstones);
        self.stats.dropped = self.stats.dropped.saturating_add(tenant.held.into());
        if let Some(tenant) = self.tenants.get_mut(peer.slot.index()) {
            tenant.epoch = tenant.epoch.wrapping_add(1);
            (tenant.limit, tenant.held, tenant.tombstones, tenant.sequence) = (0, 0, 0, 0);
            (tenant.horizon, tenant.is_up) = (Horizon(0), false);
            (tenant.scanned_horizon, tenant.items_since_scan) = (Horizon(0), 0);
            tenant.peer.incarnation = Incarnation::NONE;
        }
    }

    /// The number of pages held.
    #[must_use]
    pub fn held(&self) -> u32 {
        self.tenants.iter().fold(0, |sum, tenant| sum.saturating_add(tenant.held))
    }

    /// The number of reserved frames, whether occupied or not.
    #[must_use]
    pub fn reserved(&self) -> u32 {
        self.tenants.iter().fold(0, |sum, tenant| sum.saturating_add(tenant.limit))
    }

    /// The number of frames supplied by the driver.
    #[must_use]
    pub const fn frames(&self) -> u32 {
        self.frames
    }

    /// The number of tombstones.
    #[must_use]
    pub const fn tombstones(&self) -> u32 {
        self.tombstones
    }

    /// The number of pages held for an owner, and its limit.
    #[must_use]
    pub fn usage_of(&self, slot: Slot) -> (u32, u32) {
        self.tenant(slot).map_or((0, 0), |tenant| (tenant.held, tenant.limit))
    }

    /// Iterates over the frames that hold an owner's pages.
    pub fn frames_of(&self, slot: Slot) -> impl Iterator<Item = Frame> + '_ {
        let epoch = self.tenant(slot).map(|tenant| tenant.epoch);
        let is_owned = move |key: &Key| key.owner == slot && Some(key.epoch) == epoch;
        self.table.iter().filter_map(move |record| match record.state {
            State::Held(frame) if is_owned(&record.key) => Some(frame),
            State::Held(_) | State::Filling(_) | State::Tombstone => None,
        })
    }

    /// The cumulative counters.
    #[must_use]
    pub const fn stats(&self) -> &Stats {
        &self.stats
    }
}
