//! Lists a directory tree of a job. The job may be running and replacing directories with symbolic
//! links, so no path is resolved without the kernel's check that it stays inside the tree.

use super::{Attributes, Kind};
use crate::host::encryption::{is_encrypted_at, is_file_encrypted, Encrypted};
use crate::host::users::Account;
use crate::init::portable::{below, Store};
use crate::job::carried::ENTRIES_MAX;
use anyhow::{bail, ensure, Context, Result};
use holon_filetree::names::is_staging;
use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::{openat2, readlinkat, AtFlags, OFlag, OpenHow, ResolveFlag};
use nix::sys::stat::{fstat, fstatat, FileStat};
use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use xattr::FileExt;

/// The extended attribute that ties a file or the top of a private copy to its original. It has
/// that inode's number and birth time, and then its own number, which exposes a `cp -a` by root.
/// Release 0.2.0 has stored only the first.
pub(super) const ORIGIN: &str = "trusted.holon.origin";

/// The most entries in the results of a job, which can outgrow [`ENTRIES_MAX`] in its copy.
const RESULTS_MAX: usize = 5 * ENTRIES_MAX;

pub(crate) struct Tree {
    /// Its name in its store, if it is in one.
    pub(crate) name: &'static str,
    /// Its path in the job, for messages.
    pub(crate) place: PathBuf,
    pub(crate) top: File,
    /// The user with whose rights a scan or a mirror accesses it, or `None` for the daemon's.
    pub(crate) user: Option<Account>,
    entries_max: usize,
}

/// Called with the directory and the name of each entry, before anything is read of that entry.
type Visit<'a> = &'a dyn Fn(&File, &OsStr);

pub(super) struct Entry {
    /// Relative to the top of the tree, and empty for the top itself.
    pub(super) path: PathBuf,
    pub(super) kind: Kind,
    pub(super) stat: FileStat,
}

/// Whether an error shows that the running job has changed or leased the entry.
pub(super) fn is_change(error: &anyhow::Error) -> bool {
    use Errno::{EAGAIN, EINVAL, ELOOP, ENOENT, ENOTDIR, ENXIO, ESTALE};
    matches!(
        error.downcast_ref(),
        Some(EAGAIN | EINVAL | ELOOP | ENOENT | ENOTDIR | ENXIO | ESTALE)
    )
}

impl Tree {
    pub(crate) fn new(top: File, place: &Path, user: Option<&Account>) -> Self {
        Self { name: "", place: place.into(), top, user: user.cloned(), entries_max: ENTRIES_MAX }
    }

    /// Allows more entries than a job can move with.
    pub(crate) fn for_results(self) -> Self {
        Self { entries_max: RESULTS_MAX, ..self }
    }

    /// The directories of a store of the job with this root, without the carried directories that
    /// are mounted on them. A job that sees its home's `/etc` has no store for it.
    pub(crate) fn of_store(root: &Path, store: &Store) -> Result<Vec<Self>> {
        let open = |&(name, place): &(&'static str, &'static str)| {
            let stored = below(root, store.path).join(name);
            let top = File::open(if stored.exists() { stored } else { below(root, place) });
            Ok(Self { name, ..Self::new(top.context(place)?, Path::new(place), None) })
        };
        store.directories.iter().map(open).collect()
    }

    /// Opens a relative path that has no symbolic link. In a user's tree it must not cross a mount
    /// either, whose files are not the job's.
    pub(crate) fn open_path(&self, path: &Path, flags: OFlag) -> nix::Result<File> {
        let mut resolve = ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS;
        resolve.set(ResolveFlag::RESOLVE_NO_XDEV, self.user.is_some());
        let how = OpenHow::new().flags(flags | OFlag::O_CLOEXEC).resolve(resolve);
        openat2(&self.top, &Path::new(".").join(path), how).map(File::from)
    }

