//! One job's mount of holonfs on this node: the table of known files, their leases, and the recalls
//! that still need work.

use alloc::{boxed::Box, sync::Arc, vec::Vec};
use core::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use kapi::{
    alloc::{boxed, shared, shared_charged},
    clock,
    fs::client::{InodeOps, Mounted},
    lock_class,
    task::Task,
    Errno, Mutex, Result,
};
use netproto::{
    limits::CHUNK_LEN_MAX,
    msg::fs::{Attr, Forget, LookupEntry, Op, Recall},
    GlobalPid, Instant, Slot,
};
use sched_migrate::table::Table;
use vm_remote::fs::lease::RecentRecalls;
use zerocopy::{FromBytes, IntoBytes};

use super::{
    calls::{RequestArgs, Response},
    client,
    file::Closes,
    inode::{Entry, Inode},
    recall_thread::{BusyFlags, Waker, WorkKind},
    write::LongWrites,
};
use crate::{
    base::events::rate_limit_admits,
    fs::wire::{self, DIRECTORY, REGULAR, TYPE},
    job::events::{self, ProcessEvent},
};

/// Each time the mount has grown by this many files, it releases the unused ones, because each
/// takes memory at home.
const SHRINK_STEP: usize = 1 << 17;
/// A larger table is scanned for unused files only periodically, because a scan blocks all calls.
const EAGER_SCAN_MAX: usize = 4096;
/// The work items for single files that one mount may take from the workqueue that all share.
const INVALIDATING_MAX: usize = 32;

/// The client's state of one mount. The last reference may be dropped in any context.
pub(super) struct Mount {
    pub(super) home: Slot,
    pub(super) id: u64,
    pub(super) job: u32,
    pub(super) long_writes: LongWrites,
    pub(super) closes: Closes,
    pub(super) lockers: super::lockers::LockOwners,
    pub(super) grace: super::mapping::Grace,
    pub(super) read_only: super::read_only::ReadOnlyMappings,
    pub(super) mounted: Mounted,
    pub(super) busy: BusyFlags,
    /// The number of its readahead windows.
    pub(super) windows: AtomicU32,
    waker: Arc<Waker>,
    /// The end of the current term, until which the mount may trust its leases.
    until_ns: AtomicU64,
    /// The highest number of a recall that has arrived for this mount, or may have been lost.
    last_recall: AtomicU64,
    is_lost: AtomicBool,
    has_unused: AtomicBool,
    has_mapped_writes: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    entries: Table<u64, Arc<Entry>>,
    recent: RecentRecalls,
    last_lease: u64,
    /// Files whose pages have to be invalidated, with the recall to acknowledge or 0. The driver
    /// must not fail to add one, so this has room for all entries.
    stale: Table<u64, u64>,
    /// Files that a work item of their own is invalidating. Later recalls wait for that one.
    invalidating: Table<u64, ()>,
    /// Files that were renamed or removed, kept like `stale`.
    moved: Table<u64, u64>,
    /// Files that may have dirty pages.
    mapped_writes: Table<u64, MappedWrites>,
    needs_shrink: bool,
    /// If there are events to fetch, the recall to acknowledge or 0.
    events: Option<u64>,
}

struct MappedWrites {
    /// The number of open files through which pages may become dirty.
    opens: u32,
    /// The number of consecutive times that the home has reported another writer.
    refusals: u32,
}

/// A file whose cached pages have to be invalidated.
#[derive(Clone, Copy)]
pub(super) struct Stale {
    pub(super) handle: u64,
    /// The recall to acknowledge, or 0.
    pub(super) number: u64,
    pub(super) may_be_dirty: bool,
}

impl State {
    /// Caches attributes. Their lease is accepted only if `is_current`.
    fn update_attr(
        &mut self,
        entry: &Entry,
        attr: &Attr,
        request_id: u64,
        is_current: bool,
    ) -> Result {
        if !attr.is_valid() || attr.mode.get() & TYPE != entry.kind {
            return Err(Errno::EIO);
        }
        let is_granted =
            attr.flags.get() & (Attr::LEASED | Attr::PERMISSIONS_LEASED) != 0 && is_current;
        self.last_lease += 1;
        entry.update_attr(
            &wire::attr_from_wire(attr),
            request_id,
            is_granted.then_some(self.last_lease),
        );
        Ok(())
    }

    fn is_invalidating(&self, handle: u64) -> bool {
        self.invalidating.get(handle).is_some()
    }

    fn may_forget(&self, is_due: bool) -> bool {
        is_due || self.entries.len() <= EAGER_SCAN_MAX
    }
}

