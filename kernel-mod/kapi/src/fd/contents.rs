//! Reads and restores the contents of pipes and of anonymous shared memory.

use rust_alloc::vec::Vec;

use crate::{
    alloc::zeroed_vec,
    errno::{Errno, Result},
    fd::file_ref::FileRef,
    raw,
    task::current::CurrentTask,
};

impl FileRef {
    /// The state of its pipe, if it is an end of an ordinary anonymous pipe.
    pub fn pipe(&self) -> Option<raw::kpi_pipe> {
        let mut pipe = raw::kpi_pipe::default();
        // SAFETY: a live file; a writable structure.
        unsafe { raw::kpi_pipe_info(self.as_raw(), &raw mut pipe) }.then_some(pipe)
    }

    /// The number of open files of its named pipe, if [`Self::open_fifo`] can recreate that.
    pub fn fifo(&self) -> Option<u32> {
        let mut pipe = raw::kpi_pipe::default();
        // SAFETY: a live file; a writable structure.
        unsafe { raw::kpi_fifo_info(self.as_raw(), &raw mut pipe) }.then_some(pipe.open_files)
    }

    /// Opens an end of the named pipe that this `O_PATH` file refers to, and adds data to it.
    pub fn open_fifo(&self, flags: u32, data: &[u8]) -> Result<Self> {
        let (file, mut err) = (self.as_raw(), 0);
        // SAFETY: a live file; `data` has this length; the result is a reference.
        let end = unsafe {
            Self::from_raw(raw::kpi_fifo_open(file, flags, data.as_ptr(), data.len(), &raw mut err))
        };
        end.ok_or_else(|| Errno::from_code(err.into()))
    }

    /// Copies the data in its pipe without consuming it. `EBUSY` if the pipe is in use.
    pub fn peek_pipe(&self) -> Result<Vec<u8>> {
        // SAFETY: a live file; `to` is writable for its length.
        let peek =
            |to: &mut [u8]| unsafe { raw::kpi_pipe_peek(self.as_raw(), to.as_mut_ptr(), to.len()) };
        let mut bytes = zeroed_vec(Errno::check_len(peek(&mut []))?)?;
        match Errno::check_len(peek(&mut bytes))? == bytes.len() {
            true => Ok(bytes),
            false => Err(Errno::EBUSY),
        }
    }

    /// Opens another end of its pipe, without a permission check.
    pub fn open_pipe(&self, flags: u32) -> Result<Self> {
        let mut err = 0;
        // SAFETY: a live file; the result is a reference.
        let end = unsafe { Self::from_raw(raw::kpi_pipe_open(self.as_raw(), flags, &raw mut err)) };
        end.ok_or_else(|| Errno::from_code(err.into()))
    }

    /// Makes a reopened end of a pipe behave as the original did, which had these `O_*` flags.
    pub fn restore_pipe_end(&self, flags: u32) {
        // SAFETY: a live file.
        unsafe { raw::kpi_pipe_end_restore(self.as_raw(), flags) }
    }

    /// Sets the owner and the permissions of its pipe.
    pub fn set_pipe_owner(&self, user: u32, group: u32, mode: u32) {
        // SAFETY: a live file.
        unsafe { raw::kpi_pipe_owner_set(self.as_raw(), user, group, mode) }
    }

    /// Reopens a regular file with the same access mode and credentials.
    pub fn reopen(&self) -> Result<Self> {
        let mut err = 0;
        // SAFETY: a live file; the result is a reference.
        let file = unsafe { Self::from_raw(raw::kpi_file_open_again(self.as_raw(), &raw mut err)) };
        file.ok_or_else(|| Errno::from_code(err.into()))
    }

    /// Writes to its pipe, even if this is the read end.
    pub fn fill_pipe(&self, bytes: &[u8]) -> Result {
        // SAFETY: a live file; `bytes` is readable for its length.
        Errno::check(unsafe { raw::kpi_pipe_fill(self.as_raw(), bytes.as_ptr(), bytes.len()) })
            .map(drop)
    }

    /// Whether it is shared memory that has no name and no other open file.
    pub fn is_segment(&self) -> bool {
        // SAFETY: a live file.
        unsafe { raw::kpi_is_segment(self.as_raw()) }
    }

    /// Reads the first `len` bytes of a shared memory segment.
    pub fn read_segment(&self, len: usize) -> Result<Vec<u8>> {
        let mut bytes = zeroed_vec(len)?;
        // SAFETY: a live file; `bytes` is writable for `len` bytes.
        Errno::check(unsafe { raw::kpi_segment_read(self.as_raw(), bytes.as_mut_ptr(), len) })?;
        Ok(bytes)
    }

    /// Writes to a shared memory segment. `EINVAL` if that would extend it.
    pub fn write_segment(&self, offset: u32, bytes: &[u8]) -> Result {
        // SAFETY: a live file; `bytes` is readable for its length.
        Errno::check(unsafe {
            raw::kpi_segment_write(self.as_raw(), offset.into(), bytes.as_ptr(), bytes.len())
        })
        .map(drop)
    }
}

impl CurrentTask {
    /// Creates an anonymous shared memory segment.
    pub fn create_segment(&self, len: usize) -> Result<FileRef> {
        // SAFETY: called in the current task's context; the result is a new reference.
        unsafe { FileRef::from_raw(raw::kpi_segment_make(len as u64)) }.ok_or(Errno::ENOMEM)
    }
}
