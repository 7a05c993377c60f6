//! Serving a file to other nodes: its attributes, non-blocking I/O, and change notification.

use core::ptr::NonNull;

use rust_alloc::vec::Vec;

use crate::{
    alloc::zeroed_vec,
    errno::{Errno, Result},
    fd::file_ref::FileRef,
    raw, Global,
};

/// The maximum length of a path.
const NAME_LEN_MAX: usize = raw::KPI_FILE_NAME_LEN_MAX as usize;
/// The size of the largest argument of a forwarded ioctl.
pub const IOCTL_LEN_MAX: usize = raw::KPI_IOCTL_LEN_MAX as usize;

/// The type of an open file. The numbers are part of the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Kind {
    /// A regular file with a name.
    Regular = raw::KPI_FILE_REGULAR,
    /// A regular file that has been unlinked.
    Deleted = raw::KPI_FILE_DELETED,
    /// A directory.
    Directory = raw::KPI_FILE_DIR,
    /// An end of a pipe.
    Pipe = raw::KPI_FILE_PIPE,
    /// An end of a named pipe.
    Fifo = raw::KPI_FILE_FIFO,
    /// A terminal, either side.
    Terminal = raw::KPI_FILE_TTY,
    /// Another character device.
    Device = raw::KPI_FILE_CHAR,
    /// A block device.
    Block = raw::KPI_FILE_BLOCK,
    /// A socket.
    Socket = raw::KPI_FILE_SOCKET,
    /// An anonymous inode, such as an eventfd or an epoll instance.
    Anonymous = raw::KPI_FILE_ANON,
    /// A proxy for a file on another node.
    Remote = raw::KPI_FILE_PROXY,
}

impl Kind {
    const ALL: [Self; 11] = [
        Self::Regular,
        Self::Deleted,
        Self::Directory,
        Self::Pipe,
        Self::Fifo,
        Self::Terminal,
        Self::Device,
        Self::Block,
        Self::Socket,
        Self::Anonymous,
        Self::Remote,
    ];

    /// The kind with this number.
    pub fn from_number(number: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.number() == number)
    }

    /// Its number.
    pub const fn number(self) -> u32 {
        self as u32
    }
}

/// The attributes of an open file.
#[derive(Clone, Copy, Debug)]
pub struct Info {
    /// Its type.
    pub kind: Kind,
    /// `O_*` of the open file.
    pub flags: u32,
    /// It is open for reading.
    pub readable: bool,
    /// It is open for writing.
    pub writable: bool,
    /// Its holder can perform non-blocking I/O on it, so other nodes can use it.
    pub can_serve: bool,
    /// `st_mode`.
    pub mode: u32,
    /// The owner, in the initial user namespace.
    pub uid: u32,
    /// The group, in the initial user namespace.
    pub gid: u32,
    /// `st_rdev`, in the kernel's 32-bit encoding.
    pub rdev: u32,
    /// `st_dev`, in the same encoding.
    pub dev: u32,
    /// The link count.
    pub nlink: u32,
    /// The preferred I/O size.
    pub blksize: u32,
    /// Inode number.
    pub ino: u64,
    /// The size in bytes.
    pub size: i64,
    /// The open file's position.
    pub pos: i64,
}

impl Info {
    pub(crate) fn from_raw(raw: &raw::kpi_file_info) -> Self {
        Self {
            kind: Kind::from_number(raw.kind).unwrap_or(Kind::Anonymous),
            flags: raw.flags,
            readable: raw.readable != 0,
            writable: raw.writable != 0,
            can_serve: raw.can_serve != 0,
            mode: raw.mode,
            uid: raw.uid,
            gid: raw.gid,
            rdev: raw.rdev,
            dev: raw.dev,
            nlink: raw.nlink,
            blksize: raw.blksize,
            ino: raw.ino,
            size: raw.size,
            pos: raw.pos,
        }
    }

    pub(crate) fn to_raw(self) -> raw::kpi_file_info {
        raw::kpi_file_info {
            kind: self.kind.number(),
            flags: self.flags,
            readable: self.readable.into(),
            writable: self.writable.into(),
            can_serve: self.can_serve.into(),
            mode: self.mode,
            uid: self.uid,
            gid: self.gid,
            rdev: self.rdev,
            dev: self.dev,
            nlink: self.nlink,
            blksize: self.blksize,
            ino: self.ino,
            size: self.size,
            pos: self.pos,
        }
    }
}

