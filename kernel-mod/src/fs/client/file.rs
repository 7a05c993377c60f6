//! The client's state of an open file.

use alloc::{sync::Arc, vec::Vec};
use core::sync::atomic::{AtomicU64, Ordering};

use kapi::{
    fd::{
        file_locks::Locks,
        file_ref::FileRef,
        proxy::{self, Buffers},
    },
    fs::client::{
        flush_writes,
        numbers::{KPI_MAP_COMPLETES, KPI_MAP_RESTARTS},
        Call, Entries, FileOps,
    },
    lock_class,
    mm::uncached::UncachedOps,
    task::Task,
    Errno, Global, Mutex, Result,
};
use netproto::{
    msg::fs::{close, export, lock, map, open, transfer, Attr, Op},
    FileId,
};
use sched_migrate::guard::files::{O_APPEND, O_NONBLOCK};

use super::{
    calls::RequestArgs,
    inode::Entry,
    mapping::{self, Contested},
    mount::Mount,
    read::Read,
    uncached::Uncached,
    window::Readahead,
    write::Write,
};
use crate::{fs::wire, job::events::ProcessEvent, remote_fd::import_file};

/// The number of reads and writes that go to the home before the file is reported as slow.
const SLOW_ROUND_TRIPS: u64 = 1000;

/// The most closes of a mount that may be unconfirmed, so that they cannot fill the home's queue.
const UNCONFIRMED_CLOSES_MAX: u64 = 64;

/// The closes that a mount has sent without waiting. The home orders the mount's later requests
/// after them. Pipe data and exit statuses take other paths, so their senders call
/// [`Closes::wait`].
#[derive(Default)]
pub(super) struct Closes {
    sent: AtomicU64,
    done: AtomicU64,
}

impl Closes {
    /// Sends a close, and waits only if too many are unconfirmed.
    fn send(&self, mount: &Mount, close: RequestArgs<'_>) {
        RequestArgs { flags: close::ORDERED, ..close }.send_one_way(mount.home, mount.id);
        let sent = self.sent.fetch_add(1, Ordering::AcqRel) + 1;
        if sent.saturating_sub(self.done.load(Ordering::Acquire)) >= UNCONFIRMED_CLOSES_MAX {
            // The close has been sent, whether or not the caller is killed.
            let _ = self.wait(mount);
        }
    }

    /// Waits until all closes so far are complete. Fails only if the caller is killed: if the mount
    /// is lost, the home has closed its files anyway.
    pub(super) fn wait(&self, mount: &Mount) -> Result {
        let sent = self.sent.load(Ordering::Acquire);
        if self.done.load(Ordering::Acquire) >= sent {
            return Ok(());
        }
        match mount.request(&RequestArgs::new(Op::BARRIER, 0, 0)) {
            Ok(_) => drop(self.done.fetch_max(sent, Ordering::AcqRel)),
            Err(Errno::EINTR) => return Err(Errno::EINTR),
            Err(_) => {}
        }
        Ok(())
    }
}

/// An open file. One that was opened read-only under a lease is opened at home only when needed.
pub(super) struct File {
    pub(super) entry: Arc<Entry>,
    /// The ID of the open file at home, or 0 until one is needed.
    open: AtomicU64,
    pub(super) writes: bool,
    /// Other processes can observe that it is open at home, so its close must be synchronous.
    is_observable: bool,
    closes_one_way: bool,
    /// It is a program that a security module of the home would confine.
    pub(super) is_confined: bool,
    /// The file's recall count plus one when the home last permitted stores through a mapping, or 0
    /// if it never has.
    stores_at: AtomicU64,
    exported: AtomicU64,
    /// The proxy for the home's open file, once processes on other nodes may use that.
    proxy: Global<FileRef>,
    round_trips: AtomicU64,
    /// Absent if there was no memory. A reader that finds it locked does without.
    readahead: Option<Mutex<Readahead>>,
    pub(super) uncached: Uncached,
}

impl File {
    pub(super) fn new(entry: &Arc<Entry>, open: u64, flags: u32, how: u64) -> Self {
        let (entry, writes) = (entry.clone(), wire::writes(flags));
        let is_observable = writes || matches!(how, open::EXEC | open::STREAM);
        let (closes_one_way, stores_at, exported, round_trips) = Default::default();
        Self {
            entry,
            open: open.into(),
            writes,
            is_observable,
            closes_one_way,
            is_confined: false,
            stores_at,
            exported,
            proxy: Global::new(),
            round_trips,
            readahead: Mutex::new(lock_class!(c"holon-tree-ahead"), Readahead::default()).ok(),
            uncached: Default::default(),
        }
    }

