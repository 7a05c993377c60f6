//! Proxy files: open files whose operations the module forwards to another node.

use core::{
    ffi::{c_void, CStr},
    marker::PhantomData,
    ptr::NonNull,
};

use rust_alloc::{boxed::Box, sync::Arc};

use crate::{
    alloc::boxed,
    base::panic::poisoned,
    chardev::PollTable,
    errno::{to_code, Errno, Result},
    fd::{
        file_ref::FileRef,
        io::{At, Info, Kind},
    },
    net::socket,
    raw,
    wait::WaitQueue,
};

/// The operations of a proxy file. The implementation is dropped after the last close.
pub trait Operations: Send + Sync {
    /// Reads into the program's memory.
    fn read(&self, to: &mut Buffers<'_>, at: At, blocking: Blocking) -> Result<usize>;
    /// Writes from the program's memory.
    fn write(&self, from: &mut Buffers<'_>, at: At, blocking: Blocking) -> Result<usize>;
    /// Registers the file's wait queue in `table`, and returns the `EPOLL*` events that are ready.
    fn poll(&self, table: &PollTable<'_>, events: u32) -> u32;
    /// Executes an ioctl.
    fn ioctl(&self, cmd: u32, arg: u64) -> Result<u64>;
    /// Moves the position.
    fn llseek(&self, offset: i64, whence: u32) -> Result<u64>;
    /// As `fsync` or `fdatasync`.
    fn fsync(&self, data_only: bool) -> Result;
    /// Its attributes.
    fn stat(&self) -> Result<Info>;
    /// An operation on a socket.
    fn socket_call(&self, call: socket::Call<'_>) -> Result<socket::Outcome>;
    /// Releases the remote file before the drop, and waits until its holder has handled that.
    fn close_and_wait(&self);
    /// Records the job that uses it.
    fn set_job(&self, job: u32);
    /// The holder's slot, and the file's ID there.
    fn location(&self) -> (u32, u64);
    /// The type of the remote file.
    fn kind(&self) -> Kind;
    /// Whether the holder is the home of the caller's job.
    fn is_on_home(&self) -> bool;
    /// Executes [`FileRef::control`] on the holder.
    fn control(&self, control: u32, arg: u64, out: &mut [u8]) -> Result<u64>;
    /// Opens the remote file again, and returns a proxy for the new open file.
    fn reopen(&self, flags: u32) -> Result<FileRef>;
    /// Records that another node may use the same open file.
    fn mark_shared(&self);
    /// Whether the status flags of this proxy are read and changed with [`Self::change_flags`].
    fn shares_flags(&self, proxy: &FileRef) -> bool;
    /// Sets the status flags in `mask` on the holder, updates the proxy, and returns all flags.
    fn change_flags(&self, proxy: &FileRef, mask: u32, flags: u32) -> Result<u32>;
    /// Whether `O_NONBLOCK` has been changed on the proxy alone.
    fn has_own_nonblock(&self, proxy: &FileRef) -> bool;
}

/// Whether a read or write may wait.
#[derive(Clone, Copy)]
pub struct Blocking {
    /// It may not, according to the call or the proxy's flags.
    pub is_nowait: bool,
    /// The flags of the holder's file take precedence.
    pub follows_holder: bool,
}

/// The buffers of a read or write: an `iov_iter`, which advances with each copy.
#[repr(transparent)]
pub struct Buffers<'a> {
    raw: NonNull<raw::kpi_iter>,
    _call: PhantomData<&'a mut ()>,
}

impl Buffers<'_> {
    /// Bytes that are left.
    pub fn len(&self) -> usize {
        // SAFETY: the iterator of the running call.
        unsafe { raw::kpi_iter_len(self.raw.as_ptr()) }
    }

    /// Whether none are left.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Copies data into the buffers, and returns the number of bytes copied.
    pub fn put(&mut self, from: &[u8]) -> usize {
        // SAFETY: the iterator of the running call; `from` is readable for its length.
        unsafe { raw::kpi_iter_put(self.raw.as_ptr(), from.as_ptr(), from.len()) }
    }

    /// Copies data out of the buffers, and returns the number of bytes copied.
    pub fn take(&mut self, to: &mut [u8]) -> usize {
        // SAFETY: the iterator of the running call; `to` is writable for its length.
        unsafe { raw::kpi_iter_take(self.raw.as_ptr(), to.as_mut_ptr(), to.len()) }
    }
}

type Stored = Arc<dyn Operations>;

/// Creates a proxy file that shows `info` in `stat` and `name` in `/proc`.
pub fn create(operations: Stored, info: &Info, name: &CStr, flags: u32) -> Result<FileRef> {
    let ctx: *mut Stored = Box::into_raw(boxed(operations)?);
    let info = info.to_raw();
    let mut out = core::ptr::null_mut();
    // SAFETY: the shim copies info and name; `kapi_proxy_release` takes the box over in any case.
    let rc = unsafe {
        raw::kpi_proxy_new(ctx.cast(), &raw const info, name.as_ptr(), flags, &raw mut out)
    };
    Errno::check(rc)?;
    // SAFETY: a new file, whose one reference is ours.
    unsafe { FileRef::from_raw(out) }.ok_or(Errno::EIO)
}

/// The operations of a proxy file, or `None` for any other file.
pub fn operations_of(file: &FileRef) -> Option<&dyn Operations> {
    // SAFETY: a live file.
    let ctx = unsafe { raw::kpi_proxy_ctx(file.as_raw()) };
    // SAFETY: `ctx` is from `create`, and lives as long as the file.
    (!ctx.is_null()).then(|| unsafe { stored(ctx) })
}

/// Wakes the pollers that wait for any of these `EPOLL*` events.
pub fn wake_poll(queue: &WaitQueue, events: u32) {
    // SAFETY: a live queue.
    unsafe { raw::kpi_waitq_wake_poll(queue.as_raw(), events) }
}

/// Whether any poller has registered with the queue.
pub fn has_pollers(queue: &WaitQueue) -> bool {
    // SAFETY: a live queue.
    unsafe { raw::kpi_waitq_has_pollers(queue.as_raw()) }
}

/// Sends `SIGPIPE` to the calling task.
pub fn sigpipe() {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_sigpipe() }
}

/// # Safety
/// `ctx` is from `create`, of a file that is still open.
pub(crate) unsafe fn stored<'a>(ctx: *mut c_void) -> &'a dyn Operations {
    // SAFETY: by the function's contract; it is only used by shared reference.
    unsafe { (*ctx.cast::<Stored>()).as_ref() }
}

/// # Safety
/// As [`stored`].
unsafe fn unless_poisoned<'a>(ctx: *mut c_void) -> Result<&'a dyn Operations> {
    if poisoned() {
        return Err(Errno::EIO);
    }
    // SAFETY: by the function's contract.
    Ok(unsafe { stored(ctx) })
}

fn to_len(result: Result<usize>) -> i64 {
    result.map_or_else(|errno| errno.code().into(), |len| len as i64)
}

pub(crate) fn to_value(result: Result<u64>) -> i64 {
    result.map_or_else(|errno| errno.code().into(), |value| value as i64)
}

fn blocking(flags: u32) -> Blocking {
    Blocking {
        is_nowait: flags & raw::KPI_IO_NOWAIT != 0,
        follows_holder: flags & raw::KPI_IO_SHARED_FLAGS != 0,
    }
}

/// # Safety
/// As [`stored`]; `to` is the iterator of a running read.
#[no_mangle]
unsafe extern "C" fn kapi_proxy_read(
    ctx: *mut c_void,
    to: NonNull<raw::kpi_iter>,
    pos: i64,
    flags: u32,
) -> i64 {
    let mut to = Buffers { raw: to, _call: PhantomData };
    // SAFETY: by the function's contract.
    let ops = unsafe { unless_poisoned(ctx) };
    to_len(ops.and_then(|ops| ops.read(&mut to, At::from_raw(pos), blocking(flags))))
}

/// # Safety
/// As [`stored`]; `from` is the iterator of a running write.
#[no_mangle]
unsafe extern "C" fn kapi_proxy_write(
    ctx: *mut c_void,
    from: NonNull<raw::kpi_iter>,
    pos: i64,
    flags: u32,
) -> i64 {
    let mut from = Buffers { raw: from, _call: PhantomData };
    // SAFETY: by the function's contract.
    let ops = unsafe { unless_poisoned(ctx) };
    to_len(ops.and_then(|ops| ops.write(&mut from, At::from_raw(pos), blocking(flags))))
}

/// # Safety
/// As [`stored`]; `file` and `table` are those of a running poll call.
#[no_mangle]
unsafe extern "C" fn kapi_proxy_poll(
    ctx: *mut c_void,
    file: *mut raw::kpi_file,
    table: *mut raw::kpi_poll,
    events: u32,
) -> u32 {
    const EPOLLERR_HUP: u32 = 0x18;
    // SAFETY: by the function's contract.
    let (table, ops) = unsafe { (PollTable::new(file, table), unless_poisoned(ctx)) };
    ops.map_or(EPOLLERR_HUP, |ops| ops.poll(&table, events))
}

/// # Safety
/// As [`stored`].
#[no_mangle]
unsafe extern "C" fn kapi_proxy_ioctl(ctx: *mut c_void, cmd: u32, arg: u64) -> i64 {
    // SAFETY: by the function's contract.
    to_value(unsafe { unless_poisoned(ctx) }.and_then(|ops| ops.ioctl(cmd, arg)))
}

/// # Safety
/// As [`stored`].
#[no_mangle]
unsafe extern "C" fn kapi_proxy_llseek(ctx: *mut c_void, offset: i64, whence: u32) -> i64 {
    // SAFETY: by the function's contract.
    to_value(unsafe { unless_poisoned(ctx) }.and_then(|ops| ops.llseek(offset, whence)))
}

/// # Safety
/// As [`stored`].
#[no_mangle]
unsafe extern "C" fn kapi_proxy_fsync(ctx: *mut c_void, data_only: bool) -> i32 {
    // SAFETY: by the function's contract.
    to_code(unsafe { unless_poisoned(ctx) }.and_then(|ops| ops.fsync(data_only)))
}

/// # Safety
/// As [`stored`]; `out` is writable.
#[no_mangle]
unsafe extern "C" fn kapi_proxy_stat(ctx: *mut c_void, out: *mut raw::kpi_file_info) -> i32 {
    // SAFETY: by the function's contract.
    let stat = unsafe { unless_poisoned(ctx) }.and_then(|ops| ops.stat());
    to_code(stat.map(|info| {
        // SAFETY: by the function's contract.
        unsafe { *out = info.to_raw() };
    }))
}

/// # Safety
/// As [`stored`]; `out` is writable for `len` bytes.
#[no_mangle]
unsafe extern "C" fn kapi_proxy_control(
    ctx: *mut c_void,
    control: u32,
    out: *mut u8,
    len: usize,
) -> i64 {
    // SAFETY: by the function's contract. The bytes are initialized before they become a slice.
    let (ops, out) = unsafe {
        out.write_bytes(0, len);
        (unless_poisoned(ctx), core::slice::from_raw_parts_mut(out, len))
    };
    to_value(ops.and_then(|ops| ops.control(control, 0, out)))
}

/// # Safety
/// As [`stored`].
#[no_mangle]
unsafe extern "C" fn kapi_proxy_reopen(
    ctx: *mut c_void,
    flags: u32,
    out: &mut *mut raw::kpi_file,
) -> i32 {
    // SAFETY: by the function's contract.
    let file = unsafe { unless_poisoned(ctx) }.and_then(|ops| ops.reopen(flags));
    to_code(file.map(|file| *out = core::mem::ManuallyDrop::new(file).as_raw()))
}

/// # Safety
/// As [`stored`].
#[no_mangle]
unsafe extern "C" fn kapi_proxy_is_on_home(ctx: *mut c_void) -> bool {
    // SAFETY: by the function's contract.
    unsafe { unless_poisoned(ctx) }.is_ok_and(Operations::is_on_home)
}

/// # Safety
/// As [`stored`]; `slot` and `id` are writable.
#[no_mangle]
unsafe extern "C" fn kapi_proxy_ident(ctx: *mut c_void, slot: *mut u32, id: *mut u64) {
    // SAFETY: by the function's contract.
    unsafe { (*slot, *id) = stored(ctx).location() }
}

/// # Safety
/// `ctx` is from `create`, and is not used again.
#[no_mangle]
unsafe extern "C" fn kapi_proxy_release(ctx: *mut c_void) {
    // SAFETY: by the function's contract.
    drop(unsafe { Box::from_raw(ctx.cast::<Stored>()) });
}
