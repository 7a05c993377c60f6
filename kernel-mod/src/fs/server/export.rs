//! The server's state of one job's mount on one node: its handles, open files and workers.

use alloc::{sync::Arc, vec::Vec};
use core::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use kapi::{
    alloc::{collected, shared, shared_charged},
    clock,
    fs::{server::Path, trigger::TriggerInfo},
    lock_class, Errno, Mutex, Result,
};
use netproto::{Duration, Instant, JobId, Slot};
use sched_migrate::table::Table;

use super::{
    events::Events,
    handle::{Handle, Open},
    jobs::Job,
    memory::{self, Futexes},
    pool::Pool,
    Server,
};

const HANDLES_MAX: usize = 1 << 18;
const OPENS_MAX: usize = 1 << 16;

/// One mount, as the home sees it.
pub(super) struct Export {
    pub(super) slot: Slot,
    pub(super) id: u64,
    pub(super) job: Arc<Job>,
    pub(super) pool: Pool,
    pub(super) events: Events,
    pub(super) futexes: Futexes,
    /// The number of writes that have staged chunks.
    pub(super) long_writes: Arc<AtomicU32>,
    /// Makes this export's lock owners differ from those of other exports.
    salt: u64,
    last_id: AtomicU64,
    // The driver thread takes this lock, so no file may be opened or closed under it.
    tables: Mutex<Tables>,
}

#[derive(Default)]
struct Tables {
    /// Each handle, with the number of times that it was returned to the node.
    handles: Table<u64, (Arc<Handle>, u64)>,
    by_key: Table<(usize, usize), u64>,
    opens: Table<u64, Arc<Open>>,
}

impl Tables {
    fn acquire(&mut self, key: (usize, usize)) -> Option<Arc<Handle>> {
        let (handle, count) = self.handles.get_mut(*self.by_key.get(key)?)?;
        *count += 1;
        Some(handle.clone())
    }
}

/// Whether another node has mounted a job's files, as it does before a process arrives.
pub(crate) fn is_exported(job: JobId) -> bool {
    super::server().is_ok_and(|it| it.exports.lock().iter().any(|(_, it)| it.job.id == job))
}

/// The files and directories that other nodes still use for a job, and that `is_wanted` selects.
pub(crate) fn held_paths(
    job: JobId,
    mut is_wanted: impl FnMut(&Path) -> bool,
) -> Result<Vec<Path>> {
    let all = super::server()?.exports.lock();
    let exports = all.iter().filter(|(_, it)| it.job.id == job).map(|(_, it)| Ok(it.clone()));
    let (exports, mut found) = (collected(exports)?, Vec::new());
    drop(all);
    for export in exports {
        let handles = collected(export.tables.lock().handles.iter().map(|it| Ok(it.1 .0.clone())))?;
        for path in handles.iter().map(|it| it.path()).filter(&mut is_wanted) {
            found.try_reserve(1)?;
            found.push(path);
        }
    }
    Ok(found)
}

impl Export {
    pub(super) fn new(slot: Slot, id: u64, job: &Arc<Job>) -> Result<Arc<Self>> {
        let tables = Mutex::new(lock_class!(c"holon-tree-view"), Tables::default())?;
        let (job, salt) = (job.clone(), u64::from_ne_bytes(clock::random()));
        let (pool, events, long_writes) = (Pool::new()?, Events::new()?, shared(0.into())?);
        let (futexes, last_id) = (Futexes::new()?, 0.into());
        shared(Self { slot, id, job, pool, events, futexes, long_writes, salt, last_id, tables })
    }

