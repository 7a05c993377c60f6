//! Manages frames and reservations, and reclaims them under memory pressure or in a drain.

use netproto::msg::rswap::{HandBack, HandBackReason, Limit};
use netproto::{Instant, Slot};

use crate::rswap::holder::state::Tenant;
use crate::rswap::holder::table::{Frame, State};
use crate::rswap::holder::Holder;
use crate::rswap::Peer;

impl Holder {
    /// Adds a frame to lend. Returns false at the maximum, under pressure or during a drain.
    pub fn add_frame(&mut self, frame: Frame) -> bool {
        let fits = self.frames < self.config.frames && self.target.is_none();
        if fits {
            self.free.push(frame);
            self.frames = self.frames.saturating_add(1);
        }
        fits
    }

    /// The number of frames that are neither reserved nor occupied.
    #[must_use]
    pub fn idle(&self) -> u32 {
        self.frames.saturating_sub(self.walk.frames).saturating_sub(self.reserved())
    }

    /// The number of frames available for new reservations: zero under pressure or in a drain.
    #[must_use]
    pub fn spare(&self) -> u32 {
        if self.target.is_some() {
            return 0;
        }
        self.idle()
    }

    /// Returns an unreserved frame to the driver. Under pressure, the number of frames does not
    /// fall below the target.
    pub fn take_frame(&mut self) -> Option<Frame> {
        let floor = self.target.map_or(0, |(target, _)| target).max(self.reserved());
        if self.frames.saturating_sub(self.walk.frames) <= floor {
            return None;
        }
        let frame = self.free.pop()?;
        self.frames = self.frames.saturating_sub(1);
        Some(frame)
    }

    /// Caps future grants to an owner. Its existing reservation is not reduced.
    pub fn set_quota(&mut self, slot: Slot, pages: u32) {
        if let Some(tenant) = self.tenants.get_mut(slot.index()) {
            tenant.quota = pages;
        }
    }

    /// Sets the number of frames to shrink to, or ends the pressure with `None`. Under pressure, no
    /// reservation grows, and owners are asked to remove the excess. A drain takes precedence.
    pub fn set_pressure(&mut self, frames: Option<u32>) {
        let is_drain = matches!(self.target, Some((_, HandBackReason::Drain)));
        if !is_drain {
            self.target = frames.map(|frames| (frames, HandBackReason::Pressure));
        }
    }

    /// Starts asking all owners to remove all their pages.
    pub fn drain(&mut self) {
        self.target = Some((0, HandBackReason::Drain));
    }

    /// Cancels a drain, and clears any pressure target.
    pub fn undrain(&mut self) {
        self.target = None;
    }

    /// Whether no page is held and no frame is reserved.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        self.reserved() == 0 && self.held() == 0
    }

    /// Takes over the owners and tombstones of a holder that is being replaced, because old STOREs
    /// may still be in flight. Returns false unless `old` [is unused](Self::is_unused) and its
    /// tombstones fit.
    #[must_use]
    pub fn take_over(&mut self, old: &Self) -> bool {
        if !old.is_unused() || self.config.tombstones < old.tombstones {
            return false;
        }
        self.tenants.clone_from(&old.tenants);
        let mut left = old.tenants.iter().fold(0_u32, |sum, it| sum.saturating_add(it.tombstones));
        let mut records = old.table.iter();
        // This scan delays no fetch, because no pages are held, and tombstones are usually few.
        while left > 0 {
            let Some(record) = records.next() else { break };
            let tenant = self.tenant(record.key.owner);
            if record.state == State::Tombstone
                && tenant.is_some_and(|it| it.epoch == record.key.epoch)
            {
                self.tombstones =
                    self.tombstones.saturating_add(u32::from(self.table.insert(*record)));
                left = left.saturating_sub(1);
            }
        }
        true
    }

    /// Handles a RESERVE, and returns the GRANT, or `None` for a stale request or an unknown peer.
    /// The new limit is never below the number of pages held for the owner.
    pub fn reserve(&mut self, from: Peer, request: &Limit) -> Option<Limit> {
        let spare = self.spare();
        let tenant = self.lookup(from)?;
        if request.sequence > tenant.sequence {
            tenant.sequence = request.sequence;
            let max = tenant.limit.saturating_add(spare).min(tenant.quota.max(tenant.limit));
            tenant.limit = request.limit.min(max).max(tenant.held);
        } else if request.sequence < tenant.sequence {
            return None;
        }
        let (sequence, limit, quota) = (tenant.sequence, tenant.limit, tenant.quota);
        let spare = self.spare().min(quota.saturating_sub(limit));
        Some(Limit { sequence, limit, spare })
    }

    /// The number of reserved frames above the target, and the reason for the target.
    fn excess(&self) -> Option<(u32, HandBackReason)> {
        let (target, reason) = self.target?;
        let excess = self.reserved().saturating_sub(target);
        (excess > 0).then_some((excess, reason))
    }

    /// Returns the next HAND_BACK to send. Owners share the excess in proportion to their limits.
    pub fn poll_hand_back(&mut self, now: Instant) -> Option<(Peer, HandBack)> {
        let (excess, reason) = self.excess()?;
        let reserved = u64::from(self.reserved());
        let pause = self.config.hand_back_pause;
        let is_due =
            |tenant: &&mut Tenant| tenant.is_up && tenant.limit > 0 && tenant.hand_back_at <= now;
        let tenant = self.tenants.iter_mut().find(is_due)?;
        tenant.hand_back_at = now.after(pause);
        let share = u64::from(excess).saturating_mul(u64::from(tenant.limit));
        let share = share.div_ceil(reserved.max(1));
        let pages = u32::try_from(share).unwrap_or(u32::MAX).min(tenant.limit);
        self.stats.hand_backs = self.stats.hand_backs.saturating_add(1);
        Some((tenant.peer, HandBack { pages, reason, limit: tenant.limit }))
    }

    /// The time at which [`Self::poll_hand_back`] is next due.
    #[must_use]
    pub fn poll_timeout(&self, now: Instant) -> Option<Instant> {
        self.excess()?;
        let due = self.tenants.iter().filter(|tenant| tenant.is_up && tenant.limit > 0);
        due.map(|tenant| tenant.hand_back_at.max(now)).min()
    }
}