    /// Returns the ID of the open file at home, and opens it there first if necessary.
    pub(super) fn open_id(&self) -> Result<u64> {
        if self.open.load(Ordering::Acquire) == 0 {
            let mut response = self.entry.request(&RequestArgs::new(
                Op::OPEN,
                self.entry.handle,
                open::DEFERRED,
            ))?;
            let new = response.header()?.open.get();
            if self.open.compare_exchange(0, new, Ordering::AcqRel, Ordering::Acquire).is_ok() {
                response.take_open()?;
            }
        }
        Ok(self.open.load(Ordering::Acquire))
    }

    fn forward(&self, mut call: Call<'_>) -> Result<u64> {
        let entry = &self.entry;
        entry
            .request(&RequestArgs {
                open: self.open_id()?,
                ..RequestArgs::of(&call, entry.handle)
            })?
            .result(&mut call)
    }

    fn lock(&self, mut call: Call<'_>) -> Result<u64> {
        let (Entry { mount, handle, was_locked, .. }, [table, .., pid]) = (&*self.entry, call.args);
        was_locked.store(true, Ordering::Release);
        if call.flags & (lock::FLOCK | lock::OFD) != 0 {
            return self.forward(call);
        }
        let name = mount.lockers.name(*handle, table, pid);
        call.args[0] = name;
        mount.lockers.add(*handle, table, name)?;
        let result = self.forward(call)?;
        // Another thread may have closed a descriptor of the file during the wait.
        mount.lockers.add(*handle, table, name).map(|()| result)
    }

    /// The locks of a task, as `KPI_LOCKS_*`. Only those under its own PID can move with it.
    fn locks(&self, mut call: Call<'_>) -> Result<u64> {
        let [table, .., pid] = call.args;
        call.args[0] = self.entry.mount.lockers.name(self.entry.handle, table, pid);
        let is_own = call.args[0] == pid;
        let locks = Locks(self.forward(call)? as u32);
        let fixed = if !is_own && locks.has(Locks::POSIX) { Locks::FIXED_OWNER.0 } else { 0 };
        Ok((locks.0 | fixed).into())
    }

    fn count_round_trip(&self) {
        if self.round_trips.fetch_add(1, Ordering::Relaxed) + 1 == SLOW_ROUND_TRIPS {
            self.entry.mount.report_caller(ProcessEvent::FileSlow);
        }
    }

    /// Requests permission to store through a mapping. If the file has another writer, the process
    /// migrates home if it can, and restarts its call there.
    fn may_store_or_restart(&self) -> Result {
        let (Entry { mount, handle, .. }, result) = (&*self.entry, self.may_store());
        if result != Err(Errno::ENODEV) {
            return result;
        }
        mapping::contest(mount, *handle);
        match (mapping::hooks()?.migrate_caller)(Contested {
            mount: mount.clone(),
            handle: *handle,
        }) {
            true => Err(Errno::ERESTARTNOINTR),
            false => result,
        }
    }

    /// The same for a mapping that has to be made in any case. Its process returns afterwards.
    fn may_store_or_leave(&self) -> Result {
        match self.may_store_or_restart() {
            Err(Errno::ERESTARTNOINTR) => self.track_stores(u64::MAX),
            result => result,
        }
    }

    fn request_export(&self, flags: u32) -> Result<u64> {
        let request = RequestArgs {
            open: self.open_id()?,
            flags,
            ..RequestArgs::new(Op::EXPORT, self.entry.handle, 0)
        };
        let id = self.entry.request(&request)?.header()?.value.get();
        self.exported.store(id, Ordering::Release);
        Ok(id)
    }

    pub(super) fn may_store(&self) -> Result {
        let Entry { mount, handle, .. } = &*self.entry;
        // A home of release 0.3.0 would permit it.
        if self.entry.shared_writers.load(Ordering::Acquire) != 0 {
            return Err(Errno::ENODEV);
        }
        let now = self.entry.recalls() + 1;
        if self.stores_at.load(Ordering::Acquire) == now {
            return Ok(());
        }
        mount.request(&RequestArgs {
            open: self.open_id()?,
            ..RequestArgs::new(Op::MAP, *handle, map::OPEN)
        })?;
        (mapping::hooks()?.resolved)(*handle);
        self.track_stores(now)
    }

