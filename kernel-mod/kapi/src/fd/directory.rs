//! The end of an open directory.

use super::file_ref::FileRef;
use crate::{
    errno::{Errno, Result},
    raw,
};

impl FileRef {
    /// Whether it is a directory that has returned all of its entries.
    pub fn is_at_directory_end(&self) -> bool {
        // SAFETY: a live file.
        unsafe { raw::kpi_directory_is_at_end(self.as_raw()) }
    }

    /// Skips the remaining entries of a directory.
    pub fn seek_directory_end(&self) -> Result {
        // SAFETY: a live file.
        Errno::check(unsafe { raw::kpi_directory_seek_end(self.as_raw()) }).map(drop)
    }
}
