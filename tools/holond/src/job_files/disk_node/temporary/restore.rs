//! Puts saved temporary files back after a boot.
//!
//! The user unpacks the archive in a staging directory, and root moves the entries into place. The
//! user controls what was unpacked, and anybody may have taken a name, so root follows no link.

use super::{read_index, run, Index, Originals, Store};
use crate::job_files::candidate::link_to;
use crate::job_files::digest::path_of;
use crate::job_files::libraries::identity::Identity;
use anyhow::{bail, Context, Result};
use holon_api::arg::Arg;
use holon_filetree::discard::remove_own_tree;
use nix::errno::Errno;
use nix::fcntl::{openat2, renameat2, OFlag, OpenHow, RenameFlags, ResolveFlag, AT_FDCWD};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::fs::{self, File, Metadata, Permissions};
use std::os::unix::fs::{chown, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// A directory of root in which the user has files, such as the `/tmp/user` of `pam_tmpdir`.
#[derive(Serialize, Deserialize)]
pub(super) struct Parent {
    pub(super) path: Arg,
    mode: u32,
    gid: u32,
    /// The extended attributes that hold its ACLs.
    acls: Vec<(String, Vec<u8>)>,
}

impl Parent {
    pub(super) fn of(path: &Path, directory: &File) -> Result<Self> {
        let data = directory.metadata()?;
        let acl = |kind| {
            let name = format!("system.posix_acl_{kind}");
            xattr::get_deref(link_to(directory), &name).ok()?.map(|value| (name, value))
        };
        let acls = ["access", "default"].into_iter().filter_map(acl).collect();
        Ok(Self { path: path.as_os_str().into(), mode: data.mode(), gid: data.gid(), acls })
    }

    /// Creates it, unless something has its name.
    fn create(&self, top: &Path, staging: &Path) -> Result<()> {
        let Some(place) = Place::of(top, path_of(&self.path))? else { return Ok(()) };
        let fresh = nix::unistd::mkdtemp(&staging.join("XXXXXX"))?;
        chown(&fresh, None, Some(self.gid))?;
        self.acls.iter().try_for_each(|(name, value)| xattr::set(&fresh, name, value))?;
        fs::set_permissions(&fresh, Permissions::from_mode(self.mode))?;
        match rename_new(&fresh, &place.path) {
            Err(Errno::EEXIST) => Ok(()),
            renamed => Ok(renamed?),
        }
    }
}

/// What the owner of a file cannot change without write access to its directory.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Kind {
    file_type: u32,
    uid: u32,
    link: Option<Arg>,
}

impl Kind {
    pub(super) fn of(path: &Path, data: &Metadata) -> Self {
        let link = fs::read_link(path).ok().map(|target| target.as_os_str().into());
        Self { file_type: data.mode() & libc::S_IFMT, uid: data.uid(), link }
    }
}

/// A name in a directory that is held open, so that it cannot be redirected.
struct Place {
    _directory: File,
    path: PathBuf,
}

impl Place {
    /// `None` unless all that lies between `top` and `path` are directories of root.
    fn of(top: &Path, path: &Path) -> Result<Option<Self>> {
        Self::below(top, path.strip_prefix(top)?, 0)
    }

    /// Like [`Self::of`], for a relative path and the directories of `owner`.
    fn below(top: &Path, name: &Path, owner: u32) -> Result<Option<Self>> {
        let how = OpenHow::new()
            .flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_NO_SYMLINKS | ResolveFlag::RESOLVE_NO_XDEV);
        let mut directory = File::open(top)?;
        for part in name.parent().into_iter().flatten() {
            directory = match openat2(&directory, part, how) {
                Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP | Errno::EXDEV) => {
                    return Ok(None)
                }
                opened => opened?.into(),
            };
            if directory.metadata()?.uid() != owner {
                return Ok(None);
            }
        }
        let path = link_to(&directory).join(name.file_name().unwrap_or(".".as_ref()));
        Ok(Some(Self { _directory: directory, path }))
    }
}

fn rename_new(from: &Path, to: &Path) -> nix::Result<()> {
    renameat2(AT_FDCWD, from, AT_FDCWD, to, RenameFlags::RENAME_NOREPLACE)
}

/// An entry to restore with its contents, and its kind if it is in a [`Parent`].
type Missing = (PathBuf, Option<Kind>);

