//! Open files, held by reference.

use core::ptr::NonNull;

use rust_alloc::vec::Vec;

use crate::{
    alloc::zeroed_vec,
    errno::{Errno, Result},
    raw,
    task::Task,
};

/// Distinguishes a file from another one that has replaced it under the same path.
pub use crate::raw::kpi_inode as Inode;
/// The type, flags and identity of an open file.
pub use crate::raw::kpi_tfile_info as FileInfo;
pub use crate::raw::{
    KPI_MAY_EXEC as MAY_EXEC, KPI_MAY_READ as MAY_READ, KPI_MAY_WRITE as MAY_WRITE,
    KPI_TFILE_ANON as KIND_ANON, KPI_TFILE_CHAR as KIND_CHAR, KPI_TFILE_DIR as KIND_DIR,
    KPI_TFILE_REGULAR as KIND_REGULAR, KPI_TFILE_SOCKET as KIND_SOCKET,
};

/// Whether a path lookup may use cached names of a network file system.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Revalidate {
    /// No: each component is revalidated with the server.
    Always,
    /// Yes, as in an ordinary `open`.
    IfStale,
}

/// A reference to an open file.
#[repr(transparent)]
pub struct FileRef(NonNull<raw::kpi_file>);

// SAFETY: a counted reference to an object with its own locks.
unsafe impl Send for FileRef {}
// SAFETY: as above.
unsafe impl Sync for FileRef {}

impl FileRef {
    /// # Safety
    /// `raw` is null, or the caller transfers one reference to it.
    pub(crate) unsafe fn from_raw(raw: *mut raw::kpi_file) -> Option<Self> {
        NonNull::new(raw).map(Self)
    }

    pub(crate) fn as_raw(&self) -> *mut raw::kpi_file {
        self.0.as_ptr()
    }

    /// The file behind a descriptor of the calling process.
    pub fn of_fd(fd: i32) -> Result<Self> {
        // SAFETY: no condition on the caller; the result is a reference.
        unsafe { Self::from_raw(raw::kpi_file_of_fd(fd)) }.ok_or(Errno::EBADF)
    }

    /// Opens a path (without its terminating zero) with the caller's root and credentials.
    pub fn open(path: &[u8], flags: u32) -> Result<Self> {
        let (path_z, mut err) = (terminated(path)?, 0);
        // SAFETY: a terminated string, a writable integer; the result is a reference.
        let file =
            unsafe { Self::from_raw(raw::kpi_file_open(path_z.as_ptr(), flags, &raw mut err)) };
        Errno::check(err)?;
        file.ok_or(Errno::EIO)
    }

    /// Like [`Self::open`], but follows no symbolic link. `ESTALE` if the file is not of the type
    /// that `mode` has.
    pub fn open_no_symlinks(path: &[u8], flags: u32, mode: u32) -> Result<Self> {
        let (path_z, mut err) = (terminated(path)?, 0);
        // SAFETY: a terminated string, a writable integer; the result is a reference.
        let file = unsafe {
            Self::from_raw(raw::kpi_file_open_exactly(path_z.as_ptr(), flags, mode, &raw mut err))
        };
        file.ok_or_else(|| Errno::from_code(err.into()))
    }

    /// Its type, flags and identity.
    pub fn info(&self) -> FileInfo {
        let mut info = FileInfo::default();
        // SAFETY: a live file, a writable structure.
        unsafe { raw::kpi_tfile_info(self.as_raw(), &raw mut info) };
        info
    }

    /// Its inode number and birth time, from cached attributes only.
    pub fn inode(&self) -> Result<Inode> {
        let mut inode = Inode::default();
        // SAFETY: a live file, a writable structure.
        Errno::check(unsafe { raw::kpi_file_inode(self.as_raw(), &raw mut inode) })?;
        Ok(inode)
    }

    /// Checks that the file's path still leads `task` to this file, and that the task's current
    /// credentials permit the access `may` (`MAY_*`).
    pub fn check_reachable(&self, task: &Task, may: u32, revalidate: Revalidate) -> Result {
        let must_revalidate = revalidate == Revalidate::Always;
        // SAFETY: a live file and a live task.
        let rc = unsafe { raw::kpi_file_found(self.as_raw(), task.as_raw(), may, must_revalidate) };
        Errno::check(rc).map(drop)
    }

