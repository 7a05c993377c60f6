//! File operations below a directory that never follow a symbolic link.

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::fs::{self, AtFlags, Mode, OFlags};
use rustix::io::Errno;

use crate::entry::Stamp;
use crate::error::{Context, Result};
use crate::names::{self, STAGING_PREFIX};

/// An open directory. Its methods take paths that have passed [`names::validate`].
pub(crate) struct Tree(OwnedFd);

fn open_in(dir: &OwnedFd, name: &[u8], flags: OFlags) -> rustix::io::Result<OwnedFd> {
    fs::openat(dir, name, flags | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR)
}

impl Tree {
    pub(crate) fn open(root: &Path) -> Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        fs::open(root, flags, Mode::empty()).map(Self).context("open", root)
    }

    /// Opens the parent of `path`, and returns it with the last component.
    fn locate<'p>(&self, path: &'p [u8], create: bool) -> io::Result<(OwnedFd, &'p [u8])> {
        let (parent, last) = names::split(path);
        let flags = OFlags::PATH | OFlags::DIRECTORY;
        let mut dir = self.0.try_clone()?;
        for name in names::components(parent).filter(|name| !name.is_empty()) {
            dir = match open_in(&dir, name, flags) {
                Err(Errno::NOENT) if create => {
                    fs::mkdirat(&dir, name, Mode::from_raw_mode(0o777))?;
                    open_in(&dir, name, flags)?
                }
                opened => opened?,
            };
        }
        Ok((dir, last))
    }

    fn open_entry(&self, path: &[u8], flags: OFlags) -> io::Result<File> {
        let (dir, name) = self.locate(path, false)?;
        Ok(open_in(&dir, name, flags)?.into())
    }

    /// Returns `None` if there is no such entry.
    pub(crate) fn metadata(&self, path: &[u8]) -> io::Result<Option<Metadata>> {
        use io::ErrorKind::{NotADirectory, NotFound};
        match self.open_entry(path, OFlags::PATH) {
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(None),
            opened => opened?.metadata().map(Some),
        }
    }

    pub(crate) fn stamp(&self, path: &[u8]) -> Stamp {
        self.metadata(path).ok().flatten().as_ref().map_or(Stamp::NONE, Stamp::of)
    }

    /// Opens a regular file for reading.
    pub(crate) fn read(&self, path: &[u8]) -> io::Result<(File, Metadata)> {
        let file = self.open_entry(path, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY)?;
        let meta = file.metadata()?;
        match meta.is_file() {
            true => Ok((file, meta)),
            false => Err(io::ErrorKind::InvalidInput.into()),
        }
    }

    pub(crate) fn read_link(&self, path: &[u8]) -> io::Result<Vec<u8>> {
        let (dir, name) = self.locate(path, false)?;
        Ok(fs::readlinkat(dir, name, Vec::new())?.into_bytes())
    }

    pub(crate) fn make_directory(&self, path: &[u8], mode: u32) -> io::Result<()> {
        let (dir, name) = self.locate(path, true)?;
        Ok(fs::mkdirat(dir, name, Mode::from_raw_mode(mode))?)
    }

    pub(crate) fn set_directory_mode(&self, path: &[u8], mode: u32) -> io::Result<()> {
        self.open_entry(path, OFlags::DIRECTORY)?.set_permissions(Permissions::from_mode(mode))
    }

    pub(crate) fn make_link(&self, path: &[u8], target: &[u8]) -> io::Result<()> {
        let (dir, name) = self.locate(path, true)?;
        Ok(fs::symlinkat(target, dir, name)?)
    }

    /// Removes any entry but a directory with content.
    pub(crate) fn remove(&self, path: &[u8]) -> io::Result<()> {
        let (dir, name) = self.locate(path, false)?;
        match fs::unlinkat(&dir, name, AtFlags::empty()) {
            Err(Errno::ISDIR) => Ok(fs::unlinkat(&dir, name, AtFlags::REMOVEDIR)?),
            result => Ok(result?),
        }
    }

    /// Replaces `path` atomically with the file `staged`.
    pub(crate) fn install(&self, path: &[u8], staged: &Path) -> io::Result<()> {
        let (dir, name) = self.locate(path, true)?;
        match fs::renameat(fs::CWD, staged, &dir, name) {
            Err(Errno::XDEV) => install_across_mounts(&dir, name, staged),
            result => Ok(result?),
        }
    }
}

fn install_across_mounts(dir: &OwnedFd, name: &[u8], staged: &Path) -> io::Result<()> {
    let mut source = File::open(staged)?;
    let meta = source.metadata()?;
    let temporary = format!("{STAGING_PREFIX}{}", std::process::id());
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
    let mut copy = File::from(open_in(dir, temporary.as_bytes(), flags)?);
    let result = io::copy(&mut source, &mut copy).and_then(|_| {
        copy.set_permissions(meta.permissions())?;
        copy.set_modified(meta.modified()?)?;
        Ok(fs::renameat(dir, &temporary, dir, name)?)
    });
    if result.is_err() {
        let _ = fs::unlinkat(dir, &temporary, AtFlags::empty());
    }
    result
}
