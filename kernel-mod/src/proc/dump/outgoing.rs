//! The state of a process tree, or of an exec, that is migrating away from this node.

use alloc::{boxed::Box, sync::Arc, vec::Vec};
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ckpt::Manifest;
use kapi::{
    alloc::shared,
    keyed::Keyed,
    lock_class,
    task::{relatives::Companion, Task},
    wait::Mode,
    Errno, Mutex, Result, SpinLock, WaitQueue,
};
use netproto::{msg::migrate::ImageKind, AttemptId, GlobalPid, SpaceId};
use sched_migrate::{table::Table, Failure};

use super::{
    freeze::{Command, Freezer},
    hot::Watch,
};
use crate::{
    job::{self, Tables},
    postcopy::address_space,
    proc::{
        inspect::members,
        object::{fd::dump::Exported, stores},
        runtime::{pulse::Pulse, underway::Underway, Input},
        surrogate::{departures::has_left, record::RECORDS},
        types::{
            cause::{Cause, ROOT},
            outcome::{dump_failure, DumpError, Obstacles},
            saved_exec::SavedExec,
            tree::ProcessTree,
        },
    },
    remote_fd::ExportedFile,
};

/// The migrations from this node, by the root of their tree.
pub(crate) static OUTGOING: Keyed<Table<GlobalPid, Arc<Outgoing>>> = Keyed::new(Table::new());

/// What one migration attempt has dumped, and the references that it holds for the target.
pub(crate) struct Dump {
    pub(crate) attempt: AttemptId,
    /// One manifest for each process, starting with the root of the tree.
    #[allow(clippy::vec_box, reason = "they are too large for the stack")]
    pub(crate) manifests: Vec<Box<Manifest>>,
    pub(crate) spaces: Vec<SpaceId>,
    /// The identities of the address spaces that `spaces` keeps alive. They reveal an exec after
    /// which everything else about the process is unchanged.
    pub(crate) mm_ids: Vec<usize>,
    /// The open files by identity, so that the freeze describes each as the manifest did.
    pub(crate) exported: Table<usize, Exported>,
    /// By identity, the mapped files that the manifests name by ID, with their hand-overs at home.
    pub(crate) mapped: Table<usize, Option<ExportedFile>>,
    pub(crate) freeze_image: Vec<u8>,
}

impl Dump {
    /// Reserves capacity for a tree of `members` processes.
    pub(crate) fn new(attempt: AttemptId, members: usize) -> Result<Self> {
        let (mut manifests, mut spaces, mut memories) = (Vec::new(), Vec::new(), Vec::new());
        manifests.try_reserve_exact(members)?;
        spaces.try_reserve_exact(members)?;
        memories.try_reserve_exact(members)?;
        let (exported, mapped, final_parts) = (Table::new(), Table::new(), Vec::new());
        Ok(Self {
            attempt,
            manifests,
            spaces,
            mm_ids: memories,
            exported,
            mapped,
            freeze_image: final_parts,
        })
    }
}

impl Drop for Dump {
    fn drop(&mut self) {
        // After a commit the list is empty, because the target still fetches pages from them.
        self.spaces.drain(..).for_each(address_space::drop_source);
    }
}

#[derive(Default)]
struct Control {
    freezer: Option<Arc<Freezer>>,
    /// The target of a placed exec is ready, or the files of a relocation have been copied.
    proceed: bool,
    /// The migration has finished or was abandoned.
    over: bool,
}

/// A migration from this node, over all its attempts.
pub(crate) struct Outgoing {
    pub(crate) process: GlobalPid,
    pub(crate) task: Task,
    /// The job's init process, which has the job's namespaces.
    pub(crate) init: Task,
    pub(crate) kind: ImageKind,
    pub(crate) request: u64,
    pub(crate) saved_exec: Option<Arc<SavedExec>>,
    /// The root is a child of the job's init, and moves to the node that is or becomes the job's
    /// home. No parent waits for it here, so it leaves no surrogate.
    pub(crate) is_adopted: bool,
    /// There is no target, and the daemon reads the memory instead of post-copy.
    pub(crate) is_checkpoint: bool,
    cause: Cause,
    has_read_ahead: AtomicBool,
    pub(crate) watch: Mutex<Watch>,
    pub(crate) dump: Mutex<Option<Dump>>,
    /// The deadline of the request in ns, or [`u64::MAX`] if it has none.
    deadline_ns: AtomicU64,
    /// By how much the size of the tree and the move's progress can extend that deadline.
    pub(crate) extra_ns: AtomicU64,
    pulse: Pulse,
    /// The blockers that were found after the migration had started.
    obstacles: SpinLock<Obstacles>,
    /// The time for which the tree was frozen for inspections. The state machines do not know of
    /// these freezes, so it is added to the downtime that they report.
    pub(crate) inspection_freeze_ns: AtomicU64,
    /// The identities of the locked and mapped files that only the tree was found to use. Since
    /// then, this attempt and the targets of earlier ones may have added references to them.
    pub(crate) private_files: Mutex<Table<usize, ()>>,
    /// See [`ProcessTree::were_writers_counted`].
    pub(crate) were_writers_counted: AtomicBool,
    control: SpinLock<Control>,
    wake: WaitQueue,
    _companions: Vec<Companion>,
    _underway: Underway,
}

