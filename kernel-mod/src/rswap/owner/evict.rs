//! The evictor thread, `holon-evict`, which swaps pages out while their process keeps running.
//!
//! # States
//! A batch has up to 32 pages from one region of one process, and takes three steps:
//!
//! 1. `start_batch` copies the pages into a free buffer, compresses them and sends the STOREs. The
//!    pages stay mapped and writable.
//! 2. The batch waits until every page is acknowledged or has failed. The worker retransmits from
//!    the same buffer.
//! 3. `finish` replaces with device pages those that all holders have stored, that were not
//!    accessed, and that still equal the copy. The other pages stay, and their copies are released.
//!
//! A process therefore never waits for a STORE, and a failure before step 3 loses nothing.
//!
//! # Invariants
//! - Only this thread fills buffers and commits evictions. A buffer's data does not change while
//!   its batch exists.
//! - The commit happens inside the page table update, before a task can fault on the device pages.
//! - The thread never enters reclaim during a pass, and skips an address space that is locked: the
//!   task that holds the lock may be waiting for memory.
//! - A page is charged to its job in step 1. It is uncharged in step 3 if it stays, and otherwise
//!   when its entry is discarded.

use alloc::boxed::Box;
use core::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use kapi::{
    alloc::{boxed, NoReclaim},
    mm::compress::Compressor,
    module::ModuleRef,
    thread::{cond_resched, should_stop},
    wait::Mode,
    Errno,
};
use netproto::{msg::rswap::PageCheck, Duration as Span, Instant};
use vm_remote::{
    cold::rounds::Cause,
    rswap::{
        bit,
        owner::{OpId, Page},
    },
};

use super::{
    demand::{self, DemandMonitor},
    driver, init, numa,
    sample::Sampler,
    send::WhenFull,
    state::{counter_of, tag_of, Batch, EvictBuffer, OwnerDriver, State, BATCH_PAGES},
    stats,
    sysctls::{self, Scope},
    Base, BASE,
};
use crate::{net::now, pager::pool};

/// The interval between passes while there is no demand.
const TICK: Duration = Duration::from_millis(100);
/// The interval between passes while pages remain to be evicted.
const SHORT_TICK: Duration = Duration::from_millis(20);

struct Evictor {
    sampler: Sampler,
    compressor: Compressor,
    monitor: DemandMonitor,
    /// The number of pages that remain to be evicted.
    remaining: u64,
    /// The sampling rounds that an urgent request may still run without the usual pause.
    rounds: u32,
    /// Whether the request came from root or the OOM notifier. It ends when `rounds` are used up.
    is_forced: bool,
    /// When a batch was last allowed to drain the per-CPU LRU caches.
    last_drain: Instant,
}

/// The minimum interval between drains of the per-CPU LRU caches. A page in such a cache cannot be
/// evicted, but a drain disturbs every CPU and waits for it.
const DRAIN_PAUSE: Span = Span::from_ms(200);

/// The sampling rounds allowed for an urgent request. It takes two to identify idle pages.
const FORCE_ROUNDS: u32 = 4;

/// Set when a holder has granted frames or root has requested an eviction.
static WAKE_PENDING: AtomicBool = AtomicBool::new(false);

/// Makes the evictor start a pass now.
pub(super) fn wake() {
    WAKE_PENDING.store(true, Ordering::Release);
    if let Some(base) = BASE.get() {
        base.evict.wake_all();
    }
}

/// Runs until the thread is stopped.
pub(super) fn run(base: &'static Base) {
    let mut evictor = None;
    while !should_stop() {
        let wanted = sysctls::take_force_pages();
        if evictor.is_none() && (wanted != 0 || has_eligible_processes()) {
            evictor = create_evictor(base);
        }
        match (&mut evictor, driver()) {
            (Some(evictor), Some(driver)) => evictor.run_pass(driver, wanted),
            _ => demand::clear_requests(),
        }
        let is_ready = || {
            let is_ready = driver().is_some_and(|driver| driver.has_finished_eviction());
            should_stop()
                || is_ready
                || demand::has_request()
                || WAKE_PENDING.swap(false, Ordering::AcqRel)
        };
        // An idle wait cannot be interrupted, and a timeout starts the next pass too.
        let interval = evictor.as_ref().map_or(TICK, |evictor| evictor.interval());
        let _ = base.evict.wait(Mode::Idle, Some(interval), is_ready);
    }
    if let (Some(evictor), Some(driver)) = (&mut evictor, driver()) {
        evictor.cancel_all(driver);
    }
}

