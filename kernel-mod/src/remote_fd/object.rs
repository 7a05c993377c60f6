//! A file that this node serves, and the worker that executes the requests for it.
//!
//! The driver thread only adds to the *inbox* and kicks the worker, so it never waits for I/O. The
//! worker drains the inbox and attempts each request without blocking. A request that would block
//! is *parked*: it stays in the worker's list, and occupies no thread. It is attempted again when
//! the file changes, when its timeout expires, or when it is cancelled.
//!
//! Every queued request gets exactly one reply, unless its node is lost. No wakeup is missed,
//! because the worker arms the watch and then polls the file once more before it returns.

use alloc::{sync::Arc, vec::Vec};
use core::{
    mem::take,
    sync::atomic::{AtomicU32, Ordering},
};

use kapi::{
    alloc::shared,
    clock,
    fd::{
        file_ref::{FileRef, KIND_SOCKET},
        io::Watch,
        proxy,
    },
    lock_class,
    module::Hold,
    Errno, Mutex, Result,
};
use netproto::{
    msg::file::{Event, Op},
    FileId, JobId, RequestId, Slot,
};

use super::{
    counters,
    request::{Answer, Step, Task, Waits, Want},
    server,
    state::{files, object_of},
};

/// `EPOLLIN`, `EPOLLRDHUP`, `EPOLLERR`, `EPOLLHUP`: a read would not wait.
const INPUT: u32 = 0x2019;
/// `EPOLLOUT`, `EPOLLERR`, `EPOLLHUP`: a write would not wait.
const OUTPUT: u32 = 0x001c;
/// `EPOLLERR`, `EPOLLHUP`: reported whether or not they were requested.
const ALWAYS: u32 = 0x0018;

/// The most requests that one file may have, and the most bytes that they may buffer.
const TASKS_MAX: usize = 4096;
const BYTES_MAX: usize = 16 << 20;
/// Bounds one run, so that a file that polls as ready but would block cannot occupy the worker.
const ROUNDS_MAX: usize = 4;
const RETRY_MS: u32 = 20;

/// How often other nodes have asked to read and to write a file.
#[derive(Clone, Copy, Default)]
pub(crate) struct Traffic {
    pub(crate) reads: u64,
    pub(crate) writes: u64,
}

#[derive(Default)]
struct Inbox {
    tasks: Vec<Task>,
    cancels: Vec<(Slot, RequestId)>,
    /// Lost nodes, each with the last sequence number at that time. There is spare capacity for
    /// every node that holds a reference, because recording a loss must not fail.
    gone: Vec<(Slot, u64)>,
    taken: u64,
    traffic: Traffic,
    /// The totals over all requests, including the parked ones.
    len: usize,
    bytes: usize,
}

/// The parked requests and the polling nodes. The worker keeps this locked during I/O.
#[derive(Default)]
struct Desk {
    tasks: Vec<Task>,
    pollers: Vec<(Slot, u32)>,
    changed: bool,
}

/// A served file with its requests.
pub(super) struct Object {
    id: FileId,
    file: FileRef,
    is_socket: bool,
    /// For an inotify instance, the job in whose init it is read; otherwise 0.
    watching_job: AtomicU32,
    watch: Watch,
    inbox: Mutex<Inbox>,
    desk: Mutex<Desk>,
    _hold: Hold,
}

/// The worker's entry point. It never runs concurrently for the same file.
pub(super) fn run(id: u64) {
    if let Some(served) = object_of(id) {
        served.run();
    }
}

/// Requests that are left belong to callers who have stopped waiting. Their nodes keep a record of
/// each until it is answered.
impl Drop for Object {
    fn drop(&mut self) {
        let Ok(files) = files() else { return };
        let queued = take(&mut self.inbox.lock().tasks);
        let parked = take(&mut self.desk.lock().tasks);
        for request in queued.iter().chain(&parked) {
            server::reply_late(
                files,
                request.from,
                &request.head,
                Answer::number(Err(Errno::EINTR)),
            );
        }
    }
}

