//! Hooks on the system calls of guarded jobs.

use core::{marker::PhantomData, slice};

use crate::{
    base::panic::poisoned,
    errno::{to_code, Errno, Result},
    global::Global,
    module::Unloading,
    raw,
    task::current::CurrentTask,
};

/// The IDs of the calling process, in its own PID namespace.
pub use crate::raw::kpi_caller_ids as CallerIds;
/// What decides whether the caller may send a signal.
pub use crate::raw::kpi_caller_rights as CallerRights;
/// An entry of an io_uring submission queue.
pub use crate::raw::kpi_ring_request as RingRequest;
/// A call's number and arguments.
pub use crate::raw::kpi_syscall as Syscall;

/// What happens to a call.
pub enum Action {
    /// It runs.
    Run,
    /// It returns this result instead.
    Return(Result<u32>),
    /// It is made again, once the task work that the hook has added has run.
    Restart,
}

/// What a descriptor refers to.
pub enum FdClass {
    /// An object of this node, or nothing.
    Local,
    /// A file of holonfs.
    Holonfs,
    /// A remote pipe, socket or device.
    Remote,
    /// A remote regular file.
    RemoteRegular,
    /// A remote terminal.
    Terminal,
}

/// Why the hook sees the calls of a job.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum Hooked {
    /// This node is not its home.
    Away = raw::KPI_HOOK_AWAY,
    /// The same for a balanced job, whose lookups the hook sees too.
    Guarded = raw::KPI_HOOK_GUARDED,
    /// This node is its home, but another one has its disk.
    Displaced = raw::KPI_HOOK_DISPLACED,
}

/// Decides on calls. All methods run in the calling task and may sleep.
pub trait Hook: Sync {
    /// A call has entered the kernel.
    fn enter(&self, current: &Current, call: &Syscall, why: Hooked) -> Action;
    /// A call's path lookup enters the mount on this entry of the root directory.
    fn lookup(&self, current: &Current, call: &Syscall, name: &[u8]) -> Action;
    /// The call with this number opens a file that it must open at home. Returns its error.
    fn open_at_home(&self, number: u32) -> Errno;
}

static HOOK: Global<&'static dyn Hook> = Global::new();

/// The installed hook.
pub struct Installed(());

impl Installed {
    /// Installs the hook. It sees no call until [`hook_current_job`] has been called.
    pub fn new(hook: &'static dyn Hook) -> Result<Self> {
        HOOK.set(hook)?;
        // SAFETY: no condition on the caller.
        Errno::check(unsafe { raw::kpi_syscall_guard_init() }).map(|_| Self(()))
    }

    /// Removes the hook, and waits until no task is inside it.
    pub fn end(self, token: &Unloading) {
        drop(self);
        HOOK.clear(token);
    }
}

impl Drop for Installed {
    fn drop(&mut self) {
        // SAFETY: initialized by `new`.
        unsafe { raw::kpi_syscall_guard_fini() }
    }
}

/// Has the hook see the calls that the caller's job makes on this node, until it has left.
pub fn hook_current_job(why: Hooked) -> Result {
    // SAFETY: no condition on the caller.
    Errno::check(unsafe { raw::kpi_syscall_hook_job(why as u32) }).map(drop)
}

/// Whether the probe that calls the hook is registered, which slows all system calls of the node.
pub fn is_probing() -> bool {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_syscall_is_probing() }
}

/// Whether the caller is a program of a guarded job.
pub fn is_guarded() -> bool {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_syscall_guarded() }
}

/// Whether the caller is the child of a `vfork` that has not completed.
pub fn is_vfork_child() -> bool {
    Current(PhantomData).ids().is_vfork_child
}

/// Has a thread continue with `exit_group(status)`, made by the system call instruction at
/// `address`, and blocks all its signals but a `SIGTERM` that would kill it. The call's unused
/// second argument is `mark`, or 0 if the thread has just returned from a `clone`.
pub fn divert_to_exit(_own: &CurrentTask, address: u64, status: u64, mark: u64) {
    // SAFETY: the thread's own context, on its way to user mode.
    unsafe { raw::kpi_divert_to_exit(address, status, mark) }
}

/// The task that is making a call.
pub struct Current(PhantomData<*const ()>);

impl Current {
    /// Its IDs.
    pub fn ids(&self) -> CallerIds {
        let mut ids = CallerIds::default();
        // SAFETY: a writable structure.
        unsafe { raw::kpi_caller_ids_get(&raw mut ids) };
        ids
    }

    /// The address of its system call instruction.
    pub fn address(&self) -> u64 {
        // SAFETY: a task in a system call has saved registers.
        unsafe { raw::kpi_syscall_address() }
    }

    /// Its rights.
    pub fn rights(&self) -> CallerRights {
        let mut rights = CallerRights::default();
        // SAFETY: a writable structure.
        unsafe { raw::kpi_caller_rights_get(&raw mut rights) };
        rights
    }

