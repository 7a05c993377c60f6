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
    mm::compress::Packer,
    module::Hold,
    thread::{cond_resched, should_stop},
    wait::Mode,
    Errno,
};
use netproto::{msg::rswap::Seal, Duration as Span, Instant};
use vm_remote::{
    cold::rounds::Cause,
    rswap::{
        bit,
        owner::{OpId, Page},
    },
};

use super::{
    demand::{self, Need},
    driver, init, numa,
    sample::Sampler,
    send::Full,
    state::{share_of, tag_of, Batch, OwnerDriver, State, Store, PAGES},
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
    packer: Packer,
    need: Need,
    /// The number of pages that remain to be evicted.
    left: u64,
    /// The sampling rounds that an urgent request may still run without the usual pause.
    rounds: u32,
    /// Whether the request came from root or the OOM notifier. It ends when `rounds` are used up.
    is_forced: bool,
    /// When a batch was last allowed to drain the per-CPU LRU caches.
    drained: Instant,
}

/// The minimum interval between drains of the per-CPU LRU caches. A page in such a cache cannot be
/// evicted, but a drain disturbs every CPU and waits for it.
const DRAIN_PAUSE: Span = Span::from_ms(200);

/// The sampling rounds allowed for an urgent request. It takes two to identify idle pages.
const FORCE_ROUNDS: u32 = 4;

/// Set when a holder has granted frames or root has requested an eviction.
static POKED: AtomicBool = AtomicBool::new(false);

/// Makes the evictor start a pass now.
pub(super) fn poke() {
    POKED.store(true, Ordering::Release);
    if let Some(base) = BASE.get() {
        base.evict.wake_all();
    }
}

/// Runs until the thread is stopped.
pub(super) fn run(base: &'static Base) {
    let mut evictor = None;
    while !should_stop() {
        let wanted = sysctls::take_force();
        if evictor.is_none() && (wanted != 0 || is_anybody_watched()) {
            evictor = begin(base);
        }
        match (&mut evictor, driver()) {
            (Some(evictor), Some(driver)) => evictor.turn(driver, wanted),
            _ => demand::forget(),
        }
        let is_ready = || {
            let is_ready = driver().is_some_and(|driver| driver.has_over());
            should_stop() || is_ready || demand::is_asked() || POKED.swap(false, Ordering::AcqRel)
        };
        // An idle wait cannot be interrupted, and a timeout starts the next pass too.
        let interval = evictor.as_ref().map_or(TICK, |evictor| evictor.rest());
        let _ = base.evict.wait(Mode::Idle, Some(interval), is_ready);
    }
    if let (Some(evictor), Some(driver)) = (&mut evictor, driver()) {
        evictor.end(driver);
    }
}

fn is_anybody_watched() -> bool {
    match sysctls::scope() {
        Scope::None => false,
        Scope::Jobs => crate::job::has_jobs(),
        Scope::All => true,
    }
}

