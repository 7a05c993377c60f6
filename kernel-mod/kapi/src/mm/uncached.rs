//! Mappings of holonfs files that never get a page, so that the module sees every access.

use core::mem::ManuallyDrop;

use spin::Once;

/// A user-mode instruction that has faulted on an uncached mapping.
pub use crate::raw::kpi_trap as Trap;
use crate::{
    base::panic::poisoned,
    errno::{Errno, Result},
    fd::file_ref::FileRef,
    fs::client,
    raw,
    task::{
        current::Restart,
        syscall_guard::{Current, Syscall},
        Task,
    },
};

/// Handles faults on uncached mappings. The functions run in the faulting thread, just before it
/// returns to user mode.
pub struct Handlers {
    /// Completes the instruction, or leaves the registers alone to have it repeated. An error
    /// raises `SIGBUS`.
    pub trap: fn(&mut Trap) -> Result,
    /// A system call has failed with `EFAULT`. Returns whether to make it again.
    pub call_failed: fn(&Syscall) -> bool,
    /// A transfer that a freeze has cut short is about to continue. Returns whether it must wait
    /// for the task work that this function has added.
    pub holds_call: fn(&Syscall) -> bool,
}

static HANDLERS: Once<Handlers> = Once::new();

impl Handlers {
    /// Installs the handlers for the life of the module.
    pub fn register(self) {
        HANDLERS.call_once(|| self);
    }
}

/// The part of an open holonfs file that implements uncached mappings.
pub trait UncachedOps {
    /// Whether its new shared mappings are uncached.
    fn is_uncached(&self) -> bool;
    /// Notes that it gets a shared mapping through which stores are possible.
    fn note_mapping(&self);
    /// Whether the home refuses stores through its cached mappings.
    fn is_contested(&self) -> bool;
    /// Makes them uncached. Fails with `ENODEV` unless the home has the file in memory.
    fn uncache(&self) -> Result;
    /// Does the same if the file has a writer on another node, and returns whether it has done so.
    fn uncache_if_contested(&self) -> bool;
    /// Has the home execute an encoded access, and returns the previous value.
    fn access(&self, request: (u32, [u64; 4])) -> Result<u64>;
    /// Has the home make an encoded futex call.
    fn futex(&self, request: (u32, [u64; 4])) -> Result<u64>;
    /// Whether the accesses have taken so much time that their process should return home.
    fn is_over_budget(&self) -> bool;
    /// Notes that it gets a shared mapping without write permission, which is cached.
    fn map_read_only(&self) -> Result;
    /// Whether it has such a mapping, and had another writer at the last uncached access.
    fn reads_stores(&self) -> bool;
    /// Whether that is so for any file of its job on this node.
    fn job_reads_stores(&self) -> bool;
}

/// What an address in an uncached mapping refers to.
pub struct Location {
    /// The mapped file.
    pub file: FileRef,
    /// The offset in it.
    pub offset: u64,
    /// The [`super::vm_flags`] of the mapping.
    pub flags: u64,
}

/// The number of the caller's job, or 0. Takes no lock.
pub fn current_job() -> u32 {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_uncached_job() }
}

/// Looks up an address of the caller.
pub fn locate(address: u64) -> Option<Location> {
    find(address, 1)
}

/// Whether any byte of a range of the caller's addresses is in an uncached mapping.
pub fn overlaps(address: u64, len: u64) -> bool {
    find(address, len).is_some()
}

/// The files of the caller's shared, writable mappings of holonfs in a range that are cached.
pub fn cached_files(mut address: u64, len: u64) -> impl Iterator<Item = FileRef> {
    let end = address.saturating_add(len);
    core::iter::from_fn(move || {
        // SAFETY: a writable number; the shim checks the range, and returns a new reference.
        unsafe { FileRef::from_raw(raw::kpi_cached_mapping_next(&raw mut address, end)) }
    })
}

