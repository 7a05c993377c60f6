//! Operations on sockets, as a proxy asks for them and as the socket's node attempts them.

use core::{ffi::c_void, ptr, slice};

use rust_alloc::vec::Vec;

use crate::{
    alloc::{collected, default_vec, zeroed_vec},
    base::panic::poisoned,
    errno::{Errno, Result},
    fd::{file_ref::FileRef, proxy},
    fs::client::Caller,
    global::Global,
    module::Unloading,
    raw,
};

/// The numbers of the actions, and the limits of a call.
pub mod numbers {
    pub use crate::raw::{
        KPI_SOCKET_ACCEPT, KPI_SOCKET_BIND, KPI_SOCKET_CONNECT, KPI_SOCKET_CONTROL_MAX,
        KPI_SOCKET_CREATE, KPI_SOCKET_DATA_MAX, KPI_SOCKET_FILES_MAX, KPI_SOCKET_FLUSH,
        KPI_SOCKET_GET_OPTION, KPI_SOCKET_IOCTL, KPI_SOCKET_LISTEN, KPI_SOCKET_NAME,
        KPI_SOCKET_NAME_MAX, KPI_SOCKET_RECEIVE, KPI_SOCKET_SEND, KPI_SOCKET_SET_ATTRIBUTES,
        KPI_SOCKET_SET_OPTION, KPI_SOCKET_SHUTDOWN,
    };
}

/// Whether a proxy can stand for a socket with these arguments of `socket`. The type has no flags.
pub fn is_forwarded(family: u32, socket_type: u32, protocol: u32) -> bool {
    // SAFETY: the shim only compares the numbers.
    unsafe { raw::kpi_socket_is_forwarded(family, socket_type, protocol) }
}

/// One operation on a socket.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    /// One of [`numbers`].
    pub action: u32,
    /// The arguments of the action.
    pub args: [i32; 3],
    /// The program waits until the operation is possible.
    pub may_wait: bool,
    /// The user and group that a proxy's call is made as, instead of the file system IDs.
    pub sender: Option<(u32, u32)>,
    /// In an attempt, the caller's PID in its job, or 0.
    pub caller_pid: u32,
    /// A socket address.
    pub name: &'a [u8],
    /// Where a relative path in the name starts, or where a resolved one leads.
    pub cwd: &'a [u8],
    /// Control messages other than `SCM_RIGHTS`.
    pub control: &'a [u8],
    /// The payload, or the value of an option or ioctl.
    pub data: &'a [u8],
    /// The files of `SCM_RIGHTS`.
    pub files: &'a [FileRef],
    /// The most data that the outcome may have.
    pub data_room: usize,
    /// The most control data that the outcome may have.
    pub control_room: usize,
}

/// The result of a [`Call`] that has succeeded.
#[derive(Default)]
pub struct Outcome {
    /// The result of the action.
    pub value: u64,
    /// The `MSG_*` flags of a received message.
    pub flags: u32,
    /// A socket address.
    pub name: Vec<u8>,
    /// Control messages other than `SCM_RIGHTS`.
    pub control: Vec<u8>,
    /// The payload, or the value of an option or ioctl.
    pub data: Vec<u8>,
    /// The files of `SCM_RIGHTS`, or a new socket.
    pub files: Vec<FileRef>,
}

/// For bytes that the shim only reads.
fn input(bytes: &[u8]) -> raw::kpi_bytes {
    raw::kpi_bytes { at: bytes.as_ptr().cast_mut(), len: bytes.len() as u32 }
}

fn output(bytes: &mut [u8]) -> raw::kpi_bytes {
    raw::kpi_bytes { at: bytes.as_mut_ptr(), len: bytes.len() as u32 }
}

fn raw_or_null(socket: Option<&FileRef>) -> *mut raw::kpi_file {
    socket.map_or(ptr::null_mut(), FileRef::as_raw)
}

