//! The client's state of an inode: its handle, cached attributes and lease.

use alloc::{boxed::Box, sync::Arc};
use core::{
    ops::Deref,
    sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
};

use kapi::{
    alloc::boxed,
    fd::{file_ref::FileRef, proxy::Buffers},
    fs::client::{Attr, Call, Content, FileOps, InodeOps, Mounted, PageRun},
    lock_class,
    mm::page::PAGE_LEN,
    Errno, Result, SpinLock,
};
use netproto::{
    msg::fs::{self, open, Op},
    FileId,
};

use super::{
    calls::{RequestArgs, Response},
    file::File,
    mount::Mount,
    names::Names,
    write,
};
use crate::{
    fs::{
        counters,
        wire::{self, DIRECTORY, REGULAR},
    },
    net,
    remote_fd::import_file,
};

/// Longer than the silence that ends a session, so a network fault alone never counts as a stall.
const STALL_TERMS: u64 = 5;

/// A file of the home that the mount has a handle for.
pub(super) struct Entry {
    pub(super) mount: Arc<Mount>,
    pub(super) handle: u64,
    /// The file type bits of its mode.
    pub(super) kind: u32,
    /// A process on this node has requested a lock on it, so each close must reach the home.
    pub(super) was_locked: AtomicBool,
    /// A process on this node has changed its mode, so it may have become executable.
    pub(super) was_chmoded: AtomicBool,
    /// The number of its writable open files that have been shared with other nodes.
    pub(super) shared_writers: AtomicU32,
    /// This node has no file with the same path and content.
    pub(super) lacks_local_copy: AtomicBool,
    /// The lease on the directory's mode and owner came with this mount's own change.
    pub(super) has_own_change: AtomicBool,
    /// The number of times that the home has returned this handle.
    lookups: AtomicU64,
    inodes: AtomicU32,
    /// The number of the current lease, or 0. It is changed under the mount's lock.
    lease: AtomicU64,
    /// The number of a lease on only the mode and owner of a directory, or 0.
    permission_lease: AtomicU64,
    /// That lease is used for only one term, so that the next request can obtain a full one.
    permission_lease_until_ns: AtomicU64,
    recalls: AtomicU64,
    writebacks: AtomicU64,
    pub(super) cached: SpinLock<Cached>,
}

/// The cached attributes and directory listing of a file.
#[derive(Default)]
pub(super) struct Cached {
    pub(super) attr: Attr,
    /// The ID of the latest request that has updated the attributes.
    request: u64,
    pub(super) names: Names,
}

impl Entry {
    pub(super) fn new(mount: Arc<Mount>, handle: u64, kind: u32) -> Result<Self> {
        let cached = SpinLock::new(lock_class!(c"holon-tree-known"), Cached::default())?;
        let (was_locked, lookups, inodes, lease, recalls) = Default::default();
        let (permission_lease, permission_lease_until_ns) = Default::default();
        let (was_chmoded, lacks_local_copy, has_own_change) = Default::default();
        Ok(Self {
            mount,
            handle,
            kind,
            was_locked,
            was_chmoded,
            shared_writers: 0.into(),
            lacks_local_copy,
            has_own_change,
            lookups,
            inodes,
            lease,
            permission_lease,
            permission_lease_until_ns,
            recalls,
            writebacks: 0.into(),
            cached,
        })
    }

    /// The number of the current lease, or 0 if there is none.
    pub(super) fn lease(&self) -> u64 {
        self.lease.load(Ordering::Acquire)
    }

    pub(super) fn recalls(&self) -> u64 {
        self.recalls.load(Ordering::Acquire)
    }

    /// Changes whenever data that was read earlier, but is not in the page cache, may be stale.
    pub(super) fn stamp(&self) -> [u64; 3] {
        [self.recalls(), self.lease(), self.writebacks.load(Ordering::Acquire)]
    }

    pub(super) fn has(&self, flag: u32) -> bool {
        self.cached.lock().attr.flags & flag != 0
    }

    /// The number of the file's lease and the content that it covers, if the home has named one.
    pub(super) fn content(&self) -> Result<Option<Content>> {
        if self.lease() != 0 && !self.mount.is_in_term() {
            self.renew_term()?;
        }
        // A lease begins only under this lock, so the attributes are those that came with it.
        let cached = self.cached.lock();
        let (lease, Attr { version, size, .. }) = (self.lease(), cached.attr);
        let content = Content { home: self.mount.home.get().into(), lease, version, size };
        Ok((lease != 0 && version != 0).then_some(content))
    }

    fn renew_term(&self) -> Result {
        self.mount.request(&RequestArgs::new(Op::RENEW, 0, 0)).map(drop)
    }