/// Whether an exec is placed, a running process tree migrates, or a job is saved.
pub(crate) enum OutgoingKind {
    Exec(Arc<SavedExec>),
    Tree { is_adopted: bool, cause: Cause, companions: Vec<Companion> },
    Checkpoint { cause: Cause },
}

/// The outcome of [`Outgoing::wait_to_proceed`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The task of an exec becomes the surrogate, or a relocation proceeds.
    Proceed,
    /// The program runs on this node.
    Cancel,
}

impl Outgoing {
    pub(crate) fn new(
        process: GlobalPid,
        task: Task,
        init: Task,
        request: u64,
        kind: OutgoingKind,
    ) -> Result<Arc<Self>> {
        let is_checkpoint = matches!(kind, OutgoingKind::Checkpoint { .. });
        let mut kept = Vec::new();
        let (saved_exec, is_adopted, cause) = match kind {
            OutgoingKind::Exec(saved_exec) => {
                (Some(saved_exec), false, Cause::Requested { by: ROOT, target: None })
            }
            OutgoingKind::Tree { is_adopted, cause, companions } => {
                kept = companions;
                (None, is_adopted, cause)
            }
            OutgoingKind::Checkpoint { cause } => (None, true, cause),
        };
        let kind = if saved_exec.is_some() { ImageKind::Exec } else { ImageKind::Live };
        shared(Self {
            process,
            task,
            init,
            kind,
            request,
            saved_exec,
            is_adopted,
            is_checkpoint,
            cause,
            has_read_ahead: AtomicBool::new(false),
            watch: Mutex::new(lock_class!(c"holon-hot"), Watch::default())?,
            dump: Mutex::new(lock_class!(c"holon-out"), None)?,
            deadline_ns: AtomicU64::new(u64::MAX),
            extra_ns: AtomicU64::new(0),
            pulse: Pulse::starting_now(),
            obstacles: SpinLock::new(lock_class!(c"holon-trouble"), Obstacles::default())?,
            inspection_freeze_ns: AtomicU64::new(0),
            private_files: Mutex::new(lock_class!(c"holon-private-files"), Table::new())?,
            were_writers_counted: AtomicBool::new(false),
            control: SpinLock::new(lock_class!(c"holon-stopping"), Control::default())?,
            wake: WaitQueue::new()?,
            _companions: kept,
            _underway: Underway::new()?,
        })
    }

    pub(crate) fn is_relocation(&self) -> bool {
        matches!(self.cause, Cause::Relocation { .. })
    }

    pub(crate) fn is_homeward(&self) -> bool {
        self.cause == Cause::Homeward
    }

    /// The process whose tree moves: the root, or the init if the whole job does.
    pub(crate) fn scope(&self) -> &Task {
        if self.is_relocation() {
            &self.init
        } else {
            &self.task
        }
    }

    /// Whether the target may take time to read the tree's files, which is true at most once. That
    /// time must not add to a freeze, or give a busy tree another chance to change. The balancer
    /// and a call that needs the home want the move to end soon.
    pub(crate) fn take_read_ahead(&self) -> bool {
        let is_wanted =
            matches!(self.cause, Cause::Requested { .. }) && self.active_freezer().is_none();
        is_wanted && !self.has_read_ahead.swap(true, Ordering::Relaxed)
    }

    /// Inspects the process tree without freezing it.
    pub(crate) fn members(&self) -> Result<Box<ProcessTree>> {
        inspect_tree(self.process, &self.task, &self.init, self.cause)
    }

    /// Notes that a worker has completed a part of the current step. May sleep.
    #[inline(never)]
    pub(crate) fn note_progress(&self) {
        // The process may be in another move by now.
        if !self.is_over() {
            self.pulse.beat(|| Input::DumpProgressed(self.process));
        }
    }

    /// Sets the deadline at which the migration is aborted, if it still can be.
    pub(crate) fn set_deadline(&self, until_ns: u64) {
        self.deadline_ns.store(until_ns, Ordering::Release);
    }

    /// The deadline of the request in ns.
    pub(crate) fn deadline_ns(&self) -> u64 {
        self.deadline_ns.load(Ordering::Acquire)
    }

    /// Records the blockers for the requester, and returns the failure to report.
    pub(crate) fn record_obstacles(&self, obstacles: &Obstacles) -> Failure {
        *self.obstacles.lock() = *obstacles;
        Failure::Ineligible
    }

    /// Returns the failure to report for a dump, and records its blocker if it has one.
    #[inline(never)]
    pub(crate) fn record_error(&self, error: DumpError) -> Failure {
        match error {
            DumpError::Blocked(blocker, culprit) => {
                let mut obstacles = Obstacles { culprit, ..Obstacles::default() };
                obstacles.add(blocker);
                self.record_obstacles(&obstacles)
            }
            DumpError::Failed(errno) => dump_failure(errno),
        }
    }

