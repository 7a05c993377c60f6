//! The source's server threads, which reply to PAGE_GET requests.
//!
//! Requests arrive in softirq context, but reading an address space may sleep, so they are queued.
//! The *fault thread* has a high priority and serves only faults. The *general thread* serves the
//! stream, but also takes faults first.
//!
//! A thread never waits for a page that is not resident, such as one that is swapped out, since
//! that would delay the requests of other processes. It defers that part of the request, and
//! retries it with exponential backoff. All queues are bounded, and any request may be dropped,
//! because the target retransmits it.

use alloc::{collections::VecDeque, vec::Vec};
use core::sync::atomic::Ordering;

use kapi::{
    lock_class,
    mm::{Mm, Peeked},
    thread::{self, KThread},
    wait::Mode,
    Errno, Result, SpinLock, WaitQueue,
};
use netproto::{
    msg::page::{GetFlags, PageGet, PageStatus},
    Duration, Instant, Slot,
};
use vm_remote::{limits::FETCH_PAGES_MAX, source::Verdict};

use super::{fetch::span, reply::Reply, source::SourceSpace, stats, Postcopy};
use crate::{net::now, pager::kept_by};

/// The fault thread and the general thread.
pub(super) const THREADS: usize = 2;

/// The capacity of each request queue.
const QUEUE_LEN: usize = 512;

/// The maximum number of deferred requests per thread.
const LATER_LEN: usize = 128;
const LATER_TRIES: u32 = 8;
/// The delay before the first retry of a deferred request. It doubles with each further one.
const LATER: Duration = Duration::from_us(500);

pub(super) struct Request {
    pub(super) from: Slot,
    pub(super) get: PageGet,
}

/// A request that is being served or has been deferred.
struct Part {
    request: Request,
    /// Bit `n` is set if the page at offset `n` still needs a reply.
    pages: u32,
    tries: u32,
    due: Instant,
}

struct Queues {
    faults: VecDeque<Request>,
    others: VecDeque<Request>,
}

/// The request queues. A fault wakes the general thread only if another fault is already queued.
pub(super) struct Server {
    queues: SpinLock<Queues>,
    wake_first: WaitQueue,
    wake_second: WaitQueue,
}

impl Server {
    pub(super) fn new() -> Result<Self> {
        let (mut faults, mut others) = (VecDeque::new(), VecDeque::new());
        faults.try_reserve_exact(QUEUE_LEN)?;
        others.try_reserve_exact(QUEUE_LEN)?;
        Ok(Self {
            queues: SpinLock::new(lock_class!(c"holon-serve"), Queues { faults, others })?,
            wake_first: WaitQueue::new()?,
            wake_second: WaitQueue::new()?,
        })
    }

    /// Queues a request, or drops it if the queue is full. Neither sleeps nor allocates.
    pub(super) fn push(&self, from: Slot, get: PageGet) {
        let mut queues = self.queues.lock();
        let fault = get.flags.contains(GetFlags::FAULT);
        let queue = if fault { &mut queues.faults } else { &mut queues.others };
        if queue.len() >= QUEUE_LEN {
            stats::SERVE_DROPPED.add(1);
            return;
        }
        queue.push_back(Request { from, get });
        let faults = queues.faults.len();
        drop(queues);
        if fault {
            self.wake_first.wake_all();
        }
        if !fault || faults > 1 {
            self.wake_second.wake_all();
        }
    }

    fn wake(&self, faults_only: bool) -> &WaitQueue {
        if faults_only {
            &self.wake_first
        } else {
            &self.wake_second
        }
    }

    fn pop(&self, faults_only: bool) -> Option<Request> {
        let mut queues = self.queues.lock();
        let fault = queues.faults.pop_front();
        fault.or_else(|| if faults_only { None } else { queues.others.pop_front() })
    }

    fn waiting(&self, faults_only: bool) -> bool {
        let queues = self.queues.lock();
        !queues.faults.is_empty() || !faults_only && !queues.others.is_empty()
    }
}

/// Starts the server threads. `threads` must have spare capacity for [`THREADS`] more.
pub(super) fn start(postcopy: &'static Postcopy, threads: &mut Vec<KThread>) -> Result {
    for faults_only in [true, false] {
        let reply = Reply::new()?;
        let mut deferred = Vec::new();
        deferred.try_reserve_exact(LATER_LEN)?;
        let name = if faults_only { c"holon-serve-0" } else { c"holon-serve-1" };
        let thread = KThread::spawn(name, move || run(postcopy, faults_only, reply, deferred))?;
        if faults_only {
            // A faulting task on the target must not wait behind this node's own workload.
            thread.make_urgent();
        }
        threads.push(thread);
    }
    Ok(())
}

fn run(postcopy: &Postcopy, faults_only: bool, mut reply: Reply, mut deferred: Vec<Part>) {
    let server = &postcopy.server;
    while !thread::should_stop() {
        while let Some(request) = server.pop(faults_only) {
            let pending = Part { pages: !request.get.skipped, request, tries: 0, due: now() };
            tend(postcopy, pending, &mut reply, &mut deferred);
            thread::cond_resched();
        }
        for _ in 0..deferred.len() {
            let Some(at) = deferred.iter().position(|pending| pending.due <= now()) else { break };
            let pending = deferred.swap_remove(at);
            tend(postcopy, pending, &mut reply, &mut deferred);
        }
        let next = deferred.iter().map(|pending| pending.due).min();
        let timeout = next.map(|next| span(next.since(now())));
        let ready = || thread::should_stop() || server.waiting(faults_only);
        // The loop checks all conditions again, so the reason for the wake-up does not matter.
        let _ = server.wake(faults_only).wait(Mode::Idle, timeout, ready);
    }
}

