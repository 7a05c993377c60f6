//! The state that links the two tasks of a migrated process: the surrogate on its origin node, and
//! the body on the node where it runs.

use alloc::sync::Arc;
use core::time::Duration;

use ckpt::object::signal::GroupStop;
use kapi::{
    alloc::shared,
    keyed::Keyed,
    lock_class,
    module::ModuleRef,
    task::{current::Stub, group_stop, relatives::ReservedPids, Task},
    wait::Mode,
    Errno, Mutex, Result, SpinLock, WaitQueue,
};
use netproto::{
    msg::{process::Ids, surrogate::Usage},
    AttemptId, Epoch, GlobalPid, Slot,
};
use sched_migrate::{guard::relatives::Membership, table::Table};

use super::{delegation::Delegation, SavedAttributes};
use crate::{
    job::{
        self,
        events::{self, ProcessEvent},
        Tables,
    },
    net,
    proc::{
        runtime::{self, Runtime},
        types::saved_exec::SavedExec,
    },
};

/// The surrogates and bodies on this node.
pub(crate) static RECORDS: Keyed<Table<GlobalPid, Arc<Record>>> = Keyed::new(Table::new());

/// How long a surrogate may take to start a group or session, times the time scale.
const LEAD_TIME: Duration = Duration::from_millis(500);
const SUSPEND_TRIES: usize = 100;
const SUSPEND_PAUSE: Duration = Duration::from_millis(10);

/// Which of the two tasks of a migrated process is on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It represents the process to its parent and to signal senders.
    Surrogate,
    /// It runs the program.
    Body,
}

/// The exit status and resource usage of a body.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExitStatus {
    pub(crate) status: i32,
    /// Unknown if the process was lost or never ran; the surrogate then reports its own.
    pub(crate) usage: Option<Usage>,
}

impl ExitStatus {
    /// A death by `SIGKILL`, of which nothing else is known.
    pub(crate) const KILLED: Self = Self { status: 9, usage: None };
}

/// The state of a surrogate that runs the restore helper, because its process is returning.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HelperState {
    pub(crate) attempt: AttemptId,
    /// The descriptors of the helper's executable and of the module's device.
    pub(crate) fds: Option<[u32; 2]>,
    /// The exec of the helper has succeeded, and no tracer can influence the task.
    pub(crate) trusted: bool,
}

/// The mutable part of a [`Record`].
pub(crate) struct State {
    pub(crate) role: Role,
    /// Surrogate: the node of the body. Body: the node of the surrogate.
    pub(crate) slot: Slot,
    pub(crate) epoch: Epoch,
    /// Body: the process group that it was restored into. If it had left its surrogate's group
    /// before and descendants had stayed in it, the group that those were restored into.
    pub(crate) group: Option<u32>,
    /// Body: the IDs that that group and the init's session stand for, once they are known.
    pub(crate) home_ids: Option<Ids>,
    /// Surrogate: what it has to start, because its body does.
    pub(crate) lead: Option<Membership>,
    /// Body: it was started here by a placed exec.
    pub(crate) is_placed: bool,
    /// Body: how many hangups it has got all signals of.
    pub(crate) hangups: u64,
    /// Surrogate: whether it led its process group when it became one.
    pub(crate) leads_group: bool,
    /// Surrogate: the status and usage with which it has to exit.
    pub(crate) exit: Option<ExitStatus>,
    /// Surrogate: the signal with which it has yet to stop.
    pub(crate) stop: Option<u32>,
    /// The body is stopped.
    pub(crate) stopped: bool,
    /// Surrogate: the stop that it has left to act as the restore helper, whose threads would
    /// otherwise join it.
    pub(crate) hidden_stop: GroupStop,
    /// Surrogate: set while a process group of its tree is in the foreground of its terminal.
    pub(crate) delegation: Option<Delegation>,
    /// Surrogate: the next `SIGCONT` only wakes the surrogate, and is not forwarded.
    pub(crate) swallow_continue: bool,
    /// Surrogate: it has forwarded the signals that the process received while it was leaving.
    pub(crate) has_caught_up: bool,
    /// Surrogate: it has to unmap the old memory.
    pub(crate) release: bool,
    /// Surrogate: post-copy still serves pages from the old memory.
    pub(crate) keeps_memory: bool,
    /// Surrogate: the number of the migration request that left the old memory.
    pub(crate) memory_request: u64,
    /// Surrogate: the attempt for which it has to execute the restore helper.
    pub(crate) become_helper: Option<AttemptId>,
    /// Surrogate: set while it acts as the restore helper.
    pub(crate) helper: Option<HelperState>,
    pub(crate) stub: Option<Stub>,
    /// The saved exec of a placed program, from which it can be restarted.
    pub(crate) saved_exec: Option<Arc<SavedExec>>,
    /// Surrogate: the node that has last failed to run the process, until that loss is reported.
    pub(crate) failed_node: Option<Slot>,
    /// Surrogate: the IDs of the threads and descendants that have left with its process.
    pub(crate) reserved: Option<ReservedPids>,
}

