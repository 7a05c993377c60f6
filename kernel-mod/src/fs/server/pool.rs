//! The worker threads of an export. They are started on demand and exit when idle. Each export has
//! its own, so a disk that hangs blocks only the jobs that use it.

use alloc::{collections::VecDeque, sync::Arc, vec::Vec};
use core::time::Duration;

use kapi::{
    alloc::shared,
    fs::server::Worker,
    lock_class,
    task::Task,
    wait::{Completion, Mode},
    Errno, Mutex, Result,
};
use netproto::{msg::fs::Request, Instant};
use sched_migrate::table::Table;

use super::{
    accept,
    export::Export,
    serve::{self, Work},
    server,
};
use crate::net;

/// The most workers that an export may have, not counting those of [`Class::Blocking`].
const WORKERS_MAX: usize = 192;
/// The most requests that may wait for a lock or a pipe's other end. Each has its own worker.
const WAITING_MAX: usize = 1024;
const QUEUED_MAX: usize = 4096;
/// How long an idle worker waits before it exits.
const IDLE: Duration = Duration::from_secs(10);

/// An export's request queue and worker threads.
pub(super) struct Pool(Mutex<State>);

/// Each class of requests has its own share of the workers. Otherwise requests that hang on a disk,
/// or that wait for an ack, could keep out the requests that this ack depends on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    Ordinary,
    /// Waits for another program, for any length of time.
    Blocking,
    PageRead,
    /// Writes dirty pages to the mount with this key.
    PageWrite(usize),
    /// Any other request that an ack may depend on.
    Recall,
}

impl Class {
    pub(super) fn of(request: &Request<'_>, mount: usize) -> Self {
        match (request.is_page_io(), request.serves_recall()) {
            (true, true) => Self::PageWrite(mount),
            (true, false) => Self::PageRead,
            (false, true) => Self::Recall,
            (false, false) if request.may_block() => Self::Blocking,
            (false, false) => Self::Ordinary,
        }
    }

    fn workers_max(self) -> usize {
        match self {
            Self::Ordinary | Self::PageRead => 32,
            Self::PageWrite(_) | Self::Recall => 16,
            Self::Blocking => WAITING_MAX,
        }
    }

    /// Late page writes could overwrite what others write once the export has ended.
    fn ends_with_export(self) -> bool {
        matches!(self, Self::Blocking | Self::PageWrite(_))
    }

    fn is_urgent(self) -> bool {
        !matches!(self, Self::Ordinary | Self::Blocking)
    }
}

/// A request that a worker has taken.
struct Running {
    id: u64,
    class: Class,
    can_be_cancelled: bool,
    is_cancelled: bool,
    is_ordered_close: bool,
    /// The worker only has to release its files and wait for acks.
    is_done: bool,
    worker: Task,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Work>,
    /// The number of workers, including those that are being started.
    workers: usize,
    waiting: usize,
    /// The idle workers. The most recent one is woken first, so that the others can time out.
    idle: Vec<Arc<Completion<()>>>,
    running: Vec<Running>,
    /// When a page was last written, by mount.
    pages_written: Table<usize, Instant>,
    is_closed: bool,
}

impl Pool {
    pub(super) fn new() -> Result<Self> {
        Ok(Self(Mutex::new(lock_class!(c"holon-tree-pool"), State::default())?))
    }

    /// Cancels a request, as a signal would.
    pub(super) fn cancel(&self, request: u64) {
        self.0.lock().cancel(|id, _| id == request);
    }

    /// Cancels the requests that end with the export. The workers exit once the rest is done.
    pub(super) fn close(&self) {
        let mut state = self.0.lock();
        state.is_closed = true;
        state.cancel(|_, class| class.ends_with_export());
        while state.wake() {}
    }

    /// Waits for a request. Returns `None` if the worker has to exit, and no longer counts it then.
    fn next(&self, wakeup: &Arc<Completion<()>>, own: &Task) -> Option<Work> {
        let mut timed_out = false;
        loop {
            let mut state = self.0.lock();
            state.idle.retain(|other| !Arc::ptr_eq(other, wakeup));
            if let Some(work) = state.take(own) {
                return Some(work);
            }
            // Requests that are being held back will need their workers later.
            let is_spare = timed_out && state.queue.is_empty();
            if is_spare || state.is_closed || state.idle.try_reserve(1).is_err() {
                state.workers -= 1;
                return None;
            }
            state.idle.push(wakeup.clone());
            drop(state);
            timed_out = wakeup.wait(Mode::Idle, Some(IDLE)).is_err();
        }
    }

    /// Marks the calling worker's request as done, after which no cancellation signals the worker.
    pub(super) fn done(&self, work: &Work) {
        let mut state = self.0.lock();
        state.waiting -= usize::from(work.class == Class::Blocking);
        let own = state.running.iter_mut().filter(|it| it.worker.is_current());
        own.for_each(|it| it.is_done = true);
        if work.is_ordered_close {
            (0..state.queue.len()).all(|_| state.wake());
        }
        if let Class::PageWrite(mount) = work.class {
            // If there is no memory, the next page write records the time.
            let _ = state.pages_written.insert(mount, net::now());
        }
    }

