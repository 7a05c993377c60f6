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
        file_ref::{FileRef, KIND_DIR, KIND_REGULAR, KIND_SOCKET},
        io::Watch,
        proxy,
    },
    lock_class,
    module::ModuleRef,
    Errno, Mutex, Result,
};
use netproto::{
    msg::{
        file::{Event, Op},
        stream::{Ready, WANTS_READY},
    },
    FileId, JobId, RequestId, Slot,
};

use super::{
    counters,
    request::{Interest, InterestSet, QueuedRequest, Response, Step},
    server,
    state::{files, find_served},
};

/// `EPOLLIN`, `EPOLLRDHUP`, `EPOLLERR`, `EPOLLHUP`: a read would not wait.
const INPUT: u32 = 0x2019;
/// `EPOLLOUT`, `EPOLLERR`, `EPOLLHUP`: a write would not wait.
const OUTPUT: u32 = 0x001c;
/// `EPOLLERR`, `EPOLLHUP`: reported whether or not they were requested.
const ALWAYS: u32 = 0x0018;

/// The most requests that one file may have, and the most bytes that they may buffer.
const REQUESTS_MAX: usize = 4096;
const BYTES_MAX: usize = 16 << 20;
/// Bounds one run, so that a file that polls as ready but would block cannot occupy the worker.
const ROUNDS_MAX: usize = 4;
const RETRY_MS: u32 = 20;
/// The references to the open file that a [`ServedFile`] and its watch hold.
const OWN_REFS: u64 = 2;

/// How often other nodes have asked to read and to write a file.
#[derive(Clone, Copy, Default)]
pub(crate) struct Traffic {
    pub(crate) reads: u64,
    pub(crate) writes: u64,
}

#[derive(Default)]
struct Inbox {
    requests: Vec<QueuedRequest>,
    cancels: Vec<(Slot, RequestId)>,
    /// Lost nodes, each with the last sequence number at that time. There is spare capacity for
    /// every node that holds a reference, because recording a loss must not fail.
    lost_nodes: Vec<(Slot, u64)>,
    last_sequence: u64,
    traffic: Traffic,
    /// The hash of the connection whose peer was last looked up, and whether that is on this node.
    peer: Option<(u32, bool)>,
    /// The totals over all requests, including the parked ones.
    len: usize,
    bytes: usize,
}

/// The parked requests and the polling nodes. The worker keeps this locked during I/O.
#[derive(Default)]
struct WorkerState {
    requests: Vec<QueuedRequest>,
    pollers: Vec<(Slot, u32)>,
    changed: bool,
    /// The node that got the last socket reply. Its poll stays registered for one more event, so
    /// that a program that reads after each event never has to poll again.
    active_node: Option<Slot>,
}

/// A served file with its requests.
pub(super) struct ServedFile {
    id: FileId,
    file: FileRef,
    /// A `KIND_*` number.
    kind: u32,
    /// For an inotify instance, the job in whose init it is read; otherwise 0.
    watching_job: AtomicU32,
    watch: Watch,
    inbox: Mutex<Inbox>,
    worker: Mutex<WorkerState>,
    _hold: ModuleRef,
}

/// The worker's entry point. It never runs concurrently for the same file.
pub(super) fn run(id: u64) {
    if let Some(served) = find_served(id) {
        served.run();
    }
}

/// Requests that are left belong to callers who have stopped waiting. Their nodes keep a record of
/// each until it is answered.
impl Drop for ServedFile {
    fn drop(&mut self) {
        let Ok(files) = files() else { return };
        let queued = take(&mut self.inbox.lock().requests);
        let parked = take(&mut self.worker.lock().requests);
        for request in queued.iter().chain(&parked) {
            // A leaked record does less harm than ending the session.
            let reply = Response::from_result(Err(Errno::EINTR));
            let _ = server::try_defer_reply(files, request.from, request.header, reply);
        }
    }
}

impl ServedFile {
    pub(super) fn new(file: &FileRef, id: FileId) -> Result<Arc<Self>> {
        shared(Self {
            id,
            file: file.clone(),
            kind: file.info().kind,
            watching_job: 0.into(),
            watch: Watch::new(file, id.0)?,
            inbox: Mutex::new(lock_class!(c"holon-file-inbox"), Inbox::default())?,
            worker: Mutex::new(lock_class!(c"holon-file-desk"), WorkerState::default())?,
            _hold: ModuleRef::new().ok_or(Errno::ESHUTDOWN)?,
        })
    }

    pub(super) fn file(&self) -> &FileRef {
        &self.file
    }

    pub(super) fn set_watching_job(&self, job: JobId) {
        self.watching_job.store(job.0, Ordering::Relaxed);
    }

    /// Whether other nodes may ask for this. A proxy or directory is in the table only to be kept
    /// open, and a socket's data is used only through requests that carry the caller's credentials.
    pub(super) fn supports(&self, op: Op) -> bool {
        match () {
            () if proxy::operations_of(&self.file).is_some() || self.kind == KIND_DIR => false,
            () if op == Op::CONTROL => true,
            () if self.kind == KIND_SOCKET => matches!(op, Op::SOCKET | Op::POLL | Op::FSTAT),
            () if self.file.is_inotify() => {
                matches!(op, Op::READ | Op::POLL | Op::IOCTL | Op::FSTAT)
            }
            () => op != Op::SOCKET,
        }
    }

