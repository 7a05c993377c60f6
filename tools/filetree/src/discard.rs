//! Deletes users' data, for whoever has a [`Receipt`].
//!
//! A caller that has none must keep the data, or put it into the user's [`Store`](crate::Store).
//! `cargo xtask check` finds the removals that bypass this module.

use crate::fs::{Fs, Real, Rename};
use crate::tree::{found, is_any, Tree, UNLOCKED};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{Error, Result};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The most directories that a removal has open. A job chooses the depth of its trees.
const DEPTH_MAX: usize = 64;

/// Shows that some data may be deleted. It is made from the evidence for that, and not stored.
#[derive(Debug)]
#[must_use]
pub struct Receipt(());

/// A request by which a user gives up data.
pub trait Order {}

/// The word of another process or node that it has synced the successor of some data. Implement it
/// only for a type that cannot be made without that word.
pub trait Confirmation {}

impl Receipt {
    /// For the data that a user's request names.
    pub fn ordered(_: &impl Order) -> Self {
        Self(())
    }

    /// For data whose successor is durable elsewhere.
    pub fn confirmed(_: &impl Confirmation) -> Self {
        Self(())
    }

    /// For a version that was replaced without doubt, if its `age` exceeds the time that its user
    /// was `promised`.
    pub fn expired(age: Duration, promised: Duration) -> Option<Self> {
        (age >= promised).then_some(Self(()))
    }

    /// For what Holon has made for itself, and for further copies of what it has synced.
    pub(crate) fn own() -> Self {
        Self(())
    }
}

/// A descriptor that learns of every write error on its file system from its opening on.
///
/// Linux reports an error once to each descriptor that was open when it occurred. One that is
/// opened later gets it only if no other has, so its sync proves nothing.
#[derive(Debug)]
pub struct Witness {
    file: File,
    failure: OnceLock<Errno>,
    /// Another thread must not succeed while this one has taken the error, but not noted it yet.
    syncing: std::sync::Mutex<()>,
}

impl Witness {
    /// `file` must have been opened before the writes for which it is to vouch, without `O_PATH`.
    pub fn new(file: File) -> Self {
        Self { file, failure: OnceLock::new(), syncing: Default::default() }
    }

    /// Makes all that was written since then durable. After a failure it never succeeds, because
    /// the pages that were not written count as clean.
    pub fn sync(&self) -> Result<Receipt> {
        let _turn = self.syncing.lock();
        if let Err(error) = rustix::fs::syncfs(&self.file) {
            self.failure.get_or_init(|| error);
        }
        self.failure.get().map_or(Ok(Receipt(())), |error| Err((*error).into()))
    }
}

impl AsFd for Witness {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// Deletes an entry with all below it, if it exists. Only the path to its directory may have
/// symbolic links.
pub fn delete(path: &Path, receipt: &Receipt) -> Result<()> {
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno::INVAL)?;
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let opened = rustix::fs::open(Path::new(".").join(parent), flags, Mode::empty());
    found(opened.map_err(Error::from))?.map_or(Ok(()), |it| delete_at(it, name, receipt))
}

/// The same for a name in an open directory.
pub fn delete_at(directory: impl AsFd, name: &OsStr, receipt: &Receipt) -> Result<()> {
    let handle = Arc::new(directory.as_fd().try_clone_to_owned()?.into());
    delete_in(&Tree { fs: Real::current(), handle }, name, receipt)
}

/// Removes a file that Holon has made for itself, if it exists: a record, a socket, or a draft
/// whose source stays.
pub fn remove_own(path: impl AsRef<Path>) -> Result<()> {
    found(std::fs::remove_file(path)).map(drop)
}

/// The same for a tree, such as a cache. One in which a job has written is not Holon's own.
pub fn remove_own_tree(path: impl AsRef<Path>) -> Result<()> {
    delete(path.as_ref(), &Receipt::own())
}