fn find(address: u64, len: u64) -> Option<Location> {
    let mut found = raw::kpi_uncached::default();
    // SAFETY: a writable structure; the shim checks the range.
    unsafe { raw::kpi_uncached_find(address, len, &raw mut found) }.then_some(())?;
    // SAFETY: the shim has returned a new reference.
    let file = unsafe { FileRef::from_raw(found.file) }?;
    Some(Location { file, offset: found.offset, flags: found.flags })
}

impl FileRef {
    /// `None` unless it is an open file of holonfs.
    pub fn uncached_ops(&self) -> Option<&dyn UncachedOps> {
        client::open_of(self).map(|open| open.uncached_ops())
    }
}

impl Task {
    /// Whether this thread holds a robust mutex, or is locking or unlocking one.
    pub fn holds_robust_mutex(&self) -> bool {
        // SAFETY: a live task.
        unsafe { raw::kpi_holds_robust_mutex(self.as_raw()) }
    }
}

impl Current {
    /// The futex wait that `restart_syscall` would continue, if that is what was interrupted.
    pub fn interrupted_futex_wait(&self) -> Option<Restart> {
        let mut restart = Restart::default();
        // SAFETY: own context; a writable structure.
        unsafe { raw::kpi_restart_futex(&raw mut restart) }.then_some(restart)
    }

    /// Sets the restart block, and returns the error with which the interrupted call has to end.
    pub fn restart_with(&self, restart: &Restart) -> Errno {
        const ERESTART_RESTARTBLOCK: i64 = 516;
        // SAFETY: own context; an initialized structure.
        match unsafe { raw::kpi_restart_set(restart) } {
            0 => Errno::from_code(-ERESTART_RESTARTBLOCK),
            _ => Errno::EINTR,
        }
    }
}

/// # Safety
/// `trap` is valid, and nothing else uses it during the call.
#[no_mangle]
unsafe extern "C" fn kapi_uncached_trap(trap: *mut Trap) -> bool {
    // SAFETY: by the function's contract.
    let trap = unsafe { &mut *trap };
    !poisoned() && HANDLERS.get().is_some_and(|it| (it.trap)(trap).is_ok())
}

#[no_mangle]
extern "C" fn kapi_uncached_call_failed(call: &Syscall) -> bool {
    !poisoned() && HANDLERS.get().is_some_and(|it| (it.call_failed)(call))
}

/// # Safety
/// `call` is valid.
#[no_mangle]
unsafe extern "C" fn kapi_uncached_holds_call(call: *const Syscall) -> bool {
    // SAFETY: by the function's contract.
    let call = unsafe { &*call };
    !poisoned() && HANDLERS.get().is_some_and(|it| (it.holds_call)(call))
}

/// # Safety
/// The caller has a reference to `file`.
#[no_mangle]
unsafe extern "C" fn kapi_file_maps_read_only(file: *mut raw::kpi_file) -> i32 {
    // SAFETY: the caller's reference is only borrowed, since the value is not dropped.
    let file = unsafe { FileRef::from_raw(file) }.map(ManuallyDrop::new);
    let ops = file.as_deref().and_then(FileRef::uncached_ops).filter(|_| !poisoned());
    ops.ok_or(Errno::EIO).and_then(UncachedOps::map_read_only).map_or_else(Errno::code, |()| 0)
}

/// # Safety
/// The caller has a reference to `file`.
#[no_mangle]
unsafe extern "C" fn kapi_file_maps_uncached(file: *mut raw::kpi_file, may_begin: bool) -> bool {
    // SAFETY: the caller's reference is only borrowed, since the value is not dropped.
    let file = unsafe { FileRef::from_raw(file) }.map(ManuallyDrop::new);
    let ops = file.as_deref().and_then(FileRef::uncached_ops).filter(|_| !poisoned());
    ops.inspect(|it| it.note_mapping());
    ops.is_some_and(|it| it.is_uncached() || may_begin && it.uncache_if_contested())
}