    pub(crate) fn open_to_read(&self, path: &Path) -> nix::Result<File> {
        let flags = OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
        match self.open_path(path, flags | OFlag::O_NOATIME) {
            // Only its owner may read a file without a trace.
            Err(Errno::EPERM) => self.open_path(path, flags),
            opened => opened,
        }
    }

    /// The bytes that its entries take on the disk. Each hard link counts.
    pub(crate) fn space(&self) -> Result<u64> {
        Ok(self.entries(false)?.iter().map(|it| it.stat.st_blocks.cast_unsigned() * 512).sum())
    }

    /// Whether an open entry is encrypted although the top is not, so that it must not be copied.
    pub(crate) fn withholds(&self, entry: &File) -> bool {
        is_file_encrypted(entry) && !is_file_encrypted(&self.top)
    }

    /// Fails if a scan would meet an entry that it [`Self::withholds`].
    pub(crate) fn check_encryption(&self) -> Result<()> {
        if is_file_encrypted(&self.top) {
            return Ok(());
        }
        let is_encrypted = |it: &Entry| is_encrypted_at(self.top.as_fd(), &it.path);
        let all = self.entries_except(false, &is_encrypted)?;
        let found = all.iter().find(|it| is_encrypted(it));
        found.map_or(Ok(()), |entry| Err(Encrypted::new(self.shown(entry)).into()))
    }

    /// All entries, each after its directory. Unless the job `is_frozen`, some may be missing.
    pub(super) fn entries(&self, is_frozen: bool) -> Result<Vec<Entry>> {
        self.entries_except(is_frozen, &|_| false)
    }

    /// Like [`Self::entries`], without those in a directory that `is_closed`.
    pub(super) fn entries_except(
        &self,
        is_frozen: bool,
        is_closed: &dyn Fn(&Entry) -> bool,
    ) -> Result<Vec<Entry>> {
        self.walk(is_frozen, is_closed, &|_, _| ())
    }

    /// Like [`Self::entries_except`], and visits all entries but the top.
    pub(super) fn walk(
        &self,
        is_frozen: bool,
        is_closed: &dyn Fn(&Entry) -> bool,
        visit: Visit<'_>,
    ) -> Result<Vec<Entry>> {
        let (place, max) = (self.place.display(), self.entries_max);
        let top = Entry { path: PathBuf::new(), kind: Kind::Directory, stat: fstat(&self.top)? };
        let (mut all, mut next) = (vec![top], 0);
        while let Some(entry) = all.get(next) {
            next += 1;
            if entry.kind != Kind::Directory || is_closed(entry) {
                continue;
            }
            match self.children(entry, is_frozen, visit) {
                Err(error) if !is_frozen && is_change(&error) => {}
                // Another program has removed the directory.
                Err(error) if error.downcast_ref() == Some(&Errno::ENOENT) => {}
                children => all.extend(children?),
            }
            ensure!(all.len() <= max, "{place} has more than {max} files");
        }
        Ok(all)
    }

    fn children(&self, parent: &Entry, is_frozen: bool, visit: Visit<'_>) -> Result<Vec<Entry>> {
        let directory = self.open(parent)?;
        let mut children = Vec::new();
        for found in Dir::from_fd(directory.try_clone()?.into())?.iter() {
            // The caller refuses the tree then.
            if children.len() >= self.entries_max {
                break;
            }
            let found = found?;
            let name = OsStr::from_bytes(found.file_name().to_bytes());
            if name == "." || name == ".." || is_staging(name.as_bytes()) {
                continue;
            }
            visit(&directory, name);
            match child(&directory, &parent.path, name) {
                Err(error) if !is_frozen && is_change(&error) => {}
                // Other programs go on using a shared directory such as `/tmp`.
                Err(error) if error.downcast_ref() == Some(&Errno::ENOENT) => {}
                child => children.push(child.with_context(|| self.shown(parent))?),
            }
        }
        Ok(children)
    }

