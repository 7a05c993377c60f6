//! Kernel threads, and queries about the current task.

use core::{
    ffi::{c_int, c_void, CStr},
    ptr::NonNull,
};

use rust_alloc::boxed::Box;

use crate::{
    alloc::boxed,
    errno::{Errno, Result},
    raw,
};

type Body = Box<dyn FnOnce() + Send>;

/// A kernel thread. Dropping it stops the thread and waits for it to exit.
///
/// # Invariants
/// `raw` is a thread that runs `entry` on `body` and is kept alive by a reference of ours.
pub struct KThread {
    raw: NonNull<raw::kpi_thread>,
    body: *mut Body,
}

// SAFETY: stopping and waking may be done by any task.
unsafe impl Send for KThread {}
// SAFETY: as above.
unsafe impl Sync for KThread {}

/// # Safety
/// `arg` is a `Box<Body>` whose ownership passes to this function.
unsafe extern "C" fn entry(arg: *mut c_void) -> c_int {
    // SAFETY: by the function's contract.
    let body = unsafe { Box::from_raw(arg.cast::<Body>()) };
    body();
    // Stay alive until kthread_stop() is called.
    while !should_stop() {
        park();
    }
    0
}

fn park() {
    // The queue is private, so only kthread_stop() ends the wait.
    if let Ok(queue) = crate::WaitQueue::new() {
        let _ = queue.wait(crate::wait::Mode::Idle, None, should_stop);
    }
}

impl KThread {
    /// Starts a thread. `body` must return soon after [`should_stop`] becomes true.
    pub fn spawn(name: &'static CStr, body: impl FnOnce() + Send + 'static) -> Result<Self> {
        let body: Body = boxed(body)?;
        let body: *mut Body = Box::into_raw(boxed(body)?);
        let mut thread = core::ptr::null_mut();
        // SAFETY: `entry` takes ownership of the box, and the name is copied.
        let rc = unsafe {
            raw::kpi_thread_run(name.as_ptr(), Some(entry), body.cast(), &raw mut thread)
        };
        match (Errno::check(rc), NonNull::new(thread)) {
            (Ok(_), Some(raw)) => Ok(Self { raw, body }),
            (Ok(_), None) => Err(Errno::EIO),
            (Err(errno), _) => {
                // SAFETY: no thread was started, so we still own the box.
                drop(unsafe { Box::from_raw(body) });
                Err(errno)
            }
        }
    }

    /// Gives the thread the lowest `SCHED_FIFO` priority. It must never run for long.
    pub fn set_realtime(&self) {
        // SAFETY: kept alive by our reference.
        unsafe { raw::kpi_thread_set_realtime(self.raw.as_ptr()) }
    }

    /// Sets the thread's nice value, from -20 to 19.
    pub fn set_nice(&self, nice: i32) {
        // SAFETY: our reference keeps the task alive.
        unsafe { raw::kpi_thread_set_nice(self.raw.as_ptr(), nice) }
    }
}

impl Drop for KThread {
    fn drop(&mut self) {
        // SAFETY: our reference keeps the task alive, and this call releases it.
        let rc = unsafe { raw::kpi_thread_stop(self.raw.as_ptr()) };
        if rc == Errno::EINTR.code() {
            // SAFETY: `entry` returns 0, so this says that the thread was stopped before it ran.
            drop(unsafe { Box::from_raw(self.body) });
        }
    }
}

/// Whether the current kernel thread has been asked to stop.
pub fn should_stop() -> bool {
    // SAFETY: only called on kernel threads of ours (`KThread`'s contract).
    unsafe { raw::kpi_thread_should_stop() }
}

/// Whether the calling task is being killed.
pub fn fatal_signal_pending() -> bool {
    // SAFETY: the function has no preconditions.
    unsafe { raw::kpi_fatal_signal_pending() }
}

/// Whether the current task is kswapd, or a user task in direct reclaim.
pub fn is_reclaiming() -> bool {
    // SAFETY: the function has no preconditions.
    unsafe { raw::kpi_is_reclaiming() }
}

/// Whether the current task has a signal pending.
pub fn signal_pending() -> bool {
    // SAFETY: the function has no preconditions.
    unsafe { raw::kpi_signal_pending() }
}

/// The PID of the current process in the initial PID namespace.
pub fn current_process() -> u32 {
    // SAFETY: the function has no preconditions.
    unsafe { raw::kpi_current_process() }
}

/// `CAP_SYS_ADMIN`.
pub const CAP_SYS_ADMIN: u32 = 21;

/// Whether the current task has a capability in the initial user namespace.
pub fn capable(capability: u32) -> bool {
    // SAFETY: the function has no preconditions.
    unsafe { raw::kpi_capable(capability) }
}

/// Yields the CPU if another task needs it. Call this in long loops.
pub fn cond_resched() {
    // SAFETY: callers are in a context that may sleep.
    unsafe { raw::kpi_cond_resched() }
}
