//! Listing and signalling the relatives of a process.

use core::ptr::NonNull;

use rust_alloc::vec::Vec;

use crate::{
    alloc::{collected, default_vec},
    errno::{Errno, Result},
    raw,
    task::{
        current::{CurrentTask, SigInfo},
        PidNs, Task,
    },
};

/// The other threads, the children and the timers of the calling process.
pub use crate::raw::kpi_leftovers as Leftovers;
/// The rights with which a signal is sent.
pub use crate::raw::kpi_sender as Rights;
pub use crate::raw::{
    KPI_LIFE_ENDING as ENDING, KPI_LIFE_OUTLIVED as OUTLIVED, KPI_LIFE_RUNS as RUNS,
    KPI_LIFE_VFORKED as VFORKED, KPI_LIFE_ZOMBIE as ZOMBIE,
};

/// A thread of a process tree.
pub struct Relative {
    /// A reference to the thread.
    pub task: Task,
    /// Its IDs and its stage of life.
    pub is: raw::kpi_relative,
}

/// Makes an orphan and its descendants a part of another tree, until this is dropped.
pub struct Companion {
    entry: NonNull<raw::kpi_companion>,
    _tasks: [Task; 2],
}

// SAFETY: the entry does not change, and the shim's list has a lock.
unsafe impl Send for Companion {}
// SAFETY: as above.
unsafe impl Sync for Companion {}

impl Companion {
    /// It has an effect only while both tasks are children of the same init.
    pub fn new(orphan: &Task, root: &Task) -> Result<Self> {
        // SAFETY: live tasks, whose references we keep for as long as the entry.
        let entry = NonNull::new(unsafe { raw::kpi_companion_add(orphan.as_raw(), root.as_raw()) });
        Ok(Self { entry: entry.ok_or(Errno::ENOMEM)?, _tasks: [orphan.clone(), root.clone()] })
    }
}

impl Drop for Companion {
    fn drop(&mut self) {
        // SAFETY: our entry, which is not used again.
        unsafe { raw::kpi_companion_remove(self.entry.as_ptr()) }
    }
}

/// Keeps forks from taking some IDs of a job, until this is dropped.
pub struct ReservedPids(NonNull<raw::kpi_reserved_pids>);

// SAFETY: the entry does not change, and the shim's list has a lock.
unsafe impl Send for ReservedPids {}

impl ReservedPids {
    /// The IDs are those of the namespace of `root`. `None` if there are none, or without memory.
    pub fn new(root: &Task, ids: &[u32]) -> Option<Self> {
        let count = u32::try_from(ids.len()).ok()?;
        // SAFETY: a live task, and that many IDs.
        NonNull::new(unsafe { raw::kpi_pids_reserve(root.as_raw(), ids.as_ptr(), count) }).map(Self)
    }
}

impl Drop for ReservedPids {
    fn drop(&mut self) {
        // SAFETY: our entry, which is not used again.
        unsafe { raw::kpi_pids_release(self.0.as_ptr()) }
    }
}

impl Task {
    /// The threads of its tree, grouped by process. Parents come before their children, and main
    /// threads before the others. `E2BIG` if there are more than `count_max`.
    pub fn relatives(&self, count_max: usize) -> Result<Vec<Relative>> {
        let mut room = 80;
        loop {
            let (mut tasks, mut all) = (default_vec::<Option<Self>>(room)?, default_vec(room)?);
            // SAFETY: a live task; room for that many. An `Option<Task>` is a pointer, and takes
            // the reference that comes with it.
            let n = unsafe {
                raw::kpi_relatives(
                    self.as_raw(),
                    tasks.as_mut_ptr().cast(),
                    all.as_mut_ptr(),
                    room as u32,
                )
            } as usize;
            if n > count_max {
                return Err(Errno::E2BIG);
            }
            if n <= room {
                return collected(
                    tasks
                        .into_iter()
                        .flatten()
                        .zip(all)
                        .map(|(task, is)| Ok(Relative { task, is })),
                );
            }
            room = 2 * n;
        }
    }

    /// Identifies the thread for as long as a reference to it exists.
    pub fn identity(&self) -> usize {
        self.as_raw() as usize
    }

    /// Whether it is a thread of a process or of one of its descendants.
    pub fn is_within(&self, root: &Self) -> bool {
        // SAFETY: live tasks.
        unsafe { raw::kpi_task_is_within(self.as_raw(), root.as_raw()) }
    }

