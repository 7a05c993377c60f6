//! The state of a process tree, or of an exec, that is migrating away from this node.

use alloc::{boxed::Box, sync::Arc, vec::Vec};
use core::sync::atomic::{AtomicU64, Ordering};

use ckpt::Manifest;
use kapi::{
    alloc::shared, lock_class, module::Hold, task::Task, wait::Mode, Errno, Mutex, Result,
    SpinLock, WaitQueue,
};
use netproto::{msg::migrate::ImageKind, AttemptId, GlobalPid, SpaceId};
use sched_migrate::{table::Table, Failure};

use crate::postcopy::space;

use super::{
    exec::Kept,
    facts::ROOT,
    files::Exported,
    members::{Members, Trouble},
    stop::{Command, Stop},
};

/// What one migration attempt has dumped, and the references that it holds for the target.
pub(crate) struct Out {
    pub(crate) attempt: AttemptId,
    /// The head's first.
    #[allow(clippy::vec_box, reason = "they are too large for the stack")]
    pub(crate) manifests: Vec<Box<Manifest>>,
    pub(crate) spaces: Vec<SpaceId>,
    /// Identities of the address spaces that these keep: after an exec all else may look the same.
    pub(crate) memories: Vec<usize>,
    /// Files by their identity, so that a second look says the same.
    pub(crate) exported: Table<usize, Exported>,
    pub(crate) final_parts: Vec<u8>,
}

impl Out {
    /// With room for so many members.
    pub(crate) fn new(attempt: AttemptId, members: usize) -> Result<Self> {
        let (mut manifests, mut spaces, mut memories) = (Vec::new(), Vec::new(), Vec::new());
        manifests.try_reserve_exact(members)?;
        spaces.try_reserve_exact(members)?;
        memories.try_reserve_exact(members)?;
        let (exported, final_parts) = (Table::new(), Vec::new());
        Ok(Self { attempt, manifests, spaces, memories, exported, final_parts })
    }
}

impl Drop for Out {
    fn drop(&mut self) {
        // Unless they were taken out for a target that has the tree now.
        self.spaces.drain(..).for_each(space::drop_source);
    }
}

#[derive(Default)]
struct Stopping {
    stop: Option<Arc<Stop>>,
    /// Exec: the target is ready, go on.
    go: bool,
    /// Nothing comes any more.
    over: bool,
}

/// A migration from this node, over all its attempts.
pub(crate) struct Leaving {
    pub(crate) process: GlobalPid,
    pub(crate) task: Task,
    /// Has the job's namespaces.
    pub(crate) init: Task,
    pub(crate) kind: ImageKind,
    pub(crate) request: u64,
    pub(crate) kept: Option<Arc<Kept>>,
    /// An orphan that goes to its job's home: nobody here waits for it, so nothing stays.
    pub(crate) is_adopted: bool,
    cause: Cause,
    pub(crate) out: Mutex<Option<Out>>,
    /// When its user's patience ends, in ns; never for [`u64::MAX`].
    patience_ns: AtomicU64,
    /// The blockers that were found after the migration had started.
    trouble: SpinLock<Trouble>,
    /// How long it stood still for looks of which the machines know nothing.
    pub(crate) held_ns: AtomicU64,
    stopping: SpinLock<Stopping>,
    wake: WaitQueue,
    _hold: Hold,
}

/// Whether an exec is placed or a running process tree migrates.
pub(crate) enum What {
    Exec(Arc<Kept>),
    Tree { is_adopted: bool, cause: Cause },
}

/// What has started a migration.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The user with this UID has requested it.
    Asked { by: u32 },
    /// It can go on only at its job's home. So it takes writable mappings of files along.
    Homeward,
}

/// The outcome of an exec that has waited for its target node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Go on as the surrogate.
    Go,
    /// Run here.
    Stay,
}

