//! The background stream, which fetches remote pages before the process faults on them.
//!
//! A worker takes an address space from the run queue, performs the effects of its state machine,
//! and fetches one [`SLICE`] of it. It repeats three steps: fill the window of requests, wait for a
//! reply, and install the pages. [`vm_remote::stream`] decides the order and the pace.
//!
//! Replies to the stream delay replies to faults, so the stream slows down while the process is
//! faulting, unless the process is in effect waiting for the stream itself.
//!
//! # Invariants
//! - At most one worker processes an address space at a time (`TargetSpace::busy`).
//! - The cursor cycles over all pages that were ever inserted, and a frame's tag shows whether its
//!   page is still remote. Any page can therefore be skipped or dropped: the next pass finds it.
//! - No request outlives its slice.
//! - A timeout never loses an address space. The stream declares it lost only if the source has
//!   reported a page as gone and no further progress is possible.

use alloc::{sync::Arc, vec::Vec};
use core::{sync::atomic::Ordering, time::Duration};

use kapi::{
    mm::page::{frame_kind, frame_tag, FrameKind, Page, SwapInBatch},
    thread::{self, KThread},
    wait::Mode,
    Result,
};
use netproto::{msg::page::GetFlags, Instant, RequestId, SendError};
use vm_remote::{
    fetch::PageRequest,
    huge::HugeFetch,
    retry::{Policy, Retry, RttEstimator, Step},
    stream::{Chunk, Pace, Scatter},
    tag::Tag,
    target::{Effect, Loss},
};

use super::{
    batch::Batch,
    fetch::{to_core_duration, Fetches, PageSet, Shard},
    huge::{FetchMode, HugeFetches},
    stats, sysctls,
    target::{InsertedPages, TargetSpace},
    wire, Postcopy,
};
use crate::net::{now, timescale};

/// The number of workers, and thus of address spaces that are streamed at the same time.
pub(super) const THREADS: usize = 2;

/// The maximum number of requests that a worker has in flight.
const WINDOW: usize = Pace::FULL.requests as usize;

/// The stream returns to its full pace when the process has not faulted for this long.
const QUIET_TIME: netproto::Duration = netproto::Duration::from_ms(20);

/// A process that has been faulting for this long needs more than a few pages. Single faults would
/// take many times longer than the stream does at full pace, so the stream stops yielding to them.
const STALL_TIME: netproto::Duration = netproto::Duration::from_ms(100);

/// The number of pages (64 MiB) after which a worker turns to the next address space.
const SLICE: u64 = 16_384;

/// The longest time for which waiting faults delay the stream's next requests.
const YIELD_MAX: Duration = Duration::from_millis(2);
/// The pause after the stream got stuck or had to wait, or a SPACE_DONE could not be sent.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// A request in a worker's window.
struct InFlight {
    request: RequestId,
    pages: Scatter,
    /// The index in `HugeFetches`, if the pages are part of a huge page.
    huge: Option<usize>,
    /// The number of open pages at the last check, which reveals partial replies.
    open: u32,
    retry: Retry,
    /// The sequence numbers of its first and its latest transmission, among all of the worker's.
    first_sent: u64,
    sent: u64,
    started: Instant,
}

struct Worker {
    postcopy: &'static Postcopy,
    installer: SwapInBatch,
    flights: [Option<InFlight>; WINDOW],
    huge_fetches: HugeFetches,
    /// Pages that the cursor has passed, but that have not been requested yet.
    remainder: Option<Chunk>,
    /// Whether the source has reported a page as gone during this slice.
    gone: bool,
    transmissions: u64,
    /// The round-trip time of the requests in this slice.
    round_trip: RttEstimator,
    /// The value of `transmissions` when the timeout was last doubled.
    backed_off: u64,
}

/// Starts the workers. `threads` must have spare capacity for [`THREADS`] more.
pub(super) fn start(postcopy: &'static Postcopy, threads: &mut Vec<KThread>) -> Result {
    for name in [c"holon-stream-0", c"holon-stream-1"] {
        let installer = SwapInBatch::new()?;
        let flights = [const { None }; WINDOW];
        let huge_fetches = HugeFetches::default();
        let mut worker = Worker {
            postcopy,
            installer,
            flights,
            huge_fetches,
            remainder: None,
            gone: false,
            transmissions: 0,
            round_trip: RttEstimator::new(),
            backed_off: 0,
        };
        threads.push(KThread::spawn(name, move || worker.run())?);
    }
    Ok(())
}

impl Worker {
    fn run(&mut self) {
        let targets = &self.postcopy.targets;
        while !thread::should_stop() {
            let ready = || thread::should_stop() || targets.has_runnable();
            // This wait has no timeout and cannot be interrupted.
            let _ = targets.wake.wait(Mode::Idle, None, ready);
            if let Some(space) = targets.next_runnable() {
                self.process(&space);
            }
        }
    }

