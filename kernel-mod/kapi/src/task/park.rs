//! Runs module code in a task's own context, just before it returns to user mode.

use core::ffi::c_void;

use rust_alloc::{boxed::Box, sync::Arc};

use crate::{
    alloc::boxed,
    errno::{Errno, Result},
    fault_injection, raw,
    task::{current::CurrentTask, Task},
};

/// Task work. It may sleep killably, and also runs if the task is exiting.
pub trait Parked: Send + Sync {
    /// Runs in the task.
    fn parked(self: Arc<Self>, own: &CurrentTask) -> AfterPark;

    /// Called on a worker instead, if the task exits while [`request_outside_vdso`] waits for it.
    fn missed(self: Arc<Self>) {}
}

/// What a thread does after the call.
#[derive(Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum AfterPark {
    /// It returns to user mode.
    Resume,
    /// It exits, without affecting the other threads. The main thread must then either end the
    /// process or call [`reap_threads`].
    ExitThread,
}

/// Lets the threads that have chosen [`AfterPark::ExitThread`] exit, on a kernel where they cannot
/// do so by themselves. It then waits, killably, until the process has only `staying` threads.
/// Except for the caller, those must be parked, or a signal could end them too.
pub fn reap_threads(_own: &CurrentTask, staying: usize) {
    // SAFETY: `_own` proves that this is a user task.
    unsafe { raw::kpi_threads_reap(u32::try_from(staying).unwrap_or(u32::MAX), false) }
}

/// Like [`reap_threads`], until the caller is alone. This also ends the threads of io_uring.
pub fn reap_other_threads(_own: &CurrentTask) {
    // SAFETY: `_own` proves that this is a user task.
    unsafe { raw::kpi_threads_reap(1, true) }
}

type Stored = Arc<dyn Parked>;

/// Has the task call `target` once before it returns to user mode, and interrupts its sleep.
pub fn request(task: &Task, target: Arc<dyn Parked>) -> Result {
    add(task, target, false)
}

/// Like [`request`], but a task that is interrupted in the vDSO first runs on until it has left it.
pub fn request_outside_vdso(task: &Task, target: Arc<dyn Parked>) -> Result {
    add(task, target, true)
}

fn add(task: &Task, target: Arc<dyn Parked>, outside_vdso: bool) -> Result {
    fault_injection::check_alloc()?;
    let stored: *mut Stored = Box::into_raw(boxed(target)?);
    // SAFETY: a live task; the box is taken over by `kapi_parked` if this succeeds.
    let rc = unsafe { raw::kpi_park_request(task.as_raw(), stored.cast(), outside_vdso) };
    if rc != 0 {
        // SAFETY: the call failed, so we still own the box.
        drop(unsafe { Box::from_raw(stored) });
    }
    Errno::check(rc).map(drop)
}

/// Interrupts a sleeping task to learn the restart function of its system call, which then
/// continues. See [`crate::task::current::restarts_known`].
pub fn learn_restart(task: &Task) -> Result {
    // SAFETY: a live task; without data nothing of ours is called.
    Errno::check(unsafe { raw::kpi_park_request(task.as_raw(), core::ptr::null_mut(), false) })
        .map(drop)
}

/// Logs the kernel stack of a task that has not parked in time, at a limited rate.
pub fn log_late(task: &Task) {
    // SAFETY: a live task.
    unsafe { raw::kpi_park_log_late(task.as_raw()) }
}

/// The number of requests that have not completed.
pub fn outstanding() -> u64 {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_park_outstanding() }
}

/// Waits, at unload, until all completed requests have left the module's code.
pub fn quiesce() {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_park_quiesce() }
}

/// # Safety
/// `data` is from `request`; the context is the task's own.
#[no_mangle]
unsafe extern "C" fn kapi_parked(data: *mut c_void) -> bool {
    // SAFETY: by the function's contract.
    let target = unsafe { Box::from_raw(data.cast::<Stored>()) };
    // SAFETY: by the function's contract.
    let own = unsafe { CurrentTask::new() };
    target.parked(&own) == AfterPark::ExitThread
}

/// # Safety
/// `data` is from `request_outside_vdso`, and `kapi_parked` is not called with it.
#[no_mangle]
unsafe extern "C" fn kapi_park_missed(data: *mut c_void) {
    // SAFETY: by the function's contract.
    let target = unsafe { Box::from_raw(data.cast::<Stored>()) };
    target.missed();
}