impl Object {
    pub(super) fn new(file: &FileRef, id: FileId) -> Result<Arc<Self>> {
        shared(Self {
            id,
            file: file.clone(),
            is_socket: file.info().kind == KIND_SOCKET,
            watching_job: 0.into(),
            watch: Watch::new(file, id.0)?,
            inbox: Mutex::new(lock_class!(c"holon-file-inbox"), Inbox::default())?,
            desk: Mutex::new(lock_class!(c"holon-file-desk"), Desk::default())?,
            _hold: Hold::new().ok_or(Errno::ESHUTDOWN)?,
        })
    }

    pub(super) fn file(&self) -> &FileRef {
        &self.file
    }

    pub(super) fn set_watching_job(&self, job: JobId) {
        self.watching_job.store(job.0, Ordering::Relaxed);
    }

    /// Whether other nodes may ask for this. A proxy is in the table only to keep its file open,
    /// and a socket is used only through requests that carry the caller's credentials.
    pub(super) fn supports(&self, op: Op) -> bool {
        match () {
            () if proxy::operations_of(&self.file).is_some() => false,
            () if self.is_socket => matches!(op, Op::SOCKET | Op::POLL | Op::FSTAT),
            () if self.file.is_inotify() => {
                matches!(op, Op::READ | Op::POLL | Op::IOCTL | Op::FSTAT)
            }
            () => op != Op::SOCKET,
        }
    }

    /// Makes the worker look at the requests again.
    pub(super) fn kick(&self) {
        self.watch.kick();
    }

    pub(super) fn traffic(&self) -> Traffic {
        self.inbox.lock().traffic
    }

    /// Reserves the memory to record the loss of this many nodes.
    pub(super) fn expect(&self, nodes: usize) -> Result {
        Ok(self.inbox.lock().gone.try_reserve(nodes)?)
    }

    /// Queues a request. If this fails, the caller has to reply.
    pub(super) fn push(&self, mut request: Task) -> Result {
        let mut inbox = self.inbox.lock();
        if inbox.len >= TASKS_MAX || inbox.bytes + request.len() > BYTES_MAX {
            return Err(Errno::EBUSY);
        }
        inbox.tasks.try_reserve(1)?;
        inbox.len += 1;
        inbox.bytes += request.len();
        inbox.taken += 1;
        inbox.traffic.reads += u64::from(request.head.op == Op::READ);
        inbox.traffic.writes += u64::from(request.head.op == Op::WRITE);
        request.number = inbox.taken;
        inbox.tasks.push(request);
        drop(inbox);
        self.watch.kick();
        Ok(())
    }

    /// Cancels a request, unless it has completed.
    pub(super) fn cancel(&self, from: Slot, request: RequestId) -> Result {
        let mut inbox = self.inbox.lock();
        if inbox.cancels.len() >= TASKS_MAX {
            return Err(Errno::EBUSY);
        }
        inbox.cancels.try_reserve(1)?;
        inbox.cancels.push((from, request));
        drop(inbox);
        self.watch.kick();
        Ok(())
    }

    /// Drops the requests of a lost node. Those that arrive later belong to its next session.
    pub(super) fn forget(&self, from: Slot) {
        let mut inbox = self.inbox.lock();
        let last_sequence = inbox.taken;
        inbox.cancels.retain(|(slot, _)| *slot != from);
        inbox.gone.retain(|(slot, _)| *slot != from);
        inbox.gone.push((from, last_sequence));
        drop(inbox);
        self.watch.kick();
    }

    fn run(&self) {
        let mut worker = self.desk.lock();
        for _ in 0..ROUNDS_MAX {
            self.receive(&mut worker);
            self.attempt(&mut worker);
            if !self.settle(&mut worker) {
                return;
            }
        }
        self.watch.kick_after_ms(RETRY_MS);
    }