    /// Gives an address space one turn, and queues it again if work remains.
    fn process(&mut self, space: &Arc<TargetSpace>) {
        if space.busy.swap(true, Ordering::AcqRel) {
            return; // The other worker checks for more work at the end of its turn.
        }
        let targets = &self.postcopy.targets;
        let mut stuck = false;
        while let Some(effect) = targets.poll(space) {
            match effect {
                Effect::SendDone => self.send_done(space),
                Effect::Remove => self.postcopy.fetches.purge(space.source, space.id),
            }
        }
        if targets.wants_stream(space) && sysctls::is_stream_enabled() {
            stuck = space.has_head_start() || !self.stream(space);
        }
        space.busy.store(false, Ordering::Release);
        if stuck {
            self.pause(RETRY_PAUSE);
        }
        if targets.has_work(space) && !thread::should_stop() {
            targets.enqueue(space.handle);
        }
    }

    fn pause(&self, time: Duration) {
        let targets = &self.postcopy.targets;
        // Timing out is the normal result.
        let _ = targets.changed.wait(Mode::Idle, Some(time), thread::should_stop);
    }

    /// Sends SPACE_DONE, retrying on transient errors. If the session has ended, the source
    /// releases the address space without being told.
    fn send_done(&self, space: &TargetSpace) {
        while let Err(SendError::Busy | SendError::NoMemory) = wire::send_done(space) {
            self.pause(RETRY_PAUSE);
            if thread::should_stop() {
                return;
            }
        }
    }

    /// Fetches one slice. Returns false if it got stuck because nothing could be requested, for
    /// example while the remaining frames are busy or memory is short.
    fn stream(&mut self, space: &TargetSpace) -> bool {
        let fetches = &self.postcopy.fetches;
        let shard = fetches.next_shard();
        let quiet = QUIET_TIME.times(u64::from(timescale()));
        self.remainder = None;
        self.gone = false;
        self.round_trip = RttEstimator::new();
        let (mut stuck, mut installed, mut last_quiet) = (false, 0, now());
        // Run past the end of the slice rather than discard a partly fetched huge page.
        while !self.should_stop(space)
            && !stuck
            && (installed < SLICE || !self.huge_fetches.is_empty())
        {
            if space.since_fault().is_none_or(|since| since >= quiet) {
                last_quiet = now();
            }
            let is_stalled = now().since(last_quiet) >= STALL_TIME.times(u64::from(timescale()));
            let is_followed = is_stalled || space.pages.lock().stream.is_followed();
            // A process that follows the stream gains nothing from delaying it, so in that case
            // yield only to the faults of other processes.
            if !is_followed || fetches.waiting_faults() > space.waiting_faults() {
                yield_to_faults(fetches);
            }
            let pace = match space.wants_trickle() {
                true => Pace::TRICKLE,
                false => Pace::after(space.since_fault(), quiet, is_followed),
            };
            self.fill_window(space, shard, pace, installed < SLICE);
            stuck = self.flights.iter().all(Option::is_none);
            if !stuck {
                self.wait(space, shard);
                installed += self.collect(space, shard);
            }
        }
        for flight in self.flights.iter_mut().filter_map(Option::take) {
            drop(shard.end(flight.request));
        }
        self.huge_fetches = HugeFetches::default();
        if stuck {
            space.pages.lock().stream.clear_stuck();
            if self.gone {
                self.postcopy.targets.lose(space, Loss::Refused, fetches);
            }
        }
        !stuck
    }

    fn should_stop(&self, space: &TargetSpace) -> bool {
        thread::should_stop()
            || space.is_lost()
            || !sysctls::is_stream_enabled()
            || self.postcopy.targets.outstanding(space.handle) == 0
    }

    /// Registers requests until the window is full; [`Self::wait`] sends them. If `begin` is false,
    /// only huge pages that are already in progress are continued.
    fn fill_window(&mut self, space: &TargetSpace, shard: &Shard, pace: Pace, begin: bool) {
        for at in 0..usize::from(pace.requests) {
            if self.flights[at].is_some() {
                continue;
            }
            let next = match self.huge_fetches.next(pace.pages.into()) {
                Some((chunk, at)) => Some((chunk, Some(at))),
                None if begin => self.next_chunk(space, pace.pages.into()),
                None => None,
            };
            let Some((chunk, huge)) = next else { return };
            let mut pages = Scatter::of(chunk);
            let mut set = match huge {
                Some(at) => Some(self.huge_fetches.take_pages(at, &chunk)),
                None => {
                    self.add_following(space, &mut pages, pace.pages.into());
                    alloc_pages(&pages).ok()
                }
            };
            let policy = self.round_trip.for_bulk(sysctls::policy());
            self.flights[at] = begin_request(space, shard, pages, huge, &mut set, policy);
            if self.flights[at].is_none() {
                match (huge, set) {
                    (Some(at), Some(set)) => self.huge_fetches.undo_next(at, &chunk, set),
                    _ => self.remainder = Some(chunk),
                }
                return;
            }
        }
    }

