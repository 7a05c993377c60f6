//! File locks, and the change of a POSIX lock's owner when its process moves.

use rust_alloc::vec::Vec;

use crate::{
    alloc::default_vec,
    errno::{Errno, Result},
    fd::file_ref::FileRef,
    raw,
    task::{current::CurrentTask, Task},
};

/// What the exit of a process adds to a System V semaphore.
pub use crate::raw::kpi_adjustment as Adjustment;
/// A POSIX, OFD or `flock` lock. The owner of the latter two is their open file.
pub use crate::raw::kpi_held_lock as HeldLock;

/// Reads a list that may grow meanwhile. `fill` returns its whole length, or an error.
fn listed<T: Default>(count_max: usize, fill: impl Fn(&mut [T]) -> i64) -> Result<Vec<T>> {
    let mut all = Vec::new();
    loop {
        match Errno::check_len(fill(&mut all))? {
            count if count > count_max => return Err(Errno::E2BIG),
            count if count > all.len() => all = default_vec(count * 2)?,
            count => {
                all.truncate(count);
                return Ok(all);
            }
        }
    }
}

/// The kinds of locks that are held through one open file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Locks(pub u32);

impl Locks {
    /// A `flock` or OFD lock, which belongs to the open file.
    pub const OF_FILE: Self = Self(raw::KPI_LOCKS_OF_FILE);
    /// A POSIX lock of the owner in question.
    pub const POSIX: Self = Self(raw::KPI_LOCKS_POSIX);
    /// A lease.
    pub const LEASE: Self = Self(raw::KPI_LOCKS_LEASE);
    /// The owner of the POSIX lock cannot be changed.
    pub const FIXED_OWNER: Self = Self(raw::KPI_LOCKS_FIXED_OWNER);

    /// Whether it includes that kind.
    pub fn has(self, kind: Self) -> bool {
        self.0 & kind.0 != 0
    }

    /// Whether there are none.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }
}

impl Task {
    /// The locks that it holds through this open file. For a file of holonfs this may ask the home,
    /// and reports every kind if that fails.
    pub fn locks(&self, file: &FileRef) -> Locks {
        // SAFETY: a live file and a live task.
        Locks(unsafe { raw::kpi_task_locks(file.as_raw(), self.as_raw()) })
    }

    /// The `SEM_UNDO` adjustments of a frozen process. `EOPNOTSUPP` if it shares them with another
    /// process, or if this kernel's cannot be read.
    pub fn semaphore_adjustments(&self, count_max: usize) -> Result<Vec<Adjustment>> {
        // SAFETY: a live task, and room for that many entries.
        listed(count_max, |out: &mut [Adjustment]| unsafe {
            raw::kpi_sem_adjustments(self.as_raw(), out.as_mut_ptr(), out.len())
        })
    }

    /// The number by which this kernel knows it as an owner of POSIX locks. 0 once it has exited.
    pub fn lock_owner(&self) -> u64 {
        // SAFETY: a live task.
        unsafe { raw::kpi_lock_owner(self.as_raw()) }
    }
}

/// In these methods, `owner` is an odd number, which no descriptor table has as its address. Before
/// the file is closed, the locks of such an owner have to be attached or released.
impl FileRef {
    /// All locks on the file's inode, whoever holds them.
    pub fn inode_locks(&self, count_max: usize) -> Result<Vec<HeldLock>> {
        // SAFETY: a live file, and room for that many entries.
        listed(count_max, |out: &mut [HeldLock]| unsafe {
            raw::kpi_inode_locks(self.as_raw(), out.as_mut_ptr(), out.len())
        })
    }

    /// The locks of the open file, and those that `owner` holds through it.
    pub fn locks_of(&self, owner: u64) -> Locks {
        // SAFETY: a live file. The owner is only compared.
        Locks(unsafe { raw::kpi_owner_locks(self.as_raw(), owner) })
    }

    /// Gives the POSIX locks that a frozen task holds through this file to `owner`.
    pub fn detach_locks(&self, task: &Task, owner: u64) {
        // SAFETY: a live file and a live task.
        unsafe { raw::kpi_locks_detach(self.as_raw(), task.as_raw(), owner) }
    }

    /// Gives those of `owner` to the calling process, which must have a descriptor for the file.
    pub fn attach_locks(&self, _own: &CurrentTask, owner: u64) {
        // SAFETY: a live file, in a task's own context.
        unsafe { raw::kpi_locks_attach(self.as_raw(), owner) }
    }

    /// If `owner` holds a POSIX lock through this file, releases all its locks on the inode.
    pub fn release_locks(&self, owner: u64) {
        // SAFETY: a live file.
        unsafe { raw::kpi_locks_release(self.as_raw(), owner) }
    }
}

impl CurrentTask {
    /// Has the locks that show the PID of this process, which is leaving, show that of its init.
    pub fn leave_locks_to_init(&self) {
        // SAFETY: in a task's own context.
        unsafe { raw::kpi_locks_rename(true) }
    }

    /// Has those `flock` locks of its open files show its PID that show none of a program.
    pub fn name_locks(&self) {
        // SAFETY: in a task's own context.
        unsafe { raw::kpi_locks_rename(false) }
    }
}
