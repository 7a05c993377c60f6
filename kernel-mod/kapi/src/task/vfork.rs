//! Freezes and restores the wait of a parent in `vfork`.

use crate::{
    errno::{Errno, Result},
    raw,
    task::{current::CurrentTask, Task},
};

/// Whether a thread of the caller's parent waits for it, and [`interrupt_waiter`] can reach that.
pub fn has_waiter() -> bool {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_vfork_has_waiter() }
}

/// Has the thread that waits for `child` run the task work that it has now, and then wait again.
pub fn interrupt_waiter(child: &Task) -> Result {
    // SAFETY: a live task.
    Errno::check(unsafe { raw::kpi_vfork_interrupt(child.as_raw()) }).map(drop)
}

/// Keeps the calling thread from user mode until `child` executes a program or exits.
pub fn wait_for(_own: &CurrentTask, child: &Task) -> Result {
    // SAFETY: a live task; `_own` proves that the caller is a user task.
    Errno::check(unsafe { raw::kpi_vfork_wait(child.as_raw()) }).map(drop)
}

/// Lets the caller keep its exit signal although its parent has executed a restored image. The
/// parent's program must not have run yet, because it could have executed a privileged one.
pub fn ignore_parent_exec(_own: &CurrentTask) {
    // SAFETY: `_own` proves that the caller is a user task.
    unsafe { raw::kpi_vfork_ignore_parent_exec() }
}

/// Whether this kernel has one dumpable flag for all users of an address space.
pub fn shares_dumpable() -> bool {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_vfork_shares_dumpable() }
}

/// Sets the signal that the exit of the calling process raises in a parent that still waits.
pub fn set_exit_signal(_own: &CurrentTask, signal: u8) {
    // SAFETY: `_own` proves that the caller is a user task; the shim checks the signal.
    unsafe { raw::kpi_vfork_set_exit_signal(signal) }
}
