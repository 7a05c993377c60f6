//! Handles requests to store, fetch and release pages.

use netproto::msg::rswap::{Horizon, Item, PageCheck, Status};
use netproto::RequestId;

use crate::rswap::holder::state::Tenant;
use crate::rswap::holder::table::{Frame, Key, Record, State};
use crate::rswap::holder::Holder;
use crate::rswap::Peer;

/// The number of table buckets that may be scanned for each page that an owner stores or releases.
const BUCKETS_PER_PAGE: u32 = 1024;

/// The driver's action for a page in a STORE.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreAction {
    /// Copy the data into this frame, then call [`Holder::finish_store`] with the checksum of the
    /// copy.
    CopyInto(Frame),
    /// Copy nothing, and reply with this status.
    Reply(Status),
}

impl Holder {
    fn key(&self, from: Peer, item: &Item) -> Key {
        let epoch = self.tenant(from.slot).map_or(0, |tenant| tenant.epoch);
        Key { owner: from.slot, epoch, entry: item.entry }
    }

    /// Advances an owner's horizon, which makes the tombstones up to it obsolete.
    fn advance_horizon(&mut self, from: Peer, horizon: Horizon) {
        let Some(tenant) = self.lookup(from) else {
            return;
        };
        tenant.items_since_scan = tenant.items_since_scan.saturating_add(1);
        tenant.horizon = tenant.horizon.max(horizon);
        // A scan of the table is worthwhile only when there are many tombstones.
        if self.tombstones > self.config.tombstones / 2 {
            self.collect_tombstones(from);
        }
    }

    /// Scans for obsolete tombstones. An owner can start another scan only after its horizon has
    /// advanced and it has sent enough items, so that it cannot keep this node busy with scans.
    fn collect_tombstones(&mut self, from: Peer) {
        let buckets = self.table.buckets();
        let pause = buckets / BUCKETS_PER_PAGE;
        let is_due =
            |it: &&mut Tenant| it.horizon > it.scanned_horizon && it.items_since_scan >= pause;
        if let Some(tenant) = self.lookup(from).filter(is_due) {
            (tenant.scanned_horizon, tenant.items_since_scan) = (tenant.horizon, 0);
            self.walk.schedule_tombstone_scan(buckets);
        }
        self.walk();
    }

    fn forget_tombstones(&mut self, from: Peer, count: u32) {
        self.tombstones = self.tombstones.saturating_sub(count);
        if let Some(tenant) = self.lookup(from) {
            tenant.tombstones = tenant.tombstones.saturating_sub(count);
        }
    }

    /// Handles one page of a STORE.
    pub fn store(
        &mut self,
        from: Peer,
        (request, horizon): (RequestId, Horizon),
        item: &Item,
    ) -> StoreAction {
        self.advance_horizon(from, horizon);
        let Some(tenant) = self.lookup(from).copied() else {
            return StoreAction::Reply(Status::NoRoom);
        };
        let key = self.key(from, item);
        let known = self.table.get(key).copied();
        if let Some(record) = known {
            let is_same = record.generation == item.generation && record.check == item.check;
            match record.state {
                State::Held(_) if is_same => return StoreAction::Reply(Status::Done),
                State::Filling(frame) if is_same => return StoreAction::CopyInto(frame),
                _ => (),
            }
        }
        // A released generation may be stored again, but only by a request after the RELEASE.
        let is_old = known.is_some_and(|record| match record.state {
            State::Tombstone => record.generation > item.generation || record.request >= request.0,
            State::Held(_) | State::Filling(_) => record.generation >= item.generation,
        });
        if is_old || request.0 < tenant.horizon.0 {
            self.stats.refused_stale = self.stats.refused_stale.saturating_add(1);
            return StoreAction::Reply(Status::Stale);
        }
        let (frame, is_new) = match known.map(|record| record.state) {
            // A newer generation supersedes the old data, so its frame can be reused.
            Some(State::Held(frame) | State::Filling(frame)) => (Some(frame), false),
            Some(State::Tombstone) | None => {
                let has_room = tenant.held < tenant.limit;
                (if has_room { self.free.pop() } else { None }, true)
            }
        };
        let Some(frame) = frame else {
            self.stats.refused_no_room = self.stats.refused_no_room.saturating_add(1);
            return StoreAction::Reply(Status::NoRoom);
        };
        let record = Record {
            key,
            generation: item.generation,
            request: request.0,
            check: item.check,
            state: State::Filling(frame),
        };
        // This cannot fail: the table has room for all frames and all tombstones.
        self.table.insert(record);
        if known.is_some_and(|record| record.state == State::Tombstone) {
            self.forget_tombstones(from, 1);
        }
        if let Some(tenant) = self.lookup(from).filter(|_| is_new) {
            tenant.held = tenant.held.saturating_add(1);
        }
        StoreAction::CopyInto(frame)
    }

