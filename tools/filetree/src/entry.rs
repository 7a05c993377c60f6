//! The directory of one transaction in a store, and the records in it.

use crate::codec::{decode, record, Codec};
use crate::discard::{delete_in, Receipt};
use crate::fs::{Access, Fs, Identity, Kind, Rename, Stat, Time};
use crate::tree::{found, is_any, Tree};
use rustix::io::Errno;
use std::collections::HashMap;
use std::io::{Error, ErrorKind, Result};
use std::path::PathBuf;
use std::sync::Arc;

const MAGIC: &[u8] = b"holon-filetree 1\n";
/// For `areas` and `journal`. Release 0.3.0 must refuse them, because it would take a transaction
/// that is going back for one that has not begun, and delete what that has displaced.
const MAGIC_2: &[u8] = b"holon-filetree 2\n";
const RECORD_LEN_MAX: u64 = 256 << 20;
const LOCK: &str = "lock";
/// The tree of previous versions.
pub(crate) const FILES: &str = "files";
pub(crate) const INFO: &str = "info";
/// It exists for as long as there may be something to recover.
pub(crate) const AREAS: &str = "areas";
pub(crate) const JOURNAL: &str = "journal";
pub(crate) const PROGRESS: &str = "progress";
/// The names of `progress` while the commit is undone, and afterwards.
pub(crate) const UNDO: &str = "undo";
pub(crate) const UNDONE: &str = "undone";
/// The directory of the undo log.
pub(crate) const OLD: &str = "old";
/// The previous versions that stay there, because they are not whole.
pub(crate) const PARTS: &str = "parts";
/// The number and the space of the previous versions.
pub(crate) const SIZE: &str = "size";

/// Where kept versions come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The directory, as an absolute path without symbolic links.
    pub top: PathBuf,
    /// The job whose results have changed it.
    pub job: Option<u32>,
    /// What has changed it, for people.
    pub label: String,
}

pub(crate) struct Info {
    pub(crate) origin: Origin,
    pub(crate) time: Time,
    /// Finds the top after it was renamed.
    pub(crate) identity: Identity,
}

record!(Origin { top, job, label });
record!(Info { origin, time, identity });

pub(crate) fn damaged(name: &str) -> Error {
    Error::new(ErrorKind::InvalidData, format!("its record `{name}` is damaged"))
}

pub(crate) fn read<F: Fs, T: Codec>(directory: &Tree<F>, name: &str) -> Result<Option<T>> {
    let Some(file) = found(directory.open(name, Access::Read))? else { return Ok(None) };
    let stat = directory.fs.stat(&file)?;
    if stat.kind != Kind::File || stat.len > RECORD_LEN_MAX {
        return Err(damaged(name));
    }
    let mut bytes = vec![0; stat.len as usize];
    directory.fs.read(&file, 0, &mut bytes)?;
    let value = bytes.strip_prefix(MAGIC).or(bytes.strip_prefix(MAGIC_2)).and_then(decode);
    value.map(Some).ok_or_else(|| damaged(name))
}

/// An entry of a store, locked.
pub(crate) struct Entry<F: Fs> {
    pub(crate) id: String,
    pub(crate) directory: Tree<F>,
    store: Tree<F>,
    _lock: Lock<F>,
}

/// A process that another thread is starting has the descriptor until its `exec`. If only closing
/// that ended the lock, a recovery could take an interrupted transaction for a running one.
struct Lock<F: Fs>(F, Arc<F::Handle>);

impl<F: Fs> Drop for Lock<F> {
    fn drop(&mut self) {
        self.0.unlock(&self.1);
    }
}