impl State {
    /// Whether the surrogate has something to do that cannot wait for the end of a stop.
    pub(crate) fn has_work(&self) -> bool {
        self.exit.is_some() || self.release || self.become_helper.is_some()
    }

    /// Records that the process has been continued.
    pub(crate) fn note_continued(&mut self) {
        (self.stopped, self.stop) = (false, None);
        self.hidden_stop = GroupStop::None.after(self.hidden_stop);
    }
}

/// A surrogate or a body on this node.
pub(crate) struct Record {
    pub(crate) process: GlobalPid,
    pub(crate) task: Task,
    /// Body: the UID that owns its surrogate, as far as this node knows.
    pub(crate) user: u32,
    /// Surrogate: its process had executed a program when it left. The task's own flag also counts
    /// the restore helper.
    pub(crate) has_executed: bool,
    pub(crate) state: SpinLock<State>,
    /// Surrogate: the saved attributes of the original process.
    pub(crate) saved: Mutex<Option<SavedAttributes>>,
    pub(crate) wake: WaitQueue,
    _hold: ModuleRef,
}

impl Record {
    pub(crate) fn new(
        process: GlobalPid,
        task: Task,
        role: Role,
        (slot, epoch): (Slot, Epoch),
        user: u32,
    ) -> Result<Arc<Self>> {
        let state = State {
            role,
            slot,
            epoch,
            group: None,
            home_ids: None,
            lead: None,
            is_placed: false,
            hangups: 0,
            leads_group: false,
            exit: None,
            stop: None,
            stopped: false,
            hidden_stop: GroupStop::None,
            delegation: None,
            swallow_continue: false,
            has_caught_up: false,
            release: false,
            keeps_memory: false,
            memory_request: 0,
            become_helper: None,
            helper: None,
            stub: None,
            saved_exec: None,
            failed_node: None,
            reserved: None,
        };
        shared(Self {
            process,
            has_executed: task.attributes().is_fork == 0,
            task,
            user,
            state: SpinLock::new(lock_class!(c"holon-record"), state)?,
            saved: Mutex::new(lock_class!(c"holon-before"), None)?,
            wake: WaitQueue::new()?,
            _hold: ModuleRef::new().ok_or(Errno::ESHUTDOWN)?,
        })
    }

    /// Whether this is the surrogate or the body.
    pub(crate) fn role(&self) -> Role {
        self.state.lock().role
    }

    /// The node of the other task, and the epoch.
    pub(crate) fn peer(&self) -> (Slot, Epoch) {
        let state = self.state.lock();
        (state.slot, state.epoch)
    }

    /// Whether the caller is this surrogate, and runs the trusted restore helper.
    pub(crate) fn is_helper(&self) -> bool {
        self.task.is_current() && self.state.lock().helper.is_some_and(|helping| helping.trusted)
    }

