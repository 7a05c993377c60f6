//! Files that have no path, and so are opened through another open file.

use crate::{
    errno::{Errno, Result},
    fd::file_ref::FileRef,
    raw,
};

impl FileRef {
    /// The file that the caller has mapped at this address.
    pub fn mapped_at(address: u64) -> Result<Self> {
        // SAFETY: the shim looks the address up, and returns null or a new reference.
        unsafe { Self::from_raw(raw::kpi_file_mapped_at(address)) }.ok_or(Errno::EFAULT)
    }

    /// Opens the same regular file, as the caller could through `/proc/self/fd`.
    pub fn open_if_permitted(&self, flags: u32) -> Result<Self> {
        self.open_inode(flags, true)
    }

    /// Opens the same regular file, whatever its owner and mode.
    pub fn open_regardless(&self, flags: u32) -> Result<Self> {
        self.open_inode(flags, false)
    }

    fn open_inode(&self, flags: u32, checks: bool) -> Result<Self> {
        let mut new = core::ptr::null_mut();
        // SAFETY: a live file, and `new` is valid for writes.
        let rc = unsafe { raw::kpi_file_open_inode(self.as_raw(), flags, checks, &raw mut new) };
        Errno::check(rc)?;
        // SAFETY: on success, the shim returns a new reference.
        unsafe { Self::from_raw(new) }.ok_or(Errno::EIO)
    }
}
