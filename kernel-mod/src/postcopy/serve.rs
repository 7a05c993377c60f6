//! The source's server threads, which reply to PAGE_GET requests.
//!
//! Requests arrive in softirq context, but reading an address space may sleep, so they are queued.
//! The *fault thread* has a high priority and serves only faults. The *general thread* serves the
//! stream, but also takes faults first. It leaves the stream's requests in their queue during a
//! [pause](Server::pause_streams).
//!
//! A thread never waits for a page that is not resident, such as one that is swapped out, since
//! that would delay the requests of other processes. It defers that part of the request, and
//! retries it with exponential backoff. All queues are bounded, and any request may be dropped,
//! because the target retransmits it.

use alloc::{collections::VecDeque, vec::Vec};
use core::sync::atomic::{AtomicU64, Ordering};

use kapi::{
    lock_class,
    mm::{page::PeekedPage, Mm, Peeked},
    thread::{self, KThread},
    wait::Mode,
    Errno, Result, SpinLock, WaitQueue,
};
use netproto::{
    msg::page::{GetFlags, PageGet, PageName, PageStatus},
    Duration, Instant, Slot,
};
use vm_remote::{
    limits::FETCH_PAGES_MAX,
    shared::SourcePage,
    source::{Unanswered, Verdict},
};

use super::{
    fetch::to_core_duration, reply::ReplyBuffer, shared::SharedPages, source::SourceSpace, stats,
    Postcopy,
};
use crate::{
    net::{now, timescale},
    pager::held_by,
};

/// The fault thread and the general thread.
pub(super) const THREADS: usize = 2;

/// The capacity of each request queue.
const QUEUE_LEN: usize = 512;

/// The maximum number of deferred requests per thread.
const DEFERRED_MAX: usize = 128;
const DEFER_TRIES: u32 = 8;
/// The delay before the first retry of a deferred request. It doubles with each further one.
const DEFER_DELAY: Duration = Duration::from_us(500);

/// The longest pause of the streams, multiplied by the time scale. A freeze that takes longer is
/// copying files, and would leave the processes that have already moved without their memory.
const PAUSE_MAX: Duration = Duration::from_ms(100);

pub(super) struct Request {
    pub(super) from: Slot,
    pub(super) get: PageGet,
}

/// A request that is being served or has been deferred.
struct PendingRequest {
    request: Request,
    /// Bit `n` is set if the page at offset `n` still needs a reply.
    pages: u32,
    tries: u32,
    due: Instant,
}

struct Queues {
    faults: VecDeque<Request>,
    stream: VecDeque<Request>,
    unanswered: Unanswered,
}

/// The request queues. A fault wakes the general thread only if another fault is already queued.
pub(super) struct Server {
    queues: SpinLock<Queues>,
    fault_thread: WaitQueue,
    general_thread: WaitQueue,
    /// The end of the latest pause of the streams.
    paused_until_ns: AtomicU64,
}

impl Server {
    pub(super) fn new() -> Result<Self> {
        let (mut faults, mut others) = (VecDeque::new(), VecDeque::new());
        faults.try_reserve_exact(QUEUE_LEN)?;
        others.try_reserve_exact(QUEUE_LEN)?;
        let unanswered = Unanswered::new(QUEUE_LEN + DEFERRED_MAX)?;
        let queues = Queues { faults, stream: others, unanswered };
        Ok(Self {
            queues: SpinLock::new(lock_class!(c"holon-serve"), queues)?,
            fault_thread: WaitQueue::new()?,
            general_thread: WaitQueue::new()?,
            paused_until_ns: AtomicU64::new(0),
        })
    }

    /// Serves only faults until [`Self::resume_streams`], but at most for [`PAUSE_MAX`].
    pub(super) fn pause_streams(&self) {
        let end = now().after(PAUSE_MAX.times(u64::from(timescale())));
        self.paused_until_ns.store(end.as_ns(), Ordering::Relaxed);
    }

    pub(super) fn resume_streams(&self) {
        self.paused_until_ns.store(0, Ordering::Relaxed);
        self.general_thread.wake_all();
    }

    fn pause_end(&self) -> Option<Instant> {
        let end = Instant::from_ns(self.paused_until_ns.load(Ordering::Relaxed));
        Some(end).filter(|end| now() < *end)
    }

    /// Queues a request, unless the queue is full or it repeats an unfinished one of the stream.
    /// Neither sleeps nor allocates.
    pub(super) fn push(&self, from: Slot, get: PageGet) {
        let mut queues = self.queues.lock();
        let fault = get.flags.contains(GetFlags::FAULT);
        let Queues { faults, stream, unanswered } = &mut *queues;
        let queue = if fault { faults } else { stream };
        if queue.len() >= QUEUE_LEN {
            stats::SERVE_DROPPED.add(1);
            return;
        }
        if !fault && !unanswered.admit(from, get.request) {
            return;
        }
        queue.push_back(Request { from, get });
        let faults = queues.faults.len();
        drop(queues);
        if fault {
            self.fault_thread.wake_all();
        }
        if !fault || faults > 1 {
            self.general_thread.wake_all();
        }
    }