impl<F: Fs> Tree<F> {
    /// Removes a record or a draft with all below it, if it exists.
    pub(crate) fn remove_own(&self, path: impl AsRef<Path>) -> Result<()> {
        if self.stat(&path)?.is_none() {
            return Ok(());
        }
        let (parent, name) = self.locate(path.as_ref())?;
        delete_in(&parent, name, &Receipt::own())
    }
}

/// A directory that is being emptied.
struct Level<F: Fs> {
    name: OsString,
    directory: Tree<F>,
    rest: Vec<OsString>,
}

/// The one function that deletes users' data.
pub(crate) fn delete_in<F: Fs>(parent: &Tree<F>, name: &OsStr, _: &Receipt) -> Result<()> {
    let (fs, mut levels) = (&parent.fs, Vec::from_iter(enter(parent, name.into())?));
    while let Some(level) = levels.last_mut() {
        let Some(name) = level.rest.pop() else {
            let name = std::mem::take(&mut level.name);
            levels.pop();
            let above = levels.last().map_or(parent, |it| &it.directory);
            found(fs.remove_directory(above.entry(&name)))?;
            continue;
        };
        let directory = level.directory.clone();
        match enter(&directory, name)? {
            Some(next) if levels.len() >= DEPTH_MAX => {
                // Its turn comes again, directly below the top.
                let top = &mut levels[0];
                let name = format!(".holon-deep-{}", next.directory.own_stat()?.identity.number);
                let (from, to) = (directory.entry(&next.name), top.directory.entry(&name));
                fs.rename(from, to, Rename::Replace)?;
                top.rest.push(name.into());
            }
            next => levels.extend(next),
        }
    }
    Ok(())
}

/// Opens an entry if it is a directory, and otherwise removes it.
fn enter<F: Fs>(parent: &Tree<F>, name: OsString) -> Result<Option<Level<F>>> {
    let fs = &parent.fs;
    let Some(directory) = found(parent.directory(&name))? else {
        return found(fs.unlink(parent.entry(&name))).map(|_| None);
    };
    let stat = directory.own_stat()?;
    if stat.mode & UNLOCKED != UNLOCKED {
        match fs.set_mode(&directory.handle, stat.mode | UNLOCKED) {
            Err(error) if is_any(&error, &[Errno::PERM]) => {}
            unlocked => unlocked?,
        }
    }
    Ok(Some(Level { rest: fs.list(&directory.handle)?, name, directory }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::Access;
    use std::fs;
    use std::os::unix::fs::{symlink, PermissionsExt};

    #[test]
    fn a_tree_of_any_depth_is_deleted_without_following_a_link() -> Result<()> {
        let (top, real) = (tempfile::tempdir()?, Real::current());
        let [tree, other] = ["tree", "other"].map(|name| top.path().join(name));
        [&tree, &other].into_iter().try_for_each(fs::create_dir)?;
        fs::write(other.join("file"), "stays")?;
        symlink(&other, tree.join("link"))?;
        let (mut directory, name) = (File::open(&tree)?, OsStr::new("a-rather-long-name"));
        for _ in 0..1000 {
            real.make_directory((&directory, name))?;
            real.open((&directory, "file".as_ref()), Access::Create)?;
            let next = real.open((&directory, name), Access::Read)?;
            directory.set_permissions(fs::Permissions::from_mode(0o500))?;
            directory = next;
        }
        let receipt = Witness::new(File::open(&top)?).sync()?;
        for _ in 0..2 {
            delete(&tree, &receipt)?;
            delete(&tree.join("gone"), &receipt)?;
        }
        assert!(!tree.exists() && other.join("file").exists());
        Ok(())
    }

    #[test]
    fn nothing_expires_before_its_promised_time() {
        let expired = |age| Receipt::expired(Duration::from_secs(age), Duration::from_secs(2));
        assert!(expired(1).is_none() && expired(2).is_some());
    }
}
