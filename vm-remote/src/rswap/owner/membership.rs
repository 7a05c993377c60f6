//! Handles membership changes, reservations and hand-back requests.

use netproto::msg::rswap::{HandBack, HandBackReason, Limit};
use netproto::{Instant, Slot};

use crate::rswap::owner::op::OpKind;
use crate::rswap::owner::{HolderRecord, Owner, Reachability};
use crate::rswap::{bit, Peer};

impl Owner {
    /// Marks a holder as reachable. An incarnation that has been declared dead stays dead.
    pub fn peer_up(&mut self, now: Instant, peer: Peer) {
        let Some(holder) = self.holders.get(peer.slot).copied() else {
            return;
        };
        if holder.peer == peer {
            if let Some(holder) = self.holders.lookup(peer) {
                holder.reachability = Reachability::Up;
            }
            return;
        }
        self.peer_dead(now, holder.peer);
        if let Some(holder) = self.holders.get_mut(peer.slot) {
            holder.peer = peer;
            holder.reachability = Reachability::Up;
            (holder.is_drained, holder.shed_until) = (false, Instant::ZERO);
        }
    }

    /// Marks a holder as unreachable. Pending stores to it fail, and fetches switch to another copy
    /// or keep waiting.
    pub fn peer_silent(&mut self, now: Instant, peer: Peer) {
        let Some(holder) = self.holders.lookup(peer) else {
            return;
        };
        holder.reachability = Reachability::Silent;
        self.stop_storing(now, peer.slot);
        self.redirect_reads(now, peer.slot);
    }

    /// Handles a holder that has been declared dead. All its copies are lost.
    pub fn peer_dead(&mut self, now: Instant, peer: Peer) {
        let Some(holder) = self.holders.lookup(peer) else {
            return;
        };
        holder.reachability = Reachability::Dead;
        let has_any = holder.used > 0;
        holder.has_dead_copies |= has_any;
        (holder.limit, holder.used, holder.spare) = (0, 0, 0);
        (holder.held, holder.to_shed) = (0, 0);
        holder.pending_reserve = None;
        holder.reserve_unsent = false;
        if has_any {
            self.walk.add_dead_holder(peer.slot, self.entries.size());
            // Update the entries of active batches now. The incremental scan handles the rest.
            for id in self.op_ids() {
                for position in 0..32 {
                    if let Some(entry) = self.op(id).and_then(|op| op.entry(position)) {
                        self.refresh(entry);
                    }
                }
            }
        }
        self.stop_storing(now, peer.slot);
        for id in self.op_ids() {
            let targets_peer = self.op(id).is_some_and(|op| {
                matches!(op.kind, OpKind::Release | OpKind::RepairRead)
                    && op.lanes.iter().any(|lane| lane.holder == Some(peer.slot))
            });
            if let Some(op) = targets_peer.then(|| self.take_op(id)).flatten() {
                self.forget_repair(id, &op);
            }
        }
        self.redirect_reads(now, peer.slot);
    }

    fn stop_storing(&mut self, now: Instant, slot: Slot) {
        for id in self.op_ids() {
            let Some(op) = self.op_mut(id).filter(|op| op.is_storing()) else {
                continue;
            };
            let lanes = op.lanes.iter().filter(|lane| lane.holder == Some(slot));
            let open = lanes.fold(0, |open, lane| open | lane.open);
            crate::rswap::positions(open).for_each(|position| op.fail(position));
            self.finish_if_done(now, id);
        }
    }

    fn redirect_reads(&mut self, now: Instant, slot: Slot) {
        for id in self.op_ids() {
            let Some(op) = self.op(id).filter(|op| op.is_reading()) else {
                continue;
            };
            let affected = (0..32_u8)
                .filter(|at| op.open() & bit(*at) != 0 && op.source(*at) == Some(slot))
                .fold(0, |mask, at| mask | bit(at));
            if affected == 0 {
                continue;
            }
            self.choose_sources(id, Some(slot));
            if let Some(op) = self.op_mut(id) {
                crate::rswap::positions(affected).for_each(|at| op.send_again(at));
            }
            self.finish_if_done(now, id);
        }
    }

    /// Records how many more pages a holder offers. A nonzero offer shows that its drain has ended.
    pub fn set_spare(&mut self, slot: Slot, pages: u32) {
        if let Some(holder) = self.holders.get_mut(slot) {
            holder.spare = pages;
            holder.is_drained &= pages == 0;
        }
    }