impl Call<'_> {
    /// The output has its capacities, but no buffers yet.
    fn to_raw(self) -> raw::kpi_socket_call {
        let mut call = raw::kpi_socket_call {
            action: self.action,
            args: self.args,
            may_wait: self.may_wait,
            caller_pid: self.caller_pid,
            cwd: input(self.cwd),
            input: raw::kpi_socket_parts {
                name: input(self.name),
                control: input(self.control),
                data: input(self.data),
                files: self.files.as_ptr().cast_mut().cast(),
                files_len: self.files.len() as u32,
            },
            ..Default::default()
        };
        call.output.control.len = self.control_room as u32;
        call
    }

    /// Whether [`Self::attempt`] has to run in the init process of the caller's job. A kernel
    /// thread can make any other call.
    pub fn needs_process(self, socket: Option<&FileRef>) -> bool {
        let call = self.to_raw();
        // SAFETY: a live file or null. The shim reads only the numbers in the call.
        unsafe { raw::kpi_socket_needs_process(raw_or_null(socket), &raw const call) }
    }

    /// Whether the socket's peer may learn the PID of the task that makes the attempt.
    pub fn reveals_pid(self, socket: &FileRef) -> bool {
        let call = self.to_raw();
        // SAFETY: a live file. The shim reads only the numbers in the call.
        unsafe { raw::kpi_socket_reveals_pid(socket.as_raw(), &raw const call) }
    }

    /// Makes one attempt with the credentials of `caller`. `EAGAIN` if it would have to wait. Only
    /// the action that creates a socket has none.
    #[inline(never)]
    pub fn attempt(self, socket: Option<&FileRef>, caller: Caller<'_>) -> Result<Outcome> {
        let mut outcome = Outcome {
            name: zeroed_vec(raw::KPI_SOCKET_NAME_MAX as usize)?,
            control: zeroed_vec(self.control_room)?,
            data: zeroed_vec(self.data_room)?,
            ..Outcome::default()
        };
        let mut files = default_vec::<Option<FileRef>>(raw::KPI_SOCKET_FILES_MAX as usize)?;
        let (mut call, caller) = (self.to_raw(), caller.to_raw()?);
        call.output = raw::kpi_socket_parts {
            name: output(&mut outcome.name),
            control: output(&mut outcome.control),
            data: output(&mut outcome.data),
            files: files.as_mut_ptr().cast(),
            files_len: files.len() as u32,
        };
        // SAFETY: a live file or null, and buffers of the given lengths. An `Option<FileRef>` has
        // the layout of a pointer, and the shim stores only counted references there.
        let rc =
            unsafe { raw::kpi_socket_step(raw_or_null(socket), &raw const caller, &raw mut call) };
        (outcome.value, outcome.flags) = (Errno::check_len(rc)? as u64, call.result_flags);
        outcome.name.truncate(call.output.name.len as usize);
        outcome.control.truncate(call.output.control.len as usize);
        outcome.data.truncate(call.output.data.len as usize);
        outcome.files = collected(files.into_iter().flatten().map(Ok))?;
        Ok(outcome)
    }
}

impl FileRef {
    /// The [identity](Self::identity) of a Unix socket's peer, once that has been accepted.
    pub fn peer_identity(&self) -> Option<usize> {
        // SAFETY: a live file.
        Some(unsafe { raw::kpi_socket_peer_identity(self.as_raw()) }).filter(|it| *it != 0)
    }

    /// A socket's `SO_SNDTIMEO` or `SO_RCVTIMEO`, if it has one.
    pub fn socket_timeout_ms(&self, of_send: bool) -> Option<u64> {
        // SAFETY: a live file.
        u64::try_from(unsafe { raw::kpi_socket_timeout_ms(self.as_raw(), of_send) }).ok()
    }
}

