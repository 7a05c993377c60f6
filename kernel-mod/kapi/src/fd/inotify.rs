//! The watches and the unread events of inotify instances.

use rust_alloc::vec::Vec;

use super::file_ref::{terminated, FileRef};
pub use crate::raw::kpi_inotify_watch as Watch;
use crate::{
    alloc::zeroed_vec,
    errno::{Errno, Result},
    raw,
    task::Task,
};

impl FileRef {
    /// The first watch whose number is at least `from`, and the path of its inode within the file
    /// system. That is empty if the dentry cache has none, or if it does not fit into `buffer`.
    pub fn next_watch<'a>(
        &self,
        from: u32,
        buffer: &'a mut [u8],
    ) -> Result<Option<(Watch, &'a [u8])>> {
        let (mut watch, path, len) = (Watch::default(), buffer.as_mut_ptr(), buffer.len());
        // SAFETY: a live file, a writable structure, and a buffer of that length.
        let rc =
            unsafe { raw::kpi_inotify_next_watch(self.as_raw(), from, &raw mut watch, path, len) };
        match Errno::check_len(rc) {
            Err(Errno::ENOENT) => Ok(None),
            len => Ok(Some((watch, buffer.get(..len?).ok_or(Errno::EIO)?))),
        }
    }

    /// Where the search for the number of a new watch starts.
    pub fn watch_cursor(&self) -> u32 {
        // SAFETY: a live file.
        unsafe { raw::kpi_inotify_cursor(self.as_raw()) }
    }

    /// The unread events, each a `struct inotify_event` with an unpadded name. They stay queued.
    pub fn peek_events(&self, len_max: usize) -> Result<Vec<u8>> {
        let mut events = Vec::new();
        loop {
            // SAFETY: a live file, and a buffer of that length.
            let rc =
                unsafe { raw::kpi_inotify_peek(self.as_raw(), events.as_mut_ptr(), events.len()) };
            match Errno::check_len(rc)? {
                len if len > len_max => return Err(Errno::E2BIG),
                len if len > events.len() => events = zeroed_vec(2 * len)?,
                len => {
                    events.truncate(len);
                    return Ok(events);
                }
            }
        }
    }

    /// Queues the result of [`Self::peek_events`] in a new instance.
    pub fn queue_events(&self, events: &[u8]) -> Result {
        // SAFETY: a live file, and a buffer of that length, whose content the shim checks.
        let rc = unsafe { raw::kpi_inotify_queue(self.as_raw(), events.as_ptr(), events.len()) };
        Errno::check(rc).map(drop)
    }

    /// Keeps the instance from reporting the reads of the program that `daemon` runs. A kernel
    /// thread stands for the program of the previous call.
    pub fn ignore_reads_of(&self, daemon: &Task) -> Result {
        // SAFETY: a live file and a live task.
        let rc = unsafe { raw::kpi_inotify_ignore_reads(self.as_raw(), daemon.as_raw()) };
        Errno::check(rc).map(drop)
    }
}

impl Task {
    /// Whether the path leads it to the watched inode without a symlink, and it may read that.
    pub fn reaches(&self, watch: &Watch, path: &[u8]) -> Result<bool> {
        let path_z = terminated(path)?;
        // SAFETY: a readable structure, a live task and a terminated string.
        Ok(unsafe { raw::kpi_inotify_is_reachable(watch, self.as_raw(), path_z.as_ptr()) })
    }

    /// The text of `mountinfo`, for the init of a job.
    pub fn job_mounts(&self) -> Result<Vec<u8>> {
        for len in [16 << 10, 2 << 20] {
            let mut text = zeroed_vec(len)?;
            // SAFETY: a live task, and a buffer of that length.
            let rc = unsafe { raw::kpi_job_mounts(self.as_raw(), text.as_mut_ptr(), len) };
            match Errno::check_len(rc) {
                Err(Errno::EOVERFLOW) => continue,
                len => text.truncate(len?),
            }
            return Ok(text);
        }
        Err(Errno::E2BIG)
    }
}
