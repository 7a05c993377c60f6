//! Reads and recreates the state of Unix sockets. A *name* is the content of `sun_path`.

use core::ptr::null_mut;

use rust_alloc::vec::Vec;

pub use crate::raw::kpi_unix_info as Info;
use crate::{
    alloc::zeroed_vec,
    errno::{Errno, Result},
    fd::file_ref::FileRef,
    raw,
    task::{current::CurrentTask, Task},
};

/// Creates a socket of this `SOCK_*` type.
pub fn create(socket_type: u32) -> Result<FileRef> {
    let mut err = 0;
    // SAFETY: a writable integer; the result is a reference.
    let file = unsafe { FileRef::from_raw(raw::kpi_unix_create(socket_type, &raw mut err)) };
    file.ok_or_else(|| Errno::from_code(err.into()))
}

impl FileRef {
    /// Its state with the PIDs that `viewer` sees, if it is a Unix socket without further state.
    pub fn unix_info(&self, viewer: &Task) -> Option<Info> {
        let mut info = Info::default();
        // SAFETY: a live file, a live task and a writable structure.
        let rc = unsafe { raw::kpi_unix_info_of(self.as_raw(), viewer.as_raw(), &raw mut info) };
        (rc == 0).then_some(info)
    }

    /// Its name, which may be empty.
    pub fn unix_name(&self) -> Result<Vec<u8>> {
        self.read_name(false)
    }

    /// The name of its peer, which may be empty.
    pub fn unix_peer_name(&self) -> Result<Vec<u8>> {
        self.read_name(true)
    }

    fn read_name(&self, of_peer: bool) -> Result<Vec<u8>> {
        let mut name = zeroed_vec(raw::KPI_UNIX_NAME_MAX as usize)?;
        // SAFETY: a live file, and a buffer of the required length.
        let len = unsafe { raw::kpi_unix_name(self.as_raw(), of_peer, name.as_mut_ptr()) };
        name.truncate(len as usize);
        Ok(name)
    }

    /// The inode to which it is bound, opened with `O_PATH`.
    pub fn unix_inode(&self) -> Result<Option<Self>> {
        let mut err = 0;
        // SAFETY: a live file and a writable integer; the result is a reference.
        let inode = unsafe { Self::from_raw(raw::kpi_unix_inode(self.as_raw(), &raw mut err)) };
        Errno::check(err).map(|_| inode)
    }

    /// Whether this is a socket inode that the task owns and may remove.
    pub fn is_replaceable_by(&self, task: &Task) -> bool {
        // SAFETY: a live file and a live task.
        unsafe { raw::kpi_unix_may_replace(self.as_raw(), task.as_raw()) }
    }

    /// Names an end of a new pair without binding it, as `accept` does.
    pub fn unix_set_name(&self, name: &[u8]) -> Result {
        // SAFETY: a live file, and a buffer of that length.
        let rc = unsafe { raw::kpi_unix_set_name(self.as_raw(), name.as_ptr(), name.len()) };
        Errno::check(rc).map(drop)
    }

    /// `listen`.
    pub fn unix_listen(&self, backlog_max: u32) -> Result {
        // SAFETY: a live file.
        Errno::check(unsafe { raw::kpi_unix_listen(self.as_raw(), backlog_max) }).map(drop)
    }

    /// Sets the options of [`Info`], and the process in `SO_PEERCRED`.
    pub fn unix_apply(&self, options: u32, peer: Option<&Task>) -> Result {
        let peer = peer.map_or(null_mut(), Task::as_raw);
        // SAFETY: a live file, and a live task or none.
        Errno::check(unsafe { raw::kpi_unix_apply(self.as_raw(), options, peer) }).map(drop)
    }
}

/// These change the working directory briefly, so the caller's other threads must be parked.
impl CurrentTask {
    /// Binds a new socket. If the name is a path, the socket takes the unused `inode`, or else
    /// behaves as if its inode had been deleted.
    pub fn unix_bind(&self, socket: &FileRef, name: &[u8], inode: Option<&FileRef>) -> Result {
        let inode = inode.map_or(null_mut(), FileRef::as_raw);
        // SAFETY: own context; live files, and a buffer of that length.
        let rc = unsafe { raw::kpi_unix_bind(socket.as_raw(), name.as_ptr(), name.len(), inode) };
        Errno::check(rc).map(drop)
    }

    /// Connects a datagram socket. A relative name starts at `directory`.
    pub fn unix_connect(&self, socket: &FileRef, name: &[u8], directory: &FileRef) -> Result {
        let (socket, directory) = (socket.as_raw(), directory.as_raw());
        // SAFETY: own context; live files, and a buffer of that length.
        let rc = unsafe { raw::kpi_unix_connect(socket, name.as_ptr(), name.len(), directory) };
        Errno::check(rc).map(drop)
    }
}