/// Mounts `SLOT:JOB`.
pub(super) fn mount(source: &[u8]) -> Result<Box<dyn InodeOps>> {
    let parse = || {
        let (slot, job) = core::str::from_utf8(source).ok()?.split_once(':')?;
        Some((Slot::new(slot.parse().ok()?)?, job.parse::<u32>().ok()?))
    };
    let (client, (home, job)) = (client()?, parse().ok_or(Errno::EINVAL)?);
    let mount = Mount::new(home, job, client.recall_thread.waker.clone())?;
    client.mounts.lock().insert((home, mount.id), mount.clone())?;
    let root = mount
        .request(&RequestArgs::new(Op::MOUNT, 0, job.into()))
        .and_then(|mut it| mount.take_inode(&mut it));
    // A mount is removed when it has no files left, so have the recall thread check it.
    let root = root.inspect_err(|_| mount.note_unused())?;
    if root.kind != DIRECTORY {
        return Err(Errno::EIO);
    }
    Ok(boxed(root)?)
}

impl Mount {
    #[inline(never)]
    fn new(home: Slot, job: u32, waker: Arc<Waker>) -> Result<Arc<Self>> {
        shared(Self {
            home,
            id: u64::from_ne_bytes(clock::random()) | 1,
            job,
            long_writes: LongWrites::new()?,
            closes: Closes::default(),
            lockers: super::lockers::LockOwners::new()?,
            grace: Default::default(),
            read_only: super::read_only::ReadOnlyMappings::new()?,
            mounted: Mounted::new()?,
            busy: BusyFlags::default(),
            windows: 0.into(),
            waker,
            until_ns: 0.into(),
            last_recall: 0.into(),
            is_lost: false.into(),
            has_unused: false.into(),
            has_mapped_writes: false.into(),
            state: Mutex::new(lock_class!(c"holon-tree-entries"), State::default())?,
        })
    }

    /// Sends the daemon an event about the calling process.
    pub(super) fn report_caller(&self, event: ProcessEvent) {
        self.report(Task::current().map_or(0, |task| task.pid_here()) as u32, event);
    }

    pub(super) fn report(&self, pid: u32, event: ProcessEvent) {
        if rate_limit_admits(self.id ^ ((u64::from(pid) << 4 | event as u64) << 6)) {
            events::process(GlobalPid::new(self.job, pid), event, self.home, 0);
        }
    }

    pub(super) fn is_in_term(&self) -> bool {
        clock::now_ns() < self.until_ns.load(Ordering::Acquire) && !self.is_lost()
    }

    pub(super) fn extend_term(&self, sent_at: Instant) {
        self.until_ns.fetch_max(sent_at.after(wire::term()).as_ns(), Ordering::AcqRel);
    }

    /// The position in the log of recent recalls. It must be read before a request is sent.
    pub(super) fn mark(&self) -> Result<usize> {
        match self.is_lost() {
            true => Err(Errno::EIO),
            false => Ok(self.state.lock().recent.mark()),
        }
    }

    /// Enters the file from a reply in the table, and returns a reference to it.
    pub(super) fn take_inode(self: &Arc<Self>, response: &mut Response) -> Result<Inode> {
        let head = response.header()?;
        let inode = self.insert_entry(head.handle.get(), &head.attr)?;
        head.handle = 0.into();
        self.update_attr(&inode, response).map(|()| inode)
    }

    /// The same for one file of a batched lookup.
    pub(super) fn take_found(
        self: &Arc<Self>,
        found: &mut LookupEntry,
        request_id: u64,
        mark: usize,
    ) -> Result<Inode> {
        let inode = self.insert_entry(found.handle.get(), &found.attr)?;
        found.handle = 0.into();
        self.update_unless_recalled(&inode, &found.attr, request_id, mark).map(|()| inode)
    }

    fn insert_entry(self: &Arc<Self>, handle: u64, attr: &Attr) -> Result<Inode> {
        let kind = attr.mode.get() & TYPE;
        if handle == 0 || !attr.is_valid() {
            return Err(Errno::EIO);
        }
        let mut state = self.state.lock();
        if state.entries.get(handle).is_none() {
            // The driver needs the lock, and a cgroup at its limit makes the allocation wait.
            drop(state);
            let new = shared_charged(Entry::new(self.clone(), handle, kind)?)?;
            state = self.state.lock();
            let count = state.entries.len() + 1;
            state.stale.reserve(count)?;
            state.moved.reserve(count)?;
            if state.entries.get(handle).is_none() {
                state.entries.insert(handle, new)?;
            }
            if count % SHRINK_STEP == 0 {
                state.needs_shrink = true;
                self.waker.wake(self.home);
            }
        }
        Ok(Inode::from_lookup(state.entries.get(handle).ok_or(Errno::EIO)?))
    }

    /// The number of files in the table.
    pub(super) fn files(&self) -> usize {
        self.state.lock().entries.len()
    }

