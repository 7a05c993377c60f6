//! The state that links the two tasks of a migrated process: the surrogate on its origin node, and
//! the body on the node where it runs.

use alloc::sync::Arc;

use kapi::{
    alloc::shared, lock_class, module::Hold, own::Stub, task::Task, Errno, Mutex, Result, SpinLock,
    WaitQueue,
};
use netproto::{msg::surrogate::Usage, AttemptId, Epoch, GlobalPid, Slot};

use super::{exec::Kept, surrogate::Before};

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
pub(crate) struct Ended {
    pub(crate) status: i32,
    /// Unknown if the process was lost or never ran; the surrogate then reports its own.
    pub(crate) usage: Option<Usage>,
}

impl Ended {
    /// An end of which only the wait status is known.
    pub(crate) const fn with_status(status: i32) -> Self {
        Self { status, usage: None }
    }
}

/// The state of a surrogate that runs the restore helper, because its process is returning.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Helping {
    pub(crate) attempt: AttemptId,
    /// What it was given for that.
    pub(crate) fds: Option<[u32; 2]>,
    /// It runs the helper's program, and nobody can steer that.
    pub(crate) trusted: bool,
}

/// The parent, process group and session that a process has on its job's home.
#[derive(Clone, Copy)]
pub(crate) struct HomeIds {
    pub(crate) parent: u32,
    pub(crate) group: u32,
    pub(crate) session: u32,
}

/// The mutable part of a [`Record`].
pub(crate) struct State {
    pub(crate) role: Role,
    /// Surrogate: where the body is. Body: where the surrogate is.
    pub(crate) slot: Slot,
    pub(crate) epoch: Epoch,
    /// Body: the process group that it was restored into. If it had left its surrogate's group
    /// before and descendants had stayed in it, the group that those were restored into.
    pub(crate) group: Option<u32>,
    /// Body: its relatives at home, if it came from there.
    pub(crate) home_ids: Option<HomeIds>,
    /// Surrogate: whether it led its process group when it became one.
    pub(crate) leads_group: bool,
    /// Surrogate: end like this.
    pub(crate) ended: Option<Ended>,
    /// Surrogate: the signal with which it has yet to stop.
    pub(crate) stop: Option<u32>,
    /// The body is stopped.
    pub(crate) stopped: bool,
    /// Surrogate: the next SIGCONT is not for the body.
    pub(crate) swallow_continue: bool,
    /// Surrogate: the old memory is not needed any more.
    pub(crate) release: bool,
    /// Surrogate: pages of the old memory that are kept, while they are.
    pub(crate) keeps_memory: bool,
    /// Surrogate: the request that the memory was left with.
    pub(crate) left_with: u64,
    /// Surrogate: become the helper of this image.
    pub(crate) become_helper: Option<AttemptId>,
    /// Surrogate: it is the helper now.
    pub(crate) helping: Option<Helping>,
    pub(crate) stub: Option<Stub>,
    /// Placed at exec: what to run again.
    pub(crate) kept: Option<Arc<Kept>>,
}

/// A surrogate or a body on this node.
pub(crate) struct Record {
    pub(crate) process: GlobalPid,
    pub(crate) task: Task,
    /// Body: whose process its surrogate is, as far as this node knows.
    pub(crate) user: u32,
    pub(crate) state: SpinLock<State>,
    /// Surrogate: what it was.
    pub(crate) before: Mutex<Option<Before>>,
    pub(crate) wake: WaitQueue,
    _hold: Hold,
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
            leads_group: false,
            ended: None,
            stop: None,
            stopped: false,
            swallow_continue: false,
            release: false,
            keeps_memory: false,
            left_with: 0,
            become_helper: None,
            helping: None,
            stub: None,
            kept: None,
        };
        shared(Self {
            process,
            task,
            user,
            state: SpinLock::new(lock_class!(c"holon-record"), state)?,
            before: Mutex::new(lock_class!(c"holon-before"), None)?,
            wake: WaitQueue::new()?,
            _hold: Hold::new().ok_or(Errno::ESHUTDOWN)?,
        })
    }

    /// Which part it is.
    pub(crate) fn role(&self) -> Role {
        self.state.lock().role
    }

    /// Where the other part is, and the epoch.
    pub(crate) fn peer(&self) -> (Slot, Epoch) {
        let state = self.state.lock();
        (state.slot, state.epoch)
    }

    /// Whether the calling process is the surrogate, and the helper now.
    pub(crate) fn is_helper(&self) -> bool {
        self.task.is_current() && self.state.lock().helping.is_some_and(|helping| helping.trusted)
    }

    /// Changes it and tells the surrogate's task.
    pub(crate) fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock());
        self.wake.wake_all();
    }
}
