//! The anonymous file through which a surrogate's stub and the restorer call the module.

use core::ffi::c_void;

use rust_alloc::{boxed::Box, sync::Arc};

use crate::{
    alloc::boxed,
    base::panic::poisoned,
    errno::{Errno, Result},
    raw,
    task::current::CurrentTask,
};

pub use crate::raw::{KPI_CTL_DONE as DONE, KPI_CTL_WAIT as WAIT, KPI_STUB_CALL as STUB_CALL};

/// The operations of a control file. They must check the caller, because another task may have
/// inherited or received the descriptor.
pub trait ControlOps: Send + Sync {
    /// Handles an ioctl.
    fn ioctl(&self, own: &CurrentTask, cmd: u32, arg: u64) -> Result<u64>;
}

type Stored = Arc<dyn ControlOps>;

/// Creates a control file, and installs a descriptor for it in the calling task.
pub fn open(_own: &CurrentTask, ctl: Arc<dyn ControlOps>, flags: u32) -> Result<u32> {
    let stored: *mut Stored = Box::into_raw(boxed(ctl)?);
    // SAFETY: own context; the box is taken over by the file if this succeeds.
    let rc = unsafe { raw::kpi_ctl_open(stored.cast(), flags) };
    if rc < 0 {
        // SAFETY: the call failed, so we still own the box.
        drop(unsafe { Box::from_raw(stored) });
    }
    Errno::check(rc)
}

/// # Safety
/// `data` is from `open`, of a file that is still open; the context is a user task's.
#[no_mangle]
unsafe extern "C" fn kapi_ctl_ioctl(data: *mut c_void, cmd: u32, arg: u64) -> i64 {
    if poisoned() {
        return i64::from(Errno::EIO.code());
    }
    // SAFETY: by the function's contract.
    let ctl = unsafe { &*data.cast::<Stored>() };
    // SAFETY: by the function's contract.
    let own = unsafe { CurrentTask::new() };
    match ctl.ioctl(&own, cmd, arg) {
        Ok(value) => value as i64,
        Err(errno) => i64::from(errno.code()),
    }
}

/// # Safety
/// `data` is from `open` and is given up, or null.
#[no_mangle]
unsafe extern "C" fn kapi_ctl_release(data: *mut c_void) {
    if !data.is_null() {
        // SAFETY: by the function's contract.
        drop(unsafe { Box::from_raw(data.cast::<Stored>()) });
    }
}
