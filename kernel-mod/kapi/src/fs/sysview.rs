//! The system view, which a job sees at `/proc` and `/sys` away from home, and open files of those
//! directories on any node.

use core::slice;

use rust_alloc::vec::Vec;

use crate::{
    alloc::{copied_vec, zeroed_vec},
    base::panic::poisoned,
    errno::{to_code, Errno, Result},
    fd::file_ref::FileRef,
    global::Global,
    module::Unloading,
    raw,
    task::Task,
};

/// The properties of the calling task that decide what it sees.
pub use crate::raw::kpi_sysview_caller as Caller;
/// Where the real file of a path is. The default is this node.
pub use crate::raw::kpi_sysview_route as Route;
pub use crate::raw::{
    KPI_SYSVIEW_FOLLOW as FOLLOW, KPI_SYSVIEW_INSPECT as INSPECT, KPI_SYSVIEW_MAGIC as MAGIC,
    KPI_SYSVIEW_READ as READ, KPI_SYSVIEW_WRITE as WRITE,
};

/// Decides what the view shows. All methods run in a task of the view's job.
pub trait Policy: Sync {
    /// Whether the caller's lookup stays in the view. It must not sleep.
    fn is_seen(&self) -> bool;
    /// Finds the real file of an absolute path, for [`READ`] or another access.
    fn route(&self, path: &[u8], access: u32) -> Result<Route>;
    /// The text to show instead of this node's `stat` or `status` of a process, if it differs.
    fn rewrite(&self, pid: u32, text: &[u8]) -> Result<Option<Vec<u8>>>;
}

static POLICY: Global<&'static dyn Policy> = Global::new();

/// Sets the policy. Without one, all files are this node's.
pub fn set_policy(policy: &'static dyn Policy) -> Result {
    POLICY.set(policy).map(drop)
}

/// Removes the policy. No view exists by then, because each pins the module.
pub fn unload(token: &Unloading) {
    POLICY.clear(token);
}

fn policy() -> Option<&'static dyn Policy> {
    POLICY.get().filter(|_| !poisoned()).copied()
}

/// Describes the calling task, without sleeping.
pub fn caller() -> Caller {
    let mut caller = Caller::default();
    // SAFETY: a writable structure.
    unsafe { raw::kpi_sysview_caller_get(&raw mut caller) };
    caller
}

/// Whether this node has a task with this ID in the caller's namespace. A zombie counts.
pub fn has_task(id: u32) -> bool {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_sysview_has_task(id) }
}

/// The PID, if a descriptor of the caller is a process's directory in the view. `ENOENT` or `ESRCH`
/// if that process has been reaped, even if another has its PID now. May ask the home.
pub fn process_of(fd: u32) -> Result<Option<u32>> {
    // SAFETY: the shim checks the number.
    Errno::check(unsafe { raw::kpi_sysview_process_of(fd) }).map(|pid| (pid != 0).then_some(pid))
}

/// The path of the caller's cgroup, from the root of the hierarchy.
pub fn own_cgroup() -> Result<Vec<u8>> {
    const LEN_MAX: usize = 4096;
    let mut path = zeroed_vec(LEN_MAX)?;
    // SAFETY: a buffer of that length.
    let len = unsafe { raw::kpi_sysview_own_cgroup(path.as_mut_ptr(), LEN_MAX) };
    path.truncate(usize::try_from(len).map_err(|_| Errno::from_code(len))?);
    Ok(path)
}

/// The file behind one of the view. Any other file stands for itself.
pub fn real_file(file: &FileRef) -> Option<FileRef> {
    // SAFETY: a live file; the result is a reference.
    unsafe { FileRef::from_raw(raw::kpi_sysview_real(file.as_raw())) }
}

/// Whether the process or device that a file describes is known to be gone.
pub fn is_gone(file: &FileRef) -> bool {
    // SAFETY: a live file.
    unsafe { raw::kpi_sysview_is_gone(file.as_raw()) }
}

/// Whether an open `/proc/PID/mem` refers to the present address space of this process.
pub fn is_memory_of(file: &FileRef, task: &Task) -> bool {
    // SAFETY: a live file and a live task.
    unsafe { raw::kpi_sysview_is_memory_of(file.as_raw(), task.as_raw()) }
}