/// Replies with the resident pages of a request, and defers the others.
fn tend(postcopy: &Postcopy, mut pending: Part, reply: &mut Reply, deferred: &mut Vec<Part>) {
    pending.pages = answer(postcopy, &pending, reply);
    reply.flush(&pending.request);
    if pending.pages == 0 || pending.tries == LATER_TRIES || deferred.len() == LATER_LEN {
        stats::SERVED_BUSY.add(u64::from(pending.pages != 0));
        return;
    }
    pending.due = now().after(LATER.times(1 << pending.tries));
    pending.tries += 1;
    deferred.push(pending);
}

/// Replies as the state of the address space allows, and returns the mask of pages to defer.
fn answer(postcopy: &Postcopy, pending: &Part, reply: &mut Reply) -> u32 {
    let request = &pending.request;
    let space = postcopy.sources.get(request.get.space);
    let verdict = space.as_ref().map_or(Verdict::Gone, |space| space.check(request.from));
    match (verdict, space) {
        (Verdict::Serve, Some(space)) => return read(&space, pending, How::Copied, reply),
        (Verdict::ServeInPlace, Some(space)) => return read(&space, pending, How::InPlace, reply),
        (Verdict::Busy, _) => {
            stats::SERVED_BUSY.add(1);
            reply.all(request, PageStatus::Busy);
        }
        (Verdict::Refuse, _) => stats::SERVE_REFUSED.add(1),
        (Verdict::Gone | Verdict::Serve | Verdict::ServeInPlace, _) => {
            stats::SERVED_GONE.add(u64::from(request.get.count));
            reply.all(request, PageStatus::Gone);
        }
    }
    0
}

const MOST: usize = FETCH_PAGES_MAX as usize;

/// How page data is passed to the transport.
#[derive(Clone, Copy)]
enum How {
    /// As a copy, because the process may still be thawed and change the page.
    Copied,
    /// By reference, if the page is stable.
    InPlace,
}

/// Adds the wanted pages to `reply`, and returns the mask of those that are not resident.
fn read(space: &SourceSpace, pending: &Part, mode: How, reply: &mut Reply) -> u32 {
    let request = &pending.request;
    let wanted = pending.pages & !name_held(space, pending, reply);
    let count = request.get.count.min(FETCH_PAGES_MAX);
    let (mut at, mut deferred) = (0, 0);
    while at < count {
        if wanted & 1 << at == 0 {
            at += 1;
            continue;
        }
        let mut end = at + 1;
        while end < count && wanted & 1 << end != 0 {
            end += 1;
        }
        deferred |= read_run(space, request, (at.into(), end.into()), mode, reply);
        at = end;
    }
    deferred
}

/// Replies `Held` for the pages that are swapped out to the requester, which saves transferring
/// them here and back, and returns their mask. A requester that cannot use its copy repeats the
/// request with a flag that turns this off.
fn name_held(space: &SourceSpace, pending: &Part, reply: &mut Reply) -> u32 {
    let request = &pending.request;
    let get = &request.get;
    let pages = get.count.min(FETCH_PAGES_MAX);
    let tags = if get.flags.contains(GetFlags::WHOLE) {
        Err(Errno::EAGAIN)
    } else {
        space.mm().tags::<MOST>(get.index.saturating_mul(Mm::PAGE), pages.into())
    };
    let mut held = 0;
    let is_wanted = |page: &(u16, u64)| pending.pages >> page.0 & 1 != 0;
    for (offset, tag) in (0..pages).zip(tags.unwrap_or([0; MOST])).filter(is_wanted) {
        let Some((page, page_sum)) = kept_by(tag, request.from) else { continue };
        stats::SERVED_HELD.add(1);
        reply.held(request, offset.into(), page_sum, &page);
        held |= 1 << offset;
    }
    held
}

/// Like [`read`], for the consecutive offsets `first..end`.
fn read_run(
    space: &SourceSpace,
    request: &Request,
    (first, end): (u64, u64),
    mode: How,
    reply: &mut Reply,
) -> u32 {
    let mut deferred = 0;
    let start = request.get.index.saturating_add(first).saturating_mul(Mm::PAGE);
    let peeked = space.mm().peek::<MOST>(start, end - first, |offset, page| match page {
        Peeked::Data(page) => {
            stats::SERVED_DATA.add(1);
            space.served.fetch_add(Mm::PAGE, Ordering::Relaxed);
            let page = match mode {
                How::Copied => Err(page),
                How::InPlace => page.into_stable(),
            };
            reply.content(request, first + offset, page);
        }
        Peeked::Zero => {
            stats::SERVED_ZERO.add(1);
            reply.status(request, first + offset, PageStatus::Zero);
        }
        Peeked::Later => deferred |= 1 << (first + offset),
        Peeked::Gone => {
            stats::SERVED_GONE.add(1);
            reply.status(request, first + offset, PageStatus::Gone);
        }
    });
    if let Err(errno) = peeked {
        log::warn!("cannot read address space {:#x} for post-copy: {errno}", request.get.space.0);
    }
    deferred
}