    /// Whether it belongs to the tree of a process, which includes the orphans that move with it.
    pub fn is_in_tree_of(&self, root: &Self) -> bool {
        // SAFETY: live tasks.
        unsafe { raw::kpi_task_in_tree(self.as_raw(), root.as_raw()) }
    }

    /// Its current parent process.
    pub fn parent(&self) -> Result<Self> {
        // SAFETY: a live task; the result is a reference.
        NonNull::new(unsafe { raw::kpi_task_parent(self.as_raw()) }).map(Self).ok_or(Errno::ESRCH)
    }

    /// Whether its parent is an init.
    pub fn is_orphan(&self) -> bool {
        // SAFETY: a live task.
        unsafe { raw::kpi_task_is_orphan(self.as_raw()) }
    }

    /// Whether a descendant's PID is this task's group, or the group or session of a process
    /// outside its tree.
    pub fn has_outside_followers(&self) -> bool {
        // SAFETY: a live task.
        unsafe { raw::kpi_task_has_outside_followers(self.as_raw()) }
    }

    /// Whether a pidfd for a task of its tree, other than itself, is in flight or belongs to
    /// another process of its job.
    pub fn has_outside_pidfd(&self) -> bool {
        // SAFETY: a live task.
        unsafe { raw::kpi_task_has_outside_pidfd(self.as_raw()) }
    }

    /// The thread with this ID in a namespace.
    pub fn find_thread(ns: &PidNs, id: u32) -> Result<Self> {
        // SAFETY: a live namespace; the result is a reference.
        let found = unsafe { raw::kpi_thread_find(ns.0.as_ptr(), id as i32) };
        NonNull::new(found).map(Self).ok_or(Errno::ESRCH)
    }

    /// Its thread ID in the caller's namespace.
    pub fn id_here(&self) -> i32 {
        // SAFETY: a live task.
        unsafe { raw::kpi_thread_id_here(self.as_raw()) }
    }

    /// Signals it, with the checks and results of `kill`.
    pub fn signal_as(&self, signal: &SigInfo, sender: &Rights) -> Result {
        // SAFETY: a live task and readable structures.
        Errno::check(unsafe { raw::kpi_signal_as(self.as_raw(), signal, sender) }).map(drop)
    }

    /// `PR_SET_PDEATHSIG` for this thread.
    pub fn set_death_signal(&self, signal: u64) -> Result {
        // SAFETY: a live task; the shim checks the number.
        Errno::check(unsafe { raw::kpi_death_signal_set(self.as_raw(), signal) }).map(drop)
    }
}

impl PidNs {
    /// Like [`Task::signal_as`], for the members of a group that are outside the tree of `except`.
    pub fn signal_members(
        &self,
        group: u32,
        signal: &SigInfo,
        sender: &Rights,
        except: Option<&Task>,
    ) -> Result {
        let (ns, except) = (self.0.as_ptr(), except.map_or(core::ptr::null_mut(), Task::as_raw));
        // SAFETY: a live namespace, readable structures, and a live task or none.
        Errno::check(unsafe { raw::kpi_signal_members(ns, group, signal, sender, except) })
            .map(drop)
    }
}

impl CurrentTask {
    /// The calling thread.
    pub fn thread(&self) -> Result<Task> {
        // SAFETY: own context, so its namespace lives; the result is a reference.
        let found = unsafe { raw::kpi_thread_find(raw::kpi_ns_current(), self.id() as i32) };
        NonNull::new(found).map(Task).ok_or(Errno::ESRCH)
    }

    /// The ID of the calling thread.
    pub fn id(&self) -> u32 {
        // SAFETY: own context.
        unsafe { raw::kpi_thread_id() }
    }

    /// Has the init adopt the caller when its parent exits, bypassing any subreaper.
    pub fn bypass_subreapers(&self) {
        // SAFETY: own context.
        unsafe { raw::kpi_bypass_subreapers() }
    }

    /// The other threads, children and timers that its process still has.
    pub fn leftovers(&self) -> Leftovers {
        let mut out = Leftovers::default();
        // SAFETY: own context; a writable structure.
        unsafe { raw::kpi_leftovers(&raw mut out) };
        out
    }
}