    /// The blockers that have been recorded.
    pub(crate) fn obstacles(&self) -> Obstacles {
        *self.obstacles.lock()
    }

    /// The current freeze, if there is one.
    pub(crate) fn active_freezer(&self) -> Option<Arc<Freezer>> {
        self.control.lock().freezer.clone()
    }

    /// Returns the current freeze or creates one, which lasts until [`Self::command`]. Fails with
    /// `ESTALE` if the migration is over.
    pub(crate) fn freezer(&self) -> Result<Arc<Freezer>> {
        let fresh = Freezer::new(self.process)?;
        let mut control = self.control.lock();
        if control.over {
            return Err(Errno::ESTALE);
        }
        Ok(control.freezer.get_or_insert_with(|| fresh.clone()).clone())
    }

    /// Ends the freeze, if there is one, and records a thread that has failed to park.
    pub(crate) fn command(&self, command: Command) {
        let Some(freezer) = self.control.lock().freezer.take() else { return };
        if let Some(thread) = freezer.straggler() {
            self.obstacles.lock().culprit = thread.id_here();
        }
        // Until now, the other processes of the group have received group signals directly.
        self.task.forget_group_signals();
        freezer.command(command);
        if self.is_relocation() && !self.is_checkpoint {
            address_space::resume_streams();
        }
    }

    /// Ends [`Self::wait_to_proceed`] with [`Verdict::Proceed`]. Returns `false` if it is too late
    /// for that.
    pub(crate) fn proceed(&self) -> bool {
        let mut control = self.control.lock();
        if control.over {
            return false;
        }
        control.proceed = true;
        drop(control);
        self.wake.wake_all();
        true
    }

    /// Ends [`Self::wait_to_proceed`] with [`Verdict::Cancel`], unless it is too late for that.
    pub(crate) fn cancel_wait(&self) {
        let mut control = self.control.lock();
        control.over |= !control.proceed;
        drop(control);
        self.wake.wake_all();
    }

    pub(crate) fn is_over(&self) -> bool {
        self.control.lock().over
    }

    /// Marks the migration as over, and wakes the tasks that wait for it.
    pub(crate) fn over(&self) {
        self.control.lock().over = true;
        self.wake.wake_all();
    }

    /// Waits for [`Self::proceed`]. Called by the task of an exec, or by the worker of a
    /// relocation.
    pub(crate) fn wait_to_proceed(&self, timeout: core::time::Duration) -> Verdict {
        let decided = || {
            let control = self.control.lock();
            control.proceed || control.over
        };
        // However the wait ends, the exec can still run locally unless `proceed` is set.
        let _ = self.wake.wait(Mode::Killable, Some(timeout), decided);
        let mut control = self.control.lock();
        if control.proceed {
            Verdict::Proceed
        } else {
            control.over = true;
            Verdict::Cancel
        }
    }

    /// Waits until the migration is over, or until a freeze or a signal interrupts the wait.
    pub(crate) fn wait_finished(&self, timeout: core::time::Duration) {
        // However the wait ends, a thread of the tree restarts its system call.
        let _ = self.wake.wait(Mode::Interruptible, Some(timeout), || self.control.lock().over);
    }
}

/// Whether an image refers to nothing that this node would have to serve.
pub(crate) fn is_self_contained(out: &Dump) -> bool {
    out.mapped.is_empty() && out.exported.iter().all(|(_, it)| matches!(it, Exported::ByPath))
}

/// Inspects a tree without stopping it; `init` has the job's namespaces.
pub(crate) fn inspect_tree(
    root: GlobalPid,
    task: &Task,
    init: &Task,
    cause: Cause,
) -> Result<Box<ProcessTree>> {
    let mut tree = members::snapshot(root, task, init, cause, |process| {
        let tables = job::lock()?;
        let is_leaving = tables[&OUTGOING].get(process).is_some() || has_left(&tables, process);
        Ok(is_leaving || tables[&RECORDS].get(process).is_some())
    })?;
    stores::choose_uncached(&mut tree)?;
    Ok(tree)
}

/// Whether the process is migrating away, or a running ancestor or descendant of it is. For a task
/// that a migration leaves behind, that lasts until its exit.
pub(crate) fn is_moving(tables: &Tables, process: GlobalPid) -> bool {
    move_of(tables, process).is_some() || has_left(tables, process)
}

/// The migration that [`is_moving`] refers to, unless it has been committed and reported.
pub(crate) fn move_of(tables: &Tables, process: GlobalPid) -> Option<&Arc<Outgoing>> {
    let task = tables.jobs.find(process).ok()?;
    let found = tables[&OUTGOING].iter().find(|(root, it)| {
        let is_related = || task.is_in_tree_of(it.scope()) || it.task.is_in_tree_of(&task);
        *root == process || root.job == process.job && it.saved_exec.is_none() && is_related()
    });
    found.map(|(_, outgoing)| outgoing)
}

/// Frees this module's tables at unload.
pub(crate) fn clear(tables: &mut Tables) {
    tables[&OUTGOING] = Table::new();
}
