//! The programs and libraries of a checkpoint. The job gets the saved version of each one that
//! differs on this node, as in a move of its home.

use super::save::{SystemFile, MARKER, SYSTEM_FILES};
use super::store::check_space;
use crate::host::rights::as_user;
use crate::host::users::Account;
use crate::init::portable::{below, SERVICES, SYSTEM};
use crate::init::{sandbox, software};
use crate::job_files::digest::{path_of, Cache};
use crate::job_files::Audience;
use anyhow::{ensure, Context, Result};
use ckpt::limits::{PAGE_LEN, PATH_LEN_MAX};
use ckpt::object::fs::{copy_path, Inode, COPIES_DIR};
use holon_checkpoint_file::{Content, Reader};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{fchown, FileExt, MetadataExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

const FILES_MAX: usize = 16_384;
/// Bounds the directories that root creates for one copy.
const DEPTH_MAX: usize = 32;

/// A saved file that this node lacks.
struct Missing {
    /// Relative to [`COPIES_DIR`].
    path: PathBuf,
    mode: u32,
    content: Content,
}

/// The validated section [`SYSTEM_FILES`].
pub(crate) struct Software {
    missing: Vec<Missing>,
    /// Root must not own what a user has supplied.
    owner: (u32, u32),
}

impl Software {
    /// `seen` is the software that the restored job gets.
    pub(crate) fn read(
        reader: &Reader,
        digests: &Cache,
        account: &Account,
        audience: Audience,
        seen: &software::Software,
    ) -> Result<Self> {
        let mut all: Vec<SystemFile> = reader.unchecked_section(SYSTEM_FILES)?.unwrap_or_default();
        ensure!(all.len() <= FILES_MAX, "it lists more than {FILES_MAX} system files");
        let is_trusted = audience == Audience::Cluster;
        // Such a checkpoint brings its own `/etc`.
        let is_in_etc = |it: &SystemFile| is_trusted && path_of(&it.path).starts_with("/etc");
        all.retain(|it| (!is_in_etc(it) || it.content.is_some()) && path_of(&it.path) != MARKER);
        // Only root can enter the store, and it must not test a user's guesses at any content.
        let stored = |it: &SystemFile| seen.stored(path_of(&it.path));
        all.retain(|it| {
            !stored(it).is_some_and(|path| is_trusted && is_installed(it, &path, digests))
        });
        let is_seen = |file: &SystemFile| {
            let (path, tops) =
                (path_of(&file.path), SYSTEM.iter().chain(&SERVICES).chain(&["/etc"]));
            let mut tops = tops.map(Path::new).chain(seen.present().map(|it| it.path()));
            stored(file).is_none() && tops.any(|top| path.starts_with(top))
        };
        let is_there =
            |it: &SystemFile| is_seen(it) && is_installed(it, path_of(&it.path), digests);
        let is_hidden =
            |it: &SystemFile| account.sandbox.is_some() && !sandbox::shows(path_of(&it.path));
        // Most drafts of a tandem job have none, and its replies wait for this.
        if !all.is_empty() {
            as_user(account, || {
                all.retain(|it| is_in_etc(it) || is_hidden(it) || !is_there(it));
                Ok(())
            })?;
        }
        let missing = all.into_iter().map(|it| Missing::new(reader, it)).collect::<Result<_>>()?;
        Ok(Self { missing, owner: if is_trusted { (0, 0) } else { (account.uid, account.gid) } })
    }

    /// Checks that the copies fit on the disk that has `directory`.
    pub(crate) fn check_space(&self, directory: &Path) -> Result<()> {
        let len = |it: &Missing| it.content.len() + PAGE_LEN * it.path.iter().count() as u64;
        check_space(directory, self.missing.iter().map(len).fold(0, u64::saturating_add))
    }

    /// Writes the copies into the empty directory that the job sees as [`COPIES_DIR`].
    pub(crate) fn install(&self, reader: &Reader, copies: &Path) -> Result<()> {
        // Their owner may reach them only through the job's read-only mount.
        let private = copies.parent().context("the directory for copies has no parent")?;
        fs::set_permissions(private, Permissions::from_mode(0o700))?;
        for Missing { path, mode, content } in &self.missing {
            let place = below(copies, path);
            let write = || {
                place.parent().map(fs::create_dir_all).transpose()?;
                let file = File::create(&place)?;
                fchown(&file, Some(self.owner.0), Some(self.owner.1))?;
                file.set_permissions(Permissions::from_mode(mode & 0o755 | 0o444))?;
                file.set_len(content.len())?;
                reader.read(content, &mut |offset, bytes| Ok(file.write_all_at(bytes, offset)?))
            };
            write().with_context(|| format!("cannot write {place:?}"))?;
        }
        Ok(())
    }
}

/// A file that is nearly all holes is not hashed, because a user can make one of any size.
fn is_installed(file: &SystemFile, path: &Path, digests: &Cache) -> bool {
    let may_match = |found: fs::Metadata| {
        let has_len = file.content.as_ref().is_none_or(|it| it.len() == found.len());
        found.is_file() && has_len && found.len() / 512 <= found.blocks().max(8) * 1024
    };
    fs::symlink_metadata(path).is_ok_and(may_match)
        && digests.of_path(Path::new("/"), path).is_ok_and(|found| found.hash == file.hash)
}

impl Missing {
    fn new(reader: &Reader, file: SystemFile) -> Result<Self> {
        let inode = Inode { number: file.inode, born_ns: file.born_ns };
        let path = relative_copy_path(file.path.as_bytes(), inode)
            .context("it has a system file with an invalid path")?;
        let content = file.content.with_context(|| {
            format!("it uses {:?}, which is missing or differs on this node", path_of(&file.path))
        })?;
        reader.check(&content)?;
        Ok(Self { path, mode: file.mode, content })
    }
}

/// The result is checked and not the argument, from which [`copy_path`] strips both ends.
fn relative_copy_path(original: &[u8], inode: Inode) -> Option<PathBuf> {
    let copy = copy_path(original, inode).ok()?;
    let path = Path::new(OsStr::from_bytes(&copy)).strip_prefix(COPIES_DIR).ok()?;
    let is_valid = copy.len() < PATH_LEN_MAX
        && !copy.contains(&0)
        && path.iter().count() <= DEPTH_MAX
        && path.components().all(|it| matches!(it, Component::Normal(_)));
    is_valid.then(|| path.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_stays_in_its_directory() {
        let of = |path: &str| relative_copy_path(path.as_bytes(), Inode { number: 1, born_ns: 2 });
        assert_eq!(of("/usr/a (deleted)"), Some(format!("{:016}{:016}/usr/a", 1, 2).into()));
        for path in ["/../../etc/passwd", "/.. (deleted)", "/usr/a\0", &"/a".repeat(DEPTH_MAX)] {
            assert_eq!(of(path), None, "{path:?}");
        }
    }
}