    fn next_id(&self) -> u64 {
        self.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Maps a node's lock owner, which is a PID of the job or an address, to a local one.
    pub(super) fn lock_owner(&self, at_node: u64) -> u64 {
        u32::try_from(at_node).map_or((at_node ^ self.salt) | 1, |pid| self.job.lock_owner(pid))
    }

    /// How many of the export's writable opens of a handle do not count as writers of its own.
    ///
    /// Two opens of one adopted file are one writer. An open that has been exported may be in use
    /// on the node that its process has moved to, so it is a rival of those that have not. An
    /// uncached or shared open is a rival of all, so this then fails with `ENODEV`.
    pub(super) fn foreign_writers(&self, handle: u64) -> Result<u32> {
        let (mut files, tables) = (Table::new(), self.tables.lock());
        let opens = tables.opens.iter().filter(|(_, it)| it.writes(handle));
        let opens = collected(opens.map(|(_, it)| Ok(it.clone())))?;
        drop(tables);
        for open in &opens {
            if open.is_uncached.load(Ordering::Acquire) || open.is_shared.load(Ordering::Acquire) {
                return Err(Errno::ENODEV);
            }
            let file = open.file.as_file_ref().identity();
            let is_used_here = !open.is_exported() || files.get(file) == Some(&true);
            files.insert(file, is_used_here)?;
        }
        let own = match files.iter().filter(|(_, is_used_here)| **is_used_here).count() {
            0 => files.len(),
            used_here => used_here,
        };
        Ok((opens.len() - own) as u32)
    }

    /// Finds or creates the handle of a file, and counts one more reference by the node.
    pub(super) fn acquire_handle(&self, path: Path) -> Result<Arc<Handle>> {
        let known = self.tables.lock().acquire(path.key());
        if let Some(handle) = known {
            handle.set_path(path);
            return Ok(handle);
        }
        let (id, slot) = (self.next_id(), self.slot.get().into());
        let info = TriggerInfo { export: self.id, handle: id, slot, ..TriggerInfo::default() };
        let new = shared_charged(Handle::new(path, info)?)?;
        let mut tables = self.tables.lock();
        if let Some(existing) = tables.acquire(new.key) {
            drop(tables);
            existing.set_path(new.path());
            return Ok(existing);
        }
        if tables.handles.len() == HANDLES_MAX {
            return Err(Errno::ENFILE);
        }
        tables.handles.reserve(1)?;
        tables.by_key.insert(new.key, id)?;
        tables.handles.insert(id, (new.clone(), 1))?;
        Ok(new)
    }

    pub(super) fn forget(&self, id: u64, times: u64) {
        let mut tables = self.tables.lock();
        let Some((handle, count)) = tables.handles.get_mut(id) else { return };
        *count = count.saturating_sub(times);
        if *count == 0 {
            let key = handle.key;
            tables.by_key.remove(key);
            let gone = tables.handles.remove(id);
            drop(tables);
            drop(gone);
        }
    }

    /// Looks up a handle. ID 0 yields `None`.
    pub(super) fn handle(&self, id: u64) -> Result<Option<Arc<Handle>>> {
        let find = || self.tables.lock().handles.get(id).map(|(handle, _)| handle.clone());
        (id != 0).then(|| find().ok_or(Errno::ESTALE)).transpose()
    }

    /// Whether the client's pages are being written to the file's local mount now, or were within
    /// `span`. The file's own pages may be queued behind those.
    pub(super) fn is_writing_back(&self, id: u64, now: Instant, span: Duration) -> bool {
        let mount = self.tables.lock().handles.get(id).map(|(handle, _)| handle.key.0);
        mount.is_some_and(|mount| self.pool.is_writing_back(mount, now, span))
    }

    /// Looks up an open file of a handle. ID 0 yields `None`.
    pub(super) fn open(&self, id: u64, handle: u64) -> Result<Option<Arc<Open>>> {
        let find = || self.tables.lock().opens.get(id).filter(|it| it.handle == handle).cloned();
        (id != 0).then(|| find().ok_or(Errno::EBADF)).transpose()
    }

    /// Whether the client has a file open for writing.
    pub(super) fn writes(&self, handle: u64) -> bool {
        self.tables.lock().opens.iter().any(|(_, open)| open.writes(handle))
    }

    /// An open file through which the dirty pages of a handle can be written.
    pub(super) fn open_for_writeback(&self, handle: u64) -> Option<Arc<Open>> {
        let tables = self.tables.lock();
        let mut opens = tables.opens.iter().map(|(_, open)| open);
        opens.find(|open| open.handle == handle && open.stores.load(Ordering::Relaxed)).cloned()
    }

    /// One file from each mount in which the export has a handle.
    pub(super) fn mounts(&self) -> impl Iterator<Item = Path> + '_ {
        let after = |mount: usize| {
            let tables = self.tables.lock();
            let (_, id) = tables.by_key.after((mount, usize::MAX)).next()?;
            tables.handles.get(*id).map(|(handle, _)| handle.clone())
        };
        core::iter::successors(after(0), move |last| after(last.key.0)).map(|it| it.path())
    }

    /// Fails with `ENFILE` before a file is created, so that its caller can repeat that at home.
    /// The margin is for the requests that other workers are serving.
    pub(super) fn check_room(&self) -> Result {
        const MARGIN: usize = 256;
        let Tables { opens, handles, .. } = &*self.tables.lock();
        let is_full = opens.len() + MARGIN > OPENS_MAX || handles.len() + MARGIN > HANDLES_MAX;
        (!is_full).then_some(()).ok_or(Errno::ENFILE)
    }

    pub(super) fn add(&self, open: Open) -> Result<u64> {
        let (id, open) = (self.next_id(), shared_charged(open)?);
        let mut tables = self.tables.lock();
        if tables.opens.len() == OPENS_MAX {
            return Err(Errno::ENFILE);
        }
        tables.opens.insert(id, open.clone())?;
        Ok(id)
    }

    /// Takes an open file out of the export. Dropping the result closes it.
    pub(super) fn remove(&self, id: u64) -> Option<Arc<Open>> {
        self.tables.lock().opens.remove(id)
    }
}

/// Ends exports, which fences them: later requests fail, and so do queued writes of cached pages.
/// Their other requests are still carried out, and then their files are closed.
pub(super) fn end_all(server: &Server, ends: impl Fn(&Export) -> bool) {
    let next = || {
        let mut exports = server.exports.lock();
        let key = exports.iter().find(|(_, export)| ends(export))?.0;
        exports.remove(key)
    };
    while let Some(export) = next() {
        export.pool.close();
        server.recalls.update(export.slot, |pending| pending.forget(export.id));
        // If the work item cannot be allocated, the export is dropped here instead.
        let _ = server.closers.push(move || memory::wake_stranded(&export));
    }
}
