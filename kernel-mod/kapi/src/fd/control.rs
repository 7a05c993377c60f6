//! Operations on open files that bypass their `file_operations`, and parts of the system calls that
//! the module makes in place of a process.

use core::mem::ManuallyDrop;

use crate::{
    chardev::Blocking,
    errno::{Errno, Result},
    fd::{file_ref::FileRef, io::At},
    raw,
    task::Task,
};

/// The numbers of the operations of [`FileRef::control`].
pub mod numbers {
    pub use crate::raw::{
        KPI_CONTROL_FLAGS, KPI_CONTROL_PIPE_ROOM, KPI_CONTROL_PIPE_SIZE, KPI_CONTROL_RESIZE_PIPE,
        KPI_CONTROL_STAT, KPI_CONTROL_STATFS,
    };
}

/// The size of the largest structure that [`FileRef::control`] returns.
pub const CONTROL_LEN_MAX: usize = raw::KPI_CONTROL_LEN_MAX as usize;

impl FileRef {
    /// Executes an operation on a file of this node. `EAGAIN` if a pipe is locked.
    pub fn control(&self, control: u32, arg: u64, out: &mut [u8; CONTROL_LEN_MAX]) -> Result<u64> {
        // SAFETY: a live file; the buffer is as long as any result.
        let rc = unsafe { raw::kpi_file_control(self.as_raw(), control, arg, out.as_mut_ptr()) };
        Errno::check_len(rc).map(|value| value as u64)
    }

    /// As `statx`.
    pub fn attr(&self) -> Result<raw::kpi_attr> {
        let mut attr = raw::kpi_attr::default();
        // SAFETY: a live file, a writable structure.
        Errno::check(unsafe { raw::kpi_file_attr(self.as_raw(), &raw mut attr) }).map(|_| attr)
    }

    /// `FIONREAD` of a terminal or an inotify instance. Only for kernel threads, which borrow the
    /// memory of `init`.
    pub fn unread(&self, init: &Task) -> Result<usize> {
        // SAFETY: a live file and a live task.
        Errno::check_len(unsafe { raw::kpi_file_unread(self.as_raw(), init.as_raw()) })
    }

    /// Opens a pipe or regular file again. `EOPNOTSUPP` if that would wait, or give more access.
    pub fn reopen_served(&self, flags: u32) -> Result<Self> {
        let mut out = core::ptr::null_mut();
        // SAFETY: a live file, a writable pointer.
        Errno::check(unsafe { raw::kpi_file_reopen(self.as_raw(), flags, &raw mut out) })?;
        // SAFETY: a new file, whose one reference is ours.
        unsafe { Self::from_raw(out) }.ok_or(Errno::EIO)
    }

    /// Whether it is a reopened proxy that has no open file of its own on the holder.
    pub fn is_proxy_alias(&self) -> bool {
        // SAFETY: a live file.
        unsafe { raw::kpi_proxy_is_alias(self.as_raw()) }
    }

    /// The file through which its locks are taken: itself, or for a proxy a file of holonfs.
    #[must_use]
    pub fn lock_file(&self) -> Self {
        // SAFETY: a live file, which keeps the result alive. That is only cloned, and not dropped.
        let lent = unsafe { Self::from_raw(raw::kpi_proxy_lock_file(self.as_raw())) };
        ManuallyDrop::new(lent).as_ref().unwrap_or(self).clone()
    }

    /// Opens the file behind a proxy through holonfs. `ENODEV` unless it is a regular file of the
    /// caller's home, other than a memfd, and the proxy is open for reading and writing.
    pub fn adopt_for_stores(&self) -> Result<Self> {
        let mut out = core::ptr::null_mut();
        // SAFETY: a live file, whose kind the shim checks, and a writable pointer.
        Errno::check(unsafe { raw::kpi_proxy_adopt_for_stores(self.as_raw(), &raw mut out) })?;
        // SAFETY: a new file, whose one reference is ours.
        unsafe { Self::from_raw(out) }.ok_or(Errno::EIO)
    }

    /// As `writev` on the proxy for a regular file, in a single write.
    pub fn write_gathered(&self, vector: u64, count: u32) -> Result<usize> {
        // SAFETY: a live file; the shim checks its kind and the user addresses.
        Errno::check_len(unsafe { raw::kpi_proxy_writev(self.as_raw(), vector, count) })
    }

    /// Reads for the calling process, without waiting for a writer. Of the regular files, only
    /// proxies support [`At::Position`].
    pub fn read_now(&self, to: &mut [u8], at: At) -> Result<usize> {
        let (file, at) = (self.as_raw(), at.raw()?);
        // SAFETY: a live file; `to` is writable for its length.
        let rc = unsafe { raw::kpi_file_transfer(file, to.as_mut_ptr(), to.len(), at, false) };
        Errno::check_len(rc)
    }

    /// Like [`Self::read_now`], for a write. The caller must check that it is open for writing.
    pub fn write_now(&self, from: &[u8], at: At) -> Result<usize> {
        let (file, data, at) = (self.as_raw(), from.as_ptr().cast_mut(), at.raw()?);
        // SAFETY: a live file; a write only reads the buffer.
        Errno::check_len(unsafe { raw::kpi_file_transfer(file, data, from.len(), at, true) })
    }

    /// Waits interruptibly for one of these `EPOLL*` events, an error or a hangup.
    pub fn wait_for(&self, events: u32, blocking: Blocking) -> Result {
        let may_sleep = blocking == Blocking::Wait;
        // SAFETY: a live file.
        Errno::check(unsafe { raw::kpi_file_wait(self.as_raw(), events, may_sleep) }).map(drop)
    }
}

/// As `statfs`, but with the mount flags of the node that has the file.
pub fn statfs(name: u64, to: u64) -> Result {
    // SAFETY: the shim checks the user addresses.
    Errno::check(unsafe { raw::kpi_sys_statfs(name, to) }).map(drop)
}

/// The same for `fstatfs`.
pub fn fstatfs(fd: u32, to: u64) -> Result {
    // SAFETY: the shim checks the descriptor and the user address.
    Errno::check(unsafe { raw::kpi_sys_fstatfs(fd, to) }).map(drop)
}

/// As `mmap` with these arguments, but of `file` instead of the descriptor.
pub fn mmap(file: &FileRef, args: [u64; 6]) -> Result<u64> {
    let [start, len, prot, flags, _, offset] = args;
    // SAFETY: a live file; the kernel checks the other arguments as it does for the system call.
    let rc = unsafe { raw::kpi_sys_mmap(file.as_raw(), start, len, prot, flags, offset) };
    Errno::check_len(rc).map(|address| address as u64)
}

/// Whether a proxy socket forwards this ioctl.
pub fn socket_forwards_ioctl(cmd: u32) -> bool {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_socket_forwards_ioctl(cmd) }
}
