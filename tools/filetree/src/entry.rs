//! The directory of one transaction in a store, and the records in it.

use crate::codec::{decode, record, Codec};
use crate::fs::{Access, Fs, Identity, Kind, Rename, Time};
use crate::tree::{found, is_any, Tree};
use rustix::io::Errno;
use std::io::{Error, ErrorKind, Result};
use std::path::PathBuf;
use std::sync::Arc;

const MAGIC: &[u8] = b"holon-filetree 1\n";
const RECORD_LEN_MAX: u64 = 256 << 20;
const LOCK: &str = "lock";
/// The tree of previous versions.
pub(crate) const FILES: &str = "files";
pub(crate) const INFO: &str = "info";
/// It exists for as long as there may be something to recover.
pub(crate) const AREAS: &str = "areas";
pub(crate) const JOURNAL: &str = "journal";
pub(crate) const PROGRESS: &str = "progress";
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
    let value = bytes.strip_prefix(MAGIC).and_then(decode);
    value.map(Some).ok_or_else(|| damaged(name))
}

/// An entry of a store, locked.
pub(crate) struct Entry<F: Fs> {
    pub(crate) id: String,
    pub(crate) directory: Tree<F>,
    store: Tree<F>,
    _lock: Arc<F::Handle>,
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
                    Err(error) => this.remove().and(Err(error)),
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
        Ok(is_ours.then(|| Self { id: id.into(), directory, store: store.clone(), _lock: lock }))
    }

    pub(crate) fn read<T: Codec>(&self, name: &str) -> Result<Option<T>> {
        read(&self.directory, name)
    }

    /// Replaces a record atomically and durably.
    pub(crate) fn write(&self, name: &str, value: &impl Codec) -> Result<()> {
        const TEMPORARY: &str = "record";
        let (directory, fs) = (&self.directory, &self.directory.fs);
        let mut bytes = MAGIC.to_vec();
        value.put(&mut bytes);
        if bytes.len() as u64 > RECORD_LEN_MAX {
            return Err(Errno::FBIG.into());
        }
        directory.remove(TEMPORARY)?;
        let file = directory.open(TEMPORARY, Access::Create)?;
        fs.write(&file, 0, &bytes)?;
        fs.sync(&file)?;
        fs.rename(directory.entry(TEMPORARY), directory.entry(name), Rename::Replace)?;
        directory.sync()
    }

    /// Ends the transaction, whose areas are durably gone. Returns whether anything is kept.
    pub(crate) fn close(&self) -> Result<bool> {
        let size = size_of(&versions(&self.directory, FILES)?);
        self.directory.remove(AREAS)?;
        self.directory.sync()?;
        if size.0 == 0 {
            return self.remove().map(|()| false);
        }
        for name in self.directory.fs.list(&self.directory.handle)? {
            if ![LOCK, INFO, FILES].iter().any(|it| name == *it) {
                self.directory.remove(name)?;
            }
        }
        // Without this record, a listing has to count.
        let _ = self.write(SIZE, &size);
        Ok(true)
    }

    pub(crate) fn remove(&self) -> Result<()> {
        let fs = &self.directory.fs;
        for name in fs.list(&self.directory.handle)?.iter().filter(|it| *it != LOCK) {
            self.directory.remove(name)?;
        }
        self.directory.remove(LOCK)?;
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
    pub(crate) stat: crate::fs::Stat,
}

/// The entries other than directories below `name`.
pub(crate) fn versions<F: Fs>(directory: &Tree<F>, name: &str) -> Result<Vec<Version<F>>> {
    let Some(root) = found(directory.directory(name))? else { return Ok(Vec::new()) };
    let mut all = root.walk("".as_ref(), false)?;
    all.retain(|(path, stat)| !stat.is_directory() && crate::journal::is_valid_path(path));
    let version =
        |(path, stat): (PathBuf, _)| Version { place: (root.clone(), path.clone()), path, stat };
    Ok(all.into_iter().map(version).collect())
}

/// The number of versions, and their space.
pub(crate) fn size_of<F: Fs>(versions: &[Version<F>]) -> (u64, u64) {
    (versions.len() as u64, versions.iter().map(|it| it.stat.space).fold(0, u64::saturating_add))
}
