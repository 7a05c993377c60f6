//! Reads the pages of a restored process from a file.

use crate::{
    errno::{Errno, Result},
    fd::file_ref::FileRef,
    raw,
    task::current::CurrentTask,
};

impl CurrentTask {
    /// Reads `len` bytes of a file into writable memory of the caller. `EIO` if the file ends.
    pub fn fill_from(&self, file: &FileRef, position: u64, address: u64, len: u64) -> Result {
        // SAFETY: own context; a live file. The shim checks that the range is in user memory.
        Errno::check(unsafe { raw::kpi_fill_from(file.as_raw(), position, address, len) }).map(drop)
    }
}

impl FileRef {
    /// Fills a buffer from a regular file. `EIO` if the file ends.
    pub fn read_exact_at(&self, position: u64, buffer: &mut [u8]) -> Result {
        let (out, len) = (buffer.as_mut_ptr(), buffer.len());
        // SAFETY: a live file, and a buffer of that length.
        Errno::check(unsafe { raw::kpi_read_exact(self.as_raw(), position, out, len) }).map(drop)
    }
}