    /// What one of its descriptors refers to.
    pub fn fd(&self, fd: u32) -> FdClass {
        // SAFETY: a task in a system call has a descriptor table.
        match unsafe { raw::kpi_fd_class(fd) } {
            raw::KPI_FD_HOLONFS => FdClass::Holonfs,
            raw::KPI_FD_REMOTE => FdClass::Remote,
            raw::KPI_FD_REMOTE_REGULAR => FdClass::RemoteRegular,
            raw::KPI_FD_TERMINAL => FdClass::Terminal,
            _ => FdClass::Local,
        }
    }

    /// Whether one of its descriptors is a proxy for a netlink socket.
    pub fn is_netlink_proxy(&self, fd: u32) -> bool {
        // SAFETY: a task in a system call has a descriptor table.
        unsafe { raw::kpi_fd_is_netlink_proxy(fd) }
    }

    /// Asks the home for the magic number of the file system that has a file of holonfs.
    pub fn home_fs_type(&self, fd: u32) -> Option<u64> {
        // SAFETY: a task in a system call has a descriptor table.
        Some(unsafe { raw::kpi_fd_home_fs_type(fd) }).filter(|magic| *magic != 0)
    }

    /// Whether its sockets of this family belong to an address of its job.
    pub fn has_own_network(&self, family: u32) -> bool {
        // SAFETY: a task in a system call has namespaces.
        unsafe { raw::kpi_caller_has_own_network(family) }
    }

    /// A request that one of its io_uring instances has queued but not submitted.
    pub fn queued(&self, ring: u32, is_registered: bool, index: u32) -> Option<RingRequest> {
        let mut request = RingRequest::default();
        // SAFETY: a writable structure; the shim checks the numbers.
        unsafe { raw::kpi_ring_queued(ring, is_registered, index, &raw mut request) }
            .then_some(request)
    }

    /// Whether one of its descriptors refers to a file on the mount of its root directory.
    pub fn is_on_root_mount(&self, fd: u32) -> bool {
        // SAFETY: a task in a system call has a descriptor table and a root directory.
        unsafe { raw::kpi_fd_is_on_root_mount(fd) }
    }

    /// Whether all other processes of its PID namespace but the init have exited.
    pub fn is_last_process(&self) -> bool {
        // SAFETY: no condition on the caller.
        unsafe { raw::kpi_caller_is_last() }
    }

    /// Reads a NUL-terminated string. None if it is unreadable or does not fit.
    pub fn string<'a>(&self, address: u64, buffer: &'a mut [u8]) -> Option<&'a [u8]> {
        // SAFETY: a buffer of that length; the shim checks the user address.
        let len = unsafe { raw::kpi_user_string(buffer.as_mut_ptr(), address, buffer.len()) };
        let len = usize::try_from(len).ok().filter(|len| *len < buffer.len())?;
        buffer.get(..len)
    }
}

/// # Safety
/// Both pointers are valid, and the calling task is entering that system call.
#[no_mangle]
unsafe extern "C" fn kapi_syscall_enter(call: *const Syscall, why: u32, result: *mut i64) -> u32 {
    let Some(hook) = HOOK.get().filter(|_| !poisoned()) else {
        if why != raw::KPI_HOOK_DISPLACED {
            return raw::KPI_SYSCALL_RUN;
        }
        // The call would take a placeholder for the real file.
        // SAFETY: by the function's contract.
        unsafe { result.write(Errno::EIO.code().into()) };
        return raw::KPI_SYSCALL_RETURN;
    };
    let why = match why {
        raw::KPI_HOOK_GUARDED => Hooked::Guarded,
        raw::KPI_HOOK_DISPLACED => Hooked::Displaced,
        _ => Hooked::Away,
    };
    // SAFETY: by the function's contract.
    match hook.enter(&Current(PhantomData), unsafe { &*call }, why) {
        Action::Run => raw::KPI_SYSCALL_RUN,
        Action::Restart => raw::KPI_SYSCALL_RESTART,
        Action::Return(value) => {
            let value = value.map_or_else(|errno| i64::from(errno.code()), i64::from);
            // SAFETY: by the function's contract.
            unsafe { result.write(value) };
            raw::KPI_SYSCALL_RETURN
        }
    }
}

/// # Safety
/// `call` is the calling task's system call, and `name` has `len` bytes.
#[no_mangle]
unsafe extern "C" fn kapi_syscall_lookup(call: *const Syscall, name: *const u8, len: usize) -> i32 {
    let Some(hook) = HOOK.get().filter(|_| !poisoned()) else { return 0 };
    // SAFETY: by the function's contract.
    let (call, name) = unsafe { (&*call, slice::from_raw_parts(name, len)) };
    to_code(match hook.lookup(&Current(PhantomData), call, name) {
        Action::Run => Ok(()),
        Action::Restart => Err(Errno::ERESTARTNOINTR),
        Action::Return(result) => result.map(drop),
    })
}

#[no_mangle]
extern "C" fn kapi_syscall_open_at_home(number: u32) -> i32 {
    HOOK.get().filter(|_| !poisoned()).map_or(Errno::EIO, |hook| hook.open_at_home(number)).code()
}
