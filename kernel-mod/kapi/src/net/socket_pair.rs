//! Reads and recreates the state of Unix socket pairs.

use core::mem::ManuallyDrop;

use rust_alloc::vec::Vec;

pub use crate::raw::{kpi_pair_end as End, kpi_pair_settings as Settings};
use crate::{
    alloc::{default_vec, zeroed_vec},
    errno::{Errno, Result},
    fd::file_ref::FileRef,
    raw,
    task::Task,
};

/// The [`End::options`] of a new socket.
pub const DEFAULT_OPTIONS: u32 = raw::KPI_UNIX_PASS_RIGHTS;

/// Finds out how this kernel keeps descriptors in messages, without which [`FileRef::pair_passed`]
/// finds none. The caller must be a process.
pub fn probe() -> Result {
    // SAFETY: no arguments.
    Errno::check(unsafe { raw::kpi_pair_probe() }).map(drop)
}

/// The number of descriptors that the caller's user has in flight on this node.
pub fn passed_by_user() -> usize {
    // SAFETY: no arguments.
    unsafe { raw::kpi_pair_passed_by_user() }
}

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

    /// The files in those messages, each with the index of its message. `ESTALE` if their number is
    /// not that of `end`.
    pub fn pair_passed(&self, end: &End) -> Result<Vec<(u32, Self)>> {
        let mut listed = default_vec::<raw::kpi_pair_passed>(end.passed as usize)?;
        // Failing after the call would leak the references that it returns.
        let mut passed = Vec::new();
        passed.try_reserve_exact(listed.len())?;
        // SAFETY: a live file, and room for that many entries.
        let count =
            unsafe { raw::kpi_pair_passed(self.as_raw(), listed.as_mut_ptr(), listed.len()) };
        for entry in listed.iter().take(Errno::check_len(count)?) {
            // SAFETY: the entry came with a reference.
            passed.extend(unsafe { Self::from_raw(entry.file) }.map(|it| (entry.message, it)));
        }
        (passed.len() == listed.len()).then_some(passed).ok_or(Errno::ESTALE)
    }

    /// Sends a message with these descriptors of the caller from an end of a new pair. This changes
    /// the size of its buffer.
    pub fn pair_send(&self, message: &[u8], fds: &[u32]) -> Result {
        let (data, len) = (message.as_ptr(), message.len());
        // SAFETY: a live file, and buffers of these lengths.
        let rc = unsafe { raw::kpi_pair_send(self.as_raw(), data, len, fds.as_ptr(), fds.len()) };
        Errno::check(rc).map(drop)
    }

    /// Closes an end of a new pair. Dropping it would take effect only in user mode.
    pub fn pair_close(self) {
        // SAFETY: the reference is given away.
        unsafe { raw::kpi_pair_close(ManuallyDrop::new(self).as_raw()) }
    }

    /// Gives an end of a new pair the creator, the attributes of the inode and `is_disconnected`.
    /// The PID stays the caller's if no process has the creator's.
    pub fn pair_adopt(&self, end: &End) -> Result {
        // SAFETY: a live file and a readable structure.
        Errno::check(unsafe { raw::kpi_pair_adopt(self.as_raw(), end) }).map(drop)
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
