//! The files that this node serves, with a reference count for each node that uses them.

use alloc::{sync::Arc, vec::Vec};
use core::fmt::{self, Write};

use kapi::{
    clock,
    fd::file_ref::{FileRef, KIND_SOCKET},
    lock_class, Errno, Mutex, Result,
};
use netproto::{FileId, Slot};
use sched_migrate::table::Table as Map;

use super::served_file::ServedFile;
use crate::net::session::Recipient;

/// The most references that one node may hold to one file. A correct peer never gets there.
const REFS_MAX: u32 = 1 << 20;
/// The most files that this node serves.
const FILES_MAX: usize = 1 << 16;
/// The most sockets that a drain names.
const LISTED_MAX: usize = 16;

struct Entry {
    served: Arc<ServedFile>,
    /// The count of each node, which is never 0. A list is enough, because few nodes share a file.
    refs: Vec<(Slot, u32)>,
}

impl Entry {
    fn count(&mut self, slot: Slot) -> Option<&mut u32> {
        self.refs.iter_mut().find(|(holder, _)| *holder == slot).map(|(_, count)| count)
    }

    fn acquire(&mut self, slot: Slot) -> Result {
        if let Some(count) = self.count(slot) {
            if *count == REFS_MAX {
                return Err(Errno::EOVERFLOW);
            }
            *count += 1;
            return Ok(());
        }
        self.refs.try_reserve(1)?;
        self.served.reserve_for_nodes(self.refs.len() + 1)?;
        self.refs.push((slot, 1));
        Ok(())
    }

    fn release(&mut self, slot: Slot, count: u32) {
        if let Some(held) = self.count(slot) {
            *held = held.saturating_sub(count);
        }
        self.refs.retain(|(_, count)| *count != 0);
    }
}

/// # Invariants
/// `by_id` and `by_file` list the same files, and each has at least one reference.
#[derive(Default)]
struct Inner {
    by_id: Map<u64, Entry>,
    by_file: Map<usize, u64>,
}

impl Inner {
    /// Drops references. If none is left, removes the entry and returns it.
    fn release(&mut self, id: u64, slot: Slot, count: u32) -> Option<Entry> {
        let entry = self.by_id.get_mut(id)?;
        entry.release(slot, count);
        if !entry.refs.is_empty() {
            return None;
        }
        entry.served.begin_close();
        self.by_file.remove(entry.served.file().identity());
        self.by_id.remove(id)
    }
}

/// An ID for a file. It cannot be guessed, and 64 bits make a collision unlikely enough.
pub(super) fn random_id() -> FileId {
    FileId(u64::from_ne_bytes(clock::random()))
}

/// The served files by their IDs, which are random and never 0.
pub(super) struct ServedFiles {
    inner: Mutex<Inner>,
}

impl ServedFiles {
    pub(super) fn new() -> Result<Self> {
        Ok(Self { inner: Mutex::new(lock_class!(c"holon-files"), Inner::default())? })
    }

    pub(super) fn len(&self) -> u64 {
        self.inner.lock().by_id.len() as u64
    }

    /// Writes a line for each of the first sockets: its inode number, and a node that uses it.
    pub(super) fn list_sockets(&self, out: &mut dyn Write) -> fmt::Result {
        let inner = self.inner.lock();
        let sockets = inner.by_id.iter().filter_map(|(_, entry)| {
            let info = Some(entry.served.file().info()).filter(|it| it.kind == KIND_SOCKET)?;
            Some((info.ino, entry.refs.last()?.0))
        });
        for (inode, slot) in sockets.take(LISTED_MAX) {
            writeln!(out, "{inode} {}", slot.get())?;
        }
        Ok(())
    }

    /// Serves a file, with a reference for `user`. A file that is already served keeps its ID.
    pub(super) fn add(&self, file: &FileRef, user: impl Into<Recipient>) -> Result<FileId> {
        self.add_as(file, user.into(), random_id())
    }