    /// Whether no request is queued, parked or being attempted.
    pub(super) fn is_idle(&self) -> bool {
        self.inbox.lock().len == 0
    }

    /// Whether one proxy of this node is all that can use the file. The table comes first, because
    /// a process here gets the file before the reference that has handed it over is dropped.
    pub(super) fn has_only_user(&self, slot: Slot) -> bool {
        files().is_ok_and(|it| it.table.is_only_user(self.id, slot))
            && self.file.ref_count() == OWN_REFS
    }

    /// Whether the worker has found the connection's peer to be on another machine.
    pub(super) fn has_outside_peer(&self) -> bool {
        self.inbox.lock().peer == Some((self.file.connection_hash(), false))
    }

    /// A peer on this node could notice that a signal or a file has overtaken leased data. The
    /// search covers all network namespaces, so the worker makes it once for each connection.
    fn has_local_peer(&self) -> bool {
        let hash = self.file.connection_hash();
        let known = self.inbox.lock().peer.filter(|(of, _)| *of == hash);
        let is_local = known.map_or_else(|| self.file.has_local_peer(), |(_, is_local)| is_local);
        self.inbox.lock().peer = Some((hash, is_local));
        is_local
    }

    fn ready(&self, to: Slot) -> Ready {
        let is_exclusive = self.has_only_user(to);
        let offers_lease = is_exclusive && self.file.is_plain_stream() && !self.has_local_peer();
        Ready { file: self.id, mask: self.file.poll(), is_exclusive, offers_lease }
    }

    /// Makes the worker look at the requests again.
    pub(super) fn kick(&self) {
        self.watch.kick();
    }

    /// Records that its last reference has been released.
    pub(super) fn begin_close(&self) {
        self.watch.begin_close();
    }

    pub(super) fn traffic(&self) -> Traffic {
        self.inbox.lock().traffic
    }

    /// Reserves the memory to record the loss of this many nodes.
    pub(super) fn reserve_for_nodes(&self, nodes: usize) -> Result {
        Ok(self.inbox.lock().lost_nodes.try_reserve(nodes)?)
    }

    /// Queues a request. If this fails, the caller has to reply.
    pub(super) fn push(&self, mut request: QueuedRequest) -> Result {
        let mut inbox = self.inbox.lock();
        if inbox.len >= REQUESTS_MAX || inbox.bytes + request.len() > BYTES_MAX {
            return Err(Errno::EBUSY);
        }
        inbox.requests.try_reserve(1)?;
        inbox.len += 1;
        inbox.bytes += request.len();
        inbox.last_sequence += 1;
        inbox.traffic.reads += u64::from(request.header.op == Op::READ);
        inbox.traffic.writes += u64::from(request.header.op == Op::WRITE);
        request.sequence = inbox.last_sequence;
        inbox.requests.push(request);
        drop(inbox);
        self.watch.kick();
        Ok(())
    }

    /// Cancels a request, unless it has completed.
    pub(super) fn cancel(&self, from: Slot, request: RequestId) -> Result {
        let mut inbox = self.inbox.lock();
        if inbox.cancels.len() >= REQUESTS_MAX {
            return Err(Errno::EBUSY);
        }
        inbox.cancels.try_reserve(1)?;
        inbox.cancels.push((from, request));
        drop(inbox);
        self.watch.kick();
        Ok(())
    }

    /// Drops the requests of a lost node. Those that arrive later belong to its next session.
    pub(super) fn node_lost(&self, from: Slot) {
        let mut inbox = self.inbox.lock();
        let last_sequence = inbox.last_sequence;
        inbox.cancels.retain(|(slot, _)| *slot != from);
        inbox.lost_nodes.retain(|(slot, _)| *slot != from);
        inbox.lost_nodes.push((from, last_sequence));
        drop(inbox);
        self.watch.kick();
    }

    fn run(&self) {
        let mut worker = self.worker.lock();
        for _ in 0..ROUNDS_MAX {
            self.drain_inbox(&mut worker);
            self.attempt(&mut worker);
            if !self.rearm(&mut worker) {
                return;
            }
        }
        self.watch.kick_after_ms(RETRY_MS);
    }