fn has_eligible_processes() -> bool {
    match sysctls::scope() {
        Scope::None => false,
        Scope::Jobs => crate::job::has_jobs(),
        Scope::All => true,
    }
}

#[inline(never)]
fn create_evictor(base: &'static Base) -> Option<Box<Evictor>> {
    let created = init::ensure_driver(base).and_then(|_| Ok((Sampler::new()?, Compressor::new()?)));
    match created {
        Ok((sampler, compressor)) => {
            let monitor = DemandMonitor::new();
            let (remaining, rounds, is_forced, last_drain) = (0, 0, false, Instant::ZERO);
            boxed(Evictor {
                sampler,
                compressor,
                monitor,
                remaining,
                rounds,
                is_forced,
                last_drain,
            })
            .ok()
        }
        Err(errno) => {
            log::warn!("cannot start remote swap: {errno}");
            None
        }
    }
}

impl OwnerDriver {
    /// Whether an eviction is ready to be committed. Does not sleep, so wait conditions may call
    /// it.
    fn has_finished_eviction(&self) -> bool {
        let state = self.state.lock();
        state.batches.iter().any(|batch| matches!(batch, Batch::Evict { is_finished: true, .. }))
    }

    fn next_finished_eviction(&self, include_unfinished: bool) -> Option<(OpId, usize)> {
        let state = self.state.lock();
        let found = state.batches.iter().enumerate().find_map(|(at, batch)| match batch {
            Batch::Evict { buffer, is_finished } if *is_finished || include_unfinished => {
                Some((at, *buffer))
            }
            _ => None,
        });
        found.and_then(|(at, buffer)| Some((OpId(u16::try_from(at).ok()?), buffer)))
    }
}

impl Evictor {
    #[inline(never)]
    fn run_pass(&mut self, driver: &'static OwnerDriver, forced: u64) {
        // Reclaim may be waiting for this thread, so the thread must not enter reclaim itself.
        let _reserves = NoReclaim::enter();
        self.sampler.begin_pass();
        if pool::is_low() || driver.entries_missing() != 0 {
            driver.request_growth();
        }
        if let Some(demand) = self.monitor.poll(forced) {
            self.sampler.set_nodes(demand.nodes);
            if demand.urgent != 0 {
                (self.remaining, self.rounds) = (demand.urgent, FORCE_ROUNDS);
                self.is_forced = true;
            }
            if self.rounds == 0 {
                self.remaining = if has_eligible_processes() { demand.pages } else { 0 };
                self.is_forced = false;
            }
            if demand.sample || self.remaining != 0 && self.monitor.is_round_due(Cause::Normal) {
                self.sample();
            }
        }
        self.evict_pages(driver);
    }

    fn sample(&mut self) {
        let began = now();
        self.sampler.round();
        self.monitor.record_round(began);
    }

    /// The time until the next pass.
    fn interval(&self) -> Duration {
        if self.remaining == 0 {
            TICK
        } else {
            SHORT_TICK
        }
    }

    /// Commits finished batches, and starts new ones until the demand is met or none can start.
    fn evict_pages(&mut self, driver: &'static OwnerDriver) {
        let reserve = u64::from(sysctls::reserve_pages());
        let goal = u32::try_from(self.remaining.max(reserve)).unwrap_or(u32::MAX);
        if driver.state.lock().owner.set_goal(goal) {
            driver.wake_worker();
        }
        loop {
            while let Some((op, buffer)) = driver.next_finished_eviction(false) {
                self.finish(driver, op, buffer);
            }
            if self.remaining == 0 || should_stop() || !self.start_batch(driver) {
                break;
            }
            cond_resched();
        }
        if self.remaining == 0 {
            self.rounds = 0;
        }
    }

    /// Cancels all evictions in progress. Their pages stay resident.
    fn cancel_all(&mut self, driver: &OwnerDriver) {
        while let Some((op, _)) = driver.next_finished_eviction(true) {
            let mut state = driver.state.lock();
            state.owner.commit(op, 0);
            if let Some(batch) = state.batches.get_mut(usize::from(op.0)) {
                *batch = Batch::None;
            }
        }
    }

