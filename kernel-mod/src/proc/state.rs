//! The global state of process migration on this node, and the driver thread's input queue.

use alloc::{boxed::Box, collections::VecDeque, sync::Arc, vec::Vec};
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use kapi::{
    alloc::boxed,
    fd::file_ref::FileRef,
    lock_class,
    task::{exits::Watch, Task},
    workqueue::WorkQueue,
    Errno, Global, Mutex, Result, WaitQueue,
};
use netproto::{limits::SLOT_COUNT, AttemptId, Epoch, GlobalPid, JobId, Message, Slot};
use sched_migrate::{table::Table, Failure, Mover};

use super::{
    exec::{learn::Learning, place::Placement},
    inspect::exclusion::Looks,
    jobs::Jobs,
    migrate::{
        admission::Why, displaced::Waiters, homeward::Ways, leaving::Leaving, outbox::Outbox,
    },
    restore::incoming::Incoming,
    surrogate::{
        departures::Departures,
        record::{Record, Role},
        signals::LeftGroups,
    },
};
use crate::{net, postcopy::space};

/// The most bytes that one peer's queued messages may occupy, including their overhead. This is
/// enough for several images of the maximum size. A peer that exceeds it loses its session.
const WAITING_BYTES_MAX: usize = 64 << 20;
const MESSAGE_COST: usize = 256;
/// Queue slots that are reserved for this node's tasks. An OOM victim cannot allocate memory to
/// grow the queue, but still has to report its exit.
const OWN_PLACES: usize = 512;

/// An event for the driver thread.
pub(crate) enum Input {
    /// A message of the MIGRATE or SURROGATE class.
    Message(Message),
    /// The session with a peer has started.
    PeerUp(Slot),
    /// The session with a peer has ended.
    PeerDown(Slot),
    /// A dump step has finished on this node, the source.
    Source(AttemptId, core::result::Result<Done, Failure>),
    /// A process that is being moved away was killed.
    Killed(GlobalPid),
    /// All memory from the previous migration of a process has arrived.
    Fetched(GlobalPid),
    /// A restore step has finished on this node, the target.
    Target(AttemptId, core::result::Result<Done, Failure>),
    /// A migration to this node was committed, but the process had died before it could run.
    /// Carries its origin and epoch.
    Stillborn(GlobalPid, Slot, Epoch),
    /// An orphan has migrated to its job's home and needs no surrogate, so the state machines
    /// forget it.
    Adopted(GlobalPid),
    /// Everything that a failed restore had created is gone.
    Discarded(AttemptId),
}

/// The result of a dump or restore step that has succeeded.
pub(crate) enum Done {
    /// The tree is frozen and dumped, and the freeze image can carry all changes.
    Frozen,
    /// The tree is frozen, but has changed too much since its manifests.
    Incompatible,
    /// All restore helpers wait for the freeze image.
    Restored,
    /// The freeze image is applied. This many bytes of memory are still on the source.
    Applied(u64),
}

/// The files that a surrogate needs to execute the restore helper.
pub(crate) struct Helper {
    pub(crate) exec: FileRef,
    pub(crate) device: FileRef,
}

/// All tables of jobs, processes and migrations, protected by one lock.
#[derive(Default)]
pub(crate) struct Tables {
    pub(crate) jobs: Jobs,
    pub(crate) records: Table<GlobalPid, Arc<Record>>,
    pub(crate) leaving: Table<GlobalPid, Arc<Leaving>>,
    /// The number of inspections in progress in each job.
    pub(crate) looks: Table<JobId, u32>,
    pub(crate) incoming: Table<AttemptId, Arc<Incoming>>,
    pub(crate) watches: Table<GlobalPid, Watch>,
    /// The post-copy state of the processes that have migrated here, until they exit.
    pub(crate) spaces: Table<GlobalPid, Arc<space::Target>>,
    /// Processes that have migrated here and have no surrogate, because they have returned to their
    /// origin or came as descendants.
    pub(crate) at_home: Vec<GlobalPid>,
    /// Listed programs that placement has left on this node. They count as its load until they
    /// exit.
    pub(crate) stayed: Vec<GlobalPid>,
    pub(crate) left_groups: LeftGroups,
    pub(crate) departures: Departures,
    pub(crate) helper: Option<Helper>,
    pub(crate) placement: Placement,
    pub(crate) learning: Learning,
    /// The causes of the current state of admission control.
    pub(crate) why: Why,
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
        self.inputs.try_reserve(OWN_PLACES).is_ok()
            || !is_peers && self.inputs.len() < self.inputs.capacity()
    }
}

/// The most migrations that can wait for an earlier post-copy at once.
const FETCHES_MAX: u32 = 256;