/// Where a read or write takes place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    /// At the open file's own position, if it has one.
    Position,
    /// At an offset; the position stays as it is.
    Offset(u64),
}

impl At {
    pub(crate) fn from_raw(pos: i64) -> Self {
        u64::try_from(pos).map_or(Self::Position, Self::Offset)
    }

    pub(crate) fn raw(self) -> Result<i64> {
        match self {
            Self::Position => Ok(-1),
            Self::Offset(offset) => i64::try_from(offset).map_err(|_| Errno::EINVAL),
        }
    }
}

/// How an ioctl uses its argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoctlArg {
    /// As a number.
    Number,
    /// It points to that many bytes that are read.
    In(usize),
    /// It points to that many bytes that are written.
    Out(usize),
}

/// How this ioctl uses its argument, or `None` if it is not forwarded.
pub fn ioctl_arg(cmd: u32) -> Option<IoctlArg> {
    let mut len = 0;
    // SAFETY: `len` is writable.
    match unsafe { raw::kpi_ioctl_dir(cmd, &raw mut len) } {
        raw::KPI_IOCTL_NUMBER => Some(IoctlArg::Number),
        raw::KPI_IOCTL_IN => Some(IoctlArg::In(len)),
        raw::KPI_IOCTL_OUT => Some(IoctlArg::Out(len)),
        _ => None,
    }
}

impl FileRef {
    /// Gives the file a new descriptor in the calling task; flags: 0 or `O_CLOEXEC`.
    pub fn install(&self, flags: u32) -> Result<u32> {
        // SAFETY: a live file; the descriptor gets a reference of its own.
        Errno::check(unsafe { raw::kpi_file_install(self.as_raw(), flags) })
    }

    /// The attributes that a proxy for it needs.
    pub fn describe(&self) -> Info {
        let mut info = raw::kpi_file_info::default();
        // SAFETY: a live file; `info` is writable.
        unsafe { raw::kpi_file_info(self.as_raw(), &raw mut info) };
        Info::from_raw(&info)
    }

    /// Its path seen from the calling task's root, or a name such as `pipe:[7]`.
    pub fn display_name(&self) -> Result<Vec<u8>> {
        let mut name = zeroed_vec(NAME_LEN_MAX)?;
        // SAFETY: a live file; `name` is writable for its length.
        let len = unsafe { raw::kpi_file_name(self.as_raw(), name.as_mut_ptr(), NAME_LEN_MAX) };
        name.truncate(Errno::check_len(len)?);
        Ok(name)
    }

    /// Reads, or fails with `EAGAIN` instead of waiting for a writer. Only for kernel threads.
    pub fn try_read(&self, to: &mut [u8], at: At) -> Result<usize> {
        let at = at.raw()?;
        // SAFETY: a live file; `to` is writable for its length.
        Errno::check_len(unsafe { raw::kpi_try_read(self.as_raw(), to.as_mut_ptr(), to.len(), at) })
    }

    /// Writes, or fails with `EAGAIN` instead of waiting for a reader. Only for kernel threads.
    pub fn try_write(&self, from: &[u8], at: At) -> Result<usize> {
        let at = at.raw()?;
        // SAFETY: a live file; `from` is readable for its length.
        Errno::check_len(unsafe {
            raw::kpi_try_write(self.as_raw(), from.as_ptr(), from.len(), at)
        })
    }

    /// The `EPOLL*` events that are ready.
    pub fn poll(&self) -> u32 {
        // SAFETY: a live file.
        unsafe { raw::kpi_try_poll(self.as_raw()) }
    }

    /// Moves the position.
    pub fn llseek(&self, offset: i64, whence: u32) -> Result<u64> {
        // SAFETY: a live file.
        let pos = unsafe { raw::kpi_try_llseek(self.as_raw(), offset, whence) };
        Errno::check_len(pos).map(|pos| pos as u64)
    }