    /// Starts one batch. Returns false if buffers, reservations or cold pages have run out.
    #[inline(never)]
    fn start_batch(&mut self, driver: &'static OwnerDriver) -> bool {
        let free = driver.evict_buffers.iter().enumerate().find_map(|(at, buffer)| {
            let buffer = buffer.try_lock()?;
            buffer.op.is_none().then_some((at, buffer))
        });
        let Some((at, mut buffer)) = free else { return false };
        // Do not spend time copying pages for which no frames are reserved.
        let reserved = driver.state.lock().owner.unused() / u32::from(sysctls::copies());
        if reserved == 0 || !self.fill(driver, &mut buffer, self.remaining.min(u64::from(reserved)))
        {
            return false;
        }
        let mut pages = [Page { tag: 0, check: PageCheck::NONE }; BATCH_PAGES];
        let count = buffer.pages.len();
        let (pid, job) = buffer.victim.as_ref().map_or((0, 0), |victim| (victim.pid, victim.job));
        for (position, page) in pages.iter_mut().take(count).enumerate() {
            buffer.compress(
                position,
                sysctls::is_compression_enabled().then_some(&mut self.compressor),
            );
            page.check = PageCheck::of(buffer.content(position));
        }
        stats::COPIED.add(count as u64);
        stats::PACKED_BYTES.add(pages[..count].iter().map(|page| u64::from(page.check.len)).sum());
        let started = driver.begin_eviction(&mut pages[..count], at, (pid, job));
        self.remaining = self.remaining.saturating_sub(count as u64);
        match started {
            Some(op) => {
                buffer.op = Some(op);
                drop(buffer);
                driver.send_batch(op, WhenFull::Wait);
                true
            }
            None => {
                self.free_buffer(&mut buffer, Some(0));
                false
            }
        }
    }

    /// Copies up to `max` of the coldest pages into the buffer, sampling again if the candidates
    /// run out and a round is allowed. Returns false if it found none.
    #[inline(never)]
    fn fill(&mut self, driver: &OwnerDriver, buffer: &mut EvictBuffer, max: u64) -> bool {
        let mut is_fresh = false;
        loop {
            buffer.pages.clear();
            let limit = sysctls::job_max_pages();
            let quota = |job| driver.state.lock().job_usage.remaining(job, limit);
            let Some(victim) = self.sampler.select(&mut buffer.pages, max, quota) else {
                let is_busy = self.sampler.is_any_busy();
                let is_due = |cause| self.monitor.is_round_due(cause);
                match self.rounds.checked_sub(1) {
                    // Busy address spaces are retried soon, so do not use up the rounds meanwhile.
                    Some(remaining) if !is_busy || is_due(Cause::Urgent) => self.rounds = remaining,
                    None if !is_fresh && !self.is_forced && is_due(Cause::Empty) => (),
                    _ => {
                        if is_fresh && !is_busy {
                            self.monitor.record_found(false);
                        }
                        return false;
                    }
                }
                self.sample();
                is_fresh = true;
                continue;
            };
            let copied = match victim.mm.pin() {
                Some(mm) => buffer.pages.copy_out(&mm),
                None => Err(Errno::ESRCH),
            };
            if copied == Err(Errno::EAGAIN) {
                self.sampler.mark_busy(&victim);
            } else {
                self.sampler.record_copied(&buffer.pages, copied.is_ok());
            }
            if copied.is_ok() && !buffer.pages.is_empty() {
                self.monitor.record_found(true);
                buffer.victim = Some(victim);
                return true;
            }
            if should_stop() {
                return false;
            }
        }
    }

