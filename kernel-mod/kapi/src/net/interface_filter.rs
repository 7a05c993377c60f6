//! Restricts a network interface to traffic from root and the kernel.

use core::{num::NonZeroU32, ptr::NonNull};

use crate::{
    errno::{Errno, Result},
    raw,
};

/// A netfilter hook that drops forwarded packets and those of other users. Dropping it takes the
/// interface down, so that it is not left unprotected.
///
/// # Invariants
/// `raw` is a registered filter that this value owns.
pub struct InterfaceFilter {
    raw: NonNull<raw::kpi_interface_filter>,
}

// SAFETY: the only operation is dropping it, which any task may do.
unsafe impl Send for InterfaceFilter {}
// SAFETY: as above.
unsafe impl Sync for InterfaceFilter {}

impl InterfaceFilter {
    /// Filters the interface with this index in the initial network namespace.
    pub fn new(device: NonZeroU32) -> Result<Self> {
        let ifindex = i32::try_from(device.get()).map_err(|_| Errno::EINVAL)?;
        let mut raw = core::ptr::null_mut();
        // SAFETY: the pointer is written if the call succeeds.
        Errno::check(unsafe { raw::kpi_interface_filter_new(ifindex, &raw mut raw) })?;
        NonNull::new(raw).map(|raw| Self { raw }).ok_or(Errno::EIO)
    }
}

impl Drop for InterfaceFilter {
    fn drop(&mut self) {
        // SAFETY: we own the filter. The call waits for running hooks before it frees it.
        unsafe { raw::kpi_interface_filter_free(self.raw.as_ptr()) }
    }
}