/// The global state of process migration.
pub(crate) struct Proc {
    pub(crate) tables: Mutex<Box<Tables>>,
    pub(crate) looks: Looks,
    pub(crate) ways: Ways,
    pub(crate) waiters: Waiters,
    pub(crate) mover: Mutex<Option<Box<Mover>>>,
    pub(crate) outbox: Outbox,
    queue: Mutex<Queue>,
    pub(crate) waiting: AtomicBool,
    pub(crate) wake: WaitQueue,
    /// Runs slow steps, such as taking manifests and comparing them at the freeze.
    pub(crate) work: WorkQueue,
    /// Sends freeze images. Their processes are frozen, so a slow peer must not delay the others.
    pub(crate) finals: WorkQueue,
    /// Waits for the post-copy of processes that are about to migrate again.
    pub(crate) fetches: WorkQueue,
    requests: AtomicU64,
}

static PROC: Global<Proc> = Global::new();

impl Proc {
    pub(crate) fn new() -> Result<Self> {
        let mut queue = Queue::default();
        queue.bytes.try_reserve_exact(usize::from(SLOT_COUNT))?;
        queue.bytes.resize(usize::from(SLOT_COUNT), 0);
        queue.inputs.try_reserve(OWN_PLACES)?;
        Ok(Self {
            tables: Mutex::new(lock_class!(c"holon-proc"), boxed(Tables::default())?)?,
            looks: Looks::new()?,
            ways: Ways::new()?,
            waiters: Waiters::new()?,
            mover: Mutex::new(lock_class!(c"holon-mover"), None)?,
            outbox: Outbox::new()?,
            queue: Mutex::new(lock_class!(c"holon-proc-queue"), queue)?,
            waiting: AtomicBool::new(false),
            wake: WaitQueue::new()?,
            work: WorkQueue::new(c"holon-proc", 8)?,
            finals: WorkQueue::new(c"holon-final", u32::from(SLOT_COUNT))?,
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
            queue.bytes.get(from.index()).is_none_or(|waiting| waiting + cost > WAITING_BYTES_MAX)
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
        self.look();
    }

    /// Wakes the driver thread to check for effects and deadlines.
    pub(crate) fn look(&self) {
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
pub(crate) fn get() -> Result<&'static Proc> {
    PROC.get().ok_or(Errno::ENODEV)
}

pub(crate) fn global() -> &'static Global<Proc> {
    &PROC
}

impl Tables {
    /// Has the exit of a process reported to the driver thread.
    pub(crate) fn watch(&mut self, process: GlobalPid, task: &Task) -> Result {
        if self.watches.get(process).is_some() {
            return Ok(());
        }
        let watch = Watch::new(task, watch_id(process))?;
        Ok(self.watches.insert(process, watch)?)
    }

    /// Whether the task with this ID is the surrogate of a process that runs elsewhere.
    pub(crate) fn is_surrogate(&self, process: GlobalPid) -> bool {
        self.records.get(process).is_some_and(|record| record.role() == Role::Surrogate)
    }

    /// Whether the process is migrating away, or a running ancestor or descendant of it is.
    pub(crate) fn is_moving(&self, process: GlobalPid) -> bool {
        self.move_of(process).is_some()
    }

    /// The migration that [`Self::is_moving`] refers to.
    pub(crate) fn move_of(&self, process: GlobalPid) -> Option<&Arc<Leaving>> {
        let task = self.jobs.find(process).ok()?;
        let found = self.leaving.iter().find(|(head, it)| {
            let is_related = || task.goes_with(&it.task) || it.task.goes_with(&task);
            *head == process || head.job == process.job && it.kept.is_none() && is_related()
        });
        found.map(|(_, leaving)| leaving)
    }

    /// Forgets a process without a surrogate that has exited or left this node.
    pub(crate) fn forget_native(&mut self, process: GlobalPid) {
        self.at_home.retain(|one| *one != process);
        self.learning.forget(process);
        self.uncount_stayed(process);
    }

    /// Takes a listed program that runs on this node out of its load. Ignores other processes.
    pub(crate) fn uncount_stayed(&mut self, process: GlobalPid) {
        let stayed = self.stayed.len();
        self.stayed.retain(|one| *one != process);
        if let (true, Some(own)) = (self.stayed.len() < stayed, net::own_slot()) {
            self.placement.end(own);
        }
    }

    /// The incoming trees that include a process.
    pub(crate) fn images_of(
        &self,
        process: GlobalPid,
    ) -> impl Iterator<Item = &Arc<Incoming>> + '_ {
        let mine =
            self.incoming.iter().filter(move |(_, incoming)| incoming.member(process).is_some());
        mine.map(|(_, incoming)| incoming)
    }
}

fn watch_id(process: GlobalPid) -> u64 {
    u64::from(process.job.0) << 32 | u64::from(process.pid.0)
}

/// The process that the ID of an exit watch stands for.
pub(crate) fn watched(id: u64) -> GlobalPid {
    GlobalPid::new((id >> 32) as u32, id as u32)
}
