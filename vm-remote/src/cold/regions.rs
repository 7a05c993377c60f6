//! Selects pages for eviction by their accessed bits, in regions of up to 2 MiB.
//!
//! In each *round*, the driver reports which pages were accessed since the previous one. A page's
//! *age* is the number of rounds since its last access. Ages are grouped into generations (1, 2, 3,
//! 4, 6, 8, 12… rounds), and the oldest is evicted first, as in Linux's multi-generational LRU.
//! Pages that were accessed only in the round of their arrival age faster, so that a scan does not
//! displace the working set (as in 2Q and ARC).
//!
//! Within a generation, eviction proceeds region by region to keep adjacent pages together. Regions
//! are ordered by the expected time until their next access: their average *interval* between
//! accesses (the inter-reference recency of LIRS; Jiang and Zhang, SIGMETRICS 2002) minus their
//! idle time. A region that has been idle for much longer than its interval counts as abandoned,
//! and is ranked by its idle time instead.
//!
//! A refault is *early* if its distance, the number of evictions since the last one from its
//! region, is less than the number of resident pages (compare Linux's workingset detection). Such a
//! page is protected for [`PROTECT_ROUNDS`], and for longer if the region keeps refaulting.

use alloc::collections::TryReserveError;
use alloc::vec::Vec;

use crate::cold::bits::{PageBitmap, REGION_PAGES};

/// The initial number of rounds for which a page is protected after an early refault.
pub const PROTECT_ROUNDS: u32 = 2;

/// At most one in this many resident pages is protected. More early refaults mean that the working
/// set does not fit, and protecting them would only displace the rest of it.
const PROTECT_DIVISOR: u64 = 8;

/// The maximum number of times that the protection period doubles.
const PROTECT_DOUBLINGS_MAX: u8 = 2;

/// The age added per idle round to a page that was accessed in one round only.
const USED_ONCE_AGING: u8 = 2;

/// Intervals are fixed-point numbers with this many units per round.
const UNITS_PER_ROUND: u32 = 16;

/// A region counts as abandoned after being idle for this multiple of its interval.
const ABANDONED_AFTER: u32 = 3;

/// The minimum age of each generation, oldest first.
const GENERATIONS: [u8; 14] = [96, 64, 48, 32, 24, 16, 12, 8, 6, 4, 3, 2, 1, 0];

/// The index of the youngest generation, which was just accessed and is never evicted.
const GENERATION_END: usize = GENERATIONS.len() - 1;

/// The index of a region in the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RegionId(pub u32);

#[derive(Debug, Clone, Copy)]
struct Region {
    is_used: bool,
    /// The number of consecutive early refaults that led to protection.
    early_refaults: u8,
    present: PageBitmap,
    ages: [u8; REGION_PAGES],
    /// Pages that have not been accessed after the round of their arrival.
    used_once: PageBitmap,
    /// Pages that were resident at the last sample and have not been evicted since.
    seen: PageBitmap,
    /// Pages that are protected until the round `protected_until` because of an early refault.
    protected: PageBitmap,
    /// Pages whose eviction is in progress.
    evicting: PageBitmap,
    /// Evicted pages that have not been seen resident again.
    swapped: PageBitmap,
    protected_until: u32,
    last_touch: u32,
    /// The average time between accesses, in units of 1/`UNITS_PER_ROUND` round.
    interval: u32,
    /// The value of the eviction counter at the last eviction from this region.
    evicted_at: u64,
    coldness: u32,
    /// The turn in which the driver last skipped this region.
    skipped_in: u32,
}

const NEW: Region = Region {
    is_used: false,
    early_refaults: 0,
    present: PageBitmap::NONE,
    ages: [0; REGION_PAGES],
    used_once: PageBitmap::NONE,
    seen: PageBitmap::NONE,
    protected: PageBitmap::NONE,
    evicting: PageBitmap::NONE,
    swapped: PageBitmap::NONE,
    protected_until: 0,
    last_touch: 0,
    interval: UNITS_PER_ROUND,
    evicted_at: 0,
    coldness: 0,
    skipped_in: 0,
};

impl Region {
    fn age_mut(&mut self, page: u16) -> Option<&mut u8> {
        self.ages.get_mut(usize::from(page))
    }

    /// The evictable pages whose age is at least `age`.
    fn older(&self, age: u8) -> PageBitmap {
        let mut old = PageBitmap::NONE;
        for page in self.present.without(self.protected).without(self.evicting).iter() {
            if self.ages.get(usize::from(page)).is_some_and(|it| *it >= age) {
                old.insert(page);
            }
        }
        old
    }

