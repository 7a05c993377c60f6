//! The safe interface to the VFS side of holonfs. The module implements [`InodeOps`] and
//! [`FileOps`].

pub mod content;
pub(crate) mod entry;

use core::{marker::PhantomData, ptr::NonNull};

use rust_alloc::{boxed::Box, vec::Vec};
use spin::Once;

/// The attributes that `statx` returns, and the `KPI_ATTR_*` flags.
pub use crate::raw::kpi_attr as Attr;
/// The version of a regular file that a lease covers.
pub use crate::raw::kpi_content as Content;
/// Consecutive dirty pages that travel in one message.
pub use crate::raw::kpi_page_run as PageRun;
use crate::{
    errno::{Errno, Result},
    fd::{
        file_ref::{FileRef, KIND_REGULAR},
        proxy::Buffers,
    },
    lock_class,
    mm::uncached::UncachedOps,
    raw,
    task::Task,
    Mutex,
};

/// The most runs that [`InodeOps::write_pages`] is given at once.
pub const PAGE_RUNS_MAX: usize = raw::KPI_PAGE_RUNS_MAX as usize;

/// The shims' numbers of operations and flags.
pub mod numbers {
    pub use crate::raw::{
        KPI_ATTR_ACL, KPI_ATTR_FOREIGN, KPI_ATTR_MEMORY, KPI_ATTR_NOEXEC, KPI_ATTR_NOSYMFOLLOW,
        KPI_ATTR_READABLE, KPI_LOCK_OF_OPEN, KPI_LOCK_TEST, KPI_LOCK_TYPE, KPI_LOCK_WAIT,
        KPI_LOCK_WHOLE, KPI_MAP_COMPLETES, KPI_MAP_RESTARTS, KPI_OPEN_ASKS_CONFINEMENT,
        KPI_OPEN_EXEC, KPI_OPEN_LATE, KPI_OPEN_PLAIN, KPI_OPEN_STREAM, KPI_OP_ACCESS, KPI_OP_ADOPT,
        KPI_OP_ALLOCATE, KPI_OP_CHMOD, KPI_OP_CHOWN, KPI_OP_CREATE, KPI_OP_FLUSH, KPI_OP_GET_XATTR,
        KPI_OP_HAS_LOCK, KPI_OP_LINK, KPI_OP_LIST_LOCKS, KPI_OP_LOCK, KPI_OP_MAKE, KPI_OP_MAP,
        KPI_OP_OPEN, KPI_OP_PROTECTED, KPI_OP_READLINK, KPI_OP_REMOVE, KPI_OP_REMOVE_XATTR,
        KPI_OP_RENAME, KPI_OP_SEEK, KPI_OP_SET_XATTR, KPI_OP_STATFS, KPI_OP_SYMLINK, KPI_OP_SYNC,
        KPI_OP_SYNC_ALL, KPI_OP_TRUNCATE, KPI_OP_UTIMES, KPI_OP_WATCH, KPI_PROTECTED_FIFOS,
        KPI_PROTECTED_REGULAR, KPI_PROTECTED_SYMLINKS, KPI_SYNC_DATA, KPI_SYNC_FS,
        KPI_TRANSFER_APPEND, KPI_TRANSFER_PAGES, KPI_TRANSFER_SYNC, KPI_WATCH_ADD,
        KPI_WATCH_NARROW,
    };
}

/// An operation and its arguments, whose meaning `netproto::msg::fs` defines.
#[derive(Default)]
pub struct Call<'a> {
    /// The operation.
    pub code: u16,
    /// Its flags.
    pub flags: u32,
    /// Its numeric arguments.
    pub args: [u64; 4],
    /// A second handle.
    pub other: u64,
    /// A name.
    pub name: &'a [u8],
    /// Its input data.
    pub data: &'a [u8],
    /// The buffer for the reply's data. The call returns the length written.
    pub out: &'a mut [u8],
}

/// The credentials that a file operation is checked against.
#[derive(Clone, Copy)]
pub struct Caller<'a> {
    /// The file system user ID.
    pub uid: u32,
    /// The file system group ID.
    pub gid: u32,
    /// The supplementary groups, sorted.
    pub groups: &'a [u32],
    /// Effective capabilities.
    pub caps: u64,
    /// The umask for new files.
    pub umask: u16,
}