impl<F: Fs> Entry<F> {
    /// Its ID is the time in milliseconds.
    pub(crate) fn create(store: &Tree<F>, info: &Info) -> Result<Self> {
        let first = info.time.0 * 1000 + info.time.1 / 1_000_000;
        for id in (first..first + 10_000).map(|it| it.to_string()) {
            match store.fs.make_directory(store.entry(&id)) {
                Err(error) if is_any(&error, &[Errno::EXIST]) => continue,
                made => made?,
            }
            // A recovery may take the empty directory for a leftover.
            if let Some(this) = Self::lock(store, &id)? {
                return match this.write(INFO, info).and_then(|()| store.sync()) {
                    Ok(()) => Ok(this),
                    Err(error) => this.delete(&Receipt::own()).and(Err(error)),
                };
            }
        }
        Err(Errno::EXIST.into())
    }

    /// Returns `None` if the entry is in use or gone.
    pub(crate) fn lock(store: &Tree<F>, id: &str) -> Result<Option<Self>> {
        let Some(directory) = found(store.directory(id))? else { return Ok(None) };
        let opened = match directory.open(LOCK, Access::Create) {
            Err(error) if is_any(&error, &[Errno::EXIST]) => directory.open(LOCK, Access::Write),
            created => created,
        };
        let Some(lock) = found(opened)? else { return Ok(None) };
        let identity = store.fs.stat(&lock)?.identity;
        let is_ours = store.fs.try_lock(&lock)?
            && directory.stat(LOCK)?.is_some_and(|it| it.identity == identity);
        let _lock = Lock(store.fs.clone(), lock);
        Ok(is_ours.then(|| Self { id: id.into(), directory, store: store.clone(), _lock }))
    }

    pub(crate) fn read<T: Codec>(&self, name: &str) -> Result<Option<T>> {
        read(&self.directory, name)
    }

    /// Whether release 0.3.0 has written the journal.
    pub(crate) fn is_earlier(&self) -> Result<bool> {
        let Some(file) = found(self.directory.open(JOURNAL, Access::Read))? else {
            return Ok(false);
        };
        let mut start = [0; MAGIC.len()];
        self.directory.fs.read(&file, 0, &mut start).map(|_| start == MAGIC)
    }

    /// Renames a record durably.
    pub(crate) fn rename(&self, from: &str, to: &str) -> Result<()> {
        let directory = &self.directory;
        directory.fs.rename(directory.entry(from), directory.entry(to), Rename::Replace)?;
        directory.sync()
    }

    /// Replaces a record atomically and durably.
    pub(crate) fn write(&self, name: &str, value: &impl Codec) -> Result<()> {
        const TEMPORARY: &str = "record";
        let (directory, fs) = (&self.directory, &self.directory.fs);
        let mut bytes = if [AREAS, JOURNAL].contains(&name) { MAGIC_2 } else { MAGIC }.to_vec();
        value.put(&mut bytes);
        if bytes.len() as u64 > RECORD_LEN_MAX {
            return Err(Errno::FBIG.into());
        }
        directory.remove_own(TEMPORARY)?;
        let file = directory.open(TEMPORARY, Access::Create)?;
        fs.write(&file, 0, &bytes)?;
        fs.sync(&file)?;
        self.rename(TEMPORARY, name)
    }

    /// Ends the transaction, whose areas are durably gone. Returns whether anything is kept.
    pub(crate) fn close(&self) -> Result<bool> {
        let size = size_of(&versions(&self.directory, FILES)?);
        self.directory.remove_own(AREAS)?;
        self.directory.sync()?;
        if size.0 == 0 {
            return self.delete(&Receipt::own()).map(|()| false);
        }
        let has_parts = self.directory.stat(PARTS)?.is_some();
        for name in self.directory.fs.list(&self.directory.handle)? {
            let is_kept = name == OLD && has_parts;
            if !is_kept && ![LOCK, INFO, FILES, PARTS].iter().any(|it| name == *it) {
                self.directory.remove_own(name)?;
            }
        }
        // Without this record, a listing has to count.
        let _ = self.write(SIZE, &size);
        Ok(true)
    }

