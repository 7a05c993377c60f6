//! Chooses the pages to prefetch on a fault.
//!
//! Faults are grouped by address into a few *patterns*, so that threads which scan different
//! regions are tracked separately. If most recent distances between a pattern's faults are equal,
//! that distance is its *stride*, and prefetching follows it. A stride of one is a sequential scan.
//! The stride is found by a Boyer-Moore majority vote over a growing window, as in Leap (Maruf and
//! Chowdhury, USENIX ATC 2020). Without a stride, the block around the fault is prefetched.
//!
//! The prefetch window doubles when the hit rate is high, and halves when it is low. At zero,
//! occasional probes detect when prefetching becomes useful again.
//!
//! Along a stride, pages are requested in *chunks*, each when the program reaches the previous one.
//! One chunk is thus in flight while the other is in use, and no page is requested twice.
//!
//! Faults far from every pattern share one history, which detects wide strides. Two such faults
//! close together start a new pattern. It replaces the least recently used one, although patterns
//! with a stride are retained longer. An isolated fault inherits the stride of the latest scan, as
//! long as such faults tend to be followed by a second one.

mod pattern;
#[cfg(test)]
mod tests;

use pattern::Pattern;

/// The maximum number of pages in a chunk. Up to two chunks may be ahead of the program.
pub const WINDOW_MAX: u8 = 64;

/// The maximum number of pages prefetched around a fault that has no stride.
const AROUND_MAX: u8 = 7;

/// The number of patterns tracked by address, in addition to `far`.
const PATTERNS: usize = 6;

/// The number of isolated faults remembered as possible starts of a pattern.
const SINGLES: usize = 32;

/// A fault within this many pages of a pattern's last fault belongs to that pattern.
const NEAR: u64 = 256;

/// The maximum confidence that an isolated fault starts a scan. The confidence rises when a second
/// fault follows, and falls when the first is forgotten without one.
const CONFIDENCE_MAX: u8 = 4;
const CONFIDENCE_TO_INHERIT: u8 = 2;

/// The number of hits and misses between adjustments of the window.
const ADJUST_EVERY: u32 = 16;

/// The hit rates, in per cent, needed to keep the window and to grow it. A prefetched page costs
/// about a third as much as one that is requested alone.
const HIT_RATE_KEEP: u32 = 35;
const HIT_RATE_GROW: u32 = 60;

/// While the window is zero, one in this many faults prefetches as a probe.
const PROBE_EVERY: u32 = 32;

/// The position of prefetched pages relative to the fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// At multiples of this distance, in pages.
    Stride(i64),
    /// In the aligned block that contains the fault.
    Around,
}

/// An iterator over the page numbers to prefetch.
#[derive(Debug, Clone, Copy)]
pub struct Plan {
    /// The starting point, which is not itself prefetched.
    page: u64,
    shape: Shape,
    count: u8,
    done: u8,
}

impl Plan {
    /// The position of the pages relative to the fault.
    #[must_use]
    pub const fn shape(&self) -> Shape {
        self.shape
    }

    /// The number of pages planned.
    #[must_use]
    pub const fn count(&self) -> u8 {
        self.count
    }
}

impl Iterator for Plan {
    type Item = u64;

    /// Returns the next page, in the order of expected use.
    fn next(&mut self) -> Option<u64> {
        if self.done >= self.count {
            return None;
        }
        self.done = self.done.saturating_add(1);
        match self.shape {
            Shape::Stride(stride) => {
                self.page.checked_add_signed(stride.checked_mul(i64::from(self.done))?)
            }
            Shape::Around => {
                // Ascend from the fault, and wrap around within the aligned block of eight.
                let block = u64::from(AROUND_MAX);
                let offset = self.page.wrapping_add(u64::from(self.done)) & block;
                Some(self.page & !block | offset)
            }
        }
    }
}

