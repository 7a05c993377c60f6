//! Queues of work that the kernel's worker threads run.

use core::{
    ffi::{c_void, CStr},
    ptr::NonNull,
};

use rust_alloc::boxed::Box;

use crate::{
    alloc::boxed,
    errno::{Errno, Result},
    fault_injection, raw,
};

type Body = Box<dyn FnOnce() + Send>;

/// A workqueue. Dropping it waits for all queued items to finish.
///
/// # Invariants
/// `raw` is a live queue that this value owns.
pub struct WorkQueue {
    raw: NonNull<raw::kpi_workqueue>,
}

// SAFETY: the kernel's queues have locks of their own.
unsafe impl Send for WorkQueue {}
// SAFETY: as above.
unsafe impl Sync for WorkQueue {}

impl WorkQueue {
    /// A queue of which at most `active_max` items run at a time (1: in order).
    pub fn new(name: &'static CStr, active_max: u32) -> Result<Self> {
        // SAFETY: the name is copied.
        let raw = unsafe { raw::kpi_workqueue_new(name.as_ptr(), active_max) };
        NonNull::new(raw).map(|raw| Self { raw }).ok_or(Errno::ENOMEM)
    }

    /// Queues an item. The item may sleep, but needs a timeout if it waits for a peer.
    pub fn push(&self, body: impl FnOnce() + Send + 'static) -> Result {
        fault_injection::check_alloc()?;
        let body: Body = boxed(body)?;
        let body: *mut Body = Box::into_raw(boxed(body)?);
        // SAFETY: the queue is live; `kapi_work_run` takes ownership of the box.
        let rc = unsafe { raw::kpi_workqueue_push(self.raw.as_ptr(), body.cast()) };
        Errno::check(rc).map(drop).inspect_err(|_| {
            // SAFETY: the item was not queued, so we still own the box.
            drop(unsafe { Box::from_raw(body) });
        })
    }

    /// Waits until all items that are in the queue now have run.
    pub fn flush(&self) {
        // SAFETY: the queue is live.
        unsafe { raw::kpi_workqueue_flush(self.raw.as_ptr()) }
    }
}

impl Drop for WorkQueue {
    fn drop(&mut self) {
        // SAFETY: no `push` is in progress, because it borrows the queue.
        unsafe { raw::kpi_workqueue_free(self.raw.as_ptr()) }
    }
}

/// # Safety
/// `data` is a `Box<Body>` whose ownership passes to this function.
#[no_mangle]
unsafe extern "C" fn kapi_work_run(data: *mut c_void) {
    // SAFETY: by the function's contract.
    let body = unsafe { Box::from_raw(data.cast::<Body>()) };
    body();
}
