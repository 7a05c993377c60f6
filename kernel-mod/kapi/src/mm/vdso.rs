//! This kernel's vDSO.

use crate::{
    errno::{Errno, Result},
    raw,
    task::current::CurrentTask,
};

/// The vDSO's ELF image, which is empty if the vDSO is disabled.
pub fn image() -> &'static [u8] {
    let mut len = 0;
    // SAFETY: the image is kernel data of this length, which does not change after boot.
    unsafe { core::slice::from_raw_parts(raw::kpi_vdso_image(&mut len), len) }
}

/// The size of the data pages that are mapped below the image.
pub fn data_len() -> u64 {
    // SAFETY: this returns a constant.
    unsafe { raw::kpi_vdso_data_len() }
}

impl CurrentTask {
    /// Whether the caller is inside the vDSO, or in a signal handler that will return there.
    pub fn is_in_vdso(&self) -> bool {
        // SAFETY: `self` proves that the call runs in the context of the task that it inspects.
        unsafe { raw::kpi_park_in_vdso() }
    }

    /// Writes to a private mapping of the caller, which need not be writable.
    pub fn write_code(&self, address: u64, code: &[u8]) -> Result {
        // SAFETY: `self` proves that this is a user task, and the shim only reads the slice.
        Errno::check(unsafe { raw::kpi_poke(address, code.as_ptr(), code.len()) }).map(drop)
    }
}