    /// Registers this file with its mount, once.
    fn track_stores(&self, stores_at: u64) -> Result {
        let Entry { mount, handle, .. } = &*self.entry;
        mount.begin_stores(*handle)?;
        if self.stores_at.swap(stores_at, Ordering::AcqRel) != 0 {
            mount.end_stores(*handle);
        }
        Ok(())
    }

    /// Whether the close of a written file can do without a reply. The file must not be a program,
    /// which another node could be told to execute at once, and the close must not have to report
    /// or finish anything.
    fn can_close_ordered(&mut self) -> bool {
        let entry = &*self.entry;
        let attr = entry.cached.lock().attr;
        self.writes
            && entry.kind == wire::REGULAR
            && attr.mode & 0o111 == 0
            && attr.flags & Attr::FOREIGN == 0
            && !entry.was_chmoded.load(Ordering::Acquire)
            && *self.stores_at.get_mut() == 0
            && *self.exported.get_mut() == 0
    }
}

impl FileOps for File {
    fn call(&self, mut call: Call<'_>) -> Result<u64> {
        let (entry, was_locked) = (&self.entry, self.entry.was_locked.load(Ordering::Acquire));
        match Op(call.code) {
            Op::MAP => {
                let result = match call.flags {
                    KPI_MAP_RESTARTS => self.may_store_or_restart(),
                    KPI_MAP_COMPLETES => self.may_store_or_leave(),
                    _ => self.may_store(),
                };
                if result == Err(Errno::ENODEV) {
                    entry.mount.report_caller(ProcessEvent::MappingRefused);
                }
                return result.map(|()| 0);
            }
            Op::LOCK => return self.lock(call),
            Op::HAS_LOCK if was_locked => return self.locks(call),
            Op::LIST_LOCKS if !was_locked || self.open.load(Ordering::Acquire) == 0 => {
                return Ok(0)
            }
            Op::LIST_LOCKS => {
                call.args[0] = entry.mount.lockers.name(entry.handle, call.args[0], call.args[3]);
            }
            // If the home has the file from a file server, a write error may show only at close.
            Op::FLUSH if !was_locked && self.writes && entry.has(Attr::FOREIGN) => {}
            Op::FLUSH | Op::HAS_LOCK if !was_locked => return Ok(0),
            // Write back dirty pages first, so that the next holder of the lock sees the stores.
            Op::FLUSH => {
                call.flags = lock::RELEASES;
                call.args[0] = entry.mount.lockers.remove(entry.handle, call.args[0]);
                // A killed process still has to release its locks.
                let _ = flush_writes();
            }
            _ => {}
        }
        self.forward(call)
    }

    fn is_confined(&self) -> bool {
        self.is_confined
    }

    fn close_one_way(&mut self) {
        self.closes_one_way = true;
    }

    fn read(&self, start: u64, to: &mut Buffers<'_>, flags: u32) -> Result<u64> {
        let open = self.open.load(Ordering::Acquire);
        let read = Read { entry: &self.entry, open, offset: start, flags };
        if flags != transfer::PAGES {
            self.count_round_trip();
            return read.all(to);
        }
        match self.readahead.as_ref().and_then(Mutex::try_lock) {
            Some(mut readahead) => readahead.read(read, to),
            None => read.all(to),
        }
    }

    fn write(&self, offset: &mut u64, from: &mut Buffers<'_>, flags: u32) -> Result<u64> {
        self.count_round_trip();
        Write { entry: &self.entry, open: self.open_id()?, offset, flags }.all(from)
    }

    fn list(&self, position: i64, to: &mut Entries<'_>) -> Result<i64> {
        self.entry.list(self.open.load(Ordering::Acquire), position, to)
    }

    fn export(&self) -> Result<u64> {
        match self.exported.load(Ordering::Acquire) {
            0 => self.request_export(0),
            id => Ok(id),
        }
    }

    fn home(&self) -> u32 {
        self.entry.mount.home.get().into()
    }