    /// Deletes it with the versions that it keeps.
    pub(crate) fn delete(&self, receipt: &Receipt) -> Result<()> {
        let fs = &self.directory.fs;
        for name in fs.list(&self.directory.handle)?.iter().filter(|it| *it != LOCK) {
            delete_in(&self.directory, name, receipt)?;
        }
        self.directory.remove_own(LOCK)?;
        // This fails if another process has just made a new lock, which then removes the entry. On
        // NFS it fails because the lock is still open, and the next recovery removes the entry.
        let _ = fs.remove_directory(self.store.entry(&self.id));
        Ok(())
    }
}

/// A previous version.
pub(crate) struct Version<F: Fs> {
    /// Where it was, below the top.
    pub(crate) path: PathBuf,
    /// Where it is.
    pub(crate) place: (Tree<F>, PathBuf),
    pub(crate) stat: Stat,
    pub(crate) part: Option<Part>,
}

/// A previous version of which the store has only the bytes that an edit has destroyed. The others
/// are in the edited file, for as long as that does not change.
#[derive(Clone)]
pub(crate) struct Part {
    pub(crate) top: PathBuf,
    pub(crate) path: PathBuf,
    /// Its name in the undo log.
    pub(crate) name: String,
    /// It has these bytes, and all from `kept_len` on.
    pub(crate) ranges: Vec<(u64, u64)>,
    pub(crate) kept_len: u64,
    /// The state in which the edit has left the file.
    pub(crate) after: Option<Stat>,
}

record!(Part { top, path, name, ranges, kept_len, after });

/// The entries other than directories below `name`.
pub(crate) fn versions<F: Fs>(directory: &Tree<F>, name: &str) -> Result<Vec<Version<F>>> {
    let Some(root) = found(directory.directory(name))? else { return Ok(Vec::new()) };
    let mut all = root.walk("".as_ref(), false)?;
    all.retain(|(path, stat)| !stat.is_directory() && crate::journal::is_valid_path(path));
    let version = |(path, stat): (PathBuf, _)| Version {
        place: (root.clone(), path.clone()),
        path,
        stat,
        part: None,
    };
    let mut all: Vec<_> = all.into_iter().map(version).collect();
    if let Some(logs) = found(directory.directory(OLD))?.filter(|_| name == FILES) {
        let parts: Vec<Part> = read(directory, PARTS)?.unwrap_or_default();
        for part in parts.into_iter().filter(|it| crate::journal::is_valid_path(&it.path)) {
            let (path, place) = (part.path.clone(), (logs.clone(), part.name.clone().into()));
            let stat = logs.stat(&part.name)?.filter(|it| it.kind == Kind::File);
            all.extend(stat.map(|stat| Version { path, place, stat, part: Some(part) }));
        }
    }
    Ok(all)
}

impl<F: Fs> Version<F> {
    /// The same for all names of an inode. Two file systems can have the same identity.
    pub(crate) fn inode(&self) -> (Identity, Time, u64) {
        (self.stat.identity, self.stat.changed, self.stat.len)
    }
}

/// The number of versions, and their space.
pub(crate) fn size_of<F: Fs>(versions: &[Version<F>]) -> (u64, u64) {
    let inodes: HashMap<_, _> = versions.iter().map(|it| (it.inode(), it.stat.space)).collect();
    (versions.len() as u64, inodes.into_values().fold(0, u64::saturating_add))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::Real;

    #[test]
    fn a_copy_of_the_descriptor_does_not_keep_an_entry_locked() -> Result<()> {
        let top = tempfile::tempdir()?;
        std::fs::create_dir(top.path().join("1"))?;
        let store = Tree::at(&Real::current(), top.path())?;
        let entry = Entry::lock(&store, "1")?.expect("free");
        let _inherited = entry._lock.1.try_clone()?;
        assert!(Entry::lock(&store, "1")?.is_none());
        drop(entry);
        assert!(Entry::lock(&store, "1")?.is_some());
        Ok(())
    }
}
