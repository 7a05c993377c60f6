//! Lists a tree of this node, with the rights of the calling thread.
//!
//! Users may be replacing its directories with symbolic links, so none is ever followed.

use super::listing::{Entry, Form};
use super::watch::Watch;
use crate::host::encryption::is_encrypted_at;
use crate::host::rights::open_without_links;
use anyhow::{Context, Result};
use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::{readlinkat, AtFlags, OFlag};
use nix::sys::stat::{fstat, fstatat, FileStat};
use nix::unistd::{faccessat, AccessFlags};
use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

pub(super) const ACL: &str = "system.posix_acl_access";

/// A tree has exceeded the limits of a [`Walk`].
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("it has more than {} files or {} GiB", .0.entries, .0.len >> 30)]
pub(super) struct TooLarge(pub(super) Limits);

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) entries: usize,
    pub(super) len: u64,
}

/// What is listed.
pub(super) struct Walk<'a> {
    pub(super) top: &'a Path,
    /// For an installation, the entries of the top that belong to it.
    pub(super) system: Option<&'a [&'a str]>,
    /// The directories whose content is not read, and whether their copies can be entered.
    pub(super) closed: &'a [(PathBuf, bool)],
    pub(super) limits: Limits,
}

impl Walk<'_> {
    pub(super) fn run(&self, watch: &mut Watch) -> Result<Vec<Entry>> {
        let top = open_without_links(self.top, OFlag::O_PATH)?;
        let mut all = vec![self.entry(&top, "".as_ref(), PathBuf::new(), &fstat(&top)?)?];
        let (mut next, mut len, mut first_names) = (0, all[0].len(), HashMap::new());
        while let Some(parent) = all.get(next).cloned() {
            next += 1;
            if parent.form != Form::Directory {
                continue;
            }
            let path = parent.below(self.top);
            let children = match self.closed.iter().find(|it| it.0 == path) {
                Some((_, is_open)) => is_open.then(Vec::new),
                None => {
                    self.children(&parent, watch).with_context(|| path.display().to_string())?
                }
            };
            if children.is_none() {
                all[next - 1].form = Form::SealedDirectory;
            }
            for (mut entry, stat) in children.into_iter().flatten() {
                // A cache may be left out of a copy.
                if entry.is_file() && stat.st_nlink > 1 && !entry.is_cache() {
                    let first = *first_names.entry((stat.st_dev, stat.st_ino)).or_insert(all.len());
                    entry.same_as = Some(first).filter(|first| *first != all.len());
                }
                len = len.saturating_add(if entry.same_as.is_none() { entry.len() } else { 0 });
                all.push(entry);
            }
            if all.len() > self.limits.entries || len > self.limits.len {
                break;
            }
        }
        let fits = all.len() <= self.limits.entries && len <= self.limits.len;
        fits.then_some(all).ok_or(TooLarge(self.limits).into())
    }

    /// `None` if the caller may not read the directory.
    fn children(
        &self,
        parent: &Entry,
        watch: &mut Watch,
    ) -> Result<Option<Vec<(Entry, FileStat)>>> {
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY;
        let directory = match open_without_links(&parent.below(self.top), flags) {
            // It may also have been removed or replaced since, which the watch has noticed.
            Err(Errno::EACCES | Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => return Ok(None),
            directory => directory?,
        };
        let system = self.system.filter(|_| parent.path.as_bytes().is_empty());
        let mut names: Vec<OsString> = system.into_iter().flatten().map(Into::into).collect();
        if system.is_none() {
            if !parent.is_cache() {
                watch.add(&directory, fstat(&directory)?.st_dev);
            }
            let mut listed = Dir::from_fd(directory.try_clone()?.into())?;
            for found in listed.iter().take(self.limits.entries.saturating_add(3)) {
                names.push(OsStr::from_bytes(found?.file_name().to_bytes()).into());
            }
            names.retain(|name| name != "." && name != "..");
        }
        names.sort_unstable();
        let mut all = Vec::new();
        for name in names {
            let path = parent.path().join(&name);
            // Looking at a mount of a server that is down would block.
            let is_sealed = |it: &(PathBuf, bool)| !it.1 && it.0 == self.top.join(&path);
            if self.closed.iter().any(is_sealed) {
                all.push((Entry::sealed(&path), fstat(&directory)?));
                continue;
            }
            match fstatat(&directory, &*name, AtFlags::AT_SYMLINK_NOFOLLOW) {
                Ok(stat) => all.push((self.entry(&directory, &name, path, &stat)?, stat)),
                Err(Errno::ENOENT) => {}
                Err(Errno::EACCES) => return Ok(None),
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(Some(all))
    }

    fn entry(&self, parent: &File, name: &OsStr, path: PathBuf, stat: &FileStat) -> Result<Entry> {
        let is_users = self.system.is_none();
        let may_read = || {
            let flags = AtFlags::AT_EACCESS | AtFlags::AT_EMPTY_PATH;
            !is_users || faccessat(parent, name, AccessFlags::R_OK, flags).is_ok()
        };
        let form = match stat.st_mode & libc::S_IFMT {
            // All entries of an encrypted directory are encrypted, and no others.
            libc::S_IFDIR if is_encrypted_at(parent.as_fd(), name.as_ref()) => {
                Form::SealedDirectory
            }
            libc::S_IFDIR => Form::Directory,
            libc::S_IFREG if may_read() => Form::File(stat.st_size.cast_unsigned()),
            libc::S_IFLNK => Form::Link(readlinkat(parent, name)?.as_os_str().into()),
            _ => Form::Sealed,
        };
        let mut entry = Entry {
            path: path.as_os_str().into(),
            form,
            rights: [stat.st_mode & 0o7777, stat.st_uid, stat.st_gid],
            acl: None,
            modified: (stat.st_mtime, stat.st_mtime_nsec),
            changed: is_users.then_some((stat.st_ctime, stat.st_ctime_nsec)),
            same_as: None,
        };
        if !matches!(entry.form, Form::Link(_)) {
            entry.acl = xattr::get(entry.below(self.top), ACL).ok().flatten();
        }
        Ok(entry)
    }
}

impl Entry {
    fn sealed(path: &Path) -> Self {
        let (path, form) = (path.as_os_str().into(), Form::SealedDirectory);
        let (rights, modified) = Default::default();
        Self { path, form, rights, acl: None, modified, changed: None, same_as: None }
    }
}