    /// Unmaps the stored pages of a finished batch, commits it and frees its buffer.
    #[inline(never)]
    fn finish(&mut self, driver: &OwnerDriver, op: OpId, at: usize) {
        let mut buffer = driver.evict_buffers[at].lock();
        let state = driver.state.lock();
        let stored = state.owner.stored(op);
        for position in 0..buffer.pages.len() {
            let entry = state.owner.entry_at(op, position as u8);
            let is_stored = stored & bit(position as u8) != 0;
            let tag = entry.filter(|_| is_stored).map_or(0, |entry| state.owner.tag_word(entry));
            buffer.pages.set_tag(position, tag);
        }
        drop(state);
        let mm = buffer.victim.as_ref().and_then(|victim| victim.mm.pin());
        let result = match &mm {
            Some(mm) if stored != 0 => {
                let drain = self.may_drain();
                buffer
                    .pages
                    .evict(mm, drain, |evicted| driver.commit(op, evicted.mask, evicted.frames))
            }
            _ => Err(Errno::ESRCH),
        };
        let evicted = result.unwrap_or_else(|_| {
            driver.commit(op, 0, &[0; BATCH_PAGES]);
            0
        });
        let is_busy = result == Err(Errno::EAGAIN);
        if let Some(victim) = buffer.victim.as_ref().filter(|_| is_busy) {
            self.sampler.mark_busy(victim);
            self.remaining += u64::from(stored.count_ones());
        }
        stats::EVICTED.add(u64::from(evicted.count_ones()));
        for position in (0..buffer.pages.len()).filter(|at| evicted >> at & 1 != 0) {
            numa::EVICTED.add(buffer.pages.numa_node(position), 1);
        }
        if evicted != 0 {
            demand::notify_evicted();
        }
        stats::STAYED.add(u64::from((stored & !evicted).count_ones()));
        let is_all = evicted.count_ones() as usize == buffer.pages.len();
        self.free_buffer(&mut buffer, (!is_busy).then_some(evicted));
        drop(buffer);
        drop(mm);
        if !is_all {
            // Have the worker release the copies of the pages that stayed.
            driver.wake_worker();
        }
    }

    /// Rate-limits drains of the per-CPU LRU caches.
    fn may_drain(&mut self) -> bool {
        let may_drain = now().since(self.last_drain) >= DRAIN_PAUSE;
        if may_drain {
            self.last_drain = now();
        }
        may_drain
    }

    /// Frees a buffer, and reports the mask of evicted pages to the sampler. `None` means that the
    /// address space was busy, so the pages keep their ages.
    fn free_buffer(&mut self, buffer: &mut EvictBuffer, evicted: Option<u32>) {
        if let Some(victim) = buffer.victim.take() {
            self.sampler.record_result(&victim, &buffer.pages, evicted);
        }
        buffer.op = None;
        buffer.pages.clear();
    }
}

impl OwnerDriver {
    /// Registers an eviction from `buffer`, charges its job and pins the module. `process`
    /// is the PID and the job.
    #[inline(never)]
    fn begin_eviction(
        &self,
        pages: &mut [Page],
        buffer: usize,
        process: (u32, u64),
    ) -> Option<OpId> {
        let hold = ModuleRef::new()?;
        let mut state = self.state.lock();
        let State { owner, batches, hold: module_ref, job_usage, .. } = &mut *state;
        let copies = sysctls::copies();
        let (pid, job) = process;
        let counter = job_usage.charge(job, pages.len() as u32);
        pages.iter_mut().for_each(|page| page.tag = tag_of(pid, counter));
        let result = owner.evict(now(), pages, copies);
        let op = match result {
            Ok(op) => op,
            Err(why) => {
                job_usage.uncharge(counter, pages.len() as u32);
                drop(state);
                stats::REFUSED.add(1);
                log::debug!("cannot evict {} pages: {why:?}", pages.len());
                return None;
            }
        };
        if let Some(batch) = batches.get_mut(usize::from(op.0)) {
            *batch = Batch::Evict { buffer, is_finished: false };
        }
        let spare = if module_ref.is_some() { Some(hold) } else { module_ref.replace(hold) };
        drop(state);
        drop(spare);
        Some(op)
    }

    /// Marks the pages in the mask `evicted` as swapped out, and removes the batch. This must
    /// happen before a task can reach their device pages, whose PFNs are in `frames`.
    #[inline(never)]
    fn commit(&self, op: OpId, evicted: u32, frames: &[u64; BATCH_PAGES]) {
        let mut state = self.state.lock();
        let State { owner, job_usage, .. } = &mut *state;
        for position in (0..BATCH_PAGES as u8).filter(|at| evicted & bit(*at) == 0) {
            let tag = owner.entry_at(op, position).and_then(|entry| owner.tag(entry));
            job_usage.uncharge(tag.map_or(0, counter_of), 1);
        }
        for (position, frame) in frames.iter().enumerate().filter(|at| evicted & 1 << at.0 != 0) {
            if let Some(entry) = state.owner.entry_at(op, position as u8) {
                state.owner.set_frame(entry, *frame);
            }
        }
        self.swapped.fetch_add(u64::from(evicted.count_ones()), Ordering::AcqRel);
        state.owner.commit(op, evicted);
        if let Some(batch) = state.batches.get_mut(usize::from(op.0)) {
            *batch = Batch::None;
        }
    }
}