    /// Sets the number of unused frames to keep reserved. Call this ahead of demand, because an
    /// eviction without a reservation is refused. Returns whether the goal has grown or is unmet.
    pub fn set_goal(&mut self, pages: u32) -> bool {
        let has_grown = pages > self.goal;
        self.goal = pages;
        has_grown || self.unused() < pages
    }

    /// The number of reserved but unused frames on all holders.
    #[must_use]
    pub fn unused(&self) -> u32 {
        self.holders.iter().fold(0, |sum, holder| sum.saturating_add(holder.unused()))
    }

    /// Reserves frames on the holders with the most to spare, or returns a large surplus.
    pub(super) fn reserve(&mut self, now: Instant) {
        let policy = self.config.fetch;
        let goal = self.goal;
        let is_target = |holder: &&mut HolderRecord| holder.is_target(now);
        let targets =
            self.holders.iter_mut().filter(is_target).filter(|it| it.has_frames()).count();
        // Two copies need two holders, so if there are several, each covers at most half the goal.
        let cap = if targets > 1 { goal.div_ceil(2) } else { goal };
        loop {
            let have = self.holders.iter().filter(|it| it.is_target(now));
            let have = have.map(|holder| holder.expected().min(cap));
            let missing = goal.saturating_sub(have.fold(0, u32::saturating_add));
            let free = self.holders.iter_mut().filter(is_target);
            let free = free
                .filter(|it| it.pending_reserve.is_none() && it.spare > 0 && it.expected() < cap);
            let Some(holder) = free.max_by_key(|holder| holder.spare).filter(|_| missing > 0)
            else {
                break;
            };
            let more = cap.saturating_sub(holder.expected()).min(missing).min(holder.spare);
            holder.request_limit(now, holder.limit.max(holder.used).saturating_add(more), policy);
        }
        self.reserve_anywhere(now);
        let unused = self.unused();
        if unused > goal.saturating_mul(2).saturating_add(64) {
            let surplus = unused.saturating_sub(goal);
            let free = self.holders.iter_mut().filter(|holder| holder.pending_reserve.is_none());
            if let Some(holder) = free.max_by_key(|holder| holder.unused()) {
                let less = surplus.min(holder.unused());
                holder.request_limit(now, holder.limit.saturating_sub(less), policy);
            }
        }
    }

    /// Reserves the remaining shortfall, without the cap per holder.
    fn reserve_anywhere(&mut self, now: Instant) {
        let (policy, goal) = (self.config.fetch, self.goal);
        loop {
            let have = self.holders.iter().filter(|it| it.is_target(now));
            let have = have.map(HolderRecord::expected).fold(0, u32::saturating_add);
            let missing = goal.saturating_sub(have);
            let free = self.holders.iter_mut().filter(|holder| holder.is_target(now));
            let free = free.filter(|holder| holder.pending_reserve.is_none() && holder.spare > 0);
            let Some(holder) = free.max_by_key(|holder| holder.spare).filter(|_| missing > 0)
            else {
                return;
            };
            let more = missing.min(holder.spare);
            holder.request_limit(now, holder.limit.max(holder.used).saturating_add(more), policy);
        }
    }

    /// Handles the reply to a RESERVE.
    pub fn handle_grant(&mut self, from: Peer, grant: &Limit) {
        let is_known = self.holders.lookup(from).is_some_and(|holder| holder.handle_grant(grant));
        self.stats.stray = self.stats.stray.saturating_add(u64::from(!is_known));
    }

    /// Handles a HAND_BACK. Unused reservations are returned first, and then copies are marked
    /// `Unwanted`. These are released once the page is on another holder or resident again.
    pub fn handle_hand_back(&mut self, now: Instant, from: Peer, message: &HandBack) {
        let (policy, pause) = (self.config.fetch, self.config.shed_pause);
        let Some(holder) =
            self.holders.lookup(from).filter(|holder| holder.reachability == Reachability::Up)
        else {
            return;
        };
        holder.shed_until = now.after(pause);
        holder.is_drained |= message.reason == HandBackReason::Drain;
        holder.spare = 0;
        let returned = holder.unused().min(message.pages);
        // The same request corrects the holder's limit if the two sides disagree.
        if returned > 0 || message.limit != holder.limit {
            holder.request_limit(now, holder.limit.saturating_sub(returned), policy);
        }
        // Copies that are already being removed count towards the request.
        let leaving = holder.used.saturating_sub(holder.held);
        let left = message.pages.saturating_sub(returned).saturating_sub(leaving);
        holder.to_shed = left.min(holder.held);
        if holder.to_shed > 0 {
            self.walk.shed(self.entries.size());
        }
    }
}