    /// Like [`Self::add`], with the ID for a file that is not served yet.
    pub(super) fn add_as(
        &self,
        file: &FileRef,
        user: Recipient,
        FileId(id): FileId,
    ) -> Result<FileId> {
        let mut inner = self.inner.lock();
        // The end of the session may already have been handled, so the reference would leak.
        if user.has_ended() {
            return Err(Errno::EIO);
        }
        let slot = user.slot();
        if let Some(id) = inner.by_file.get(file.identity()).copied() {
            let entry = inner.by_id.get_mut(id).ok_or(Errno::EIO)?;
            return entry.acquire(slot).map(|()| FileId(id));
        }
        if inner.by_id.len() >= FILES_MAX {
            return Err(Errno::ENOSPC);
        }
        if id == 0 || inner.by_id.get(id).is_some() {
            return Err(Errno::EEXIST);
        }
        let mut entry = Entry { served: ServedFile::new(file, FileId(id))?, refs: Vec::new() };
        entry.acquire(slot)?;
        inner.by_id.reserve(1)?;
        inner.by_file.insert(file.identity(), id)?;
        inner.by_id.insert(id, entry)?;
        Ok(FileId(id))
    }

    /// Takes one more reference for `user`, unless its session has ended.
    pub(super) fn acquire(
        &self,
        id: FileId,
        user: impl Into<Recipient>,
    ) -> Result<Arc<ServedFile>> {
        let (mut inner, user) = (self.inner.lock(), user.into());
        if user.has_ended() {
            return Err(Errno::EIO);
        }
        let entry = inner.by_id.get_mut(id.0).ok_or(Errno::ESTALE)?;
        entry.acquire(user.slot()).map(|()| Arc::clone(&entry.served))
    }

    /// Drops references of `user`. Those of an ended session are left to [`Self::release_next`].
    pub(super) fn release(&self, id: FileId, user: impl Into<Recipient>, count: u32) {
        let (mut inner, user) = (self.inner.lock(), user.into());
        let gone = if user.has_ended() { None } else { inner.release(id.0, user.slot(), count) };
        // Closing the file must not happen under the lock.
        drop(inner);
        drop(gone);
    }

    /// The file, if `slot` has a reference to it.
    pub(super) fn held_by(&self, id: FileId, slot: Slot) -> Option<Arc<ServedFile>> {
        let mut inner = self.inner.lock();
        let entry = inner.by_id.get_mut(id.0)?;
        entry.count(slot)?;
        Some(Arc::clone(&entry.served))
    }

    /// Whether the file has only one reference, which belongs to `slot`.
    pub(super) fn is_only_user(&self, id: FileId, slot: Slot) -> bool {
        self.inner.lock().by_id.get(id.0).is_some_and(|entry| entry.refs == [(slot, 1)])
    }

    /// The file with this identity, and its ID.
    pub(super) fn find(&self, identity: usize) -> Option<(FileId, Arc<ServedFile>)> {
        let inner = self.inner.lock();
        let id = *inner.by_file.get(identity)?;
        Some((FileId(id), Arc::clone(&inner.by_id.get(id)?.served)))
    }

    pub(super) fn get(&self, id: u64) -> Option<Arc<ServedFile>> {
        self.inner.lock().by_id.get(id).map(|entry| Arc::clone(&entry.served))
    }

    /// Drops all of a node's references to its first file with an ID above `last`, and returns
    /// that.
    pub(super) fn release_next(&self, slot: Slot, last: u64) -> Option<(u64, Arc<ServedFile>)> {
        let mut inner = self.inner.lock();
        let of_node = |entry: &Entry| entry.refs.iter().any(|(holder, _)| *holder == slot);
        let (id, served) = inner
            .by_id
            .after(last)
            .find(|(_, entry)| of_node(entry))
            .map(|(id, entry)| (id, Arc::clone(&entry.served)))?;
        let gone = inner.release(id, slot, u32::MAX);
        drop(inner);
        drop(gone);
        Some((id, served))
    }
}