/// Creates a socket for the calling process, and returns a proxy for it as the only file.
pub type Creator = fn(Call<'_>) -> Result<Outcome>;

static CREATOR: Global<Creator> = Global::new();

/// Sets the function that handles `socket` for processes away from their home.
pub fn set_creator(creator: Creator) -> Result {
    CREATOR.set(creator).map(drop)
}

/// Undoes [`set_creator`].
pub fn clear_creator(token: &Unloading) {
    CREATOR.clear(token);
}

/// # Safety
/// Unless `len` is 0, `at` points to that many values, which do not change during `'a`.
unsafe fn values<'a, T>(at: *const T, len: u32) -> &'a [T] {
    match len {
        0 => &[],
        // SAFETY: by the function's contract.
        _ => unsafe { slice::from_raw_parts(at, len as usize) },
    }
}

/// Copies as much as fits, and returns whether that is everything.
///
/// # Safety
/// `to` is writable for its length.
unsafe fn fill(to: &mut raw::kpi_bytes, from: &[u8]) -> bool {
    to.len = to.len.min(from.len() as u32);
    if to.len != 0 {
        // SAFETY: both have at least that length.
        unsafe { ptr::copy_nonoverlapping(from.as_ptr(), to.at, to.len as usize) };
    }
    to.len as usize == from.len()
}

/// Like [`fill`], but copies to the program's buffers if `iter` is not null.
///
/// # Safety
/// `iter` is the iterator of the running call. If it is null, `to` is writable for its length.
unsafe fn fill_data(
    to: &mut raw::kpi_bytes,
    iter: *mut raw::kpi_iter,
    from: &[u8],
) -> Result<bool> {
    if iter.is_null() {
        // SAFETY: by the function's contract.
        return Ok(unsafe { fill(to, from) });
    }
    to.len = to.len.min(from.len() as u32);
    let len = to.len as usize;
    // SAFETY: by the function's contract; `from` has at least that length.
    if unsafe { raw::kpi_iter_put(iter, from.as_ptr(), len) } != len {
        return Err(Errno::EFAULT);
    }
    Ok(len == from.len())
}

/// Has `perform` carry out a proxy's call, and stores the outcome in it.
///
/// # Safety
/// The call's input is readable, with live files, and its output is writable.
unsafe fn serve(
    call: &mut raw::kpi_socket_call,
    perform: impl FnOnce(Call<'_>) -> Result<Outcome>,
) -> Result<u64> {
    const MSG_CTRUNC: u32 = 8;
    if poisoned() {
        return Err(Errno::EIO);
    }
    let (input, output) = (&call.input, &mut call.output);
    // SAFETY: by the function's contract. A `FileRef` has the layout of a pointer.
    let outcome = perform(unsafe {
        Call {
            action: call.action,
            args: call.args,
            may_wait: call.may_wait,
            sender: call.has_sender.then_some((call.sender_uid, call.sender_gid)),
            caller_pid: 0,
            name: values(input.name.at, input.name.len),
            cwd: values(call.cwd.at, call.cwd.len),
            control: values(input.control.at, input.control.len),
            data: values(input.data.at, input.data.len),
            files: values(input.files.cast(), input.files_len),
            data_room: output.data.len as usize,
            control_room: output.control.len as usize,
        }
    })?;
    // SAFETY: by the function's contract.
    let fits = unsafe {
        fill(&mut output.name, &outcome.name);
        fill_data(&mut output.data, call.data_to, &outcome.data)?
            && fill(&mut output.control, &outcome.control)
    };
    if !fits || i32::try_from(outcome.value).is_err() {
        return Err(Errno::EPROTO);
    }
    let has_all = outcome.files.len() <= output.files_len as usize;
    call.result_flags = outcome.flags | if has_all { 0 } else { MSG_CTRUNC };
    output.files_len = output.files_len.min(outcome.files.len() as u32);
    for (index, file) in (0..output.files_len as usize).zip(outcome.files) {
        // SAFETY: within the array, which takes the reference over.
        unsafe { output.files.add(index).cast::<FileRef>().write(file) };
    }
    Ok(outcome.value)
}

/// # Safety
/// `ctx` belongs to an open proxy, and `call` is as [`serve`] needs it.
#[no_mangle]
unsafe extern "C" fn kapi_socket_call(ctx: *mut c_void, call: &mut raw::kpi_socket_call) -> i64 {
    // SAFETY: by the function's contract.
    proxy::to_value(unsafe { serve(call, |call| proxy::stored(ctx).socket_call(call)) })
}

/// # Safety
/// `ctx` belongs to a proxy that has not been released.
#[no_mangle]
unsafe extern "C" fn kapi_socket_close(ctx: *mut c_void) {
    if !poisoned() {
        // SAFETY: by the function's contract.
        unsafe { proxy::stored(ctx) }.close_and_wait();
    }
}

/// # Safety
/// `call` is as [`serve`] needs it.
#[no_mangle]
unsafe extern "C" fn kapi_socket_create(call: &mut raw::kpi_socket_call) -> i64 {
    // SAFETY: by the function's contract.
    proxy::to_value(unsafe { serve(call, |call| CREATOR.get().ok_or(Errno::ENODEV)?(call)) })
}