#[inline(never)]
fn begin(base: &'static Base) -> Option<Box<Evictor>> {
    let created = init::make(base).and_then(|_| Ok((Sampler::new()?, Packer::new()?)));
    match created {
        Ok((sampler, compressor)) => {
            let monitor = Need::new();
            let (remaining, rounds, is_forced, last_drain) = (0, 0, false, Instant::ZERO);
            boxed(Evictor {
                sampler,
                packer: compressor,
                need: monitor,
                left: remaining,
                rounds,
                is_forced,
                drained: last_drain,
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
    fn has_over(&self) -> bool {
        let state = self.state.lock();
        state.batches.iter().any(|batch| matches!(batch, Batch::Out { over: true, .. }))
    }

    fn next_over(&self, include_unfinished: bool) -> Option<(OpId, usize)> {
        let state = self.state.lock();
        let found = state.batches.iter().enumerate().find_map(|(at, batch)| match batch {
            Batch::Out { store: buffer, over: is_finished }
                if *is_finished || include_unfinished =>
            {
                Some((at, *buffer))
            }
            _ => None,
        });
        found.and_then(|(at, buffer)| Some((OpId(u16::try_from(at).ok()?), buffer)))
    }
}

impl Evictor {
    #[inline(never)]
    fn turn(&mut self, driver: &'static OwnerDriver, forced: u64) {
        // Reclaim may be waiting for this thread, so the thread must not enter reclaim itself.
        let _reserves = NoReclaim::enter();
        self.sampler.begin_turn();
        if pool::is_short() || driver.entries_missing() != 0 {
            driver.want_pool();
        }
        if let Some(demand) = self.need.look(forced) {
            self.sampler.choose_of(demand.of);
            if demand.at_once != 0 {
                (self.left, self.rounds) = (demand.at_once, FORCE_ROUNDS);
                self.is_forced = true;
            }
            if self.rounds == 0 {
                self.left = if is_anybody_watched() { demand.pages } else { 0 };
                self.is_forced = false;
            }
            if demand.sample || self.left != 0 && self.need.is_round_due(Cause::Usual) {
                self.sample();
            }
        }
        self.send_away(driver);
    }

    fn sample(&mut self) {
        let began = now();
        self.sampler.round();
        self.need.sampled(began);
    }

    /// The time until the next pass.
    fn rest(&self) -> Duration {
        if self.left == 0 {
            TICK
        } else {
            SHORT_TICK
        }
    }

    /// Commits finished batches, and starts new ones until the demand is met or none can start.
    fn send_away(&mut self, driver: &'static OwnerDriver) {
        let reserve = u64::from(sysctls::reserve_pages());
        let goal = u32::try_from(self.left.max(reserve)).unwrap_or(u32::MAX);
        if driver.state.lock().owner.set_goal(goal) {
            driver.make_due();
        }
        loop {
            while let Some((op, buffer)) = driver.next_over(false) {
                self.finish(driver, op, buffer);
            }
            if self.left == 0 || should_stop() || !self.launch(driver) {
                break;
            }
            cond_resched();
        }
        if self.left == 0 {
            self.rounds = 0;
        }
    }

    /// Cancels all evictions in progress. Their pages stay resident.
    fn end(&mut self, driver: &OwnerDriver) {
        while let Some((op, _)) = driver.next_over(true) {
            let mut state = driver.state.lock();
            state.owner.commit(op, 0);
            if let Some(batch) = state.batches.get_mut(usize::from(op.0)) {
                *batch = Batch::None;
            }
        }
    }

    /// Starts one batch. Returns false if buffers, reservations or cold pages have run out.
    #[inline(never)]
    fn launch(&mut self, driver: &'static OwnerDriver) -> bool {
        let free = driver.stores.iter().enumerate().find_map(|(at, buffer)| {
            let buffer = buffer.try_lock()?;
            buffer.op.is_none().then_some((at, buffer))
        });
        let Some((at, mut buffer)) = free else { return false };
        // Do not spend time copying pages for which no frames are reserved.
        let reserved = driver.state.lock().owner.unused() / u32::from(sysctls::copies());
        if reserved == 0 || !self.fill(driver, &mut buffer, self.left.min(u64::from(reserved))) {
            return false;
        }
        let mut pages = [Page { tag: 0, seal: Seal::NONE }; PAGES];
        let count = buffer.pages.len();
        let (pid, job) = buffer.whose.as_ref().map_or((0, 0), |victim| (victim.pid, victim.job));
        for (position, page) in pages.iter_mut().take(count).enumerate() {
            buffer.pack(position, sysctls::packs().then_some(&mut self.packer));
            page.seal = Seal::of(buffer.content(position));
        }
        stats::COPIED.add(count as u64);
        stats::PACKED_BYTES.add(pages[..count].iter().map(|page| u64::from(page.seal.len)).sum());
        let started = driver.begin_out(&mut pages[..count], at, (pid, job));
        self.left = self.left.saturating_sub(count as u64);
        match started {
            Some(op) => {
                buffer.op = Some(op);
                drop(buffer);
                driver.send_all_of(op, Full::Wait);
                true
            }
            None => {
                self.kept(&mut buffer, Some(0));
                false
            }
        }
    }

    /// Copies up to `max` of the coldest pages into the buffer, sampling again if the candidates
    /// run out and a round is allowed. Returns false if it found none.
    #[inline(never)]
    fn fill(&mut self, driver: &OwnerDriver, buffer: &mut Store, max: u64) -> bool {
        let mut is_fresh = false;
        loop {
            buffer.pages.clear();
            let limit = sysctls::job_max_pages();
            let quota = |job| driver.state.lock().shares.room(job, limit);
            let Some(victim) = self.sampler.choose(&mut buffer.pages, max, quota) else {
                let is_busy = self.sampler.is_any_busy();
                let is_due = |cause| self.need.is_round_due(cause);
                match self.rounds.checked_sub(1) {
                    // Busy address spaces are retried soon, so do not use up the rounds meanwhile.
                    Some(remaining) if !is_busy || is_due(Cause::AtOnce) => self.rounds = remaining,
                    None if !is_fresh && !self.is_forced && is_due(Cause::Empty) => (),
                    _ => {
                        if is_fresh && !is_busy {
                            self.need.found(false);
                        }
                        return false;
                    }
                }
                self.sample();
                is_fresh = true;
                continue;
            };
            let copied = match victim.mm.get() {
                Some(mm) => buffer.pages.copy_out(&mm),
                None => Err(Errno::ESRCH),
            };
            if copied == Err(Errno::EAGAIN) {
                self.sampler.found_busy(&victim);
            } else {
                self.sampler.chosen(&buffer.pages, copied.is_ok());
            }
            if copied.is_ok() && !buffer.pages.is_empty() {
                self.need.found(true);
                buffer.whose = Some(victim);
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
        let mut buffer = driver.stores[at].lock();
        let state = driver.state.lock();
        let stored = state.owner.stored(op);
        for position in 0..buffer.pages.len() {
            let entry = state.owner.entry_at(op, position as u8);
            let is_stored = stored & bit(position as u8) != 0;
            let tag = entry.filter(|_| is_stored).map_or(0, |entry| state.owner.word(entry));
            buffer.pages.set_tag(position, tag);
        }
        drop(state);
        let mm = buffer.whose.as_ref().and_then(|victim| victim.mm.get());
        let result = match &mm {
            Some(mm) if stored != 0 => {
                let drain = self.may_drain();
                buffer
                    .pages
                    .take_away(mm, drain, |evicted| driver.commit(op, evicted.mask, evicted.frames))
            }
            _ => Err(Errno::ESRCH),
        };
        let evicted = result.unwrap_or_else(|_| {
            driver.commit(op, 0, &[0; PAGES]);
            0
        });
        let is_busy = result == Err(Errno::EAGAIN);
        if let Some(victim) = buffer.whose.as_ref().filter(|_| is_busy) {
            self.sampler.found_busy(victim);
            self.left += u64::from(stored.count_ones());
        }
        stats::EVICTED.add(u64::from(evicted.count_ones()));
        for position in (0..buffer.pages.len()).filter(|at| evicted >> at & 1 != 0) {
            numa::GONE.add(buffer.pages.node(position), 1);
        }
        if evicted != 0 {
            demand::made_free();
        }
        stats::STAYED.add(u64::from((stored & !evicted).count_ones()));
        let is_all = evicted.count_ones() as usize == buffer.pages.len();
        self.kept(&mut buffer, (!is_busy).then_some(evicted));
        drop(buffer);
        drop(mm);
        if !is_all {
            // Have the worker release the copies of the pages that stayed.
            driver.make_due();
        }
    }

    /// Rate-limits drains of the per-CPU LRU caches.
    fn may_drain(&mut self) -> bool {
        let may_drain = now().since(self.drained) >= DRAIN_PAUSE;
        if may_drain {
            self.drained = now();
        }
        may_drain
    }

    /// Frees a buffer, and reports the mask of evicted pages to the sampler. `None` means that the
    /// address space was busy, so the pages keep their ages.
    fn kept(&mut self, buffer: &mut Store, evicted: Option<u32>) {
        if let Some(victim) = buffer.whose.take() {
            self.sampler.went(&victim, &buffer.pages, evicted);
        }
        buffer.op = None;
        buffer.pages.clear();
    }
}

impl OwnerDriver {
    /// Registers an eviction from `buffer`, charges its job and pins the module. `process`
    /// is the PID and the job.
    #[inline(never)]
    fn begin_out(&self, pages: &mut [Page], buffer: usize, process: (u32, u64)) -> Option<OpId> {
        let hold = Hold::new()?;
        let mut state = self.state.lock();
        let State { owner, batches, hold: module_ref, shares: job_usage, .. } = &mut *state;
        let copies = sysctls::copies();
        let (pid, job) = process;
        let counter = job_usage.leave(job, pages.len() as u32);
        pages.iter_mut().for_each(|page| page.tag = tag_of(pid, counter));
        let result = owner.evict(now(), pages, copies);
        let op = match result {
            Ok(op) => op,
            Err(why) => {
                job_usage.end(counter, pages.len() as u32);
                drop(state);
                stats::REFUSED.add(1);
                log::debug!("cannot evict {} pages: {why:?}", pages.len());
                return None;
            }
        };
        if let Some(batch) = batches.get_mut(usize::from(op.0)) {
            *batch = Batch::Out { store: buffer, over: false };
        }
        let spare = if module_ref.is_some() { Some(hold) } else { module_ref.replace(hold) };
        drop(state);
        drop(spare);
        Some(op)
    }

    /// Marks the pages in the mask `evicted` as swapped out, and removes the batch. This must
    /// happen before a task can reach their device pages, whose PFNs are in `frames`.
    #[inline(never)]
    fn commit(&self, op: OpId, evicted: u32, frames: &[u64; PAGES]) {
        let mut state = self.state.lock();
        let State { owner, shares: job_usage, .. } = &mut *state;
        for position in (0..PAGES as u8).filter(|at| evicted & bit(*at) == 0) {
            let tag = owner.entry_at(op, position).and_then(|entry| owner.tag(entry));
            job_usage.end(tag.map_or(0, share_of), 1);
        }
        for (position, frame) in frames.iter().enumerate().filter(|at| evicted & 1 << at.0 != 0) {
            if let Some(entry) = state.owner.entry_at(op, position as u8) {
                state.owner.set_frame(entry, *frame);
            }
        }
        self.far.fetch_add(u64::from(evicted.count_ones()), Ordering::AcqRel);
        state.owner.commit(op, evicted);
        if let Some(batch) = state.batches.get_mut(usize::from(op.0)) {
            *batch = Batch::None;
        }
    }
}