    /// Caches attributes. Replies can arrive out of order, so attributes without a lease replace
    /// neither newer nor leased ones.
    pub(super) fn update_attr(&self, attr: &Attr, request: u64, lease: Option<u64>) {
        let (mut cached, had) = (self.cached.lock(), self.lease() != 0);
        let (lease, permission_lease) = match attr.flags & fs::Attr::LEASED {
            0 => (None, lease),
            _ => (lease, None),
        };
        if lease.is_none() && (had || request < cached.request) {
            return;
        }
        let Attr { mode, uid, gid, flags, .. } = cached.attr;
        let keeps_permissions = lease.or(permission_lease).is_none()
            && self.permission_lease.load(Ordering::Acquire) != 0;
        let attr = &if keeps_permissions { Attr { mode, uid, gid, flags, ..*attr } } else { *attr };
        let version = |attr: &Attr| (attr.size, attr.seconds[2], attr.nanos[2]);
        let others_may_write =
            attr.flags & (fs::Attr::FOREIGN | fs::Attr::MEMORY) == fs::Attr::FOREIGN;
        if others_may_write && version(attr) != version(&cached.attr) {
            self.recalls.fetch_add(1, Ordering::AcqRel);
        }
        (cached.attr, cached.request) = (*attr, request.max(cached.request));
        if let Some(lease) = lease.filter(|_| !had) {
            self.lease.store(lease, Ordering::Release);
        }
        if let Some(permission_lease) = permission_lease {
            self.permission_lease.store(permission_lease, Ordering::Release);
            self.permission_lease_until_ns
                .store(net::now().after(wire::term()).as_ns(), Ordering::Release);
        }
    }

    pub(super) fn end_lease(&self) {
        self.permission_lease.store(0, Ordering::Release);
        self.lease.store(0, Ordering::Release);
        self.recalls.fetch_add(1, Ordering::AcqRel);
        let names = core::mem::take(&mut self.cached.lock().names);
        drop(names);
    }

    /// Makes the cached pages count as old.
    pub(super) fn invalidate_pages(&self) {
        self.recalls.fetch_add(1, Ordering::AcqRel);
    }

    /// Discards the cached pages, and removes them from all mappings.
    pub(super) fn drop_pages(&self) {
        self.invalidate_pages();
        self.drop_old_pages();
    }

    /// Does so now if they count as old, where the recall thread would do it a little later.
    pub(super) fn drop_old_pages(&self) {
        self.mount.mounted.with(|sb| sb.invalidate(self.handle));
    }

    /// Asks the home how often the file is open for writing, on all nodes together.
    pub(super) fn writers(&self) -> Result<u64> {
        let request = RequestArgs::new(Op::WRITERS, self.handle, 0);
        Ok(self.mount.request(&request)?.header()?.value.get())
    }

    pub(super) fn is_used(&self) -> bool {
        self.inodes.load(Ordering::Acquire) != 0
    }

    pub(super) fn take_lookup_count(&self) -> u64 {
        self.end_lease();
        self.lookups.swap(0, Ordering::AcqRel)
    }

    /// Sends a request about this file, and caches the attributes from the reply.
    pub(super) fn request(&self, request: &RequestArgs<'_>) -> Result<Response> {
        let mut response = self.mount.request(request)?;
        if request.op.changes_names() {
            self.mount.update_changed_dirs(request, &mut response)?;
        }
        self.mount.update_attr(self, &mut response).map(|()| response)
    }
}

/// A VFS inode's reference to an [`Entry`]. The handle is returned to the home after the last one.
pub(super) struct Inode(Arc<Entry>);

impl Inode {
    /// Counts a lookup that has returned this handle. The caller holds the mount's lock.
    pub(super) fn from_lookup(entry: &Arc<Entry>) -> Self {
        entry.lookups.fetch_add(1, Ordering::AcqRel);
        entry.inodes.fetch_add(1, Ordering::AcqRel);
        Self(entry.clone())
    }

    fn open_request<'a>(&self, call: &Call<'a>) -> RequestArgs<'a> {
        RequestArgs { flags: call.flags & open::FLAGS, ..RequestArgs::of(call, self.handle) }
    }
}

impl Clone for Inode {
    fn clone(&self) -> Self {
        self.inodes.fetch_add(1, Ordering::AcqRel);
        Self(self.0.clone())
    }
}

impl Deref for Inode {
    type Target = Entry;

    fn deref(&self) -> &Entry {
        &self.0
    }
}

impl Drop for Inode {
    fn drop(&mut self) {
        if self.inodes.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.mount.note_unused();
        }
    }
}

impl InodeOps for Inode {
    fn handle(&self) -> u64 {
        self.handle
    }

    fn lease(&self) -> u64 {
        self.0.lease()
    }

