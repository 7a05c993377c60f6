//! Runs the owner's timers, and builds its outgoing messages.

use netproto::limits::SWAP_CONTENTS_LEN_MAX;
use netproto::msg::rswap::{Batch, BatchFlags, Horizon, Item, PageCheck, Status, SwapGet};
use netproto::{Instant, Kind, RequestId, Slot};

use crate::retry::{Retry, Step};
use crate::rswap::owner::op::{Op, OpId, OpKind};
use crate::rswap::owner::state::OP_BITS;
use crate::rswap::owner::{Owner, Reachability};
use crate::rswap::{bit, Body, Items, Transmit};

/// The time at which a request next needs attention. Polls a copy, so the timer is unchanged.
fn due(mut retry: Retry, now: Instant) -> Instant {
    match retry.poll(now) {
        Step::Wait(span) => now.after(span),
        Step::Send | Step::GiveUp => now,
    }
}

impl Owner {
    /// Completes a batch or starts its next phase, if it has no open position left.
    pub(super) fn finish_if_done(&mut self, now: Instant, id: OpId) {
        let Some(op) = self.op_mut(id).filter(|op| op.open() == 0) else {
            return;
        };
        match op.kind {
            OpKind::Evict | OpKind::Fetch => op.is_finished = true,
            OpKind::RepairRead => self.store_repaired(now, id),
            OpKind::RepairStore => self.end_repair(id),
            OpKind::Release => {
                self.take_op(id);
            }
        }
    }

    fn drive(&mut self, now: Instant, id: OpId) {
        let Some(op) = self.op_mut(id).filter(|op| !op.is_finished) else {
            return;
        };
        match op.retry.poll(now) {
            Step::Wait(_) => (),
            Step::Send => {
                let transmissions = op.retry.transmissions();
                let source = (op.is_reading() && transmissions > 1)
                    .then(|| (0..32_u8).find(|at| op.open() & bit(*at) != 0))
                    .flatten()
                    .and_then(|at| op.source(at));
                // The holder did not reply, so try another copy.
                if source.is_some() {
                    self.choose_sources(id, source);
                }
                if let Some(op) = self.op_mut(id) {
                    op.send_open();
                }
                let again = u64::from(transmissions > 1);
                self.stats.sent_again = self.stats.sent_again.saturating_add(again);
            }
            Step::GiveUp => {
                let open = op.open();
                crate::rswap::positions(open).for_each(|at| op.fail(at));
            }
        }
        self.finish_if_done(now, id);
    }