impl Leaving {
    pub(crate) fn new(
        process: GlobalPid,
        task: Task,
        init: Task,
        request: u64,
        what: What,
    ) -> Result<Arc<Self>> {
        let (kept, is_adopted, cause) = match what {
            What::Exec(kept) => (Some(kept), false, Cause::Asked { by: ROOT }),
            What::Tree { is_adopted, cause } => (None, is_adopted, cause),
        };
        let kind = if kept.is_some() { ImageKind::Exec } else { ImageKind::Live };
        shared(Self {
            process,
            task,
            init,
            kind,
            request,
            kept,
            is_adopted,
            cause,
            out: Mutex::new(lock_class!(c"holon-out"), None)?,
            patience_ns: AtomicU64::new(u64::MAX),
            trouble: SpinLock::new(lock_class!(c"holon-trouble"), Trouble::default())?,
            held_ns: AtomicU64::new(0),
            stopping: SpinLock::new(lock_class!(c"holon-stopping"), Stopping::default())?,
            wake: WaitQueue::new()?,
            _hold: Hold::new().ok_or(Errno::ESHUTDOWN)?,
        })
    }

    /// A look at its tree.
    pub(crate) fn members(&self) -> Result<Members> {
        Members::of(self.process, &self.task, &self.init, self.cause)
    }

    /// The request is to be given up at this time, if it can be.
    pub(crate) fn set_patience(&self, until_ns: u64) {
        self.patience_ns.store(until_ns, Ordering::Release);
    }

    /// When it is to be given up, in ns.
    pub(crate) fn patience_ns(&self) -> u64 {
        self.patience_ns.load(Ordering::Acquire)
    }

    /// Notes why it can't leave, for who asked for it.
    pub(crate) fn stays(&self, trouble: &Trouble) -> Failure {
        *self.trouble.lock() = *trouble;
        Failure::Ineligible
    }

    /// What was in the way.
    pub(crate) fn trouble(&self) -> Trouble {
        *self.trouble.lock()
    }

    /// The stop that it is in.
    pub(crate) fn held(&self) -> Option<Arc<Stop>> {
        self.stopping.lock().stop.clone()
    }

    /// The stop that lasts up to the next command.
    pub(crate) fn stop(&self) -> Result<Arc<Stop>> {
        let fresh = Stop::new(self.process)?;
        let mut stopping = self.stopping.lock();
        if stopping.over {
            return Err(Errno::ESTALE);
        }
        Ok(stopping.stop.get_or_insert_with(|| fresh.clone()).clone())
    }

    /// Ends the stop, if there is one.
    pub(crate) fn command(&self, command: Command) {
        let Some(stop) = self.stopping.lock().stop.take() else { return };
        if let Some(thread) = stop.straggler() {
            self.trouble.lock().culprit = thread.id_here();
        }
        // Up to now the others of its group have got them themselves.
        self.task.forget_group_signals();
        stop.command(command);
    }

    /// Exec: the target is ready. `false` if the exec does not wait any more.
    pub(crate) fn go(&self) -> bool {
        let mut stopping = self.stopping.lock();
        if stopping.over {
            return false;
        }
        stopping.go = true;
        drop(stopping);
        self.wake.wake_all();
        true
    }

    /// Nothing comes of it any more.
    pub(crate) fn over(&self) {
        self.stopping.lock().over = true;
        self.wake.wake_all();
    }

    /// Exec, own context: waits for the target.
    pub(crate) fn wait_go(&self, timeout: core::time::Duration) -> Verdict {
        let decided = || {
            let stopping = self.stopping.lock();
            stopping.go || stopping.over
        };
        // Whatever ended the wait: without "go" nothing was given up.
        let _ = self.wake.wait(Mode::Killable, Some(timeout), decided);
        let mut stopping = self.stopping.lock();
        if stopping.go {
            Verdict::Go
        } else {
            stopping.over = true;
            Verdict::Stay
        }
    }

    /// Own context: waits until nothing comes of it any more, or the task is wanted: it is to stop,
    /// or has a signal.
    pub(crate) fn wait_over(&self, timeout: core::time::Duration) {
        // Whatever ended the wait, its call begins again.
        let _ = self.wake.wait(Mode::Interruptible, Some(timeout), || self.stopping.lock().over);
    }
}