    /// Changes the state and wakes the surrogate.
    pub(crate) fn update(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock());
        self.wake.wake_all();
        self.suspend_stop_for_work();
    }

    /// Ends a surrogate whose process was lost with [`State::failed_node`], and is not repeated.
    ///
    /// The parent sees `SIGKILL`, because programs like `make` clean up after a killed child, but
    /// not after one that has exited. The event comes first, so that the daemon can tell this death
    /// from a real kill as soon as it learns of it.
    pub(crate) fn lose(&self) {
        let failed_node = self.state.lock().failed_node.take();
        if let Some(slot) = failed_node {
            events::process(self.process, ProcessEvent::NodeLost, slot, 0);
        }
        self.update(|state| state.exit = Some(ExitStatus::KILLED));
    }

    /// Has a surrogate start a group or session, and waits until it has.
    pub(crate) fn lead(&self, of: Membership) -> Result {
        let leads = || match of {
            Membership::Group => self.task.group() == self.process.pid.0,
            Membership::Session => self.task.session() == self.process.pid.0,
        };
        {
            let mut state = self.state.lock();
            // A restore and a delegation both rely on the group that it has.
            if state.helper.is_some() || state.become_helper.is_some() || state.delegation.is_some()
            {
                return Err(Errno::EBUSY);
            }
            state.lead = Some(of);
        }
        self.wake.wake_all();
        let _ = self.wake.wait(Mode::Idle, Some(LEAD_TIME * net::timescale()), leads);
        let mut state = self.state.lock();
        state.lead = None;
        state.leads_group |= leads();
        leads().then_some(()).ok_or(Errno::EBUSY)
    }

    /// Lets a stopped surrogate run if it has work. It stops again when that is done.
    ///
    /// It may be only about to stop, or stop again for a pending `SIGSTOP`. The kernel reports
    /// neither to a module, so a worker repeats this until the work has been taken.
    pub(crate) fn suspend_stop_for_work(&self) {
        let Some(proc) = runtime::get().ok().filter(|_| self.suspend_stop_once()) else { return };
        let process = self.process;
        // Without memory for that, the work waits for the `SIGCONT`.
        let _ = proc.spawn(move || {
            let found = job::lock().ok().and_then(|tables| tables[&RECORDS].get(process).cloned());
            let Some(record) = found else { return };
            (0..SUSPEND_TRIES).all(|_| {
                let _ = record.wake.wait(Mode::Idle, Some(SUSPEND_PAUSE), || false);
                record.suspend_stop_once()
            });
        });
    }

    /// Returns whether the surrogate is stopped and has work.
    fn suspend_stop_once(&self) -> bool {
        let state = self.state.lock();
        let is_idle = state.stub.is_some() && state.helper.is_none() && !self.task.dead();
        let is_due =
            is_idle && state.has_work() && self.task.group_stop().phase != group_stop::NONE;
        if is_due {
            self.task.suspend_stop();
        }
        is_due
    }
}

pub(crate) fn record(proc: &Runtime, process: GlobalPid) -> Option<Arc<Record>> {
    proc.tables.lock()[&RECORDS].get(process).cloned()
}

/// Lets a surrogate unmap its old memory once post-copy has finished or was cancelled. Runs on a
/// worker.
pub(crate) fn memory_released(process: GlobalPid, request: u64) {
    let Ok(proc) = runtime::get() else { return };
    let record = proc.tables.lock()[&RECORDS].get(process).cloned();
    let Some(record) = record.filter(|record| record.role() == Role::Surrogate) else {
        return;
    };
    // Ignore the release of memory that an earlier migration had left.
    if record.state.lock().memory_request == request {
        record.update(|state| {
            state.keeps_memory = false;
            state.release = true;
        });
    }
}

/// Whether the task with this ID is the surrogate of a process that runs elsewhere.
pub(crate) fn is_surrogate(tables: &Tables, process: GlobalPid) -> bool {
    tables[&RECORDS].get(process).is_some_and(|record| record.role() == Role::Surrogate)
}
