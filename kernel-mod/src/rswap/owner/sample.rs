//! Samples accessed bits, and selects cold pages with the policy in `vm_remote::cold`.
//!
//! Each *round* refreshes the list of eligible processes, and scans their page tables in regions of
//! 2 MiB. Only the evictor thread uses the sampler, so it has no lock.
//!
//! # Invariants
//! - All tables are preallocated. Processes and regions that do not fit are not tracked.
//! - A region is either free or in the list of exactly one process, which is sorted by address.
//! - Tracking a process does not keep its memory alive. The address space is pinned only while it
//!   is in use.
//! - A page whose eviction is in progress is not selected again until `record_result` reports it.

use alloc::vec::Vec;

use kapi::{
    alloc::Memory,
    mm::{
        evict::{MmName, Process, Region, SwapBatch, NO_REGION},
        page::PAGE_LEN,
    },
    thread::{cond_resched, should_stop},
    Errno, Result,
};
use netproto::{Duration, Instant};
use vm_remote::cold::{
    bits::{Bits, REGION_PAGES},
    regions::{RegionId, Regions},
};

use super::{
    eligible::{self, Watch},
    numa::{ByNode, Nodes},
    reclaim,
    state::Whose,
    stats,
};
use crate::net::now;

/// The size of a region in bytes.
const REGION_LEN: u64 = (REGION_PAGES * PAGE_LEN) as u64;

/// The number of regions to scan per page table walk.
const LOOK: usize = 32;

/// How long a busy address space is skipped at first. The time doubles with each retry until the
/// next round, because a retry rewinds the search for candidates.
const BUSY: Duration = Duration::from_ms(20);

/// The maximum number of tracked processes.
const WATCHED_MAX: usize = 2048;

/// A tracked process.
struct Watched {
    mm: MmName,
    pid: u32,
    /// The job's PID namespace, or zero outside a job.
    job: u64,
    /// The head of the process's list of regions.
    first: Option<RegionId>,
    /// Whether the latest enumeration of processes included this one.
    is_seen: bool,
    /// Whether the address space is being skipped because it could not be locked.
    is_busy: bool,
}

/// The location of a region.
#[derive(Clone, Copy)]
struct Place {
    /// The ID of the address space, or zero if the region is free.
    mm: u64,
    start: u64,
    /// The next region of the same process.
    next: Option<RegionId>,
    /// The NUMA node of the first resident page when the region was added.
    node: u32,
}

const NO_PLACE: Place = Place { mm: 0, start: 0, next: None, node: 0 };

/// The page ages and locations of all regions, indexed by `RegionId`.
struct Known {
    regions: Regions,
    places: Vec<Place>,
    free: Vec<RegionId>,
}

/// The tracked processes and their regions.
pub(super) struct Sampler {
    watch: Watch,
    watched: Vec<Watched>,
    known: Known,
    look: Vec<Region>,
    /// When the first of the currently skipped address spaces was found busy.
    busy_since: Option<Instant>,
    /// How long after `busy_since` they are retried.
    busy_for: Duration,
    /// The region and offset of each page in the last selection.
    last: [Option<(RegionId, u16)>; 32],
    /// The NUMA nodes from which pages are selected.
    of: Nodes,
    /// The resident pages that this round has found on each NUMA node.
    found: ByNode,
}

impl Known {
    fn place(&self, id: RegionId) -> Place {
        self.places.get(id.0 as usize).copied().unwrap_or(NO_PLACE)
    }

    fn set_place(&mut self, id: RegionId, location: Place) {
        if let Some(dest) = self.places.get_mut(id.0 as usize) {
            *dest = location;
        }
    }

    /// Sets the successor of a region.
    fn link(&mut self, id: RegionId, next: Option<RegionId>) {
        let location = self.place(id);
        self.set_place(id, Place { next, ..location });
    }

    /// Frees a region, and returns its successor.
    fn forget(&mut self, id: RegionId) -> Option<RegionId> {
        let next = self.place(id).next;
        self.regions.remove(id);
        self.set_place(id, NO_PLACE);
        // This does not allocate: the list has the capacity for all regions.
        self.free.push(id);
        next
    }

    fn forget_all(&mut self, first: Option<RegionId>) {
        let mut first = first;
        while let Some(id) = first {
            first = self.forget(id);
        }
    }
}