impl Store {
    pub(super) fn restore_locked(&self) -> Result<Originals> {
        let Some(mut index) = read_index(&self.dir)? else { return Ok(Originals::default()) };
        if index.boot != self.boot || !index.pending.is_empty() {
            let taken = self.tops.iter().map(|top| self.restore_in(top, &mut index));
            index.pending = taken.collect::<Result<Vec<_>>>()?.concat();
            index.boot.clone_from(&self.boot);
            (index.began, index.is_partial) = (None, false);
            self.write(&index)?;
        }
        if let Some(path) = index.pending.first().map(Arg::to_lossy) {
            bail!(
                "{path} cannot be restored, because a new file has its name or that of its \
                 directory; move that away"
            );
        }
        Ok(index.originals)
    }

    /// Returns the entries whose names are taken.
    fn restore_in(&self, top: &Path, index: &mut Index) -> Result<Vec<Arg>> {
        let (mut missing, mut taken) = (Vec::new(), Vec::new());
        let nested: HashMap<_, _> = index.nested.iter().map(|it| (path_of(&it.0), &it.1)).collect();
        for (number, (path, saved)) in index.files.iter().enumerate() {
            let is_done = index.boot == self.boot && !index.pending.contains(path);
            let path = path_of(path);
            let kind = nested.get(path).copied().filter(|_| path.starts_with(top)).cloned();
            if is_done || path != top && path.parent() != Some(top) && kind.is_none() {
                continue;
            }
            let was_empty =
                index.files.get(number + 1).is_none_or(|it| !path_of(&it.0).starts_with(path));
            let found = Place::of(top, path)?
                .and_then(|place| Some((fs::symlink_metadata(&place.path).ok()?, place)));
            let Some((now, place)) = found else {
                missing.push((path.to_owned(), kind));
                continue;
            };
            if index.originals.is_same(Identity::of(&now), *saved) {
                continue;
            }
            let is_own_directory = now.is_dir() && now.uid() == self.account.uid;
            if path == top || was_empty && is_own_directory {
                // Programs such as `tmux` create the directories of their sockets again.
                index.originals.add(Identity::of(&now), *saved);
            } else if kind.is_some() && is_own_directory && fs::remove_dir(&place.path).is_ok() {
                // `pam_tmpdir` has created an empty one for a session that began before this.
                missing.push((path.to_owned(), kind));
            } else {
                taken.push(path.as_os_str().into());
            }
        }
        if !missing.is_empty() {
            let staging = nix::unistd::mkdtemp(&top.join(".holon-XXXXXX"))?;
            let extracted = self.extract(top, &staging, &missing, index);
            remove_own_tree(staging)?;
            let failed = || format!("cannot restore the files in {}", top.display());
            taken.extend(extracted.with_context(failed)?);
        }
        Ok(taken)
    }

    /// Each entry appears under its name only when it is complete, and its identity is recorded.
    /// Returns the entries whose directories could not be created, because a name was taken.
    fn extract(
        &self,
        top: &Path,
        staging: &Path,
        missing: &[Missing],
        index: &mut Index,
    ) -> Result<Vec<Arg>> {
        // The outer directory stays root's, so that the user cannot replace what is directly in it.
        let (inner, uid) = (staging.join("files"), self.account.uid);
        fs::create_dir(&inner)?;
        chown(&inner, Some(uid), None)?;
        fs::set_permissions(&inner, Permissions::from_mode(0o700))?;
        fs::set_permissions(staging, Permissions::from_mode(0o711))?;
        let options = "--extract --same-permissions --same-owner";
        run(self.tar(&inner, options).stdin(File::open(self.archive(top))?))?;
        for (path, saved) in &index.files {
            let name = path_of(path).strip_prefix(top).ok();
            if let Some(restored) = name.and_then(|name| Identity::at(&inner.join(name))) {
                index.originals.add(restored, *saved);
            }
        }
        self.write(index)?;
        for parent in index.parents.iter().filter(|it| path_of(&it.path).starts_with(top)) {
            parent.create(top, staging)?;
        }
        let mut taken = Vec::new();
        for (number, (path, kind)) in missing.iter().enumerate() {
            let from = Place::below(&inner, path.strip_prefix(top)?, uid)?;
            // It may have been deleted between the listing and `tar`.
            let Some(from) = from.filter(|it| Identity::at(&it.path).is_some()) else { continue };
            let Some(to) = Place::of(top, path)? else {
                taken.push(path.as_os_str().into());
                continue;
            };
            let held = staging.join(number.to_string());
            rename_new(&from.path, &held)?;
            // The user must not get, say, a link into a directory that only root can write to.
            let found = Kind::of(&held, &fs::symlink_metadata(&held)?);
            if kind.as_ref().is_some_and(|kind| *kind != found) {
                log::warn!("{path:?} is not restored, because it was replaced while it was copied");
                continue;
            }
            rename_new(&held, &to.path)?;
        }
        Ok(taken)
    }
}