    fn touch(&mut self, round: u32) {
        let idle = round.saturating_sub(self.last_touch).saturating_mul(UNITS_PER_ROUND);
        // A moving average, in which the new sample has a weight of 1/4.
        let kept = self.interval.saturating_sub(self.interval / 4);
        self.interval = kept.saturating_add(idle / 4).max(1);
        self.last_touch = round;
    }

    fn measure(&mut self, round: u32) {
        let idle = round.saturating_sub(self.last_touch).saturating_mul(UNITS_PER_ROUND);
        self.coldness = if idle > self.interval.saturating_mul(ABANDONED_AFTER) {
            idle
        } else {
            self.interval.saturating_sub(idle)
        };
    }
}

/// The page ages of all tracked regions, and a cursor over the eviction candidates.
#[derive(Debug)]
pub struct Regions {
    list: Vec<Region>,
    /// The regions with resident pages, coldest first, as of the last round.
    order: Vec<RegionId>,
    at: usize,
    generation: usize,
    /// Incremented to make skipped regions eligible again.
    turn: u32,
    /// The cursor (`at`, `generation`) at the first region that was skipped in this turn.
    first_skipped: Option<(usize, usize)>,
    round: u32,
    evicted: u64,
    present: u64,
    protected: u64,
}

impl Regions {
    /// Allocates a table for `max` regions.
    ///
    /// # Errors
    /// Allocation failed.
    pub fn new(max: u32) -> Result<Self, TryReserveError> {
        let count = usize::try_from(max).unwrap_or(usize::MAX);
        let (mut list, mut order) = (Vec::new(), Vec::new());
        list.try_reserve_exact(count)?;
        list.resize(count, NEW);
        order.try_reserve_exact(count)?;
        Ok(Self {
            list,
            order,
            at: 0,
            generation: GENERATION_END,
            turn: 1,
            first_skipped: None,
            round: 0,
            evicted: 0,
            present: 0,
            protected: 0,
        })
    }

    fn get_mut(&mut self, id: RegionId) -> Option<&mut Region> {
        self.list.get_mut(usize::try_from(id.0).ok()?)
    }

    /// Starts tracking a region. Returns false if `id` is out of range.
    pub fn add(&mut self, id: RegionId) -> bool {
        let round = self.round;
        self.get_mut(id).is_some_and(|region| {
            *region = Region { is_used: true, last_touch: round, ..NEW };
            true
        })
    }

    /// Stops tracking a region.
    pub fn remove(&mut self, id: RegionId) {
        if let Some(region) = self.get_mut(id) {
            *region = NEW;
        }
    }

    /// Records which pages of a region are resident, and which were accessed since the last round.
    pub fn sample(&mut self, id: RegionId, present: PageBitmap, touched: PageBitmap) {
        let round = self.round;
        // Detect the refaults that the driver has not reported.
        let refaults =
            self.get_mut(id).map_or(PageBitmap::NONE, |region| region.swapped.and(present));
        for page in refaults.iter() {
            self.refaulted(id, page);
        }
        let Some(region) = self.get_mut(id).filter(|region| region.is_used) else {
            return;
        };
        let arrived = present.without(region.seen);
        region.used_once = region.used_once.without(touched).or(arrived).and(present);
        region.present = present;
        region.seen = present;
        for page in present.iter() {
            // A new page may have been prefetched, so allow one round for its first access.
            let is_touched = touched.contains(page) || arrived.contains(page);
            let older = if region.used_once.contains(page) { USED_ONCE_AGING } else { 1 };
            if let Some(age) = region.age_mut(page) {
                *age = if is_touched { 0 } else { age.saturating_add(older) };
            }
        }
        if region.protected_until <= round {
            region.protected = PageBitmap::NONE;
        }
        if !touched.is_empty() {
            region.touch(round);
        }
        region.measure(round);
    }

    /// Sorts the regions and resets the cursor. Call this after sampling all regions.
    pub fn end_round(&mut self) {
        self.round = self.round.saturating_add(1);
        self.order.clear();
        (self.present, self.protected) = (0, 0);
        for (number, region) in (0_u32..).zip(&self.list) {
            if region.is_used && !region.present.is_empty() {
                let protected = region.present.and(region.protected).count();
                self.protected = self.protected.saturating_add(u64::from(protected));
                self.present = self.present.saturating_add(u64::from(region.present.count()));
                // This does not allocate: `new` reserved the capacity.
                self.order.push(RegionId(number));
            }
        }
        let list = &self.list;
        let coldness = |id: &RegionId| {
            let region = usize::try_from(id.0).ok().and_then(|at| list.get(at));
            core::cmp::Reverse(region.map_or(0, |region| region.coldness))
        };
        netproto::sort::by_key(&mut self.order, |id| (coldness(id), *id));
        (self.at, self.generation, self.first_skipped) = (0, 0, None);
    }