    /// Takes over the new requests, and applies cancellations and the loss of nodes.
    fn drain_inbox(&self, worker: &mut WorkerState) {
        let inbox = &mut *self.inbox.lock();
        if worker.requests.try_reserve(inbox.requests.len()).is_err() {
            self.watch.kick_after_ms(RETRY_MS);
            return;
        }
        let (requests, cancels, lost_nodes) =
            (take(&mut inbox.requests), take(&mut inbox.cancels), &mut inbox.lost_nodes);
        worker.requests.extend(requests);
        worker.requests.retain_mut(|request| {
            let lost = |(slot, last_sequence): &(Slot, u64)| {
                *slot == request.from && request.sequence <= *last_sequence
            };
            if lost_nodes.iter().any(lost) {
                inbox.len -= 1;
                inbox.bytes -= request.len();
                counters::ORPHANED.add(1);
                return false;
            }
            if !request.cancelled && cancels.contains(&(request.from, request.header.request)) {
                request.cancelled = true;
                counters::CANCELLED.add(1);
            }
            true
        });
        worker.pollers.retain(|(slot, _)| !lost_nodes.iter().any(|(lost, _)| lost == slot));
        worker.active_node.take_if(|slot| lost_nodes.iter().any(|(lost, _)| *lost == *slot));
        // This keeps the capacity that `reserve_for_nodes` has reserved.
        lost_nodes.clear();
    }

    /// Attempts each request in the order of arrival. A blocking request is skipped while an
    /// earlier one is blocked in the same direction, so that it cannot overtake that one.
    fn attempt(&self, worker: &mut WorkerState) {
        let mut blocked = InterestSet::default();
        let mut requests = take(&mut worker.requests);
        requests.retain_mut(|request| {
            if request.waits_indefinitely(&self.file)
                && request.interest().is_some_and(|interest| blocked.has(interest))
            {
                return true;
            }
            let step = match request.header.op {
                Op::POLL => Step::Done(self.poll(worker, request.from, request.header.arg0)),
                _ => request.step(&self.file, JobId(self.watching_job.load(Ordering::Relaxed))),
            };
            match step {
                Step::Done(response) => {
                    self.finish(worker, request, &response);
                    false
                }
                Step::Wait => {
                    blocked.add(request.interest());
                    true
                }
            }
        });
        worker.requests = requests;
    }

    #[inline(never)]
    fn finish(&self, worker: &mut WorkerState, request: &QueuedRequest, response: &Response) {
        // The file has to be idle by the time that the requester asks for a lease.
        let mut inbox = self.inbox.lock();
        inbox.len -= 1;
        inbox.bytes -= request.len();
        drop(inbox);
        let (to, header) = (request.from, &request.header);
        if header.op == Op::SOCKET && header.arg1 == WANTS_READY {
            worker.active_node = Some(to);
            server::send_ready(to, self.ready(to), Some((header, response)));
        } else {
            server::send_reply(to, header, response);
        }
    }

    /// Executes a poll outside the worker. `None` if that could block, as it can on FUSE.
    pub(super) fn try_poll(&self, from: Slot, events: u32) -> Option<u32> {
        if self.kind == KIND_REGULAR || !self.supports(Op::POLL) {
            return None;
        }
        let mut worker = self.worker.try_lock()?;
        // The loss of an earlier session must not remove this poller.
        self.drain_inbox(&mut worker);
        u32::try_from(self.poll(&mut worker, from, events.into()).result).ok()
    }

    fn poll(&self, worker: &mut WorkerState, from: Slot, events: u64) -> Response {
        let events = u32::try_from(events).unwrap_or(u32::MAX) | ALWAYS;
        // Arm before polling, so that no change in between is missed.
        worker.changed |= self.watch.arm();
        let mask = self.file.poll();
        if worker.pollers.try_reserve(1).is_err() {
            return Response::from_result(Err(Errno::ENOMEM));
        }
        match worker.pollers.iter_mut().find(|(slot, _)| *slot == from) {
            Some((_, wanted)) => *wanted |= events,
            None => worker.pollers.push((from, events)),
        }
        Response::from_result(Ok(mask.into()))
    }

    /// Arms the watch if requests or pollers remain. Returns whether a request can proceed now.
    fn rearm(&self, worker: &mut WorkerState) -> bool {
        if worker.requests.is_empty() && worker.pollers.is_empty() {
            return false;
        }
        worker.changed |= self.watch.arm();
        let mask = self.file.poll();
        if take(&mut worker.changed) {
            self.notify_pollers(worker, mask);
        }
        if let Some(until) = worker.requests.iter().filter_map(QueuedRequest::deadline_ns).min() {
            let left_ms = until.saturating_sub(clock::now_ns()) / 1_000_000 + 1;
            self.watch.kick_after_ms(u32::try_from(left_ms).unwrap_or(u32::MAX));
        }
        worker.requests.iter().any(|request| match request.interest() {
            Some(Interest::Input) => mask & INPUT != 0,
            Some(Interest::Output) => mask & OUTPUT != 0,
            None => false,
        })
    }

    /// Sends an event to each node that polls for one of the ready events, and unregisters it.
    fn notify_pollers(&self, worker: &mut WorkerState, mask: u32) {
        worker.pollers.retain(|(slot, events)| {
            if mask & events == 0 {
                return true;
            }
            counters::EVENT_SENT.add(1);
            if worker.active_node.take_if(|it| *it == *slot).is_some() {
                server::send_ready(*slot, self.ready(*slot), None);
                return true;
            }
            server::send_event(*slot, Event { file: self.id, mask });
            false
        });
    }
}
