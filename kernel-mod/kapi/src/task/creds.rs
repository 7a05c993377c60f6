//! Changes the credentials and attributes of the calling task.

use core::{marker::PhantomData, ptr::NonNull};

use crate::{
    errno::{Errno, Result},
    raw,
    task::{current::CurrentTask, Task},
};

/// Credentials, with the IDs of the initial user namespace.
pub use crate::raw::kpi_creds as Creds;

/// The scheduling and `prctl` attributes of a thread.
pub use crate::raw::kpi_attributes as Attributes;

/// Credentials that have been prepared for the calling task, and not yet committed.
///
/// # Invariants
/// The pointer owns unpublished credentials. Only the task that prepared them may commit them,
/// because the fields that [`Creds`] lacks are copied from that task.
pub struct NewCreds {
    raw: NonNull<raw::cred>,
    dumpable: u32,
    no_new_privs: bool,
    _of_this_task: PhantomData<*mut ()>,
}

/// Whether this kernel's Landlock can deny these accesses, as far as its headers tell.
pub fn is_sandbox_supported(files: u64, network: u64, scopes: u64) -> bool {
    // SAFETY: an initialized structure, which is only read.
    unsafe { raw::kpi_sandbox_is_supported(&raw::kpi_sandbox { files, network, scopes }) }
}

impl Task {
    /// A bit for each word in which the state that security modules keep in its credentials differs
    /// from the calling thread's.
    pub fn security_differences(&self) -> u64 {
        // SAFETY: a live task.
        unsafe { raw::kpi_task_security_differences(self.as_raw()) }
    }
}

impl Task {
    /// The argument of its process's last `PR_SET_PTRACER`, or 0 if that tracer has ended.
    pub fn ptracer(&self) -> u32 {
        // SAFETY: a live task.
        unsafe { raw::kpi_task_ptracer(self.as_raw()) }
    }
}

impl CurrentTask {
    /// Prepares credentials. `EPERM` if they have another real UID, and `EINVAL` if they are
    /// invalid.
    pub fn prepare_creds(&self, creds: Creds, groups: &[u32]) -> Result<NewCreds> {
        let groups_count = u32::try_from(groups.len()).map_err(|_| Errno::EINVAL)?;
        let whole = Creds { groups_count, groups: groups.as_ptr(), ..creds };
        let mut err = 0;
        // SAFETY: own context; an initialized structure that points to that many groups.
        let raw = unsafe { raw::kpi_creds_prepare(&raw const whole, &raw mut err) };
        match NonNull::new(raw) {
            Some(raw) => Ok(NewCreds {
                raw,
                dumpable: creds.dumpable,
                no_new_privs: creds.no_new_privs != 0,
                _of_this_task: PhantomData,
            }),
            None => Err(Errno::check(err).err().unwrap_or(Errno::ENOMEM)),
        }
    }

    /// Makes these the credentials of the calling thread.
    pub fn commit_creds(&self, creds: NewCreds) {
        let made = core::mem::ManuallyDrop::new(creds);
        // SAFETY: own context; the value gives its credentials away and is not dropped.
        unsafe { raw::kpi_creds_commit(made.raw.as_ptr(), made.dumpable, made.no_new_privs) }
    }

    /// Calls something that accesses files with these credentials. Other tasks do not see them.
    pub fn with_creds<T>(&self, creds: NewCreds, call: impl FnOnce() -> T) -> T {
        // SAFETY: own context; `creds` keeps its reference until they have been replaced again.
        let before = unsafe { raw::kpi_creds_override(creds.raw.as_ptr()) };
        let result = call();
        // SAFETY: own context; the task still has its reference to the previous credentials.
        unsafe { raw::kpi_creds_override(before) };
        result
    }

    /// Whether its effective UID is root's.
    pub fn is_root(&self) -> bool {
        // SAFETY: own context.
        unsafe { raw::kpi_current_is_root() }
    }

    /// Sets the flag of `PR_SET_DUMPABLE`, and returns its previous value.
    pub fn set_dumpable(&self, dumpable: u32) -> u32 {
        // SAFETY: own context.
        unsafe { raw::kpi_dumpable_set(dumpable) }
    }

    /// Grants or revokes `CAP_CHECKPOINT_RESTORE`. Returns whether that was a change.
    pub fn may_choose_pids(&self, may: bool) -> Result<bool> {
        // SAFETY: own context.
        Errno::check(unsafe { raw::kpi_may_choose_pids(may) }).map(|changed| changed != 0)
    }

    /// Records that the process has just created a Landlock sandbox without rules, which denies
    /// these accesses. Does nothing if the kernel reports new sandboxes, or if out of memory.
    pub fn adopt_sandbox(&self, files: u64, network: u64, scopes: u64) {
        // SAFETY: own context; an initialized structure.
        unsafe { raw::kpi_sandbox_adopt(&raw::kpi_sandbox { files, network, scopes }) }
    }

    /// Leaves the Landlock sandbox that the process has created. Does nothing if out of memory.
    pub fn leave_sandbox(&self) {
        // SAFETY: own context.
        unsafe { raw::kpi_sandbox_leave() }
    }

    /// Sets the scheduling and `prctl` attributes of the calling thread.
    pub fn set_attributes(&self, attributes: &Attributes) {
        // SAFETY: own context; an initialized structure.
        unsafe { raw::kpi_attributes_set(attributes) }
    }
}

impl Drop for NewCreds {
    fn drop(&mut self) {
        // SAFETY: the value has a reference.
        unsafe { raw::kpi_creds_drop(self.raw.as_ptr()) }
    }
}