    /// Whether a page is being written to the mount now, or was within `span`.
    pub(super) fn is_writing_back(
        &self,
        mount: usize,
        now: Instant,
        span: netproto::Duration,
    ) -> bool {
        let state = self.0.lock();
        state.running_of(Class::PageWrite(mount)) != 0
            || state.pages_written.get(mount).is_some_and(|last| now.since(*last) < span)
    }
}

impl State {
    /// Takes the next request that may run. While a cancelled request is still running, requests
    /// that release a lock stay queued, so that an operation of a killed process cannot take effect
    /// after its lock is gone. The cancelled request's worker takes them afterwards.
    ///
    /// An ordered close holds back later requests in the same way. One that is still queued does so
    /// too, which matters only if its class has no worker to spare.
    fn take(&mut self, worker: &Task) -> Option<Work> {
        self.running.retain(|it| it.worker.identity() != worker.identity());
        let is_held_up = self.running.iter().any(|it| it.is_cancelled);
        let mut is_closing = self.running.iter().any(|it| it.is_ordered_close && !it.is_done);
        let mut must_wait = |work: &Work| {
            let is_behind_close = is_closing && work.follows_closes;
            is_closing |= work.is_ordered_close;
            is_behind_close
                || is_held_up && work.releases_lock
                || self.running_of(work.class) >= work.class.workers_max()
        };
        let work = self.queue.remove(self.queue.iter().position(|work| !must_wait(work))?)?;
        self.running.push(Running {
            id: work.id,
            class: work.class,
            can_be_cancelled: work.can_be_cancelled,
            is_cancelled: false,
            is_ordered_close: work.is_ordered_close,
            is_done: false,
            worker: worker.clone(),
        });
        Some(work)
    }

    fn running_of(&self, class: Class) -> usize {
        self.running.iter().filter(|it| it.class == class).count()
    }

    fn cancel(&mut self, matches: impl Fn(u64, Class) -> bool) {
        let queued = self.queue.iter_mut().filter(|it| matches(it.id, it.class));
        queued.for_each(|work| work.is_cancelled = work.can_be_cancelled);
        let running = self.running.iter_mut().filter(|it| it.can_be_cancelled && !it.is_done);
        for it in running.filter(|it| matches(it.id, it.class)) {
            it.is_cancelled = true;
            it.worker.kill();
        }
    }

    fn wake(&mut self) -> bool {
        self.idle.pop().map(|wakeup| wakeup.complete(())).is_some()
    }
}

/// Queues a request, and starts a worker if one is needed. Never waits for a worker.
pub(super) fn push(export: &Arc<Export>, work: Work) -> Result {
    let late = &server()?.deferred;
    let mut state = export.pool.0.lock();
    if state.is_closed {
        return Err(Errno::EIO);
    }
    // A request without a reply releases something and is never retried, so it gets extra room.
    let room = if work.id == 0 { 2 * QUEUED_MAX } else { QUEUED_MAX };
    if state.queue.len() >= room || work.class == Class::Blocking && state.waiting == WAITING_MAX {
        return Err(Errno::ENOBUFS);
    }
    let waiting = state.waiting + usize::from(work.class == Class::Blocking);
    state.queue.try_reserve(1)?;
    let workers = state.workers + 1;
    state.running.try_reserve(workers)?;
    let most = work.class.workers_max();
    let queued = state.queue.iter().filter(|other| other.class == work.class).take(most).count();
    let has_share = state.running_of(work.class) + queued < most;
    // A worker that is woken for a request that is held back goes idle again. It is not free for
    // this one as well, because both may block once they run.
    let are_all_needed = state.workers <= state.running.len() + state.queue.len();
    if (!state.wake() || are_all_needed) && has_share && state.workers < WORKERS_MAX + waiting {
        let export = export.clone();
        late.push(move || start(&export))?;
        state.workers += 1;
    }
    state.waiting = waiting;
    let urgent = || state.queue.iter().take_while(|other| other.class.is_urgent()).count();
    let place = if work.class.is_urgent() { urgent() } else { state.queue.len() };
    state.queue.insert(place, work);
    Ok(())
}

fn start(export: &Arc<Export>) {
    let owned = export.clone();
    let wakeup = Completion::new(lock_class!(c"holon-tree-bell")).and_then(shared);
    let started = wakeup.and_then(|wakeup| {
        export.job.context.spawn(export.id, move |worker: &Worker| {
            let Ok(own) = Task::current() else { return };
            let mut buffer = Vec::new();
            while let Some(work) = owned.pool.next(&wakeup, &own) {
                serve::run(worker, &owned, work, &mut buffer);
            }
            owned.futexes.retire_agent();
        })
    });
    let Err(errno) = started else { return };
    export.pool.0.lock().workers -= 1;
    // Fail the queued requests if no remaining worker will get to them.
    let next = || {
        let mut state = export.pool.0.lock();
        let work = if state.workers <= state.waiting { state.queue.pop_back() } else { None }?;
        state.waiting -= usize::from(work.class == Class::Blocking);
        Some(work)
    };
    while let Some(work) = next() {
        accept::refuse(export.slot, work.id, errno);
    }
}