    /// Performs all work that is due. Call it on timeouts, and also after commands and messages.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.walk();
        self.reserve(now);
        self.release(now);
        self.repair(now);
        for id in self.op_ids() {
            self.drive(now, id);
        }
        for holder in
            self.holders.iter_mut().filter(|holder| holder.reachability == Reachability::Up)
        {
            if let Some((_, retry)) = &mut holder.pending_reserve {
                holder.reserve_unsent |= retry.poll(now) == Step::Send;
            }
        }
    }

    /// Whether [`Self::handle_timeout`] has background work: releases, repairs or a table scan.
    #[must_use]
    pub fn has_background_work(&self) -> bool {
        self.walk.is_active()
            || !self.to_release.is_empty()
            || !self.unrepaired.is_empty()
            || self.ops.iter().flatten().any(|op| op.kind == OpKind::RepairStore)
    }

    /// The time at which [`Self::handle_timeout`] is next due.
    #[must_use]
    pub fn poll_timeout(&self, now: Instant) -> Option<Instant> {
        let wait = |retry: &Retry| due(*retry, now);
        let ops = self.ops.iter().flatten().filter(|op| !op.is_finished).map(|op| wait(&op.retry));
        let up = self.holders.iter().filter(|holder| holder.reachability == Reachability::Up);
        let reserves =
            up.filter_map(|holder| holder.pending_reserve.as_ref()).map(|(_, retry)| wait(retry));
        let repair = (!self.unrepaired.is_empty()).then_some(self.repair_after.max(now));
        let release = (!self.to_release.is_empty()).then(|| now.after(self.config.fetch.first));
        let walk = self.walk.is_active().then_some(now);
        ops.chain(reserves).chain(repair).chain(release).chain(walk).min()
    }

    /// The time at which [`Self::poll_transmit_of`] is next due for an unfinished batch.
    #[must_use]
    pub fn poll_timeout_of(&self, now: Instant, id: OpId) -> Option<Instant> {
        self.op(id).filter(|op| !op.is_finished).map(|op| due(op.retry, now))
    }

    /// Reports each finished eviction or fetch once. The batch can be queried until
    /// [`Self::commit`] or [`Self::end_fetch`] removes it.
    pub fn poll_finished(&mut self) -> Option<(OpId, OpKind)> {
        let is_unreported = |op: &&mut Op| op.is_finished && !op.is_reported;
        let at =
            self.ops.iter_mut().position(|op| op.as_mut().as_ref().is_some_and(is_unreported))?;
        let id = OpId(u16::try_from(at).ok()?);
        let op = self.op_mut(id)?;
        op.is_reported = true;
        Some((id, op.kind))
    }

    fn horizon(&self, slot: Slot) -> Horizon {
        let next = RequestId(self.sequence.saturating_add(1) << OP_BITS);
        let storing = self.ops.iter().flatten().filter(|op| {
            op.is_storing()
                && op.lanes.iter().any(|lane| lane.holder == Some(slot) && lane.open != 0)
        });
        Horizon(storing.map(|op| op.request).min().unwrap_or(next).0)
    }

    /// Builds the GET for the page that a task is waiting for.
    fn build_get(&self, id: OpId) -> Option<Transmit> {
        let op = self.op(id)?;
        let to = self.holders.get(op.source(0)?)?.peer;
        let entry = op.entry(0)?;
        let generation = self.entry(entry)?.generation;
        let (request, flags) = (op.request, op.flags | op.retransmit_flag());
        let get = SwapGet { request, entry: entry.0, generation, flags };
        Some(Transmit { to, body: Body::Get(get) })
    }

    fn build_transmit(&mut self, id: OpId) -> Option<Transmit> {
        let op = self.op(id)?;
        let at = op.lanes.iter().position(|lane| lane.unsent != 0)?;
        let lane = *op.lanes.get(at)?;
        if op.flags.contains(BatchFlags::FAULT) && lane.unsent & bit(0) != 0 {
            self.op_mut(id)?.lanes.get_mut(at)?.unsent &= !bit(0);
            return self.build_get(id);
        }
        let first = u8::try_from(lane.unsent.trailing_zeros()).ok()?;
        let slot = lane.holder.or_else(|| op.source(first));
        let mut items = Items::new();
        let (mut taken, mut bytes_left) = (0, SWAP_CONTENTS_LEN_MAX);
        for position in crate::rswap::positions(lane.unsent) {
            let is_there = lane.holder.is_some() || op.source(position) == slot;
            let entry_id = op.entry(position);
            let entry = entry_id.and_then(|id| self.entry(id));
            let (Some(entry_id), Some(entry)) = (entry_id, entry.filter(|_| is_there)) else {
                continue;
            };
            let check = if op.is_storing() { entry.check } else { PageCheck::NONE };
            let Some(left) = bytes_left.checked_sub(check.len.into()) else {
                break;
            };
            (taken, bytes_left) = (taken | bit(position), left);
            let (status, entry_id) = (Status::Request, entry_id.0);
            let generation = entry.generation;
            items.push(Item { position, status, entry: entry_id, check, generation });
        }
        let kind = match op.kind {
            OpKind::Evict | OpKind::RepairStore => Kind::SWAP_STORE,
            OpKind::Fetch | OpKind::RepairRead => Kind::SWAP_FETCH,
            OpKind::Release => Kind::SWAP_RELEASE,
        };
        let (request, flags) = (op.request, op.retransmit_flag());
        let lane = self.op_mut(id)?.lanes.get_mut(at)?;
        // If no page could be included, clear the mask so that the caller's loop ends.
        lane.unsent &= if taken == 0 { 0 } else { !taken };
        let slot = slot.filter(|_| taken != 0)?;
        let to = self.holders.get(slot)?.peer;
        let header = Batch { request, horizon: self.horizon(slot), count: items.len(), flags };
        Some(Transmit { to, body: Body::Batch { kind, op: id, header, items } })
    }

    /// Combines [`Self::handle_timeout`] and [`Self::poll_transmit`] for one batch, so that the
    /// task that started it need not wait for other batches. Call it until it returns `None`.
    pub fn poll_transmit_of(&mut self, now: Instant, id: OpId) -> Option<Transmit> {
        self.drive(now, id);
        while self.op(id).is_some_and(|op| op.lanes.iter().any(|lane| lane.unsent != 0)) {
            if let Some(transmit) = self.build_transmit(id) {
                return Some(transmit);
            }
        }
        None
    }

    /// The next message to send.
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        if let Some(holder) = self.holders.iter_mut().find(|holder| holder.reserve_unsent) {
            holder.reserve_unsent = false;
            if let Some((request, _)) = holder.pending_reserve {
                return Some(Transmit { to: holder.peer, body: Body::Reserve(request) });
            }
        }
        for id in self.op_ids() {
            while self.op(id).is_some_and(|op| op.lanes.iter().any(|lane| lane.unsent != 0)) {
                if let Some(transmit) = self.build_transmit(id) {
                    return Some(transmit);
                }
            }
        }
        None
    }
}
