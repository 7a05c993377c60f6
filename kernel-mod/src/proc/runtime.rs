//! The driver thread's input queue, the migration state machines and the work queues. Lower layers
//! report to the driver through this queue, and never call it.

mod outbox;
pub(crate) mod pulse;
pub(crate) mod residents;
pub(crate) mod rpc;
pub(crate) mod underway;
pub(crate) mod watches;

use alloc::{boxed::Box, collections::VecDeque, vec::Vec};
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use kapi::{
    alloc::{boxed, copied_vec},
    clock, lock_class,
    workqueue::WorkQueue,
    Errno, Global, Mutex, Result, WaitQueue,
};
use netproto::{limits::SLOT_COUNT, AttemptId, Epoch, GlobalPid, Instant, Kind, Message, Slot};
use sched_migrate::{mover, Failure, Mover, Timing};

use self::outbox::Outbox;
use super::types::outcome::StepResult;
use crate::{job::Tables, net};

/// The most bytes that one peer's queued messages may occupy, including their overhead. This is
/// enough for several images of the maximum size. A peer that exceeds it loses its session.
const QUEUED_BYTES_MAX: usize = 64 << 20;
const MESSAGE_COST: usize = 256;
/// Queue slots that are reserved for this node's tasks. An OOM victim cannot allocate memory to
/// grow the queue, but still has to report its exit.
const RESERVED_SLOTS: usize = 512;

/// An event for the driver thread.
pub(crate) enum Input {
    /// A message of the MIGRATE or SURROGATE class.
    Message(Message),
    /// The session with a peer has started.
    PeerUp(Slot),
    /// The session with a peer has ended.
    PeerDown(Slot),
    /// A dump step has finished on this node, the source.
    Source(AttemptId, core::result::Result<StepResult, Failure>),
    /// The dump of a process has advanced.
    DumpProgressed(GlobalPid),
    /// A process that is being moved away was killed.
    Killed(GlobalPid),
    /// All memory from the previous migration of a process has arrived.
    Fetched(GlobalPid),
    /// A restore step has finished on this node, the target.
    Target(AttemptId, core::result::Result<StepResult, Failure>),
    /// A restore step has advanced.
    RestoreProgressed(AttemptId),
    /// A migration to this node was committed, but the process had died before it could run.
    /// Carries its origin and epoch.
    DiedBeforeRelease(GlobalPid, Slot, Epoch),
    /// An orphan has migrated to its job's home and needs no surrogate, so the state machines
    /// forget it.
    Adopted(GlobalPid),
    /// Everything that a failed restore had created is gone.
    Discarded(AttemptId),
}

/// The inputs that wait for the driver thread.
#[derive(Default)]
struct Queue {
    inputs: VecDeque<Input>,
    /// Bytes of messages, by peer.
    bytes: Vec<usize>,
}

/// The sender of a message, and the bytes that are charged to it.
fn cost(input: &Input) -> Option<(Slot, usize)> {
    match input {
        Input::Message(message) => Some((message.from, message.payload.len() + MESSAGE_COST)),
        _ => None,
    }
}

impl Queue {
    /// Whether another input fits. If the queue cannot grow, only this node's own inputs do.
    fn has_room(&mut self, is_peers: bool) -> bool {
        self.inputs.try_reserve(RESERVED_SLOTS).is_ok()
            || !is_peers && self.inputs.len() < self.inputs.capacity()
    }
}

/// The most migrations that can wait for an earlier post-copy at once.
const FETCHES_MAX: u32 = 256;

/// The queues, state machines and workers that all migrations share.
pub(crate) struct Runtime {
    pub(crate) tables: &'static Mutex<Tables>,
    pub(crate) mover: Mutex<Option<Box<Mover>>>,
    pub(crate) outbox: Outbox,
    queue: Mutex<Queue>,
    pub(crate) waiting: AtomicBool,
    pub(crate) wake: WaitQueue,
    /// Runs slow steps, such as taking manifests and comparing them at the freeze.
    pub(crate) work: WorkQueue,
    /// Sends freeze images. Their processes are frozen, so a slow peer must not delay the others.
    pub(crate) image_senders: WorkQueue,
    /// Waits for the post-copy of processes that are about to migrate again.
    pub(crate) fetches: WorkQueue,
    requests: AtomicU64,
}

static RUNTIME: Global<Runtime> = Global::new();