    /// As `fsync` or `fdatasync`.
    pub fn fsync(&self, data_only: bool) -> Result {
        // SAFETY: a live file.
        Errno::check(unsafe { raw::kpi_try_fsync(self.as_raw(), data_only) }).map(drop)
    }

    /// A terminal's `VTIME` timeout for a read without data. `None` if a read waits indefinitely.
    pub fn read_timeout_ms(&self) -> Option<u64> {
        // SAFETY: a live file.
        u64::try_from(unsafe { raw::kpi_read_timeout_ms(self.as_raw()) }).ok()
    }

    /// Executes an ioctl that [`ioctl_arg`] knows. `buffer` holds its argument and its result.
    pub fn ioctl(&self, cmd: u32, arg: u64, buffer: &mut [u8; IOCTL_LEN_MAX]) -> Result<u64> {
        // SAFETY: a live file; the buffer is as long as any argument.
        let rc = unsafe { raw::kpi_try_ioctl(self.as_raw(), cmd, arg, buffer.as_mut_ptr()) };
        Errno::check_len(rc).map(|value| value as u64)
    }
}

static HANDLER: Global<fn(u64)> = Global::new();

/// The workqueues that run the handler of all watches. Dropping this flushes them.
pub struct WatchWorkers(());

impl WatchWorkers {
    /// Creates the workqueues, once. `handler` gets the ID of a watch that was kicked or whose file
    /// has changed, and never runs concurrently for the same watch.
    pub fn start(handler: fn(u64)) -> Result<Self> {
        HANDLER.set(handler)?;
        // SAFETY: the line above fails on any call but the first.
        Errno::check(unsafe { raw::kpi_watch_init() }).map(|_| Self(()))
    }
}

impl Drop for WatchWorkers {
    fn drop(&mut self) {
        // SAFETY: the workqueues exist, and the owner has dropped all watches.
        unsafe { raw::kpi_watch_exit() }
    }
}

/// Runs the handler when a file changes. Holds a reference to the file.
///
/// # Invariants
/// `raw` is a live watch that this value owns.
pub struct Watch {
    raw: NonNull<raw::kpi_watch>,
}

// SAFETY: the kernel's work items may be used from any context.
unsafe impl Send for Watch {}
// SAFETY: as above.
unsafe impl Sync for Watch {}

impl Watch {
    /// Watches `file`. The handler is called with `id`.
    pub fn new(file: &FileRef, id: u64) -> Result<Self> {
        // SAFETY: a live file; the watch takes a reference of its own.
        let raw = NonNull::new(unsafe { raw::kpi_watch_new(file.as_raw(), id) });
        raw.map(|raw| Self { raw }).ok_or(Errno::ENOMEM)
    }

    /// Runs the handler soon.
    pub fn kick(&self) {
        // SAFETY: a live watch.
        unsafe { raw::kpi_watch_kick(self.raw.as_ptr()) }
    }

    /// Runs the handler after a delay, which replaces any earlier one.
    pub fn kick_after_ms(&self, delay_ms: u32) {
        // SAFETY: a live watch.
        unsafe { raw::kpi_watch_kick_after(self.raw.as_ptr(), delay_ms) }
    }

    /// Announces that it is about to be dropped, for [`Self::await_close`].
    pub fn begin_close(&self) {
        // SAFETY: a live watch.
        unsafe { raw::kpi_watch_begin_close(self.raw.as_ptr()) }
    }

    /// If the watch with this ID is being dropped, waits up to a second until its file is closed.
    pub fn await_close(id: u64) {
        // SAFETY: no condition on the caller.
        unsafe { raw::kpi_watch_await_close(id) }
    }

    /// Requests one run of the handler at the next change. Poll the file afterwards, so that no
    /// change is missed. Returns whether it has changed since the last call. Only for the handler.
    pub fn arm(&self) -> bool {
        // SAFETY: a live watch; the handler does not run twice at the same time.
        unsafe { raw::kpi_watch_arm(self.raw.as_ptr()) }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        // SAFETY: a live watch that is not used again. A worker frees it.
        unsafe { raw::kpi_watch_free(self.raw.as_ptr()) }
    }
}

#[no_mangle]
extern "C" fn kapi_watch_run(id: u64) {
    if let Some(handler) = HANDLER.get() {
        handler(id);
    }
}
