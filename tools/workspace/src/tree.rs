//! Access by path to the entries below a directory, without following a symbolic link. Only
//! workspaces are changed in this way; a client's directory is changed by a transaction.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

use holon_filetree::discard::{self, Receipt};
use holon_filetree::fs::Access;
use holon_filetree::names::{self, as_path};
use holon_filetree::{Fs, Real, Stat};
use rustix::fs::{Mode, OFlags, CWD};

use crate::entry::Stamp;
use crate::error::{Context, Result};

/// An open directory. Its methods take paths that have passed [`crate::entry::validate`].
pub(crate) struct Tree {
    fs: Real,
    top: File,
}

impl Tree {
    pub(crate) fn open(root: &Path) -> Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let top = rustix::fs::open(root, flags, Mode::empty()).context("open", root)?;
        Ok(Self { fs: Real::current(), top: top.into() })
    }

    /// Calls `action` with the parent of `path` and the last component.
    fn at<T>(
        &self,
        path: &[u8],
        action: impl FnOnce((&File, &OsStr)) -> io::Result<T>,
    ) -> io::Result<T> {
        let (parent, last) = names::split(path);
        let mut dir = None;
        for name in names::components(parent).filter(|name| !name.is_empty()) {
            let at = (dir.as_ref().unwrap_or(&self.top), OsStr::from_bytes(name));
            dir = Some(self.fs.open(at, Access::Path)?);
        }
        action((dir.as_ref().unwrap_or(&self.top), OsStr::from_bytes(last)))
    }

    /// Returns `None` if there is no such entry.
    pub(crate) fn metadata(&self, path: &[u8]) -> io::Result<Option<Metadata>> {
        self.examine(path, |_, meta| meta)
    }

    /// The metadata, and the same state in the form that a transaction expects.
    pub(crate) fn state(&self, path: &[u8]) -> io::Result<Option<(Stat, Metadata)>> {
        self.examine(path, |handle, meta| (Real::stat_of(handle, &meta), meta))
    }

    fn examine<T>(
        &self,
        path: &[u8],
        convert: impl FnOnce(&File, Metadata) -> T,
    ) -> io::Result<Option<T>> {
        use io::ErrorKind::{NotADirectory, NotFound};
        match self.at(path, |at| self.fs.open(at, Access::Path)) {
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(None),
            opened => opened.and_then(|it| Ok(Some(convert(&it, it.metadata()?)))),
        }
    }

    pub(crate) fn stamp(&self, path: &[u8]) -> Stamp {
        self.metadata(path).ok().flatten().as_ref().map_or(Stamp::NONE, Stamp::of)
    }

    /// Opens a regular file for reading.
    pub(crate) fn read(&self, path: &[u8]) -> io::Result<(File, Metadata)> {
        let file = self.at(path, |at| self.fs.open(at, Access::Read))?;
        let meta = file.metadata()?;
        match meta.is_file() {
            true => Ok((file, meta)),
            false => Err(io::ErrorKind::InvalidInput.into()),
        }
    }

    pub(crate) fn read_link(&self, path: &[u8]) -> io::Result<Vec<u8>> {
        Ok(self.at(path, |at| self.fs.read_link(at))?.into_os_string().into_vec())
    }

    pub(crate) fn make_directory(&self, path: &[u8]) -> io::Result<()> {
        self.at(path, |at| self.fs.make_directory(at))
    }

    pub(crate) fn set_directory_mode(&self, path: &[u8], mode: u32) -> io::Result<()> {
        self.at(path, |at| self.fs.set_mode(&self.fs.open(at, Access::Read)?, mode))
    }

    pub(crate) fn make_link(&self, path: &[u8], target: &[u8]) -> io::Result<()> {
        self.at(path, |at| self.fs.make_symlink(at, as_path(target)))
    }

    /// Removes any entry but a directory with content.
    pub(crate) fn remove(&self, path: &[u8], receipt: &Receipt) -> io::Result<()> {
        self.at(path, |at| match self.fs.open(at, Access::Path)?.metadata()?.is_dir() {
            true => self.fs.remove_directory(at),
            false => discard::delete_at(at.0, at.1, receipt),
        })
    }

    /// Replaces `path` atomically with the file `from`.
    pub(crate) fn install(&self, path: &[u8], from: &Path) -> io::Result<()> {
        self.at(path, |(dir, name)| Ok(rustix::fs::renameat(CWD, from, dir, name)?))
    }
}