    /// Its path relative to the caller's root. That of an unlinked file ends in " (deleted)".
    pub fn path(&self) -> Result<Vec<u8>> {
        // A move asks for the path of every mapping, also during the freeze.
        const USUAL_LEN_MAX: usize = 256;
        self.path_within(USUAL_LEN_MAX).or_else(|errno| match errno {
            Errno::ENAMETOOLONG => self.path_within(raw::KPI_FILE_NAME_LEN_MAX as usize),
            other => Err(other),
        })
    }

    fn path_within(&self, len: usize) -> Result<Vec<u8>> {
        let mut path = zeroed_vec(len)?;
        // SAFETY: a live file, a buffer of that length.
        let n = unsafe { raw::kpi_file_path(self.as_raw(), path.as_mut_ptr(), path.len()) };
        path.truncate(Errno::check_len(n)?);
        Ok(path)
    }

    /// The last component of its path. For an anonymous inode that is its type, as in `[eventfd]`.
    pub fn name(&self) -> [u8; 64] {
        let mut name = [0; 64];
        // SAFETY: a live file, a buffer of that length.
        unsafe { raw::kpi_tfile_name(self.as_raw(), name.as_mut_ptr(), name.len()) };
        name
    }

    /// Sets its position.
    pub fn seek(&self, pos: u64) -> Result {
        // SAFETY: a live file.
        Errno::check(unsafe { raw::kpi_file_seek(self.as_raw(), pos) }).map(drop)
    }

    /// Reads a range into the page cache. Errors are left for the first access to report.
    pub fn read_ahead(&self, pos: u64, len: u64) {
        // SAFETY: a live file.
        unsafe { raw::kpi_file_read_ahead(self.as_raw(), pos, len) }
    }

    /// Sets the status flags `O_APPEND`, `O_NONBLOCK` and `O_NOATIME`, and ignores other flags.
    pub fn set_flags(&self, flags: u32) {
        /// `O_APPEND`, `O_NONBLOCK`, `O_NOATIME`.
        const CHANGEABLE: u32 = 0o2000 | 0o4000 | 0o1_000_000;
        // SAFETY: a live file.
        unsafe { raw::kpi_file_flags_set(self.as_raw(), CHANGEABLE, flags) }
    }

    /// Adds `O_TMPFILE` and `O_NOFOLLOW` to what `F_GETFL` reports, and ignores other flags.
    pub fn add_flags_of_open(&self, flags: u32) {
        const OF_OPEN: u32 = 0o20_200_000 | 0o400_000;
        // SAFETY: a live file.
        unsafe { raw::kpi_file_flags_set(self.as_raw(), flags & OF_OPEN, flags) }
    }

    /// The address of its inode, for comparison only.
    pub fn inode_identity(&self) -> usize {
        // SAFETY: a live file.
        unsafe { raw::kpi_file_inode_id(self.as_raw()) as usize }
    }

    /// How many open files on this node can write to its inode.
    pub fn writers(&self) -> u64 {
        // SAFETY: a live file.
        unsafe { raw::kpi_file_writers(self.as_raw()) }
    }

    /// How many shared mappings on this node can store to its inode.
    pub fn writable_mappings(&self) -> u64 {
        // SAFETY: a live file.
        unsafe { raw::kpi_file_writable_mappings(self.as_raw()) }
    }

    /// The address of the open file, for comparison only.
    pub fn identity(&self) -> usize {
        self.as_raw() as usize
    }
}

pub(crate) fn terminated(path: &[u8]) -> Result<Vec<u8>> {
    let mut path_z = zeroed_vec(path.len() + 1)?;
    path_z[..path.len()].copy_from_slice(path);
    Ok(path_z)
}

impl Clone for FileRef {
    fn clone(&self) -> Self {
        // SAFETY: a live file.
        unsafe { raw::kpi_file_get(self.as_raw()) };
        Self(self.0)
    }
}

impl Drop for FileRef {
    fn drop(&mut self) {
        // SAFETY: we have a reference.
        unsafe { raw::kpi_file_put(self.as_raw()) }
    }
}
