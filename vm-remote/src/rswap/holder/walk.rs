//! Removes obsolete tombstones and the records of dead owners. The scan is incremental, because the
//! table may have millions of buckets and requests wait while it runs.

use crate::rswap::holder::table::State;
use crate::rswap::holder::Holder;

/// The progress of the scan.
#[derive(Debug, Default)]
pub(super) struct Walk {
    /// The frames of dead owners that remain to be freed. `tombstones` counts likewise.
    pub(super) frames: u32,
    tombstones: u32,
    /// The number of buckets that remain to be checked for obsolete tombstones.
    left: u32,
    cursor: usize,
}

impl Walk {
    /// Schedules the removal of a dead owner's records.
    pub(super) const fn add_dead_owner(&mut self, frames: u32, tombstones: u32) {
        self.frames = self.frames.saturating_add(frames);
        self.tombstones = self.tombstones.saturating_add(tombstones);
    }

    /// Schedules a scan of `buckets` buckets for obsolete tombstones.
    pub(super) const fn schedule_tombstone_scan(&mut self, buckets: u32) {
        self.left = buckets;
    }

    pub(super) const fn is_active(&self) -> bool {
        self.frames > 0 || self.tombstones > 0 || self.left > 0
    }
}

impl Holder {
    /// Scans up to [`Config::step`](super::Config::step) buckets, and returns whether work remains.
    pub fn walk(&mut self) -> bool {
        let (walk, tenants) = (&mut self.walk, &mut self.tenants);
        if !walk.is_active() {
            return false;
        }
        let (frames, tombstones) = (&mut walk.frames, &mut walk.tombstones);
        let (free, all_tombstones) = (&mut self.free, &mut self.tombstones);
        let (cursor, passed) = self.table.remove_some(walk.cursor, self.config.step, |record| {
            let tenant = tenants.get_mut(record.key.owner.index());
            let tenant = tenant.filter(|tenant| tenant.epoch == record.key.epoch);
            match (record.state, tenant) {
                (State::Filling(_) | State::Held(_), Some(_)) => false,
                (State::Filling(frame) | State::Held(frame), None) => {
                    free.push(frame);
                    *frames = frames.saturating_sub(1);
                    true
                }
                (State::Tombstone, Some(tenant)) => {
                    let is_obsolete = record.request <= tenant.horizon.0;
                    tenant.tombstones = tenant.tombstones.saturating_sub(u32::from(is_obsolete));
                    *all_tombstones = all_tombstones.saturating_sub(u32::from(is_obsolete));
                    is_obsolete
                }
                (State::Tombstone, None) => {
                    *all_tombstones = all_tombstones.saturating_sub(1);
                    *tombstones = tombstones.saturating_sub(1);
                    true
                }
            }
        });
        walk.cursor = cursor;
        walk.left = walk.left.saturating_sub(passed);
        walk.is_active()
    }
}