impl Sampler {
    #[inline(never)]
    pub(super) fn new() -> Result<Self> {
        // Allow for twice the size of memory, because regions may be sparsely populated.
        let count = 1024 + 2 * Memory::now().total / REGION_LEN;
        let count = u32::try_from(count).map_err(|_| Errno::ENOMEM)?;
        let (mut locations, mut free, mut scan_buffer) = (Vec::new(), Vec::new(), Vec::new());
        locations.try_reserve_exact(count as usize)?;
        locations.resize(count as usize, NO_PLACE);
        free.try_reserve_exact(count as usize)?;
        free.extend((0..count).rev().map(RegionId));
        scan_buffer.try_reserve_exact(LOOK)?;
        scan_buffer.resize(LOOK, NO_REGION);
        let regions = Regions::new(count).map_err(|_| Errno::ENOMEM)?;
        let mut tracked = Vec::new();
        tracked.try_reserve_exact(WATCHED_MAX)?;
        let table = Known { regions, places: locations, free };
        let (eligible, selection) = (Watch::new()?, [None; 32]);
        let (nodes, found) = (Nodes::ALL, ByNode::new());
        Ok(Self {
            watch: eligible,
            watched: tracked,
            known: table,
            look: scan_buffer,
            busy_since: None,
            busy_for: BUSY,
            last: selection,
            of: nodes,
            found,
        })
    }

    /// Samples all eligible processes once.
    #[inline(never)]
    pub(super) fn round(&mut self) {
        match self.watch() {
            // After a failure the list keeps all its entries, and the next round tries again.
            Ok(()) | Err(Errno::EAGAIN) => {}
            Err(errno) => log::warn!("cannot scan all processes for cold pages: {errno}"),
        }
        self.found = ByNode::new();
        for at in 0..self.watched.len() {
            if should_stop() {
                return;
            }
            self.look_at(at);
        }
        self.known.regions.end_round();
        self.busy_for = BUSY;
        reclaim::set_here(self.known.regions.present(), &self.found);
        stats::ROUNDS.add(1);
    }

    /// Adds new processes, and drops those that have exited or are no longer eligible.
    #[inline(never)]
    fn watch(&mut self) -> Result {
        let Self { watch: eligible, watched: tracked, known: table, .. } = self;
        tracked.iter_mut().for_each(|tracked| tracked.is_seen = false);
        eligible.each(|Process { mm, pid, .. }, job| {
            let has_room = tracked.len() < WATCHED_MAX;
            match tracked.iter_mut().find(|it| eligible::is_same(&it.mm, &mm)) {
                Some(tracked) => {
                    (tracked.is_seen, tracked.pid, tracked.job) = (true, pid, job);
                }
                None if has_room => {
                    tracked.push(Watched {
                        mm,
                        pid,
                        job,
                        first: None,
                        is_seen: true,
                        is_busy: false,
                    });
                }
                None => {}
            }
        })?;
        tracked.retain(|tracked| {
            if !tracked.is_seen {
                table.forget_all(tracked.first);
            }
            tracked.is_seen
        });
        Ok(())
    }

    /// Samples one process, merging the regions found with its list from the previous round.
    #[inline(never)]
    fn look_at(&mut self, at: usize) {
        let Some(tracked) = self.watched.get_mut(at) else { return };
        let Some(mm) = tracked.mm.get() else { return };
        let table = &mut self.known;
        let (mut old, mut last, mut start) = (tracked.first.take(), None::<RegionId>, Some(0));
        while let Some(from) = start {
            let (count, next) = match mm.regions(from, &mut self.look) {
                Ok(found) => found,
                Err(errno) => {
                    stats::BUSY_SPACES.add(u64::from(errno == Errno::EAGAIN));
                    // Keep the old regions for the part that could not be scanned.
                    match last {
                        Some(last) => table.link(last, old),
                        None => tracked.first = old,
                    }
                    return;
                }
            };
            for found in &self.look[..count] {
                while let Some(id) = old.filter(|id| table.place(*id).start < found.start) {
                    old = table.forget(id);
                }
                let same = old.filter(|id| table.place(*id).start == found.start);
                let Some(id) = same.or_else(|| table.free.pop()) else { continue };
                let (resident, touched) =
                    (Bits::from_words(found.evictable), Bits::from_words(found.accessed));
                let node = if same.is_some() {
                    old = table.place(id).next;
                    table.place(id).node
                } else {
                    table.regions.add(id);
                    let first = resident.iter().next().map_or(0, u64::from) * PAGE_LEN as u64;
                    mm.node_at(found.start + first).unwrap_or(0)
                };
                self.found.add(node, u64::from(resident.count()));
                let number = tracked.mm.number();
                table.set_place(id, Place { mm: number, start: found.start, next: None, node });
                match last {
                    Some(last) => table.link(last, Some(id)),
                    None => tracked.first = Some(id),
                }
                last = Some(id);
                table.regions.sample(id, resident, touched);
            }
            start = next;
            cond_resched();
        }
        table.forget_all(old);
    }

