//! Changes single entries of a tree, with the caller's rights. Other processes may be changing the
//! tree too, so no symbolic link is followed.

use super::listing::{Form, Item};
use super::walk::Tree;
use super::Attributes;
use crate::job_files::candidate::link_to;
use crate::job_files::digest::path_of;
use anyhow::{bail, Context, Result};
use holon_filetree::discard::remove_own;
use nix::fcntl::{AtFlags, OFlag, AT_FDCWD};
use nix::sys::stat::{mkdirat, mknodat, utimensat, Mode, SFlag, UtimensatFlags};
use nix::sys::time::TimeSpec;
use nix::unistd::{linkat, symlinkat};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{chown, MetadataExt, PermissionsExt};
use std::path::Path;

impl Tree {
    /// The directory of an entry, and its name there.
    pub(super) fn locate<'a>(&self, path: &'a Path) -> Result<(File, &'a OsStr)> {
        let (parent, name) = path.parent().zip(path.file_name()).context("invalid path")?;
        Ok((self.open_path(parent, OFlag::O_PATH | OFlag::O_DIRECTORY)?, name))
    }

    /// Creates an entry to which only its owner has access.
    pub(super) fn create(&self, path: &Path, item: &Item) -> Result<()> {
        let (parent, name) = self.locate(path)?;
        if let Some(first) = &item.same_as {
            let (directory, first) = self.locate(path_of(first))?;
            return Ok(linkat(&directory, first, &parent, name, AtFlags::empty())?);
        }
        let mode = Mode::S_IRUSR | Mode::S_IWUSR;
        match &item.form {
            Form::File(_) => mknodat(&parent, name, SFlag::S_IFREG, mode, 0)?,
            Form::Directory => mkdirat(&parent, name, Mode::S_IRWXU)?,
            Form::Link(target) => symlinkat(path_of(target), &parent, name)?,
            Form::Special(kind, device) => {
                mknodat(&parent, name, SFlag::from_bits_truncate(*kind), mode, *device)?;
            }
            Form::Stub { .. } => bail!("only a private copy can have stubs"),
        }
        Ok(())
    }

    /// Only for a tree that is being filled from a source which stays.
    pub(super) fn remove(&self, path: &Path, item: &Item) -> Result<()> {
        let (parent, name) = self.locate(path)?;
        let path = link_to(&parent).join(name);
        if !matches!(item.form, Form::Directory | Form::Stub { is_directory: true }) {
            return Ok(remove_own(path)?);
        }
        match fs::remove_dir(path).map_err(|it| (it.kind(), it)) {
            // A directory stays if it contains a checkpoint, which no listing has.
            Err((ErrorKind::DirectoryNotEmpty | ErrorKind::NotFound, _)) | Ok(()) => Ok(()),
            Err((_, error)) => Err(error.into()),
        }
    }

    /// Lets the owner of a file or a directory change it, until it is described again.
    pub(super) fn unlock(&self, path: &Path, item: &Item) -> Result<()> {
        let Attributes { mode, uid, .. } = item.attributes;
        let needed = if item.is_directory() { 0o700 } else { 0o600 };
        if mode & needed != needed && self.user.as_ref().is_some_and(|it| it.uid == uid) {
            let pinned = self.open_path(path, OFlag::O_PATH)?;
            fs::set_permissions(link_to(&pinned), Permissions::from_mode(mode | needed))?;
        }
        Ok(())
    }

    /// Sets the attributes of an entry, as far as its user may.
    pub(super) fn describe(&self, path: &Path, attributes: &Attributes) -> Result<()> {
        let pinned = self.open_path(path, OFlag::O_PATH | OFlag::O_NOFOLLOW)?;
        let (link, before) = (link_to(&pinned), pinned.metadata()?);
        let Attributes { mut mode, uid, gid, .. } = *attributes;
        let user = self.user.as_ref().map(|it| it.uid).filter(|uid| *uid != 0);
        if user.is_some_and(|user| user != before.uid()) {
            return Ok(());
        }
        if (before.uid(), before.gid()) != (uid, gid) {
            match chown(&link, Some(uid), Some(gid)) {
                // As with `cp -p`, the set-ID bits do not pass to another owner.
                Err(_) if self.user.is_some() => {
                    mode &= !(libc::S_ISUID | libc::S_ISGID);
                    let _ = chown(&link, None, Some(gid));
                }
                changed => changed?,
            }
        }
        if before.is_file() || before.is_dir() {
            set_extended(&link, attributes)?;
        }
        if !before.is_symlink() {
            fs::set_permissions(&link, Permissions::from_mode(mode))?;
        }
        let [accessed, modified] =
            [attributes.accessed, attributes.modified].map(|(s, ns)| TimeSpec::new(s, ns));
        Ok(utimensat(AT_FDCWD, &link, &accessed, &modified, UtimensatFlags::FollowSymlink)?)
    }
}

fn set_extended(link: &Path, attributes: &Attributes) -> Result<()> {
    // A new file may have inherited an ACL.
    for name in xattr::list_deref(link).into_iter().flatten() {
        let is_wanted = attributes.extended.iter().any(|(it, _)| path_of(it) == name);
        if Attributes::is_users(name.as_encoded_bytes()) && !is_wanted {
            xattr::remove_deref(link, name)?;
        }
    }
    for (name, value) in &attributes.extended {
        xattr::set_deref(link, path_of(name), value)
            .with_context(|| format!("cannot set the attribute {}", name.to_lossy()))?;
    }
    Ok(())
}