/// The prefetcher of one address space.
#[derive(Debug, Clone, Copy)]
pub struct Prefetcher {
    /// The history of the faults that belong to no pattern in `near`.
    far: Pattern,
    near: [Pattern; PATTERNS],
    /// Recent isolated faults, each of which may start a pattern.
    singles: [Option<u64>; SINGLES],
    next_single: usize,
    scan_confidence: u8,
    /// The window sizes for `Stride` and `Around`.
    windows: [u8; 2],
    hits: [u32; 2],
    misses: [u32; 2],
    since_probe: u32,
}

impl Default for Prefetcher {
    fn default() -> Self {
        Self::new()
    }
}

const fn kind_of(shape: Shape) -> usize {
    match shape {
        Shape::Stride(_) => 0,
        Shape::Around => 1,
    }
}

impl Prefetcher {
    /// Creates a prefetcher with no history.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            far: Pattern::new(),
            near: [Pattern::new(); PATTERNS],
            singles: [None; SINGLES],
            next_single: 0,
            scan_confidence: CONFIDENCE_TO_INHERIT,
            windows: [8, 7],
            hits: [0; 2],
            misses: [0; 2],
            since_probe: 0,
        }
    }

    /// Finds the pattern for a page: one whose prefetch run covers it, or else the nearest.
    fn pattern_of(&mut self, page: u64) -> Option<&mut Pattern> {
        if self.far.covers(page) {
            return Some(&mut self.far);
        }
        let rank = |pattern: &Pattern| {
            let distance = pattern.distance_to(page)?;
            let is_covered = pattern.covers(page);
            (is_covered || distance <= NEAR).then_some((!is_covered, distance))
        };
        let ranked = self.near.iter_mut().filter_map(|it| Some((rank(it)?, it)));
        ranked.min_by_key(|(rank, _)| *rank).map(|(_, it)| it)
    }

    /// Handles a fault that belongs to no pattern, and returns the shape to prefetch. The fault may
    /// be part of a wide stride, or the first or second of a new pattern.
    fn unmatched_fault(&mut self, page: u64) -> Shape {
        self.far.step(page);
        if self.far.stride().is_some() {
            return self.far.shape();
        }
        let single = self.singles.iter_mut().flatten().find(|it| it.abs_diff(page) <= NEAR);
        let (before, parent) = match single {
            Some(single) => (core::mem::replace(single, page), None),
            None => (page, self.parent()),
        };
        if before == page && parent.is_none() {
            self.add_single(page);
            return Shape::Around;
        }
        self.scan_confidence =
            self.scan_confidence.saturating_add(u8::from(before != page)).min(CONFIDENCE_MAX);
        let mut pattern = Pattern::begin(before, parent);
        if before != page {
            pattern.step(page);
        }
        self.near.iter_mut().for_each(Pattern::increase_age);
        if let Some(oldest) = self.near.iter_mut().max_by_key(|it| it.replacement_age()) {
            self.scan_confidence =
                self.scan_confidence.saturating_sub(u8::from(oldest.is_single()));
            *oldest = pattern;
        }
        pattern.shape()
    }

    /// The latest scan, whose history a new pattern inherits if the confidence is high enough.
    fn parent(&self) -> Option<Pattern> {
        let scans = self.near.iter().filter(|it| it.stride().is_some());
        let parent = scans.min_by_key(|it| it.replacement_age()).copied();
        parent.filter(|_| self.scan_confidence >= CONFIDENCE_TO_INHERIT)
    }

    fn add_single(&mut self, page: u64) {
        let at = self.next_single % SINGLES;
        self.next_single = at.saturating_add(1);
        let before = self.singles.get_mut(at).and_then(|entry| entry.replace(page));
        self.scan_confidence = self.scan_confidence.saturating_sub(u8::from(before.is_some()));
    }

    /// Records a fault on a page that has not been requested, and returns the pages to prefetch.
    pub fn fault(&mut self, page: u64) -> Plan {
        let shape = match self.pattern_of(page) {
            Some(pattern) => {
                let is_second = pattern.is_single();
                pattern.step(page);
                let shape = pattern.shape();
                self.scan_confidence =
                    self.scan_confidence.saturating_add(u8::from(is_second)).min(CONFIDENCE_MAX);
                shape
            }
            None => self.unmatched_fault(page),
        };
        self.plan(page, page, shape)
    }

    /// Records a fault on a prefetched page, and returns the next chunk if it is due.
    pub fn reached(&mut self, page: u64) -> Plan {
        let pattern = match self.pattern_of(page) {
            Some(pattern) => pattern,
            None => &mut self.far,
        };
        pattern.step(page);
        let shape = pattern.shape();
        match pattern.reached_chunk_end(page) {
            Some(last) => self.plan(page, last, shape),
            None => Plan { page, shape, count: 0, done: 0 },
        }
    }

    /// Plans the pages that follow `page`, for the pattern whose last fault was `at`.
    fn plan(&mut self, at: u64, page: u64, shape: Shape) -> Plan {
        let count = self.count(shape);
        if let (Shape::Stride(stride), true) = (shape, count > 0) {
            if let Some(pattern) = self.pattern_at(at) {
                pattern.record_chunk(page, stride, count);
            }
        }
        Plan { page, shape, count, done: 0 }
    }

    /// The pattern whose last fault was on `page`.
    fn pattern_at(&mut self, page: u64) -> Option<&mut Pattern> {
        let Self { far, near, .. } = self;
        near.iter_mut().chain([far]).find(|it| it.distance_to(page) == Some(0))
    }

    /// The number of pages to prefetch: the window, or an occasional probe if that is zero.
    fn count(&mut self, shape: Shape) -> u8 {
        let count = self.windows.get(kind_of(shape)).copied().unwrap_or(0);
        if count > 0 {
            return count;
        }
        self.since_probe = self.since_probe.saturating_add(1);
        if self.since_probe < PROBE_EVERY {
            return 0;
        }
        self.since_probe = 0;
        2
    }

    /// Records that a fault mapped all of `low..=high`. These pages will not fault, so the next
    /// distance is measured from the end of the range.
    pub fn mapped(&mut self, low: u64, high: u64) {
        let Self { far, near, .. } = self;
        let is_inside = |it: &&mut Pattern| it.is_within(low, high);
        if let Some(pattern) = near.iter_mut().chain([far]).find(is_inside) {
            pattern.mapped(low, high);
        }
    }

    /// Records a prefetch hit. `page` is given if the hit was a fault on a lazily mapped page, and
    /// the next distance is then measured from it.
    pub fn hit(&mut self, shape: Shape, page: Option<u64>) {
        if let Some(hits) = self.hits.get_mut(kind_of(shape)) {
            *hits = hits.saturating_add(1);
        }
        if let Some((page, pattern)) = page.and_then(|page| Some((page, self.pattern_of(page)?))) {
            pattern.mapped(page, page);
        }
        self.adjust_window(kind_of(shape));
    }

    /// Records a miss: a prefetched page was dropped unused, or was found not to be accessed.
    pub fn miss(&mut self, shape: Shape) {
        if let Some(misses) = self.misses.get_mut(kind_of(shape)) {
            *misses = misses.saturating_add(1);
        }
        self.adjust_window(kind_of(shape));
    }

    fn adjust_window(&mut self, kind: usize) {
        let (Some(hits), Some(misses), Some(window)) =
            (self.hits.get_mut(kind), self.misses.get_mut(kind), self.windows.get_mut(kind))
        else {
            return;
        };
        let all = hits.saturating_add(*misses);
        if all < ADJUST_EVERY {
            return;
        }
        let hit_rate = hits.saturating_mul(100) / all;
        let max = if kind == 0 { WINDOW_MAX } else { AROUND_MAX };
        if hit_rate >= HIT_RATE_GROW {
            *window = window.saturating_mul(2).max(2).min(max);
        } else if hit_rate < HIT_RATE_KEEP {
            *window /= 2;
        }
        (*hits, *misses) = (0, 0);
    }

    /// The current window sizes for [`Shape::Stride`] and [`Shape::Around`].
    #[must_use]
    pub const fn windows(&self) -> [u8; 2] {
        self.windows
    }
}