    /// Returns the next eviction candidates: the oldest generation's pages in the coldest region
    /// that has any. Protected pages and pages accessed in the last round are excluded.
    ///
    /// After `None`, sample another round. If that finds nothing either, all memory is in use and
    /// eviction would cause thrashing.
    ///
    /// The same pages are returned until each is reported to [`Self::evicted`], [`Self::reset_age`]
    /// or [`Self::begin_eviction`], or their region to [`Self::skip`].
    pub fn next_cold(&mut self) -> Option<(RegionId, PageBitmap)> {
        let turn = self.turn;
        while self.generation < GENERATION_END {
            let Some(id) = self.order.get(self.at).copied() else {
                (self.at, self.generation) = (0, self.generation.saturating_add(1));
                continue;
            };
            let age = GENERATIONS.get(self.generation).copied().unwrap_or(u8::MAX);
            let region = self.get_mut(id);
            if region.as_ref().is_some_and(|region| region.skipped_in == turn) {
                self.first_skipped.get_or_insert((self.at, self.generation));
            } else {
                let cold = region.map_or(PageBitmap::NONE, |region| region.older(age));
                if !cold.is_empty() {
                    return Some((id, cold));
                }
            }
            self.at = self.at.saturating_add(1);
        }
        None
    }

    /// Skips a region that the driver cannot access now, until [`Self::retry_skipped`] is called.
    /// Its pages keep their ages.
    pub fn skip(&mut self, id: RegionId) {
        let turn = self.turn;
        if let Some(region) = self.get_mut(id) {
            region.skipped_in = turn;
        }
    }

    /// Whether [`Self::next_cold`] has skipped any region.
    #[must_use]
    pub const fn is_any_skipped(&self) -> bool {
        self.first_skipped.is_some()
    }

    /// Makes skipped regions eligible again, and rewinds the cursor to the first of them.
    pub fn retry_skipped(&mut self) {
        self.turn = self.turn.wrapping_add(1);
        if let Some(first) = self.first_skipped.take() {
            (self.at, self.generation) = first;
        }
    }

    /// Resets the age of a candidate that has been accessed meanwhile or cannot be evicted.
    pub fn reset_age(&mut self, id: RegionId, page: u16) {
        self.cancel_eviction(id, page);
        if let Some(age) = self.get_mut(id).and_then(|region| region.age_mut(page)) {
            *age = 0;
        }
    }

    /// Records that the eviction of a candidate has started.
    pub fn begin_eviction(&mut self, id: RegionId, page: u16) {
        if let Some(region) = self.get_mut(id) {
            region.evicting.insert(page);
        }
    }

    /// Records that an eviction failed for a temporary reason. The page keeps its age, and is a
    /// candidate again after the next round at the latest, unless its region is skipped.
    pub fn cancel_eviction(&mut self, id: RegionId, page: u16) {
        if let Some(region) = self.get_mut(id) {
            region.evicting.remove(page);
        }
    }

    /// Records a completed eviction.
    pub fn evicted(&mut self, id: RegionId, page: u16) {
        self.evicted = self.evicted.saturating_add(1);
        self.present = self.present.saturating_sub(1);
        let at = self.evicted;
        self.cancel_eviction(id, page);
        if let Some(region) = self.get_mut(id) {
            region.present.remove(page);
            region.seen.remove(page);
            region.swapped.insert(page);
            region.evicted_at = at;
        }
    }

    /// Records a refault, and returns whether it was early. The call is optional, because
    /// [`Self::sample`] also detects refaults.
    pub fn refaulted(&mut self, id: RegionId, page: u16) -> bool {
        let (round, evicted, resident) = (self.round, self.evicted, self.present);
        let may_protect = self.protected < resident / PROTECT_DIVISOR;
        self.present = self.present.saturating_add(1);
        let Some(region) = self.get_mut(id) else {
            return false;
        };
        region.present.insert(page);
        region.swapped.remove(page);
        if let Some(age) = region.age_mut(page) {
            *age = 0;
        }
        let is_early = evicted.saturating_sub(region.evicted_at) < resident;
        if is_early && may_protect {
            let longer = PROTECT_ROUNDS
                .saturating_mul(1 << region.early_refaults.min(PROTECT_DOUBLINGS_MAX));
            region.protected.insert(page);
            region.protected_until = round.saturating_add(longer);
            region.early_refaults = region.early_refaults.saturating_add(1);
            self.protected = self.protected.saturating_add(1);
        } else if !is_early {
            region.early_refaults = 0;
        }
        is_early
    }

    /// The number of resident pages that are not protected.
    #[must_use]
    pub const fn present(&self) -> u64 {
        self.present.saturating_sub(self.protected)
    }
}