    fn permission_lease(&self) -> u64 {
        match self.0.lease() {
            0 if net::now().as_ns() < self.permission_lease_until_ns.load(Ordering::Acquire) => {
                self.permission_lease.load(Ordering::Acquire)
            }
            lease => lease,
        }
    }

    fn recalls(&self) -> u64 {
        self.0.recalls()
    }

    fn is_in_term(&self) -> bool {
        self.mount.is_in_term()
    }

    fn attr(&self) -> Attr {
        self.cached.lock().attr
    }

    fn stall_ns(&self) -> u64 {
        wire::term().times(STALL_TERMS).as_ns()
    }

    fn count_cached(&self, moved: u64, copied: u64) {
        counters::REUSED_BYTES.add(moved * PAGE_LEN as u64);
        counters::CACHED_BYTES.add(copied * PAGE_LEN as u64);
    }

    fn count_major_fault(&self) {
        counters::MAJOR_FAULTS.add(1);
    }

    fn leased_content(&self) -> Option<Content> {
        self.content().ok().flatten()
    }

    fn renew(&self) -> Result {
        self.renew_term()
    }

    fn await_closes(&self) -> Result {
        self.mount.closes.wait(&self.mount)
    }

    fn mounted(&self) -> &Mounted {
        &self.mount.mounted
    }

    fn next_dirty(&self, after: u64) -> u64 {
        self.mount.next_dirty(after).unwrap_or(0)
    }

    fn call(&self, mut call: Call<'_>) -> Result<u64> {
        if matches!(Op(call.code), Op::CHMOD | Op::SET_XATTR) {
            self.was_chmoded.store(true, Ordering::Release);
        }
        self.request(&RequestArgs::of(&call, self.handle))?.result(&mut call)
    }

    fn lookup(&self, name: &[u8], automount: bool) -> Result<Box<dyn InodeOps>> {
        if self.lacks(name) {
            counters::MISSING_KNOWN.add(1);
            return Err(Errno::ENOENT);
        }
        if let Some(inode) = self.prefetched(name) {
            return Ok(boxed(inode)?);
        }
        // The directory is being read as well as changed, so have the next path lookup ask for a
        // full lease.
        if self.has_own_change.swap(false, Ordering::Relaxed) {
            self.permission_lease_until_ns.store(0, Ordering::Release);
        }
        counters::LOOKUPS.add(1);
        let flags = automount.into();
        let response = self.mount.request(&RequestArgs {
            name,
            flags,
            ..RequestArgs::new(Op::LOOKUP, self.handle, 0)
        });
        if matches!(response, Err(Errno::ENOENT)) {
            self.count_miss();
        }
        let inode = self.mount.take_inode(&mut response?)?;
        if inode.kind != DIRECTORY {
            self.count_lookup();
        }
        Ok(boxed(inode)?)
    }

    fn create(&self, mut call: Call<'_>) -> Result<(Box<dyn InodeOps>, Box<dyn FileOps>)> {
        let request = self.open_request(&call);
        let mut response = self.mount.request(&request)?;
        if request.op.changes_names() {
            self.mount.update_changed_dirs(&request, &mut response)?;
        }
        let inode = self.mount.take_inode(&mut response)?;
        let file = File::new(&inode.0, response.take_open()?, call.flags, open::PLAIN);
        response.result(&mut call)?;
        if request.op == Op::ADOPT {
            // The open file may come with locks.
            inode.was_locked.store(true, Ordering::Release);
        }
        if inode.kind != REGULAR {
            return Err(Errno::EIO);
        }
        Ok((boxed(inode)?, boxed(file)?))
    }

    fn open(&self, call: Call<'_>) -> Result<Box<dyn FileOps>> {
        let [how, ..] = call.args;
        if how == open::DEFERRED {
            return Ok(boxed(File::new(&self.0, 0, call.flags, how))?);
        }
        let mut response = self.request(&self.open_request(&call))?;
        let mut file = File::new(&self.0, response.take_open()?, call.flags, how);
        file.is_confined = how == open::EXEC && response.header()?.value.get() != 0;
        Ok(boxed(file)?)
    }

    fn stream(&self, call: Call<'_>) -> Result<FileRef> {
        let mut response = self.request(&self.open_request(&call))?;
        // This keeps the remote file open at home until we have our own reference.
        let _open = File::new(&self.0, response.take_open()?, call.flags, open::STREAM);
        import_file(self.mount.home, FileId(response.header()?.value.get()), call.flags)
    }

    fn take_lookup_count(&self) -> u64 {
        self.0.take_lookup_count()
    }

    fn write_pages(&self, runs: &mut [PageRun], from: &mut Buffers<'_>) {
        write::pages(self, runs, from);
        self.writebacks.fetch_add(1, Ordering::AcqRel);
    }
}
