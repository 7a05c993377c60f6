//! Reads and recreates the state of Unix socket pairs.

use rust_alloc::vec::Vec;

pub use crate::raw::{kpi_pair_end as End, kpi_pair_settings as Settings};
use crate::{
    alloc::zeroed_vec,
    errno::{Errno, Result},
    fd::file_ref::FileRef,
    raw,
    task::Task,
};

/// Creates a pair of this `SOCK_*` type, with the caller as its `SO_PEERCRED`.
pub fn create(socket_type: u32) -> Result<[FileRef; 2]> {
    let mut ends = [core::ptr::null_mut(); 2];
    // SAFETY: an array of two pointers.
    Errno::check(unsafe { raw::kpi_pair_create(socket_type, ends.as_mut_ptr()) })?;
    // SAFETY: each comes with a reference.
    let [first, second] = ends.map(|end| unsafe { FileRef::from_raw(end) });
    first.zip(second).map(Into::into).ok_or(Errno::EIO)
}

impl FileRef {
    /// Its state with the PIDs that `viewer` sees, if it is an end of a socket pair that has no
    /// other state except unread data.
    pub fn pair_end(&self, viewer: &Task) -> Option<End> {
        let mut end = End::default();
        // SAFETY: a live file, a live task and a writable structure.
        let rc = unsafe { raw::kpi_pair_end_of(self.as_raw(), viewer.as_raw(), &raw mut end) };
        (rc == 0).then_some(end)
    }

    /// The unread messages of an end, each after its length as a little-endian `u32`. `ESTALE` if
    /// they have changed since `end` was read.
    pub fn pair_unread(&self, end: &End) -> Result<Vec<u8>> {
        let mut unread = zeroed_vec(end.unread_len as usize)?;
        // SAFETY: a live file, and a buffer of that length.
        let len = unsafe { raw::kpi_pair_unread(self.as_raw(), unread.as_mut_ptr(), unread.len()) };
        (Errno::check_len(len)? == unread.len()).then_some(unread).ok_or(Errno::ESTALE)
    }

    /// Sends a message from an end of a new pair. This changes the size of its buffer.
    pub fn pair_send(&self, message: &[u8]) -> Result {
        // SAFETY: a live file, and a buffer of that length.
        let rc = unsafe { raw::kpi_pair_send(self.as_raw(), message.as_ptr(), message.len()) };
        Errno::check(rc).map(drop)
    }

    /// Clears `O_ASYNC` of an end of a pair.
    pub fn pair_silence(&self) {
        // SAFETY: a live file.
        unsafe { raw::kpi_pair_silence(self.as_raw()) }
    }

    /// Applies the settings to an end of a new pair. Its I/O signals will name the descriptor `fd`.
    pub fn pair_apply(&self, settings: &Settings, fd: u32) -> Result {
        // SAFETY: a live file and a readable structure.
        Errno::check(unsafe { raw::kpi_pair_apply(self.as_raw(), settings, fd) }).map(drop)
    }
}
