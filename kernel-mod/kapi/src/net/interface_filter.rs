//! An interface that only root's programs and the kernel itself may send through.

use core::{num::NonZeroU32, ptr::NonNull};

use crate::{
    errno::{Errno, Result},
    raw,
};

/// Drops what others send through an interface, and what is forwarded to it. When this value is
/// dropped, the interface goes down: it is never up without a guard again.
///
/// # Invariants
/// `raw` is a live guard that only this value knows.
pub struct Guard {
    raw: NonNull<raw::kpi_guard>,
}

// SAFETY: it is only made and dropped, which any task may do.
unsafe impl Send for Guard {}
// SAFETY: as above.
unsafe impl Sync for Guard {}

impl Guard {
    /// Guards the interface with this number, of the first network namespace.
    pub fn new(device: NonZeroU32) -> Result<Self> {
        let ifindex = i32::try_from(device.get()).map_err(|_| Errno::EINVAL)?;
        let mut raw = core::ptr::null_mut();
        // SAFETY: the pointer is written if the call succeeds.
        Errno::check(unsafe { raw::kpi_guard_new(ifindex, &raw mut raw) })?;
        NonNull::new(raw).map(|raw| Self { raw }).ok_or(Errno::EIO)
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        // SAFETY: a live guard, given up; nothing asks it any more when this returns.
        unsafe { raw::kpi_guard_free(self.raw.as_ptr()) }
    }
}
