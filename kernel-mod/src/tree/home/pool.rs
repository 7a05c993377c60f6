//! A view's workers. They come with its requests and go when there are none, so a disk that hangs
//! holds up only the jobs that use it.

use alloc::{collections::VecDeque, sync::Arc, vec::Vec};
use core::time::Duration;

use kapi::{
    alloc::shared,
    home::Worker,
    lock_class,
    task::Task,
    wait::{Completion, Mode},
    Errno, Mutex, Result,
};

use super::{
    accept,
    serve::{self, Work},
    server,
    view::View,
};

/// Workers for requests that end by themselves.
const WORKERS_MAX: usize = 32;
/// Requests that wait for a lock or a pipe's other end: each has a worker besides.
const WAITING_MAX: usize = 1024;
const QUEUED_MAX: usize = 4096;
/// How long a worker stays without work.
const IDLE: Duration = Duration::from_secs(10);

pub(super) struct Pool(Mutex<State>);

/// A request that can be cancelled, and who carries it out.
struct Running {
    id: u64,
    waits: bool,
    is_cancelled: bool,
    /// Only its files are still to be let go of.
    is_done: bool,
    worker: Task,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Work>,
    /// With those that are being started.
    workers: usize,
    waiting: usize,
    /// The last is woken first, so that the others get to go.
    idle: Vec<Arc<Completion<()>>>,
    running: Vec<Running>,
    is_closed: bool,
}

impl Pool {
    pub(super) fn new() -> Result<Self> {
        Ok(Self(Mutex::new(lock_class!(c"holon-tree-pool"), State::default())?))
    }

    /// Ends a request as a signal would.
    pub(super) fn cancel(&self, request: u64) {
        self.0.lock().cancel(|id, _| id == request);
    }

    /// Ends all waits, and the workers once the rest is done.
    pub(super) fn close(&self) {
        let mut state = self.0.lock();
        state.is_closed = true;
        state.cancel(|_, waits| waits);
        while state.wake() {}
    }

    /// Waits for work; none if the worker is to go, which then counts no more.
    fn next(&self, bell: &Arc<Completion<()>>, own: &Task) -> Option<Work> {
        let mut is_tired = false;
        loop {
            let mut state = self.0.lock();
            state.idle.retain(|other| !Arc::ptr_eq(other, bell));
            if let Some(work) = state.take(own) {
                return Some(work);
            }
            if is_tired || state.is_closed || state.idle.try_reserve(1).is_err() {
                state.workers -= 1;
                return None;
            }
            state.idle.push(bell.clone());
            drop(state);
            is_tired = bell.wait(Mode::Idle, Some(IDLE)).is_err();
        }
    }

    /// The calling worker's request can be cancelled no more: no signal comes after this.
    pub(super) fn done(&self, work: &Work) {
        let mut state = self.0.lock();
        state.waiting -= usize::from(work.waits);
        let own = state.running.iter_mut().filter(|it| it.worker.is_current());
        own.for_each(|it| it.is_done = true);
    }
}

impl State {
    /// What a killed process has begun under its lock must not come after that is released. Such
    /// closes stay queued, for the worker that they wait for.
    fn take(&mut self, worker: &Task) -> Option<Work> {
        self.running.retain(|it| it.worker.identity() != worker.identity());
        let is_held_up = self.running.iter().any(|it| it.is_cancelled);
        let place = self.queue.iter().position(|work| !(is_held_up && work.releases_lock))?;
        let work = self.queue.remove(place)?;
        if work.can_be_cancelled {
            let (Work { id, waits, .. }, worker) = (&work, worker.clone());
            self.running.push(Running {
                id: *id,
                waits: *waits,
                is_cancelled: false,
                is_done: false,
                worker,
            });
        }
        Some(work)
    }

    fn cancel(&mut self, is_meant: impl Fn(u64, bool) -> bool) {
        let queued = self.queue.iter_mut().filter(|work| is_meant(work.id, work.waits));
        queued.for_each(|work| work.is_cancelled = work.can_be_cancelled);
        for it in self.running.iter_mut().filter(|it| !it.is_done && is_meant(it.id, it.waits)) {
            it.is_cancelled = true;
            it.worker.kill();
        }
    }

    fn wake(&mut self) -> bool {
        self.idle.pop().map(|bell| bell.complete(())).is_some()
    }
}

/// Has a request carried out. Never waits for a worker.
pub(super) fn push(view: &Arc<View>, work: Work) -> Result {
    let late = &server()?.late;
    let mut state = view.pool.0.lock();
    if state.is_closed {
        return Err(Errno::EIO);
    }
    // What wants no answer gives something back, and would not be tried again.
    let room = if work.id == 0 { 2 * QUEUED_MAX } else { QUEUED_MAX };
    if state.queue.len() >= room || work.waits && state.waiting == WAITING_MAX {
        return Err(Errno::ENOBUFS);
    }
    let waiting = state.waiting + usize::from(work.waits);
    state.queue.try_reserve(1)?;
    let workers = state.workers + 1;
    state.running.try_reserve(workers)?;
    // All other workers may wait for a receipt that waits for these pages.
    let most = if work.is_pages { 2 * WORKERS_MAX } else { WORKERS_MAX };
    if !state.wake() && state.workers < most + waiting {
        let view = view.clone();
        late.push(move || start(&view))?;
        state.workers += 1;
    }
    state.waiting = waiting;
    let pages = || state.queue.iter().take_while(|other| other.is_pages).count();
    let place = if work.is_pages { pages() } else { state.queue.len() };
    state.queue.insert(place, work);
    Ok(())
}

fn start(view: &Arc<View>) {
    let its = view.clone();
    let bell = Completion::new(lock_class!(c"holon-tree-bell")).and_then(shared);
    let started = bell.and_then(|bell| {
        view.job.home.spawn(view.id, move |worker: &Worker| {
            let Ok(own) = Task::current() else { return };
            let mut buffer = Vec::new();
            while let Some(work) = its.pool.next(&bell, &own) {
                serve::run(worker, &its, work, &mut buffer);
            }
        })
    });
    let Err(errno) = started else { return };
    view.pool.0.lock().workers -= 1;
    // What is queued fails if no worker is left that will come to it.
    let next = || {
        let mut state = view.pool.0.lock();
        let work = if state.workers <= state.waiting { state.queue.pop_back() } else { None }?;
        state.waiting -= usize::from(work.waits);
        Some(work)
    };
    while let Some(work) = next() {
        accept::refuse(view.slot, work.id, errno);
    }
}