/// For a file of procfs that consists of records: the index of the next one, and the text that has
/// been generated but not read.
pub fn unread(file: &FileRef, len_max: usize) -> Result<Option<(u64, Vec<u8>)>> {
    let (mut text, mut index) = (zeroed_vec(len_max)?, 0);
    // SAFETY: a live file, a writable integer, and a buffer of that length.
    let len = unsafe {
        raw::kpi_sysview_unread(file.as_raw(), &raw mut index, text.as_mut_ptr(), len_max)
    };
    let text = usize::try_from(len).ok().and_then(|len| text.get(..len));
    text.map(|text| Ok((index, copied_vec(text)?))).transpose()
}

/// Makes a read at `position` continue with the result of [`unread`].
pub fn resume(file: &FileRef, position: u64, index: u64, text: &[u8]) -> Result {
    // SAFETY: a live file, and a buffer of that length.
    Errno::check(unsafe {
        raw::kpi_sysview_resume(file.as_raw(), position, index, text.as_ptr(), text.len())
    })
    .map(drop)
}

/// Like [`FileRef::open_no_symlinks`], but ignores the file's owner and mode. The caller has to
/// check that it is one of its own entries in `/proc`.
pub fn open_own(path: &[u8], flags: u32, mode: u32) -> Result<FileRef> {
    let (mut path_z, mut err) = (zeroed_vec(path.len() + 1)?, 0);
    path_z[..path.len()].copy_from_slice(path);
    // SAFETY: a terminated string, a writable integer; the result is a reference.
    let file = unsafe {
        FileRef::from_raw(raw::kpi_sysview_open_own(path_z.as_ptr(), flags, mode, &raw mut err))
    };
    file.ok_or_else(|| Errno::from_code(err.into()))
}

/// Creates a file that stands for one which this node lacks. Reads and writes fail with `errno`.
pub fn open_absent(path: &[u8], flags: u32, mode: u32, errno: Errno) -> Result<FileRef> {
    let origin = raw::kpi_absent { path: path.as_ptr(), len: path.len(), flags, mode };
    let mut err = errno.code();
    // SAFETY: a path of that length, and a writable integer; the result is a reference.
    let file = unsafe { FileRef::from_raw(raw::kpi_absent_open(&raw const origin, &raw mut err)) };
    file.ok_or_else(|| Errno::from_code(err.into()))
}

/// Whether the file comes from [`open_absent`].
pub fn is_absent(file: &FileRef) -> bool {
    // SAFETY: a live file.
    !unsafe { raw::kpi_absent_origin(file.as_raw()) }.is_null()
}

/// The path, flags and mode that were given to [`open_absent`].
pub fn absent_origin(file: &FileRef) -> Result<(Vec<u8>, u32, u32)> {
    // SAFETY: a live file. The result is null, or is constant and lives as long as the file.
    let origin = unsafe { raw::kpi_absent_origin(file.as_raw()).as_ref() }.ok_or(Errno::EINVAL)?;
    // SAFETY: likewise for its path, which has that length.
    let path = unsafe { slice::from_raw_parts(origin.path, origin.len) };
    Ok((copied_vec(path)?, origin.flags, origin.mode))
}

#[no_mangle]
extern "C" fn kapi_sysview_is_seen() -> bool {
    policy().is_some_and(Policy::is_seen)
}

/// # Safety
/// `path` has `len` bytes, and `out` is writable.
#[no_mangle]
unsafe extern "C" fn kapi_sysview_route(
    path: *const u8,
    len: usize,
    access: u32,
    out: *mut Route,
) -> i32 {
    // SAFETY: by the function's contract.
    let (path, out) = unsafe { (slice::from_raw_parts(path, len), &mut *out) };
    let route = policy().ok_or(Errno::EIO).and_then(|policy| policy.route(path, access));
    to_code(route.map(|route| *out = route))
}

/// # Safety
/// `text` has `room` initialized bytes.
#[no_mangle]
unsafe extern "C" fn kapi_sysview_rewrite(pid: u32, text: *mut u8, len: usize, room: usize) -> i64 {
    // SAFETY: by the function's contract.
    let text = unsafe { slice::from_raw_parts_mut(text, room) };
    let mut rewrite = || -> Result<usize> {
        let old = text.get(..len).filter(|_| len < room).ok_or(Errno::EOVERFLOW)?;
        let Some(new) = policy().ok_or(Errno::EIO)?.rewrite(pid, old)? else {
            return Ok(len);
        };
        text.get_mut(..new.len()).ok_or(Errno::EOVERFLOW)?.copy_from_slice(&new);
        Ok(new.len())
    };
    rewrite().map_or_else(|errno| errno.code().into(), |len| len as i64)
}