#[cfg(test)]
mod tests {
    use netproto::msg::rswap::{Horizon, Item, PageCheck, Status};
    use netproto::{Duration, Incarnation, RequestId};

    use super::super::{Config, StoreAction};
    use super::*;

    fn peer(slot: u8) -> Peer {
        Peer { slot: Slot::new(slot).expect("a slot"), incarnation: Incarnation([slot + 1; 16]) }
    }

    #[test]
    fn a_replacement_inherits_tombstones() {
        let config = |frames| Config {
            frames,
            tombstones: 8,
            hand_back_pause: Duration::from_ms(50),
            step: 64,
        };
        let mut old = Holder::new(config(4)).expect("memory");
        assert!(old.add_frame(Frame(0)));
        old.peer_up(peer(1));
        let limit = |sequence, limit| Limit { sequence, limit, spare: 0 };
        let _ = old.reserve(peer(1), &limit(1, 1));
        let item = Item {
            position: 0,
            status: Status::Request,
            entry: 7,
            check: PageCheck::NONE,
            generation: 1,
        };
        // The RELEASE overtakes its STORE.
        let released = old.release(peer(1), (RequestId(6), Horizon(5)), &item);
        assert_eq!(released, Status::Done);
        let mut new = Holder::new(config(8)).expect("memory");
        assert!(!new.take_over(&old), "a frame is still reserved");
        let _ = old.reserve(peer(1), &limit(2, 0));

        assert!(new.take_over(&old));
        assert_eq!(new.tombstones(), 1);
        assert!(new.add_frame(Frame(0)));
        assert_eq!(new.reserve(peer(1), &limit(1, 1)), None, "a stale request");
        assert!(new.reserve(peer(1), &limit(3, 1)).is_some());
        let late = new.store(peer(1), (RequestId(5), Horizon(5)), &item);
        assert_eq!(late, StoreAction::Reply(Status::Stale));
        let next = Item { entry: 8, ..item };
        let older = new.store(peer(1), (RequestId(4), Horizon(4)), &next);
        assert_eq!(older, StoreAction::Reply(Status::Stale), "from before the horizon");
        assert_eq!(
            new.store(peer(1), (RequestId(7), Horizon(5)), &next),
            StoreAction::CopyInto(Frame(0))
        );
    }

    #[test]
    fn one_owner_gets_no_more_than_its_quota() {
        let hand_back_pause = Duration::from_ms(50);
        let config = Config { frames: 20, tombstones: 8, hand_back_pause, step: 1024 };
        let mut holder = Holder::new(config).expect("memory");
        assert!((0..20).all(|frame| holder.add_frame(Frame(frame))));
        let ask = |holder: &mut Holder, slot, sequence, limit| {
            let grant = holder.reserve(peer(slot), &Limit { sequence, limit, spare: 0 });
            grant.map(|grant| (grant.limit, grant.spare))
        };
        for slot in [0, 1] {
            holder.peer_up(peer(slot));
            holder.set_quota(peer(slot).slot, 8);
        }
        assert_eq!(ask(&mut holder, 0, 1, 16), Some((8, 0)));
        assert_eq!(ask(&mut holder, 1, 1, 5), Some((5, 3)), "the quota is per owner");
        holder.set_quota(peer(0).slot, 6);
        assert_eq!(ask(&mut holder, 0, 2, 16), Some((8, 0)), "the reservation remains");
        assert_eq!(ask(&mut holder, 0, 3, 2), Some((2, 4)));
        assert_eq!(ask(&mut holder, 0, 4, 16), Some((6, 0)));
        holder.set_quota(peer(0).slot, u32::MAX);
        assert_eq!(ask(&mut holder, 0, 5, 99), Some((15, 0)), "all unreserved frames");
    }
}