    /// Extends a request with pages of the following chunks, as far as its range allows.
    fn add_following(&mut self, space: &TargetSpace, pages: &mut Scatter, max: u64) {
        let mut inserted = space.pages.lock();
        while pages.chunk.pages < max && !inserted.stream.is_stuck() {
            let next = self.remainder.take().or_else(|| inserted.stream.next(max));
            let Some(next) = next else { return };
            let first = (0..next.pages).find(|offset| self.needs_fetch(space, &next, *offset));
            let Some(chunk) = first.and_then(|at| subchunk(&next, at, next.pages)) else { return };
            // Huge pages get requests of their own.
            let is_single = |offset: &u64| {
                let frame = chunk.frame + offset;
                self.needs_fetch(space, &chunk, *offset)
                    && HugeFetch::containing(frame, chunk.page + offset)
                        .is_none_or(|huge| frame_kind(huge.frame()) == FrameKind::Single)
            };
            let remote = (0..chunk.pages).take_while(is_single).count() as u64;
            let taken = subchunk(&chunk, 0, remote).map_or(0, |next| pages.extend(&next, max));
            self.remainder = subchunk(&chunk, taken, chunk.pages);
            if taken == 0 {
                return;
            }
        }
    }

    /// Returns the next run of pages to request, with its index in `HugeFetches` if it is part of a
    /// huge page. A recent fault first moves the cursor.
    fn next_chunk(&mut self, space: &TargetSpace, max: u64) -> Option<(Chunk, Option<usize>)> {
        let mut inserted = space.pages.lock();
        let InsertedPages { stream, mm, .. } = &mut *inserted;
        if let Some(page) = space.take_hint() {
            stream.faulted(page);
            self.remainder = None;
        }
        while !stream.is_stuck() {
            let chunk = self.remainder.take().or_else(|| stream.next(max))?;
            let remote = |offset: &u64| self.needs_fetch(space, &chunk, *offset);
            let Some(first) = (0..chunk.pages).find(remote) else {
                continue;
            };
            let at = (chunk.frame + first, chunk.page + first);
            match self.huge_fetches.begin(&mut self.installer, space, mm.as_ref(), at) {
                FetchMode::Single => (),
                FetchMode::Huge(last) => {
                    stream.seek_after(last);
                    return self.huge_fetches.next(max).map(|(chunk, at)| (chunk, Some(at)));
                }
                FetchMode::Wait => {
                    self.remainder = subchunk(&chunk, first, chunk.pages);
                    return None;
                }
                FetchMode::Skip(last) => {
                    stream.skip_past(last);
                    continue;
                }
            }
            let remote = |offset: &u64| self.needs_fetch(space, &chunk, *offset);
            let last = chunk.pages.min(first + max);
            let pages = (first..last).take_while(remote).count() as u64;
            self.remainder = subchunk(&chunk, first + pages, chunk.pages);
            return subchunk(&chunk, first, first + pages).map(|chunk| (chunk, None));
        }
        None
    }

    /// Whether a page is still remote, and this worker is not already fetching it.
    fn needs_fetch(&self, space: &TargetSpace, chunk: &Chunk, offset: u64) -> bool {
        let (frame, page) = (chunk.frame + offset, chunk.page + offset);
        let is_requested = |flight: &InFlight| flight.pages.has_frame(frame);
        let tag = Tag::new(space.handle, page).map_or(0, Tag::word);
        frame_tag(frame) == tag
            && !self.huge_fetches.contains(frame)
            && !self.flights.iter().flatten().any(is_requested)
    }

    /// Sends the requests that are new or overdue, and waits until one finishes or a timer is due.
    fn wait(&mut self, space: &TargetSpace, shard: &Shard) {
        let mut next = netproto::Duration::from_ms(1000);
        for flight in self.flights.iter_mut().flatten() {
            let open = shard.open_pages(flight.request);
            if open != flight.open {
                flight.open = open;
                flight.retry.progress(now());
            }
            match flight.retry.poll(now()) {
                Step::Send => {
                    let is_retransmission = flight.retry.transmissions() > 1;
                    stats::REQUESTS_AGAIN.add(u64::from(is_retransmission));
                    let mut flags = GetFlags::STREAM;
                    flags.set(GetFlags::RETRY, is_retransmission);
                    self.transmissions += 1;
                    flight.sent = self.transmissions;
                    flight.first_sent = flight.first_sent.min(flight.sent);
                    shard.send(space.source, flight.request, flags);
                    next = next.min(sysctls::policy().first);
                }
                Step::Wait(time) => next = next.min(time),
                // Keep trying. If the source has failed, `peer_down` ends the stream.
                Step::GiveUp => {
                    flight.retry = Retry::new(self.round_trip.for_bulk(sysctls::policy()), now())
                }
            }
        }
        let flights = &self.flights;
        let finished = || {
            let mut all = flights.iter().flatten();
            all.any(|flight| shard.is_finished(flight.request))
        };
        let ready = || thread::should_stop() || space.is_lost() || finished();
        // The caller checks all conditions again, so the reason for the wake-up does not matter.
        let _ = shard.queue.wait(Mode::Idle, Some(to_core_duration(next)), ready);
    }

