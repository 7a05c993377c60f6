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
        evict::{EvictBatch, Process, Region, WeakMm, EMPTY_REGION},
        page::PAGE_LEN,
    },
    thread::{cond_resched, should_stop},
    Errno, Result,
};
use netproto::{Duration, Instant};
use vm_remote::cold::{
    bits::{PageBitmap, REGION_PAGES},
    regions::{RegionId, Regions},
};

use super::{
    eligible::{self, EligibleProcesses},
    numa::{NodeMask, PerNode},
    reclaim,
    state::Victim,
    stats,
};
use crate::net::now;

/// The size of a region in bytes.
const REGION_LEN: u64 = (REGION_PAGES * PAGE_LEN) as u64;

/// The number of regions to scan per page table walk.
const SCAN_REGIONS: usize = 32;

/// How long a busy address space is skipped at first. The time doubles with each retry until the
/// next round, because a retry rewinds the search for candidates.
const BUSY_BACKOFF: Duration = Duration::from_ms(20);

/// The maximum number of tracked processes.
const TRACKED_MAX: usize = 2048;

/// A tracked process.
struct TrackedProcess {
    mm: WeakMm,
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
struct Location {
    /// The ID of the address space, or zero if the region is free.
    mm: u64,
    start: u64,
    /// The next region of the same process.
    next: Option<RegionId>,
    /// The NUMA node of the first resident page when the region was added.
    node: u32,
}

const NO_LOCATION: Location = Location { mm: 0, start: 0, next: None, node: 0 };

/// The page ages and locations of all regions, indexed by `RegionId`.
struct RegionTable {
    regions: Regions,
    locations: Vec<Location>,
    free: Vec<RegionId>,
}

/// The tracked processes and their regions.
pub(super) struct Sampler {
    eligible: EligibleProcesses,
    tracked: Vec<TrackedProcess>,
    table: RegionTable,
    scan_buffer: Vec<Region>,
    /// When the first of the currently skipped address spaces was found busy.
    busy_since: Option<Instant>,
    /// How long after `busy_since` they are retried.
    busy_for: Duration,
    /// The region and offset of each page in the last selection.
    selection: [Option<(RegionId, u16)>; 32],
    /// The NUMA nodes from which pages are selected.
    nodes: NodeMask,
    /// The resident pages that this round has found on each NUMA node.
    found: PerNode,
}

impl RegionTable {
    fn location(&self, id: RegionId) -> Location {
        self.locations.get(id.0 as usize).copied().unwrap_or(NO_LOCATION)
    }

    fn set_location(&mut self, id: RegionId, location: Location) {
        if let Some(dest) = self.locations.get_mut(id.0 as usize) {
            *dest = location;
        }
    }

    /// Sets the successor of a region.
    fn link(&mut self, id: RegionId, next: Option<RegionId>) {
        let location = self.location(id);
        self.set_location(id, Location { next, ..location });
    }

    /// Frees a region, and returns its successor.
    fn remove(&mut self, id: RegionId) -> Option<RegionId> {
        let next = self.location(id).next;
        self.regions.remove(id);
        self.set_location(id, NO_LOCATION);
        // This does not allocate: the list has the capacity for all regions.
        self.free.push(id);
        next
    }