    fn share(&self, file: &FileRef) -> Result {
        const SEEK_SET: u32 = 0;
        let (Entry { mount, handle, .. }, info) = (&*self.entry, file.info());
        let id = FileId(self.request_export(export::SHARED)?);
        let shared = import_file(mount.home, id, info.flags)?;
        let operations = proxy::operations_of(&shared).ok_or(Errno::EIO)?;
        operations.llseek(info.pos as i64, SEEK_SET)?;
        operations.change_flags(&shared, O_APPEND | O_NONBLOCK, info.flags)?;
        // There is one already if a `splice` has overwritten the position that marks the file.
        if self.proxy.set(shared).is_ok() && self.writes {
            self.entry.shared_writers.fetch_add(1, Ordering::AcqRel);
            // The home sends no recall for what this mount does.
            self.entry.drop_pages();
            mapping::contest(mount, *handle);
        }
        Ok(())
    }

    fn proxy(&self) -> Option<&FileRef> {
        self.proxy.get()
    }

    fn exclusive_mappers(&self) -> Result<Vec<Task>> {
        let Entry { mount, handle, .. } = &*self.entry;
        match mount.is_sole_writer(*handle) {
            true => mount.mappers(*handle),
            false => Ok(Vec::new()),
        }
    }

    fn writers(&self) -> Result<u64> {
        self.entry.writers()
    }

    fn lease(&self) -> u64 {
        self.entry.lease()
    }

    fn invalidate(&self) {
        self.entry.invalidate_pages();
    }

    fn claim_locks(&self, pid: u32) -> Result<bool> {
        if !self.entry.was_locked.load(Ordering::Acquire) || self.open.load(Ordering::Acquire) == 0
        {
            return Ok(false);
        }
        let call = Call { code: Op::HAS_LOCK.0, args: [pid.into(), 0, 0, 0], ..Call::default() };
        Ok(Locks(self.forward(call)? as u32).has(Locks::POSIX))
    }

    fn attach_locks(&self, owner: u64, pid: u32) -> Result {
        self.entry.mount.lockers.add(self.entry.handle, owner, pid.into())
    }

    fn detach_locks(&self, owner: u64, pid: u32) -> bool {
        self.entry.mount.lockers.remove(self.entry.handle, owner) == u64::from(pid)
    }

    fn release_locks(&self, pid: u32) {
        let call = Call { code: Op::FLUSH.0, args: [pid.into(), 0, 0, 0], ..Call::default() };
        // If this fails, the locks last until the open file is closed.
        let _ = self.call(call);
    }

    fn uncached_ops(&self) -> &dyn UncachedOps {
        self
    }

    fn request_stores(&self) -> Result {
        let Entry { mount, handle, .. } = &*self.entry;
        mount.grace.begin();
        let result = self.may_store();
        if result == Err(Errno::ENODEV) {
            // The mapping exists already. It is tracked without permission to store, so that its
            // process goes home even if it only reads or waits on a futex.
            self.track_stores(u64::MAX)?;
            mapping::contest(mount, *handle);
        }
        result
    }
}

impl Drop for File {
    fn drop(&mut self) {
        let can_close_ordered = self.can_close_ordered();
        let Entry { mount, handle, was_locked, .. } = &*self.entry;
        if *self.stores_at.get_mut() != 0 {
            mount.end_stores(*handle);
        }
        if self.writes && self.proxy.get().is_some() {
            self.entry.shared_writers.fetch_sub(1, Ordering::AcqRel);
        }
        if *self.uncached.is_mapped_read_only.get_mut() {
            mount.read_only.remove(*handle, self.writes);
        }
        let was_locked = was_locked.load(Ordering::Acquire);
        let flags = if was_locked { lock::RELEASES } else { 0 };
        let close =
            RequestArgs { open: *self.open.get_mut(), flags, ..RequestArgs::new(Op::CLOSE, 0, 0) };
        let waits = (self.is_observable || was_locked) && !self.closes_one_way;
        if let Some(mut ahead) = self.readahead.as_ref().filter(|_| waits).and_then(Mutex::try_lock)
        {
            ahead.discard();
        }
        if close.open != 0 && can_close_ordered && !was_locked {
            return mount.closes.send(mount, close);
        }
        // If the synchronous CLOSE fails, for example with ENOMEM, send it one-way.
        if close.open != 0 && (!waits || mount.request(&close).is_err()) {
            close.send_one_way(mount.home, mount.id);
        }
    }
}