    /// Removes the finished requests, and returns the number of pages that were installed.
    fn collect(&mut self, space: &TargetSpace, shard: &Shard) -> u64 {
        let mut total = 0;
        for at in 0..WINDOW {
            let done = self.flights[at].as_ref();
            if !done.is_some_and(|flight| shard.is_finished(flight.request)) {
                continue;
            }
            let Some(flight) = self.flights[at].take() else {
                continue;
            };
            // The reply to a retransmitted request may belong to its first transmission.
            self.expire_overtaken(flight.first_sent);
            self.measure(&flight);
            let Some((fetch, set)) = shard.end(flight.request) else {
                continue;
            };
            if let Some(at) = flight.huge {
                let (installer, fetches) = (&mut self.installer, &self.postcopy.fetches);
                let reply = (&flight.pages.chunk, &fetch, set);
                let outcome =
                    self.huge_fetches.handle_reply(at, reply, (installer, space, fetches));
                self.gone |= outcome.gone;
                total += self.record_progress(space, outcome.installed);
                continue;
            }
            let mut batch = Batch::default();
            for (page, (offset, chunk)) in set.pages.into_iter().flatten().zip(flight.pages.pages())
            {
                if fetch.is_gone(offset) {
                    self.gone = true;
                } else {
                    batch.push(space, &chunk, 0, page);
                }
            }
            let installed = batch.install(&mut self.installer);
            total += self.record_progress(space, installed);
        }
        total
    }

    /// The requests of one window time out together, which must double the timeout only once.
    fn measure(&mut self, flight: &InFlight) {
        if flight.first_sent == flight.sent {
            self.round_trip.sample(now().since(flight.started));
        } else if flight.first_sent > self.backed_off {
            self.round_trip.back_off();
            self.backed_off = self.transmissions;
        }
    }

    fn record_progress(&self, space: &TargetSpace, pages: u64) -> u64 {
        if pages > 0 {
            space.pages.lock().stream.progress();
        }
        pages
    }
}

impl Worker {
    /// Makes the requests that were last sent before transmission number `sent` due at once. The
    /// source serves the stream in order, so one that was overtaken has been lost or deferred.
    fn expire_overtaken(&mut self, sent: u64) {
        for flight in self.flights.iter_mut().flatten().filter(|flight| flight.sent < sent) {
            flight.retry.expire(now());
        }
    }
}

fn subchunk(chunk: &Chunk, from: u64, to: u64) -> Option<Chunk> {
    let pages = to.checked_sub(from).filter(|pages| *pages > 0)?;
    Some(Chunk { frame: chunk.frame + from, page: chunk.page + from, pages })
}

/// Waits until no fault is waiting for a reply, but no longer than [`YIELD_MAX`].
pub(super) fn yield_to_faults(fetches: &Fetches) {
    if !fetches.is_quiet() {
        // Continue after a timeout, or a steady flow of faults would starve the stream.
        let _ = fetches.quiet().wait(Mode::Idle, Some(YIELD_MAX), || fetches.is_quiet());
    }
}

/// Allocates the destination pages of a request.
fn alloc_pages(pages: &Scatter) -> Result<PageSet> {
    let mut set = PageSet::empty();
    for (offset, _) in pages.pages() {
        set.pages[usize::from(offset)] = Some(Page::new()?);
    }
    Ok(set)
}

/// Registers a request. If the shard is full, returns `None` and leaves the pages in `set`.
fn begin_request(
    space: &TargetSpace,
    shard: &Shard,
    pages: Scatter,
    huge: Option<usize>,
    set: &mut Option<PageSet>,
    policy: Policy,
) -> Option<InFlight> {
    let (first, count, skipped) = (pages.chunk.page, pages.span(), pages.skipped());
    let ask = PageRequest { source: space.source, space: space.id, first, count, skipped };
    let request = shard.begin(ask, set)?;
    let (started, open) = (now(), pages.chunk.pages as u32);
    let retry = Retry::new(policy, started);
    Some(InFlight { request, pages, huge, open, retry, first_sent: u64::MAX, sent: 0, started })
}