    fn remove_all(&mut self, first: Option<RegionId>) {
        let mut first = first;
        while let Some(id) = first {
            first = self.remove(id);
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
        locations.resize(count as usize, NO_LOCATION);
        free.try_reserve_exact(count as usize)?;
        free.extend((0..count).rev().map(RegionId));
        scan_buffer.try_reserve_exact(SCAN_REGIONS)?;
        scan_buffer.resize(SCAN_REGIONS, EMPTY_REGION);
        let regions = Regions::new(count).map_err(|_| Errno::ENOMEM)?;
        let mut tracked = Vec::new();
        tracked.try_reserve_exact(TRACKED_MAX)?;
        let table = RegionTable { regions, locations, free };
        let (eligible, selection) = (EligibleProcesses::new()?, [None; 32]);
        let (nodes, found) = (NodeMask::ALL, PerNode::new());
        Ok(Self {
            eligible,
            tracked,
            table,
            scan_buffer,
            busy_since: None,
            busy_for: BUSY_BACKOFF,
            selection,
            nodes,
            found,
        })
    }

    /// Samples all eligible processes once.
    #[inline(never)]
    pub(super) fn round(&mut self) {
        match self.update_processes() {
            // After a failure the list keeps all its entries, and the next round tries again.
            Ok(()) | Err(Errno::EAGAIN) => {}
            Err(errno) => log::warn!("cannot scan all processes for cold pages: {errno}"),
        }
        self.found = PerNode::new();
        for at in 0..self.tracked.len() {
            if should_stop() {
                return;
            }
            self.sample_process(at);
        }
        self.table.regions.end_round();
        self.busy_for = BUSY_BACKOFF;
        reclaim::set_evictable(self.table.regions.present(), &self.found);
        stats::ROUNDS.add(1);
    }

    /// Adds new processes, and drops those that have exited or are no longer eligible.
    #[inline(never)]
    fn update_processes(&mut self) -> Result {
        let Self { eligible, tracked, table, .. } = self;
        tracked.iter_mut().for_each(|tracked| tracked.is_seen = false);
        eligible.for_each(|Process { mm, pid, .. }, job| {
            let has_room = tracked.len() < TRACKED_MAX;
            match tracked.iter_mut().find(|it| eligible::is_same_mm(&it.mm, &mm)) {
                Some(tracked) => {
                    (tracked.is_seen, tracked.pid, tracked.job) = (true, pid, job);
                }
                None if has_room => {
                    tracked.push(TrackedProcess {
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
                table.remove_all(tracked.first);
            }
            tracked.is_seen
        });
        Ok(())
    }

    /// Samples one process, merging the regions found with its list from the previous round.
    #[inline(never)]
    fn sample_process(&mut self, at: usize) {
        let Some(tracked) = self.tracked.get_mut(at) else { return };
        let Some(mm) = tracked.mm.pin() else { return };
        let table = &mut self.table;
        let (mut old, mut last, mut start) = (tracked.first.take(), None::<RegionId>, Some(0));
        while let Some(from) = start {
            let (count, next) = match mm.scan_regions(from, &mut self.scan_buffer) {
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
            for found in &self.scan_buffer[..count] {
                while let Some(id) = old.filter(|id| table.location(*id).start < found.start) {
                    old = table.remove(id);
                }
                let same = old.filter(|id| table.location(*id).start == found.start);
                let Some(id) = same.or_else(|| table.free.pop()) else { continue };
                let (resident, touched) = (
                    PageBitmap::from_words(found.evictable),
                    PageBitmap::from_words(found.accessed),
                );
                let node = if same.is_some() {
                    old = table.location(id).next;
                    table.location(id).node
                } else {
                    table.regions.add(id);
                    let first = resident.iter().next().map_or(0, u64::from) * PAGE_LEN as u64;
                    mm.numa_node_at(found.start + first).unwrap_or(0)
                };
                self.found.add(node, u64::from(resident.count()));
                let number = tracked.mm.id();
                table.set_location(
                    id,
                    Location { mm: number, start: found.start, next: None, node },
                );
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
        table.remove_all(old);
    }

    /// Restricts the selection to these NUMA nodes.
    pub(super) fn set_nodes(&mut self, nodes: NodeMask) {
        if self.nodes != nodes {
            self.nodes = nodes;
            self.table.regions.retry_skipped();
        }
    }

    /// Adds the addresses of the coldest pages of one region to `batch`, limited by `max` and by
    /// the job's remaining `quota`. Returns `None` if this round has no candidates left.
    #[inline(never)]
    pub(super) fn select(
        &mut self,
        batch: &mut EvictBatch,
        max: u64,
        quota: impl Fn(u64) -> u64,
    ) -> Option<Victim> {
        self.selection = [None; 32];
        let (id, cold, location, victim, max) = loop {
            let (id, cold) = self.table.regions.next_cold()?;
            let location = self.table.location(id);
            // There is no match if the process has exited.
            let tracked = self.tracked.iter().find(|it| it.mm.id() == location.mm);
            if !self.nodes.contains(location.node) || tracked.is_some_and(|tracked| tracked.is_busy)
            {
                self.table.regions.skip(id);
                if should_stop() {
                    return None;
                }
                cond_resched();
                continue;
            }
            let max = tracked.map_or(0, |tracked| max.min(quota(tracked.job)));
            if let Some(&TrackedProcess { ref mm, pid, job, .. }) = tracked.filter(|_| max != 0) {
                break (id, cold, location, Victim { mm: mm.clone(), pid, job, region: id }, max);
            }
            stats::JOB_FULL.add(u64::from(tracked.is_some()));
            cold.iter().for_each(|page| self.table.regions.reset_age(id, page));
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
            self.selection[at] = Some((id, page));
        }
        Some(victim)
    }

    /// Makes busy address spaces eligible again once their backoff has expired.
    pub(super) fn begin_pass(&mut self) {
        if self.busy_since.is_some_and(|since| now().since(since) >= self.busy_for) {
            self.busy_since = None;
            self.busy_for = Duration::from_ns(self.busy_for.as_ns().saturating_mul(2));
            self.tracked.iter_mut().for_each(|tracked| tracked.is_busy = false);
            self.table.regions.retry_skipped();
        }
    }

    /// Skips an address space for a while, because its lock may stay held for long. The pages that
    /// were selected from it keep their ages.
    pub(super) fn mark_busy(&mut self, victim: &Victim) {
        stats::BUSY_SPACES.add(1);
        let same = |it: &&mut TrackedProcess| eligible::is_same_mm(&it.mm, &victim.mm);
        if let Some(tracked) = self.tracked.iter_mut().find(same) {
            tracked.is_busy = true;
            self.busy_since.get_or_insert_with(now);
        }
    }

    /// Whether candidates may have been skipped because their address space was busy.
    pub(super) fn is_any_busy(&self) -> bool {
        self.busy_since.is_some() && self.table.regions.is_any_skipped()
    }

    /// Records which pages of the last selection were copied. The others cannot be evicted, so
    /// their ages are reset.
    pub(super) fn record_copied(&mut self, batch: &EvictBatch, succeeded: bool) {
        for (id, page) in self.selection.into_iter().flatten() {
            let start = self.table.location(id).start;
            let addr = start + u64::from(page) * PAGE_LEN as u64;
            let is_copied = succeeded && (0..batch.len()).any(|at| batch.address(at) == addr);
            if is_copied {
                // Do not select the page again while its batch is in progress.
                self.table.regions.begin_eviction(id, page);
            } else {
                self.table.regions.reset_age(id, page);
            }
        }
    }

    /// Records the mask of the pages that a batch evicted, and resets the ages of the others. With
    /// `None`, the address space was busy, and all pages keep their ages.
    pub(super) fn record_result(
        &mut self,
        victim: &Victim,
        batch: &EvictBatch,
        evicted: Option<u32>,
    ) {
        let (id, location) = (victim.region, self.table.location(victim.region));
        for at in 0..batch.len() {
            let addr = batch.address(at);
            // A round may have freed and reused the region since the batch started.
            if location.mm != victim.mm.id() || location.start != addr & !(REGION_LEN - 1) {
                continue;
            }
            let page = ((addr - location.start) / PAGE_LEN as u64) as u16;
            match evicted {
                Some(evicted) if evicted & 1 << at != 0 => self.table.regions.evicted(id, page),
                Some(_) => self.table.regions.reset_age(id, page),
                None => self.table.regions.cancel_eviction(id, page),
            }
        }
    }
}