    /// Caches the attributes from a reply, and accepts its lease unless a recall has overtaken it.
    pub(super) fn update_attr(&self, entry: &Entry, response: &mut Response) -> Result {
        let (mark, head) = (response.mark, response.header()?);
        if head.attr.mode == 0 {
            return Ok(());
        }
        self.update_unless_recalled(entry, &head.attr, head.request.get(), mark)
    }

    fn update_unless_recalled(
        &self,
        entry: &Entry,
        attr: &Attr,
        request_id: u64,
        mark: usize,
    ) -> Result {
        let mut state = self.state.lock();
        let is_current = state.recent.is_unrecalled(mark, entry.handle);
        state.update_attr(entry, attr, request_id, is_current)
    }

    /// Caches the attributes of the directories whose names a request has changed. The change
    /// itself has usually recalled them, so the test for an overtaking recall goes by its number.
    pub(super) fn update_changed_dirs(
        &self,
        request: &RequestArgs<'_>,
        response: &mut Response,
    ) -> Result {
        let (request_id, granted_after) =
            response.header().map(|it| (it.request.get(), it.value.get()))?;
        let attrs = <[Attr]>::ref_from_bytes(response.data()).map_err(|_| Errno::EIO)?;
        let mut state = self.state.lock();
        let is_current = self.last_recall.load(Ordering::SeqCst) <= granted_after;
        for (handle, attr) in [request.handle, request.other].into_iter().zip(attrs) {
            if let Some(dir) = state.entries.get(handle).filter(|_| attr.mode != 0).cloned() {
                state.update_attr(&dir, attr, request_id, is_current)?;
                dir.has_own_change.store(true, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    /// To be called before [`Mount::recall`], with the number of the recall.
    pub(super) fn note_recall(&self, number: u64) {
        self.last_recall.fetch_max(number, Ordering::SeqCst);
    }

    /// Ends a lease now, and leaves pages, names and events to the recall thread. Returns the flags
    /// that the recall thread will acknowledge with `number`. Handle 0 stands for all directories,
    /// and with [`Recall::PAGES`] for all files.
    pub(super) fn recall(&self, handle: u64, flags: u64, number: u64) -> u64 {
        let State { entries, recent, stale, moved, events, .. } = &mut *self.state.lock();
        let mut deferred = flags & Recall::EVENTS;
        if deferred != 0 {
            *events = (*events).max(Some(number));
            self.waker.wake(self.home);
        }
        if flags == Recall::EVENTS {
            return deferred;
        }
        recent.record(handle);
        let mut end = |entry: &Arc<Entry>| {
            let mut defer = |table: &mut Table<u64, u64>, flag: u64| {
                let is_awaited = flags & flag != 0 && handle != 0;
                let before = table.get(entry.handle).copied().unwrap_or(0);
                // This cannot fail, because the table has room for all entries.
                let _ = table
                    .insert(entry.handle, if is_awaited { number.max(before) } else { before });
                deferred |= if is_awaited { flag } else { 0 };
                self.waker.wake(self.home);
            };
            entry.end_lease();
            if entry.kind == REGULAR {
                defer(stale, Recall::PAGES);
            }
            if flags & Recall::MOVED != 0 {
                defer(moved, Recall::MOVED);
            }
        };
        if handle == 0 {
            let all = entries.iter().map(|(_, entry)| entry);
            all.filter(|entry| entry.kind == DIRECTORY || flags & Recall::PAGES != 0).for_each(end);
        } else if let Some(entry) = entries.get(handle) {
            end(entry);
        }
        deferred
    }

    /// Takes the next file whose pages have to be invalidated, among the handles less than `below`.
    pub(super) fn next_stale(&self, below: u64) -> Option<Stale> {
        let state = &mut *self.state.lock();
        let mut handle = state.stale.before(below)?;
        while state.is_invalidating(handle) {
            handle = state.stale.before(handle)?;
        }
        let may_be_dirty = state.mapped_writes.get(handle).is_some();
        Some(Stale { handle, number: state.stale.remove(handle)?, may_be_dirty })
    }

    /// Whether the file may have a work item of its own, until [`Mount::end_invalidation`].
    pub(super) fn begin_invalidation(&self, handle: u64) -> bool {
        let invalidating = &mut self.state.lock().invalidating;
        invalidating.len() < INVALIDATING_MAX && invalidating.insert(handle, ()).is_ok()
    }

    pub(super) fn end_invalidation(&self, handle: u64) {
        self.state.lock().invalidating.remove(handle);
        self.waker.wake(self.home);
    }

    /// Takes the next renamed file with a handle less than `below`, and the recall to acknowledge.
    pub(super) fn next_moved(&self, below: u64) -> Option<(u64, u64)> {
        let moved = &mut self.state.lock().moved;
        let handle = moved.before(below)?;
        Some((handle, moved.remove(handle)?))
    }

    pub(super) fn take_events(&self) -> Option<u64> {
        self.state.lock().events.take()
    }

    /// Whether the recall thread has to start a work item. `is_due` includes the periodic work.
    pub(super) fn has_work(&self, kind: WorkKind, is_due: bool) -> bool {
        let state = self.state.lock();
        let stores_are_due = is_due && !state.mapped_writes.is_empty();
        match kind {
            WorkKind::Pages => {
                stores_are_due || state.stale.iter().any(|(it, _)| !state.is_invalidating(it))
            }
            WorkKind::Events => state.events.is_some(),
            WorkKind::Names => {
                stores_are_due
                    || !state.moved.is_empty()
                    || state.needs_shrink
                    || state.may_forget(is_due) && self.has_unused.load(Ordering::Acquire)
            }
        }
    }

    pub(super) fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::Acquire)
    }

    pub(super) fn take_needs_shrink(&self) -> bool {
        core::mem::take(&mut self.state.lock().needs_shrink)
    }

    pub(super) fn mark_lost(&self) {
        self.is_lost.store(true, Ordering::Release);
        self.recall(0, Recall::PAGES, 0);
    }

    /// Counts an open file through which pages of `handle` may become dirty.
    pub(super) fn begin_stores(&self, handle: u64) -> Result {
        let stored = &mut self.state.lock().mapped_writes;
        let opens = stored.get(handle).map_or(1, |it| it.opens + 1);
        stored.insert(handle, MappedWrites { opens, refusals: 0 })?;
        self.has_mapped_writes.store(true, Ordering::Release);
        self.waker.wake(self.home);
        Ok(())
    }

    pub(super) fn end_stores(&self, handle: u64) {
        let stored = &mut self.state.lock().mapped_writes;
        stored.get_mut(handle).into_iter().for_each(|it| it.opens -= 1);
        stored.retain(|_, it| it.opens != 0);
        self.has_mapped_writes.store(!stored.is_empty(), Ordering::Release);
    }

    /// Whether the mount may have dirty pages of a file, and knows of no other writer.
    pub(super) fn is_sole_writer(&self, handle: u64) -> bool {
        self.state.lock().mapped_writes.get(handle).is_some_and(|it| it.refusals == 0)
    }

    /// Updates a file's count of refusals and returns it, or 0 if the file cannot have dirty pages.
    pub(super) fn count_refusals(&self, handle: u64, count: fn(u32) -> u32) -> u32 {
        self.state.lock().mapped_writes.get_mut(handle).map_or(0, |it| {
            it.refusals = count(it.refusals);
            it.refusals
        })
    }

    /// The processes that have a shared writable mapping of a file.
    pub(super) fn mappers(&self, handle: u64) -> Result<Vec<Task>> {
        let mut found = Ok(Vec::new());
        self.mounted.with(|sb| found = sb.mappers(handle));
        found
    }

    pub(super) fn next_dirty(&self, after: u64) -> Option<u64> {
        if !self.has_mapped_writes.load(Ordering::Acquire) {
            return None;
        }
        self.state.lock().mapped_writes.after(after).next().map(|(handle, _)| handle)
    }

    /// Notes that a file has lost its last inode. This does not take the mount's lock, because
    /// reclaim calls it.
    pub(super) fn note_unused(&self) {
        if !self.has_unused.swap(true, Ordering::AcqRel) {
            self.waker.wake(self.home);
        }
    }

    /// Releases the handles of unused files. Returns whether no file is left, not even the root.
    pub(super) fn forget_unused(&self, is_due: bool) -> bool {
        let (mut state, mut items) = (self.state.lock(), Vec::new());
        if !state.may_forget(is_due) || !self.has_unused.swap(false, Ordering::AcqRel) {
            return false;
        }
        state.entries.retain(|handle, entry| {
            if entry.is_used() {
                return true;
            }
            // If there is no memory, the home releases the handle when the mount ends.
            if items.try_reserve(1).is_ok() {
                items.push(Forget {
                    handle: handle.into(),
                    count: entry.take_lookup_count().into(),
                });
            }
            false
        });
        if state.entries.is_empty() {
            return true;
        }
        drop(state);
        items.retain(|item| item.count != 0);
        // Removal in descending order shifts the fewest entries in the home's table.
        items.reverse();
        for data in items.as_bytes().chunks(CHUNK_LEN_MAX) {
            RequestArgs { data, ..RequestArgs::new(Op::FORGET, 0, 0) }
                .send_one_way(self.home, self.id);
        }
        false
    }

    /// Drops all entries, which breaks their reference cycle with the mount.
    pub(super) fn clear(&self) {
        self.state.lock().entries = Table::new();
    }
}