    /// Restricts the selection to these NUMA nodes.
    pub(super) fn choose_of(&mut self, nodes: Nodes) {
        if self.of != nodes {
            self.of = nodes;
            self.known.regions.again();
        }
    }

    /// Adds the addresses of the coldest pages of one region to `batch`, limited by `max` and by
    /// the job's remaining `quota`. Returns `None` if this round has no candidates left.
    #[inline(never)]
    pub(super) fn choose(
        &mut self,
        batch: &mut SwapBatch,
        max: u64,
        quota: impl Fn(u64) -> u64,
    ) -> Option<Whose> {
        self.last = [None; 32];
        let (id, cold, location, victim, max) = loop {
            let (id, cold) = self.known.regions.next_cold()?;
            let location = self.known.place(id);
            // There is no match if the process has exited.
            let tracked = self.watched.iter().find(|it| it.mm.number() == location.mm);
            if !self.of.has(location.node) || tracked.is_some_and(|tracked| tracked.is_busy) {
                self.known.regions.passed(id);
                if should_stop() {
                    return None;
                }
                cond_resched();
                continue;
            }
            let max = tracked.map_or(0, |tracked| max.min(quota(tracked.job)));
            if let Some(&Watched { ref mm, pid, job, .. }) = tracked.filter(|_| max != 0) {
                break (id, cold, location, Whose { mm: mm.clone(), pid, job, region: id }, max);
            }
            stats::JOB_FULL.add(u64::from(tracked.is_some()));
            cold.iter().for_each(|page| self.known.regions.kept(id, page));
            if should_stop() {
                return None;
            }
            cond_resched();
        };
        for page in cold.iter() {
            let at = batch.len();
            if at as u64 >= max || !batch.push(location.start + u64::from(page) * PAGE_LEN as u64) {
                break;
            }
            self.last[at] = Some((id, page));
        }
        Some(victim)
    }

    /// Makes busy address spaces eligible again once their backoff has expired.
    pub(super) fn begin_turn(&mut self) {
        if self.busy_since.is_some_and(|since| now().since(since) >= self.busy_for) {
            self.busy_since = None;
            self.busy_for = Duration::from_ns(self.busy_for.as_ns().saturating_mul(2));
            self.watched.iter_mut().for_each(|tracked| tracked.is_busy = false);
            self.known.regions.again();
        }
    }

    /// Skips an address space for a while, because its lock may stay held for long. The pages that
    /// were selected from it keep their ages.
    pub(super) fn found_busy(&mut self, victim: &Whose) {
        stats::BUSY_SPACES.add(1);
        let same = |it: &&mut Watched| eligible::is_same(&it.mm, &victim.mm);
        if let Some(tracked) = self.watched.iter_mut().find(same) {
            tracked.is_busy = true;
            self.busy_since.get_or_insert_with(now);
        }
    }

    /// Whether candidates may have been skipped because their address space was busy.
    pub(super) fn is_any_busy(&self) -> bool {
        self.busy_since.is_some() && self.known.regions.is_any_passed()
    }

    /// Records which pages of the last selection were copied. The others cannot be evicted, so
    /// their ages are reset.
    pub(super) fn chosen(&mut self, batch: &SwapBatch, succeeded: bool) {
        for (id, page) in self.last.into_iter().flatten() {
            let start = self.known.place(id).start;
            let addr = start + u64::from(page) * PAGE_LEN as u64;
            let is_copied = succeeded && (0..batch.len()).any(|at| batch.address(at) == addr);
            if is_copied {
                // Do not select the page again while its batch is in progress.
                self.known.regions.leaving(id, page);
            } else {
                self.known.regions.kept(id, page);
            }
        }
    }

    /// Records the mask of the pages that a batch evicted, and resets the ages of the others. With
    /// `None`, the address space was busy, and all pages keep their ages.
    pub(super) fn went(&mut self, victim: &Whose, batch: &SwapBatch, evicted: Option<u32>) {
        let (id, location) = (victim.region, self.known.place(victim.region));
        for at in 0..batch.len() {
            let addr = batch.address(at);
            // A round may have freed and reused the region since the batch started.
            if location.mm != victim.mm.number() || location.start != addr & !(REGION_LEN - 1) {
                continue;
            }
            let page = ((addr - location.start) / PAGE_LEN as u64) as u16;
            match evicted {
                Some(evicted) if evicted & 1 << at != 0 => self.known.regions.evicted(id, page),
                Some(_) => self.known.regions.kept(id, page),
                None => self.known.regions.not_leaving(id, page),
            }
        }
    }
}