    fn finish(&self, request: &Request) {
        if !request.get.flags.contains(GetFlags::FAULT) {
            self.queues.lock().unanswered.finish(request.from, request.get.request);
        }
    }

    fn wait_queue(&self, faults_only: bool) -> &WaitQueue {
        if faults_only {
            &self.fault_thread
        } else {
            &self.general_thread
        }
    }

    fn pop(&self, faults_only: bool) -> Option<Request> {
        let mut queues = self.queues.lock();
        let fault = queues.faults.pop_front();
        fault.or_else(|| if faults_only { None } else { queues.stream.pop_front() })
    }

    fn has_requests(&self, faults_only: bool) -> bool {
        let queues = self.queues.lock();
        !queues.faults.is_empty() || !faults_only && !queues.stream.is_empty()
    }
}

/// Starts the server threads. `threads` must have spare capacity for [`THREADS`] more.
pub(super) fn start(postcopy: &'static Postcopy, threads: &mut Vec<KThread>) -> Result {
    for faults_only in [true, false] {
        let reply = ReplyBuffer::new()?;
        let mut deferred = Vec::new();
        deferred.try_reserve_exact(DEFERRED_MAX)?;
        let name = if faults_only { c"holon-serve-0" } else { c"holon-serve-1" };
        let thread = KThread::spawn(name, move || run(postcopy, faults_only, reply, deferred))?;
        if faults_only {
            // A faulting task on the target must not wait behind this node's own workload.
            thread.set_realtime();
        }
        threads.push(thread);
    }
    Ok(())
}

fn run(
    postcopy: &Postcopy,
    faults_only: bool,
    mut reply: ReplyBuffer,
    mut deferred: Vec<PendingRequest>,
) {
    let server = &postcopy.server;
    while !thread::should_stop() {
        while let Some(request) = server.pop(faults_only || server.pause_end().is_some()) {
            let pending =
                PendingRequest { pages: !request.get.skipped, request, tries: 0, due: now() };
            serve_or_defer(postcopy, pending, &mut reply, &mut deferred);
            thread::cond_resched();
        }
        for _ in 0..deferred.len() {
            let Some(at) = deferred.iter().position(|pending| pending.due <= now()) else { break };
            let pending = deferred.swap_remove(at);
            serve_or_defer(postcopy, pending, &mut reply, &mut deferred);
        }
        let pause_end = server.pause_end().filter(|_| !faults_only);
        let next = deferred.iter().map(|pending| pending.due).chain(pause_end).min();
        let timeout = next.map(|next| to_core_duration(next.since(now())));
        let ready = || {
            let has_resumed = pause_end.is_some() && server.pause_end().is_none();
            let skips_streams = faults_only || pause_end.is_some();
            thread::should_stop() || has_resumed || server.has_requests(skips_streams)
        };
        // The loop checks all conditions again, so the reason for the wake-up does not matter.
        let _ = server.wait_queue(faults_only).wait(Mode::Idle, timeout, ready);
    }
}

/// Replies with the resident pages of a request, and defers the others.
fn serve_or_defer(
    postcopy: &Postcopy,
    mut pending: PendingRequest,
    reply: &mut ReplyBuffer,
    deferred: &mut Vec<PendingRequest>,
) {
    let left = serve(postcopy, &pending, reply);
    // Only a request that makes no progress backs off, and is given up in the end.
    if left != pending.pages {
        (pending.pages, pending.tries) = (left, 0);
    }
    reply.flush(&pending.request);
    if pending.pages == 0 || pending.tries == DEFER_TRIES || deferred.len() == DEFERRED_MAX {
        stats::SERVED_BUSY.add(u64::from(pending.pages != 0));
        postcopy.server.finish(&pending.request);
        return;
    }
    pending.due = now().after(DEFER_DELAY.times(1 << pending.tries));
    pending.tries += 1;
    deferred.push(pending);
}

/// Replies as the state of the address space allows, and returns the mask of pages to defer.
fn serve(postcopy: &Postcopy, pending: &PendingRequest, reply: &mut ReplyBuffer) -> u32 {
    let request = &pending.request;
    let space = postcopy.sources.get(request.get.space);
    let verdict = space.as_ref().map_or(Verdict::Gone, |space| space.check(request.from));
    let shared = &postcopy.shared;
    match (verdict, space.as_deref()) {
        (Verdict::Serve, Some(space)) => {
            return read(&Reader { space, shared, mode: SendMode::Copied }, pending, reply)
        }
        (Verdict::ServeInPlace, Some(space)) => {
            return read(&Reader { space, shared, mode: SendMode::InPlace }, pending, reply)
        }
        (Verdict::Busy, _) => {
            stats::SERVED_BUSY.add(1);
            reply.add_status_for_all(request, PageStatus::Busy);
        }
        (Verdict::Refuse, _) => stats::SERVE_REFUSED.add(1),
        (Verdict::Gone | Verdict::Serve | Verdict::ServeInPlace, _) => {
            stats::SERVED_GONE.add(u64::from(request.get.count));
            reply.add_status_for_all(request, PageStatus::Gone);
        }
    }
    0
}