    /// Completes a store, and returns the status for the reply. `check` must be computed from the
    /// data in the frame.
    pub fn finish_store(&mut self, from: Peer, item: &Item, check: PageCheck) -> Status {
        let key = self.key(from, item);
        let Some(record) = self.table.get_mut(key) else {
            return Status::Busy;
        };
        let State::Filling(frame) = record.state else {
            return Status::Busy;
        };
        if record.generation != item.generation {
            return Status::Busy;
        }
        if check == record.check {
            record.state = State::Held(frame);
            self.stats.stored = self.stats.stored.saturating_add(1);
            return Status::Done;
        }
        // Discard the corrupt data. The owner will retransmit it.
        self.table.remove(key);
        self.free.push(frame);
        if let Some(tenant) = self.lookup(from) {
            tenant.held = tenant.held.saturating_sub(1);
        }
        self.stats.damaged = self.stats.damaged.saturating_add(1);
        Status::Corrupt
    }

    /// Looks up a page, and returns its frame and the checksum with which it was stored.
    ///
    /// # Errors
    /// The status for the reply: `Busy` while the frame is being filled, and otherwise `Gone`.
    pub fn fetch(&mut self, from: Peer, item: &Item) -> Result<(Frame, PageCheck), Status> {
        if self.lookup(from).is_none() {
            return Err(Status::Gone);
        }
        let record = self.table.get(self.key(from, item));
        match record.filter(|record| record.generation == item.generation) {
            Some(Record { state: State::Held(frame), check, .. }) => {
                self.stats.read = self.stats.read.saturating_add(1);
                Ok((*frame, *check))
            }
            Some(Record { state: State::Filling(_), .. }) => Err(Status::Busy),
            Some(Record { state: State::Tombstone, .. }) | None => {
                self.stats.not_held = self.stats.not_held.saturating_add(1);
                Err(Status::Gone)
            }
        }
    }

    /// Releases this and all older generations of an entry, and returns the status for the reply.
    pub fn release(
        &mut self,
        from: Peer,
        (request, horizon): (RequestId, Horizon),
        item: &Item,
    ) -> Status {
        self.advance_horizon(from, horizon);
        let Some(tenant) = self.lookup(from).copied() else {
            return Status::Busy;
        };
        let key = self.key(from, item);
        let known = self.table.get(key).copied();
        let is_after = known.is_none_or(|record| {
            record.generation <= item.generation && record.request <= request.0
        });
        match known.map(|record| record.state) {
            // A late RELEASE: the entry has since been reused or stored again.
            Some(_) if !is_after => Status::Done,
            // A duplicate, or the release of a later use whose STORE may still arrive.
            Some(State::Tombstone) => {
                if let Some(record) = self.table.get_mut(key) {
                    (record.generation, record.request) = (item.generation, request.0);
                }
                Status::Done
            }
            Some(State::Held(frame) | State::Filling(frame)) => {
                // A tombstone is needed while an earlier STORE may be in flight.
                let needs_tombstone = request.0 > tenant.horizon.0;
                if needs_tombstone && !self.add_tombstone(from, key, item.generation, request) {
                    return Status::Busy;
                }
                if !needs_tombstone {
                    self.table.remove(key);
                }
                self.free.push(frame);
                if let Some(tenant) = self.lookup(from) {
                    tenant.held = tenant.held.saturating_sub(1);
                }
                self.stats.released = self.stats.released.saturating_add(1);
                Status::Done
            }
            None => {
                let needs_tombstone = request.0 > tenant.horizon.0;
                if needs_tombstone && !self.add_tombstone(from, key, item.generation, request) {
                    return Status::Busy;
                }
                Status::Done
            }
        }
    }

    fn add_tombstone(&mut self, from: Peer, key: Key, generation: u64, request: RequestId) -> bool {
        if !self.may_add_tombstone(from) {
            self.collect_tombstones(from);
        }
        if !self.may_add_tombstone(from) {
            self.stats.busy = self.stats.busy.saturating_add(1);
            return false;
        }
        let (request, check) = (request.0, PageCheck::NONE);
        let record = Record { key, generation, request, check, state: State::Tombstone };
        let is_put = self.table.insert(record);
        self.tombstones = self.tombstones.saturating_add(u32::from(is_put));
        if let Some(tenant) = self.lookup(from).filter(|_| is_put) {
            tenant.tombstones = tenant.tombstones.saturating_add(1);
        }
        is_put
    }

    /// Whether an owner may add a tombstone: it must have fewer than remain free. An owner whose
    /// horizon is stuck thus leaves room for the others. Switches share their buffers between ports
    /// in the same way (dynamic thresholds).
    fn may_add_tombstone(&self, owner: Peer) -> bool {
        let free = self.config.tombstones.saturating_sub(self.tombstones);
        self.tenant(owner.slot).is_some_and(|tenant| tenant.tombstones < free)
    }
}