    /// Opens a file or a directory, and fails with `ESTALE` if it has been replaced.
    pub(super) fn open(&self, entry: &Entry) -> Result<File> {
        let open = || {
            let file = self.open_to_read(&entry.path)?;
            (fstat(&file)?.st_ino == entry.stat.st_ino).then_some(file).ok_or(Errno::ESTALE)
        };
        match open() {
            Err(Errno::EXDEV) => bail!("{} is a mount point; unmount it", self.shown(entry)),
            opened => opened.with_context(|| self.shown(entry)),
        }
    }

    pub(super) fn shown(&self, entry: &Entry) -> String {
        self.place.join(&entry.path).display().to_string()
    }
}

fn child(directory: &File, parent: &Path, name: &OsStr) -> Result<Entry> {
    let stat = fstatat(directory, name, AtFlags::AT_SYMLINK_NOFOLLOW)?;
    let kind = match stat.st_mode & libc::S_IFMT {
        libc::S_IFREG => Kind::File,
        libc::S_IFDIR => Kind::Directory,
        libc::S_IFLNK => Kind::Link(readlinkat(directory, name)?.as_os_str().into()),
        other => Kind::Special(other, stat.st_rdev),
    };
    Ok(Entry { path: parent.join(name), kind, stat })
}

impl Entry {
    /// The values for [`super::listing::Item::number`] and `born`, given all of its `attributes`.
    pub(super) fn identity(
        &self,
        file: Option<&File>,
        is_copy: bool,
        attributes: &Attributes,
    ) -> (u64, Option<u64>) {
        let origin = attributes.extended.iter().find(|it| it.0.as_bytes() == ORIGIN.as_bytes());
        let words = origin.map_or(&[][..], |(_, value)| value.as_chunks().0);
        let (number, born) = match Vec::from_iter(words.iter().copied().map(u64::from_le_bytes))[..]
        {
            _ if !is_copy => {
                let data = file.and_then(|it| it.metadata().ok());
                (
                    self.stat.st_ino,
                    data.map_or(0, |it| crate::restore_helper::inode_of(&it).born_ns),
                )
            }
            [number] => (number, 0),
            [number, born, own] if own == self.stat.st_ino => (number, born),
            _ => (0, 0),
        };
        (number, Some(born).filter(|it| *it != 0))
    }

    /// `file` is the entry itself, if it is of a kind that has extended attributes.
    pub(super) fn attributes(&self, file: Option<&File>) -> Result<Attributes> {
        let mut extended = Vec::new();
        // Not every file system below `/etc` supports them.
        for name in file.and_then(|file| file.list_xattr().ok()).into_iter().flatten() {
            let value = file.map(|file| file.get_xattr(&name)).transpose()?.flatten();
            extended.extend(value.map(|value| (name.as_os_str().into(), value)));
        }
        let stat = &self.stat;
        Ok(Attributes {
            mode: stat.st_mode & !libc::S_IFMT,
            uid: stat.st_uid,
            gid: stat.st_gid,
            accessed: (stat.st_atime, stat.st_atime_nsec),
            modified: (stat.st_mtime, stat.st_mtime_nsec),
            extended,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_users_tree_ends_at_a_mount() {
        let user = crate::host::users::account("nobody").expect("everywhere");
        let tree = Tree::new(File::open("/").expect("there"), Path::new("/"), Some(&user));
        let is_closed = |it: &Entry| !Path::new("proc").starts_with(&it.path);
        let error = tree.entries_except(false, &is_closed).map(drop).expect_err("refused");
        assert_eq!(error.to_string(), "/proc is a mount point; unmount it");
    }

    #[test]
    fn results_may_have_more_entries_than_a_move() {
        let top = tempfile::tempdir().expect("a directory");
        for name in ["a", "b", "c"] {
            File::create(top.path().join(name)).expect("created");
        }
        let mut tree = Tree::new(File::open(&top).expect("there"), top.path(), None);
        tree.entries_max = 2;
        assert!(tree.entries(true).is_err());
        assert_eq!(tree.for_results().entries(true).expect("listed").len(), 4);
    }
}