impl Runtime {
    pub(crate) fn new(tables: &'static Mutex<Tables>) -> Result<Self> {
        let mut queue = Queue::default();
        queue.bytes.try_reserve_exact(usize::from(SLOT_COUNT))?;
        queue.bytes.resize(usize::from(SLOT_COUNT), 0);
        queue.inputs.try_reserve(RESERVED_SLOTS)?;
        Ok(Self {
            tables,
            mover: Mutex::new(lock_class!(c"holon-mover"), None)?,
            outbox: Outbox::new()?,
            queue: Mutex::new(lock_class!(c"holon-proc-queue"), queue)?,
            waiting: AtomicBool::new(false),
            wake: WaitQueue::new()?,
            work: WorkQueue::new(c"holon-proc", 8)?,
            image_senders: WorkQueue::new(c"holon-final", u32::from(SLOT_COUNT))?,
            fetches: WorkQueue::new(c"holon-fetched", FETCHES_MAX)?,
            requests: AtomicU64::new(0),
        })
    }

    /// Queues an input for the driver thread. A local input is dropped only if its task is being
    /// killed, and that task's exit is reported anyway.
    pub(crate) fn push(&self, input: Input) {
        let cost = cost(&input);
        let peer = cost.filter(|(from, _)| Some(*from) != net::own_slot());
        let mut queue = self.queue.lock();
        let is_ahead = peer.is_some_and(|(from, cost)| {
            queue.bytes.get(from.index()).is_none_or(|waiting| waiting + cost > QUEUED_BYTES_MAX)
        });
        let has_room = queue.has_room(peer.is_some());
        if is_ahead || !has_room {
            drop(queue);
            match peer {
                Some((from, _)) => {
                    log::error!("closing the session with node {from}: too many queued messages");
                    net::end_session(from);
                }
                None => {
                    log::error!("out of memory: dropped an event of a process that is being killed")
                }
            }
            return;
        }
        if let Some((from, cost)) = cost {
            if let Some(waiting) = queue.bytes.get_mut(from.index()) {
                *waiting += cost;
            }
        }
        queue.inputs.push_back(input);
        drop(queue);
        self.wake_driver();
    }

    /// Wakes the driver thread to check for effects and deadlines.
    pub(crate) fn wake_driver(&self) {
        self.waiting.store(true, Ordering::Release);
        self.wake.wake_all();
    }

    pub(crate) fn pop(&self) -> Option<Input> {
        let mut queue = self.queue.lock();
        let input = queue.inputs.pop_front()?;
        if let Some((from, cost)) = cost(&input) {
            if let Some(waiting) = queue.bytes.get_mut(from.index()) {
                *waiting -= cost;
            }
        }
        Some(input)
    }

    /// Allocates a request number.
    pub(crate) fn next_request(&self) -> u64 {
        self.requests.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Runs `body` on a worker.
    pub(crate) fn spawn(&self, body: impl FnOnce() + Send + 'static) -> Result {
        self.work.push(body)
    }
}

/// The state, once the module is loaded.
pub(crate) fn get() -> Result<&'static Runtime> {
    RUNTIME.get().ok_or(Errno::ENODEV)
}

pub(crate) fn global() -> &'static Global<Runtime> {
    &RUNTIME
}

/// The most concurrent migrations in each direction.
const MOVES_MAX: usize = 256;

/// Calls the state machines. Returns `None` until the node is configured.
pub(crate) fn with_mover<T>(
    proc: &Runtime,
    call: impl FnOnce(&mut Mover, Instant) -> T,
) -> Option<T> {
    let mut mover = proc.mover.lock();
    if mover.is_none() {
        let own = net::own_slot()?;
        *mover = Some(new_mover(own)?);
    }
    mover.as_mut().map(|mover| call(mover, net::now()))
}

#[inline(never)]
fn new_mover(own: Slot) -> Option<Box<Mover>> {
    let config = mover::Config {
        own,
        sources_max: MOVES_MAX,
        targets_max: MOVES_MAX,
        timing: Timing::standard().scaled(net::timescale()),
        numbers_from: u64::from_le_bytes(clock::random()) >> 9,
    };
    boxed(Mover::new(config)).ok()
}

/// Sends a short message without waiting for the peer. A message is lost only together with the
/// peer's session, and the handling of that loss replaces it.
#[inline(never)]
pub(crate) fn send(to: Slot, kind: Kind, payload: &[u8]) {
    let Ok(proc) = get() else { return };
    if Some(to) == net::own_slot() {
        match copied_vec(payload) {
            Ok(payload) => {
                proc.push(Input::Message(Message { from: to, class: kind.class(), kind, payload }));
            }
            Err(errno) => log::error!("cannot queue local message {:#06x}: {errno}", kind.0),
        }
    } else {
        proc.outbox.send(to, kind, payload);
    }
}