impl Caller<'static> {
    /// The credentials for callers that the job does not have, such as its init on another node,
    /// which has to look up its mount points.
    pub const NOBODY: Self = Self { uid: 65534, gid: 65534, groups: &[], caps: 0, umask: 0 };
}

impl Caller<'_> {
    /// The result points to the groups.
    pub(crate) fn to_raw(self) -> Result<raw::kpi_caller> {
        let Self { uid, gid, groups, caps, umask } = self;
        let groups_count = u32::try_from(groups.len()).map_err(|_| Errno::EINVAL)?;
        let (groups, umask) = (groups.as_ptr(), umask.into());
        Ok(raw::kpi_caller { caps, uid, gid, umask, groups_count, groups })
    }
}

/// Calls a function with the current task's credentials, or with `None` in a kernel thread.
pub fn with_caller<T>(act: impl FnOnce(Option<Caller<'_>>) -> T) -> T {
    let mut found = raw::kpi_caller::default();
    // SAFETY: a writable structure.
    if !unsafe { raw::kpi_fs_caller(&raw mut found) } {
        return act(None);
    }
    // SAFETY: the groups are part of the task's credentials, which only a `CurrentTask` can change.
    let groups = unsafe { core::slice::from_raw_parts(found.groups, found.groups_count as usize) };
    let raw::kpi_caller { uid, gid, caps, umask, .. } = found;
    act(Some(Caller { uid, gid, groups, caps, umask: umask as u16 }))
}

/// The implementation of an inode. Its drop and the first nine methods may run in any context.
pub trait InodeOps: Send + Sync {
    /// Its handle, which is unique within the mount and never 0.
    fn handle(&self) -> u64;
    /// The unique number of its current lease, or 0 if there is none.
    fn lease(&self) -> u64;
    /// The same, or else the number of a lease that covers only its mode, owner and flags.
    fn permission_lease(&self) -> u64;
    /// A count of its recalls. Pages that were cached before the last increment are stale.
    fn recalls(&self) -> u64;
    /// Whether the mount's leases are within their term.
    fn is_in_term(&self) -> bool;
    /// The cached attributes.
    fn attr(&self) -> Attr;
    /// After how long without progress a killed process stops waiting for writeback.
    fn stall_ns(&self) -> u64;
    /// Counts the pages that it has got from the content cache.
    fn count_cached(&self, moved: u64, copied: u64);
    /// Counts a page fault that did not find its page in the page cache.
    fn count_major_fault(&self);
    /// What its lease covers, if the home has named a version. Renews the term if necessary.
    fn leased_content(&self) -> Option<Content>;
    /// Starts a new term with a round trip, which also delivers all earlier recalls.
    fn renew(&self) -> Result;
    /// Waits for the closes that its mount has sent one-way. Fails only if the caller is killed.
    fn await_closes(&self) -> Result;
    /// The superblock of its mount.
    fn mounted(&self) -> &Mounted;
    /// The next handle in its mount that may have dirty pages, or 0.
    fn next_dirty(&self, after: u64) -> u64;
    /// Executes an operation on the home.
    fn call(&self, call: Call<'_>) -> Result<u64>;
    /// Looks up a name in this directory.
    fn lookup(&self, name: &[u8], automount: bool) -> Result<Box<dyn InodeOps>>;
    /// Creates and opens a regular file, or adopts one that is open on the home.
    fn create(&self, call: Call<'_>) -> Result<(Box<dyn InodeOps>, Box<dyn FileOps>)>;
    /// Opens a file or directory.
    fn open(&self, call: Call<'_>) -> Result<Box<dyn FileOps>>;
    /// Opens a named pipe or device, and returns a proxy file for it.
    fn stream(&self, call: Call<'_>) -> Result<FileRef>;
    /// Ends its lease and takes its lookup count, which the caller must return to the home.
    fn take_lookup_count(&self) -> u64;
    /// Sends dirty pages home, and sets the error of each run.
    fn write_pages(&self, runs: &mut [PageRun], from: &mut Buffers<'_>);
}

/// The implementation of an open file.
pub trait FileOps: Send + Sync {
    /// Executes an operation on the home.
    fn call(&self, call: Call<'_>) -> Result<u64>;
    /// Makes its drop send the close without waiting for the reply.
    fn close_one_way(&mut self);
    /// Whether it was opened for an exec, and a security module of the home would confine it.
    fn is_confined(&self) -> bool;
    /// Reads at home.
    fn read(&self, offset: u64, to: &mut Buffers<'_>, flags: u32) -> Result<u64>;
    /// Writes at home, and sets the offset to the end of the written data.
    fn write(&self, offset: &mut u64, from: &mut Buffers<'_>, flags: u32) -> Result<u64>;
    /// Emits the directory's entries from a position on, and returns the position to continue at.
    fn list(&self, position: i64, to: &mut Entries<'_>) -> Result<i64>;
    /// Exports it as a remote file, and returns the ID with which any node can adopt it.
    fn export(&self) -> Result<u64>;
    /// The slot of its home.
    fn home(&self) -> u32;
    /// Gives the position and the status flags of `file`, which is this one, to the home's open
    /// file, and sets [`Self::proxy`]. The caller holds the lock of the position.
    fn share(&self, file: &FileRef) -> Result;
    /// The proxy for the home's open file, once it has been shared.
    fn proxy(&self) -> Option<&FileRef>;
    /// The processes with a shared writable mapping of its file, if no other node writes to it.
    fn exclusive_mappers(&self) -> Result<Vec<Task>>;
    /// How many open files at home can write to its file.
    fn writers(&self) -> Result<u64>;
    /// The number of this node's lease on its file, or 0 if there is none.
    fn lease(&self) -> u64;
    /// Makes the next access discard the cached pages of its file.
    fn invalidate(&self);
    /// Whether the process `pid` holds POSIX locks through it, which it keeps from then on.
    fn claim_locks(&self, pid: u32) -> Result<bool>;
    /// Makes a close by this [`Task::lock_owner`] release the POSIX locks of the process `pid`.
    fn attach_locks(&self, owner: u64, pid: u32) -> Result;
    /// Undoes that. Returns whether the owner stood for the process `pid`.
    fn detach_locks(&self, owner: u64, pid: u32) -> bool;
    /// Releases the POSIX locks of the process `pid`, which no owner stands for.
    fn release_locks(&self, pid: u32);
    /// Requests permission to store through mappings of it.
    fn request_stores(&self) -> Result;
    /// Its operations for uncached mappings.
    fn uncached_ops(&self) -> &dyn UncachedOps;
}

/// An entry of a directory.
pub struct DirEntry<'a> {
    /// Its name.
    pub name: &'a [u8],
    /// Its inode's number.
    pub ino: u64,
    /// Its position in the directory.
    pub position: i64,
    /// `DT_*`.
    pub kind: u8,
}

/// The buffer of a `getdents` call.
pub struct Entries<'a>(NonNull<raw::dir_context>, PhantomData<&'a mut ()>);

impl Entries<'_> {
    /// Appends an entry, or returns false if the buffer is full.
    pub fn put(&mut self, entry: &DirEntry<'_>) -> bool {
        let DirEntry { name, ino, position, kind } = *entry;
        let to = self.0.as_ptr();
        // SAFETY: the context of the running call; the name is readable for its length.
        unsafe { raw::kpi_fs_emit(to, name.as_ptr(), name.len(), ino, position, kind.into()) }
    }
}

/// An inotify event.
pub struct Event<'a> {
    /// The watched file or directory.
    pub handle: u64,
    /// `IN_*`.
    pub mask: u32,
    /// Connects the two events of a rename.
    pub cookie: u32,
    /// The name within the watched directory, or empty.
    pub name: &'a [u8],
}

/// A superblock with its root.
pub struct SuperBlock(NonNull<raw::super_block>);

// SAFETY: it has locks of its own, and is only reached through the `Mounted` that keeps it alive.
unsafe impl Send for SuperBlock {}

impl SuperBlock {
    /// Drops a file's stale pages and unused dentries.
    pub fn invalidate(&self, handle: u64) {
        // SAFETY: a live superblock.
        unsafe { raw::kpi_fs_invalidate(self.0.as_ptr(), handle) }
    }

    /// Whether pages of a file are being read, which [`SuperBlock::invalidate`] would wait for.
    pub fn is_being_read(&self, handle: u64) -> bool {
        // SAFETY: a live superblock.
        unsafe { raw::kpi_fs_is_being_read(self.0.as_ptr(), handle) }
    }

    /// Whether a file is open, or a directory or anything below it is in use.
    pub fn is_used(&self, handle: u64) -> bool {
        // SAFETY: a live superblock.
        unsafe { raw::kpi_fs_is_used(self.0.as_ptr(), handle) }
    }

    /// Moves a file or directory to the path that it has at home now, with the directories above.
    /// `is_only_name` says that this mount has never found it by another of its hard links.
    pub fn move_dentry(&self, handle: u64, path: &[u8], is_only_name: bool) {
        let sb = self.0.as_ptr();
        // SAFETY: a live superblock; the path is readable for its length.
        unsafe { raw::kpi_fs_move_dentry(sb, handle, path.as_ptr(), path.len(), is_only_name) }
    }

    /// Unhashes the name of a file or directory that the home has removed.
    pub fn unhash(&self, handle: u64) {
        // SAFETY: a live superblock.
        unsafe { raw::kpi_fs_unhash(self.0.as_ptr(), handle) }
    }

    /// The processes that have a shared writable mapping of a file.
    pub fn mappers(&self, handle: u64) -> Result<Vec<Task>> {
        let mut all: Vec<Task> = Vec::new();
        loop {
            all.try_reserve(1)?;
            let after = all.last().map_or(0, Task::identity);
            // SAFETY: a live superblock; the result is a reference.
            let next = unsafe { raw::kpi_fs_next_mapper(self.0.as_ptr(), handle, after) };
            let Some(next) = NonNull::new(next) else { return Ok(all) };
            all.push(Task(next));
        }
    }

    /// Delivers an event to the inotify watches on this node.
    pub fn notify(&self, Event { handle, mask, cookie, name }: Event<'_>) {
        let sb = self.0.as_ptr();
        // SAFETY: a live superblock; the name is readable for its length.
        unsafe { raw::kpi_fs_notify(sb, handle, mask, cookie, name.as_ptr(), name.len()) }
    }

    /// If no inotify watch here wants this event, asks the home to send only the wanted ones.
    pub fn narrow_watch(&self, handle: u64, mask: u32) {
        // SAFETY: a live superblock.
        unsafe { raw::kpi_fs_narrow_watch(self.0.as_ptr(), handle, mask) }
    }

    /// Writes a path of a file within the mount, and returns its length.
    pub fn path(&self, handle: u64, out: &mut [u8]) -> Result<usize> {
        let sb = self.0.as_ptr();
        // SAFETY: a live superblock; `out` is writable for its length.
        Errno::check_len(unsafe { raw::kpi_fs_path(sb, handle, out.as_mut_ptr(), out.len()) })
    }

    /// Drops all unused dentries and their inodes.
    pub fn shrink(&self) {
        // SAFETY: a live superblock.
        unsafe { raw::kpi_fs_shrink(self.0.as_ptr()) }
    }

    /// Starts the writeback of all dirty pages, and does not wait for it.
    pub fn start_writeback(&self) {
        // SAFETY: a live superblock.
        unsafe { raw::kpi_fs_start_writeback(self.0.as_ptr()) }
    }
}

/// The superblock of a mount, from mounting until unmounting.
///
/// # Invariants
/// The superblock is removed under the lock before it is shut down.
pub struct Mounted(Mutex<Option<SuperBlock>>);

impl Mounted {
    /// Creates an empty slot.
    pub fn new() -> Result<Self> {
        Ok(Self(Mutex::new(lock_class!(c"holon-tree-mounted"), None)?))
    }

    /// Calls `act` with the superblock, which stays active meanwhile. Callers run concurrently.
    pub fn with(&self, act: impl FnOnce(&SuperBlock)) {
        let guard = self.0.lock();
        // SAFETY: by the invariant it is not freed while we hold the lock.
        let pinned = guard.as_ref().filter(|sb| unsafe { raw::kpi_fs_pin(sb.0.as_ptr()) });
        let Some(sb) = pinned.map(|sb| SuperBlock(sb.0)) else { return };
        drop(guard);
        act(&sb);
        // SAFETY: the reference from above.
        unsafe { raw::kpi_fs_unpin(sb.0.as_ptr()) }
    }
}

/// Takes the source of a mount, and returns its root directory.
pub type MountFn = fn(&[u8]) -> Result<Box<dyn InodeOps>>;

static MOUNT: Once<MountFn> = Once::new();

/// The registration of the file system type. Each mount pins the module.
pub struct Registration(());

impl Registration {
    /// Registers the type. `EEXIST` on any call but the first.
    pub fn new(mount: MountFn) -> Result<Self> {
        if MOUNT.is_completed() {
            return Err(Errno::EEXIST);
        }
        MOUNT.call_once(|| mount);
        // SAFETY: this is the first call.
        Errno::check(unsafe { raw::kpi_fs_register() }).map(|_| Self(()))
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        // SAFETY: it was registered, and nothing is mounted while the module unloads.
        unsafe { raw::kpi_fs_unregister() }
    }
}

/// If the caller's root is on holonfs, writes back its dirty pages and waits for its closes. Fails
/// with `EINTR` if the caller is killed.
pub fn flush_writes() -> Result {
    // SAFETY: no condition on the caller.
    Errno::check(unsafe { raw::kpi_fs_flush_writes(core::ptr::null_mut()) }).map(drop)
}

/// Writes back the dirty pages of one file.
pub fn write_back(file: &FileRef) -> Result {
    // SAFETY: a live file.
    Errno::check(unsafe { raw::kpi_fs_write_back(file.as_raw()) }).map(drop)
}

/// Like [`write_back`], and calls `on_progress` at intervals while the home keeps taking pages,
/// and at the end: many small files can take as long as a large one.
pub fn write_back_reporting(file: &FileRef, on_progress: impl Fn()) -> Result {
    let mut pass = 0;
    // SAFETY: a live file, a writable pointer.
    while Errno::check(unsafe { raw::kpi_fs_write_back_step(file.as_raw(), &raw mut pass) })? != 0 {
        on_progress();
    }
    on_progress();
    Ok(())
}

/// The implementation of an open holonfs file, or `None` for any other file.
pub fn open_of(file: &FileRef) -> Option<&dyn FileOps> {
    // SAFETY: a live file.
    let open = unsafe { raw::kpi_fs_open_of(file.as_raw()) };
    // SAFETY: the pointer was stored at the open, and lives as long as the file.
    (!open.is_null()).then(|| unsafe { entry::open(open) })
}

/// Like [`open_of`], for a regular file only.
pub fn regular_of(file: &FileRef) -> Option<&dyn FileOps> {
    open_of(file).filter(|_| file.info().kind == KIND_REGULAR)
}

/// If a file of holonfs has been [shared](share), the proxy that has its position and its flags.
pub fn proxy_of(file: &FileRef) -> Option<&FileRef> {
    // SAFETY: a live file.
    let is_shared = !unsafe { raw::kpi_fs_proxy_of(file.as_raw()) }.is_null();
    open_of(file).filter(|_| is_shared)?.proxy()
}

/// Makes a regular file of holonfs use the position of the home's open file from now on, so that
/// processes on other nodes can use that too. Returns the proxy for it.
pub fn share(file: &FileRef) -> Result<&FileRef> {
    let open = regular_of(file).ok_or(Errno::EINVAL)?;
    // SAFETY: a live file.
    Errno::check(unsafe { raw::kpi_fs_lock_position(file.as_raw()) })?;
    let result = if proxy_of(file).is_none() { open.share(file) } else { Ok(()) };
    // SAFETY: this task has taken the lock above.
    unsafe { raw::kpi_fs_unlock_position(file.as_raw(), result.is_ok()) };
    result.and_then(|()| open.proxy().ok_or(Errno::EIO))
}

/// The file that has the position and the flags of a descriptor of the caller.
pub fn resolve_fd(fd: i32) -> Result<FileRef> {
    let file = FileRef::of_fd(fd)?;
    Ok(proxy_of(&file).cloned().unwrap_or(file))
}

/// Opens a file that [`FileOps::export`] has exported, in the mount with this root.
pub fn adopt(root: &FileRef, id: u64, flags: u32) -> Result<FileRef> {
    let mut out = core::ptr::null_mut();
    // SAFETY: a live file, a writable pointer.
    Errno::check(unsafe { raw::kpi_fs_adopt(root.as_raw(), id, flags, &raw mut out) })?;
    // SAFETY: a new file, whose one reference is ours.
    unsafe { FileRef::from_raw(out) }.ok_or(Errno::EIO)
}