    /// Takes over the new requests, and applies cancellations and the loss of nodes.
    fn receive(&self, worker: &mut Desk) {
        let inbox = &mut *self.inbox.lock();
        if worker.tasks.try_reserve(inbox.tasks.len()).is_err() {
            self.watch.kick_after_ms(RETRY_MS);
            return;
        }
        let (requests, cancels, lost_nodes) =
            (take(&mut inbox.tasks), take(&mut inbox.cancels), &mut inbox.gone);
        worker.tasks.extend(requests);
        worker.tasks.retain_mut(|request| {
            let lost = |(slot, last_sequence): &(Slot, u64)| {
                *slot == request.from && request.number <= *last_sequence
            };
            if lost_nodes.iter().any(lost) {
                inbox.len -= 1;
                inbox.bytes -= request.len();
                counters::ORPHANED.add(1);
                return false;
            }
            if !request.cancelled && cancels.contains(&(request.from, request.head.request)) {
                request.cancelled = true;
                counters::CANCELLED.add(1);
            }
            true
        });
        worker.pollers.retain(|(slot, _)| !lost_nodes.iter().any(|(lost, _)| lost == slot));
        // This keeps the capacity that `reserve_for_nodes` has reserved.
        lost_nodes.clear();
    }

    /// Attempts each request in the order of arrival. A blocking request is skipped while an
    /// earlier one is blocked in the same direction, so that it cannot overtake that one.
    fn attempt(&self, worker: &mut Desk) {
        let mut blocked = Waits::default();
        let mut requests = take(&mut worker.tasks);
        requests.retain_mut(|request| {
            if request.can_wait(&self.file)
                && request.want().is_some_and(|interest| blocked.has(interest))
            {
                return true;
            }
            let step = match request.head.op {
                Op::POLL => Step::Done(self.poll(worker, request)),
                _ => request.step(&self.file, JobId(self.watching_job.load(Ordering::Relaxed))),
            };
            match step {
                Step::Done(response) => {
                    server::answer(request.from, &request.head, &response);
                    let mut inbox = self.inbox.lock();
                    inbox.len -= 1;
                    inbox.bytes -= request.len();
                    false
                }
                Step::Wait => {
                    blocked.add(request.want());
                    true
                }
            }
        });
        worker.tasks = requests;
    }

    fn poll(&self, worker: &mut Desk, request: &Task) -> Answer {
        let events = u32::try_from(request.head.arg0).unwrap_or(u32::MAX) | ALWAYS;
        // Arm before polling, so that no change in between is missed.
        worker.changed |= self.watch.arm();
        let mask = self.file.step_poll();
        if worker.pollers.try_reserve(1).is_err() {
            return Answer::number(Err(Errno::ENOMEM));
        }
        match worker.pollers.iter_mut().find(|(slot, _)| *slot == request.from) {
            Some((_, wanted)) => *wanted |= events,
            None => worker.pollers.push((request.from, events)),
        }
        Answer::number(Ok(mask.into()))
    }

    /// Arms the watch if requests or pollers remain. Returns whether a request can proceed now.
    fn settle(&self, worker: &mut Desk) -> bool {
        if worker.tasks.is_empty() && worker.pollers.is_empty() {
            return false;
        }
        worker.changed |= self.watch.arm();
        let mask = self.file.step_poll();
        if take(&mut worker.changed) {
            self.tell(worker, mask);
        }
        if let Some(until) = worker.tasks.iter().filter_map(Task::until_ns).min() {
            let left_ms = until.saturating_sub(clock::now_ns()) / 1_000_000 + 1;
            self.watch.kick_after_ms(u32::try_from(left_ms).unwrap_or(u32::MAX));
        }
        worker.tasks.iter().any(|request| match request.want() {
            Some(Want::Input) => mask & INPUT != 0,
            Some(Want::Output) => mask & OUTPUT != 0,
            None => false,
        })
    }

    /// Sends an event to each node that polls for one of the ready events, and unregisters it.
    fn tell(&self, worker: &mut Desk, mask: u32) {
        worker.pollers.retain(|(slot, events)| {
            if mask & events == 0 {
                return true;
            }
            counters::EVENT_SENT.add(1);
            server::event(*slot, Event { file: self.id, mask });
            false
        });
    }
}
