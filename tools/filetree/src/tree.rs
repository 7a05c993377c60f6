//! Lookups and single operations below a directory, none of which follows a symbolic link.

use crate::fs::{Access, At, Fs, Rename, Stat};
use crate::names::{self, MAX_PATH};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::io::{Error, Result};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

/// The permissions that the owner of a directory needs to change it.
pub(crate) const UNLOCKED: u32 = 0o700;

pub(crate) fn is_any(error: &Error, numbers: &[Errno]) -> bool {
    Errno::from_io_error(error).is_some_and(|it| numbers.contains(&it))
}

/// Turns the errors that mean "there is no such entry" into `None`.
pub(crate) fn found<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if is_any(&error, &[Errno::NOENT, Errno::NOTDIR, Errno::LOOP]) => Ok(None),
        other => other.map(Some),
    }
}

/// The `errno`, if repeating the operation later would fail again.
pub(crate) fn refusal(error: &Error) -> Option<i32> {
    use Errno as E;
    let denied = [E::ACCESS, E::PERM, E::BUSY, E::TXTBSY, E::XDEV, E::MLINK, E::OPNOTSUPP];
    let invalid = [E::INVAL, E::NAMETOOLONG, E::ILSEQ];
    error.raw_os_error().filter(|_| is_any(error, &denied) || is_any(error, &invalid))
}

pub(crate) fn stat_at<F: Fs>(fs: &F, at: At<'_, F>) -> Result<Option<Stat>> {
    found(fs.open(at, Access::Path))?.map(|it| fs.stat(&it)).transpose()
}

/// Whether the user owns this directory, but must change its mode to change its entries.
pub(crate) fn is_locked<F: Fs>(fs: &F, stat: &Stat) -> bool {
    stat.is_directory() && stat.uid == fs.uid() && stat.mode & UNLOCKED != UNLOCKED
}

/// Renames without replacing. On NFS, a crash can leave both names.
pub(crate) fn rename_new<F: Fs>(fs: &F, from: At<'_, F>, to: At<'_, F>) -> Result<()> {
    match fs.rename(from, to, Rename::NoReplace) {
        Err(error) if is_any(&error, &[Errno::INVAL]) => {}
        renamed => return renamed,
    }
    match fs.link(from, to) {
        Ok(()) => fs.unlink(from),
        Err(error) if refusal(&error).is_none() => Err(error),
        // Only a check is left for directories, and for file systems without hard links.
        Err(_) if stat_at(fs, to)?.is_some() => Err(Errno::EXIST.into()),
        Err(_) => fs.rename(from, to, Rename::Replace),
    }
}

/// An open directory. Its methods take plain relative paths.
pub(crate) struct Tree<F: Fs> {
    pub(crate) fs: F,
    pub(crate) handle: Arc<F::Handle>,
}

impl<F: Fs> Clone for Tree<F> {
    fn clone(&self) -> Self {
        Self { fs: self.fs.clone(), handle: self.handle.clone() }
    }
}

impl<F: Fs> Tree<F> {
    pub(crate) fn at(fs: &F, absolute: &Path) -> Result<Self> {
        let root = Self { fs: fs.clone(), handle: Arc::new(fs.root()?) };
        root.directory(absolute.strip_prefix("/").map_err(|_| Errno::INVAL)?)
    }

    pub(crate) fn entry<'a>(&'a self, name: &'a (impl AsRef<OsStr> + ?Sized)) -> At<'a, F> {
        (&self.handle, name.as_ref())
    }

    fn pin(&self, path: &Path) -> Result<Arc<F::Handle>> {
        path.components().try_fold(self.handle.clone(), |parent, component| match component {
            Component::Normal(name) => Ok(Arc::new(self.fs.open((&parent, name), Access::Path)?)),
            _ => Err(Errno::INVAL.into()),
        })
    }

    pub(crate) fn directory(&self, path: impl AsRef<Path>) -> Result<Self> {
        let handle = self.pin(path.as_ref())?;
        match self.fs.stat(&handle)?.is_directory() {
            true => Ok(Self { fs: self.fs.clone(), handle }),
            false => Err(Errno::NOTDIR.into()),
        }
    }

    /// The directory of an entry, and its name there.
    pub(crate) fn locate<'a>(&self, path: &'a Path) -> Result<(Self, &'a OsStr)> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno::INVAL)?;
        Ok((self.directory(parent)?, name))
    }

    pub(crate) fn open(&self, path: impl AsRef<Path>, access: Access) -> Result<Arc<F::Handle>> {
        let path = path.as_ref();
        if access == Access::Path {
            return self.pin(path);
        }
        let parent = self.pin(path.parent().unwrap_or(path))?;
        let name = path.file_name().unwrap_or(".".as_ref());
        Ok(Arc::new(self.fs.open((&parent, name), access)?))
    }

    pub(crate) fn stat(&self, path: impl AsRef<Path>) -> Result<Option<Stat>> {
        found(self.pin(path.as_ref()))?.map(|it| self.fs.stat(&it)).transpose()
    }

    pub(crate) fn own_stat(&self) -> Result<Stat> {
        self.fs.stat(&self.handle)
    }

    pub(crate) fn sync(&self) -> Result<()> {
        self.fs.sync(&*self.open("", Access::Read)?)
    }

    /// Opens a subdirectory, which is created if it is missing.
    pub(crate) fn make(&self, name: impl AsRef<OsStr>) -> Result<Self> {
        match self.fs.make_directory(self.entry(&name)) {
            Err(error) if !is_any(&error, &[Errno::EXIST]) => Err(error),
            _ => self.directory(name.as_ref()),
        }
    }

    /// The entry at `path` and all below it, each directory before its entries. With `unlocks`,
    /// directories are made writable.
    pub(crate) fn walk(&self, path: &Path, unlocks: bool) -> Result<Vec<(PathBuf, Stat)>> {
        let mut all: Vec<_> =
            self.stat(path)?.map(|it| (path.to_owned(), it)).into_iter().collect();
        let mut next = 0;
        while let Some((path, stat)) = all.get(next).cloned() {
            next += 1;
            if !stat.is_directory() {
                continue;
            }
            if names::as_bytes(&path).len() > 2 * MAX_PATH {
                return Err(Errno::NAMETOOLONG.into());
            }
            let directory = self.directory(&path)?;
            if unlocks && is_locked(&self.fs, &stat) {
                self.fs.set_mode(&directory.handle, stat.mode | UNLOCKED)?;
            }
            for name in self.fs.list(&directory.handle)? {
                all.extend(directory.stat(&name)?.map(|it| (path.join(name), it)));
            }
        }
        Ok(all)
    }
}