const PAGES_MAX: usize = FETCH_PAGES_MAX as usize;

/// How page data is passed to the transport.
#[derive(Clone, Copy)]
enum SendMode {
    /// As a copy, because the process may still be thawed and change the page.
    Copied,
    /// By reference, if the page is stable.
    InPlace,
}

/// An address space that may be served.
struct Reader<'a> {
    space: &'a SourceSpace,
    shared: &'a SharedPages,
    mode: SendMode,
}

impl Reader<'_> {
    /// Adds a resident page to `reply`, as data or as a reference to the requester's cache.
    #[inline(never)]
    fn add_page(&self, request: &Request, offset: u64, page: PeekedPage, reply: &mut ReplyBuffer) {
        let &Self { space, shared, mode } = self;
        let get = &request.get;
        let source = SourcePage {
            target: request.from,
            name: PageName { space: get.space, index: get.index + offset },
            frame: page.frame(),
            is_shared: page.is_shared(),
        };
        let is_sent = if shared.is_candidate(&source) {
            reply.add_shared(request, offset, &page, |content| {
                shared.answer(space, &source, content, get.flags)
            })
        } else {
            let page = match mode {
                SendMode::Copied => Err(page),
                SendMode::InPlace => page.into_stable(),
            };
            reply.add_data(request, offset, page);
            true
        };
        if is_sent {
            stats::SERVED_DATA.add(1);
            space.served.fetch_add(Mm::PAGE, Ordering::Relaxed);
        }
    }
}

/// Adds the wanted pages to `reply`, and returns the mask of those that are not resident.
fn read(reader: &Reader<'_>, pending: &PendingRequest, reply: &mut ReplyBuffer) -> u32 {
    let request = &pending.request;
    let wanted = pending.pages & !reply_held(reader.space, pending, reply);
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
        deferred |= read_run(reader, request, (at.into(), end.into()), reply);
        at = end;
    }
    deferred
}

/// Replies `Held` for the pages that are swapped out to the requester, which saves transferring
/// them here and back, and returns their mask. A requester that cannot use its copy repeats the
/// request with a flag that turns this off.
fn reply_held(space: &SourceSpace, pending: &PendingRequest, reply: &mut ReplyBuffer) -> u32 {
    let request = &pending.request;
    let get = &request.get;
    let pages = get.count.min(FETCH_PAGES_MAX);
    let tags = if get.flags.contains(GetFlags::DATA_REQUIRED) {
        Err(Errno::EAGAIN)
    } else {
        space.mm().tags::<PAGES_MAX>(get.index.saturating_mul(Mm::PAGE), pages.into())
    };
    let mut held = 0;
    let is_wanted = |page: &(u16, u64)| pending.pages >> page.0 & 1 != 0;
    for (offset, tag) in (0..pages).zip(tags.unwrap_or([0; PAGES_MAX])).filter(is_wanted) {
        let Some((page, page_sum)) = held_by(tag, request.from) else { continue };
        stats::SERVED_HELD.add(1);
        reply.add_held(request, offset.into(), page_sum, &page);
        held |= 1 << offset;
    }
    held
}

/// Like [`read`], for the consecutive offsets `first..end`.
fn read_run(
    reader: &Reader<'_>,
    request: &Request,
    (first, end): (u64, u64),
    reply: &mut ReplyBuffer,
) -> u32 {
    let mut deferred = 0;
    let start = request.get.index.saturating_add(first).saturating_mul(Mm::PAGE);
    let mm = reader.space.mm();
    let peeked = mm.peek::<PAGES_MAX>(start, end - first, |offset, page| match page {
        Peeked::Data(page) => reader.add_page(request, first + offset, page, reply),
        Peeked::Zero => {
            stats::SERVED_ZERO.add(1);
            reply.add_status(request, first + offset, PageStatus::Zero);
        }
        Peeked::Pending => deferred |= 1 << (first + offset),
        Peeked::Unavailable => {
            stats::SERVED_GONE.add(1);
            reply.add_status(request, first + offset, PageStatus::Gone);
        }
    });
    if let Err(errno) = peeked {
        log::warn!("cannot read address space {:#x} for post-copy: {errno}", request.get.space.0);
    }
    deferred
}
