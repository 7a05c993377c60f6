//! Finds all files of a user in a temporary directory, and decides which of them can be kept.
//!
//! The walk runs as root, because a user can have files in a directory that the user cannot list.
//! Each name is resolved from its open directory, so no symbolic link can lead it elsewhere.

use super::restore::Parent;
use crate::host::encryption::is_file_encrypted;
use crate::host::mounts;
use crate::host::users::Account;
use crate::job_files::candidate::link_to;
use anyhow::{ensure, Context, Result};
use nix::errno::Errno;
use nix::fcntl::{openat2, OFlag, OpenHow, ResolveFlag};
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

const ENTRIES_MAX: usize = 100_000;
/// How deep the directories of other users are searched. Each level takes a descriptor, and they
/// must not be able to make the walk fail.
const FOREIGN_DEPTH_MAX: usize = 256;
/// `tar` cannot read a file with a longer path. This also limits the memory for a deep tree.
const PATH_LEN_MAX: usize = 4095;
/// The size of an entry's headers in an archive, without its path and extended attributes.
const HEADER_LEN: u64 = 2048;

#[derive(Default)]
pub(super) struct Listing {
    /// The files to keep, each directory followed by its contents.
    pub(super) files: Vec<(PathBuf, Metadata)>,
    /// The directories of root that lead to some of them, each before its subdirectories.
    pub(super) parents: Vec<Parent>,
    /// Names a file that cannot be kept, and the reason.
    pub(super) problem: Option<String>,
}

/// What a directory means for the user's files in it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// The temporary directory, or one of [`Listing::parents`].
    Parent,
    /// It becomes a parent if the user has a file below it.
    PossibleParent,
    /// It is archived with all its contents.
    Kept,
    /// It cannot be created again.
    Foreign,
}

/// A directory that is being walked.
struct Level {
    path: PathBuf,
    file: File,
    role: Role,
    names: Vec<OsString>,
}

impl Level {
    fn new(path: PathBuf, file: File, role: Role) -> Result<Self> {
        let read = || -> io::Result<Vec<_>> {
            fs::read_dir(link_to(&file))?.map(|entry| Ok(entry?.file_name())).collect()
        };
        let names = match read() {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            names => names.with_context(|| unreadable(&path))?,
        };
        Ok(Self { path, file, role, names })
    }
}

impl Listing {
    pub(super) fn of(top: &Path, account: &Account) -> Result<Self> {
        let (mut listing, file) = (Self::default(), File::open(top).context(unreadable(top))?);
        let device = file.metadata()?.dev();
        let mut levels = vec![Level::new(top.into(), file, Role::Parent)?];
        while let Some(level) = levels.last_mut() {
            let Some(name) = level.names.pop() else {
                levels.pop();
                continue;
            };
            let (path, above) = (level.path.join(name), level.role);
            let found = open(&level.file, &path).with_context(|| unreadable(&path))?;
            let Some((file, data)) = found else { continue };
            // A socket is of no use without its listener.
            if data.file_type().is_socket() || levels.len() == 1 && is_of_system(&path, &data) {
                continue;
            }
            let is_too_long = path.as_os_str().len() > PATH_LEN_MAX;
            let role = if above == Role::Kept || data.uid() == account.uid {
                let why = is_too_long.then_some("its path is too long");
                let why = why.or(is_file_encrypted(&file).then_some("it is encrypted"));
                if let Some(why) = why.or(obstacle(above, &data, account)) {
                    listing.problem.get_or_insert_with(|| {
                        let path = path.to_string_lossy();
                        format!("{path:.512} cannot be kept across a reboot, because {why}")
                    });
                    continue;
                }
                listing.keep(&mut levels, &path, &data)?;
                Role::Kept
            } else if above != Role::Foreign && data.uid() == 0 && data.dev() == device {
                Role::PossibleParent
            } else {
                Role::Foreign
            };
            let is_too_deep = role == Role::Foreign && levels.len() >= FOREIGN_DEPTH_MAX;
            if data.is_dir() && !is_too_long && !is_too_deep {
                levels.push(Level::new(path, file, role)?);
            }
        }
        Ok(listing)
    }

    fn keep(&mut self, levels: &mut [Level], path: &Path, data: &Metadata) -> Result<()> {
        let top = levels[0].path.display();
        ensure!(self.files.len() < ENTRIES_MAX, "its user has over {ENTRIES_MAX} files in {top}");
        for level in levels.iter_mut().filter(|level| level.role == Role::PossibleParent) {
            self.parents.push(Parent::of(&level.path, &level.file)?);
            level.role = Role::Parent;
        }
        self.files.push((path.into(), data.clone()));
        Ok(())
    }

    /// An estimate of the size of the files' archive.
    pub(super) fn archive_len(&self) -> u64 {
        let len = |(path, data): &(PathBuf, Metadata)| {
            HEADER_LEN + path.as_os_str().len() as u64 + data.blocks() * 512
        };
        self.files.iter().map(len).sum()
    }
}

fn unreadable(path: &Path) -> String {
    format!("cannot look for temporary files in {}", path.display())
}

/// Opens the entry of `directory` that has this path. `None` if it is gone, or is the mount point
/// of a file system that a boot does not empty. Such a one may deny root access, or never reply.
fn open(directory: &File, path: &Path) -> Result<Option<(File, Metadata)>> {
    let name = path.file_name().unwrap_or_default();
    let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC);
    let opened = match openat2(directory, name, how.resolve(ResolveFlag::RESOLVE_NO_XDEV)) {
        Err(Errno::EXDEV) if has_tmpfs(path)? => openat2(directory, name, how),
        opened => opened,
    };
    let file = match opened {
        Err(Errno::ENOENT | Errno::EXDEV) => return Ok(None),
        opened => File::from(opened?),
    };
    Ok(Some(file.metadata().map(|data| (file, data))?))
}

fn has_tmpfs(point: &Path) -> Result<bool> {
    let is_it = |path: &Path| Path::new(&mounts::unescape(&path.to_string_lossy())) == point;
    let uppermost = mounts::table_of("self")?.into_iter().rfind(|it| is_it(&it.mount_point));
    Ok(uppermost.is_some_and(|it| it.fs_type == "tmpfs"))
}

/// Whether an entry directly in a temporary directory belongs to a service, which creates it again.
pub(super) fn is_of_system(entry: &Path, data: &Metadata) -> bool {
    const PREFIXES: [&str; 4] = [".X", ".holon-", "systemd-private-", "snap-private-"];
    let name = entry.file_name().unwrap_or_default().to_string_lossy();
    let has_sockets = name.starts_with('.') && name.ends_with("-unix");
    data.uid() == 0 && (has_sockets || PREFIXES.iter().any(|it| name.starts_with(it)))
}

/// Why the user could not read a file, or create it again as it is.
fn obstacle(directory: Role, data: &Metadata, account: &Account) -> Option<&'static str> {
    if directory == Role::Foreign {
        return Some("it is below another user's directory or a mount point");
    }
    let Account { uid, gid, groups, .. } = account;
    let access = if data.is_dir() { 0o500 } else { 0o400 };
    let is_own = data.uid() == *uid && (data.gid() == *gid || groups.contains(&data.gid()));
    let can_keep = *uid == 0 || is_own && data.mode() & access == access;
    (!can_keep).then_some("the job's user does not own it or cannot read it")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encrypted_files_are_not_archived() {
        holon_simkit::needs_root!();
        holon_simkit::encryption::with_encryption(|top| {
            let root = crate::host::users::account("root").expect("everywhere");
            let listing = Listing::of(&top.join("mixed"), &root).expect("listed");
            assert!(listing.files.iter().map(|it| &it.0).eq([&top.join("mixed/file")]));
            assert!(listing.problem.is_some_and(|it| it.ends_with("because it is encrypted")));
        });
    }
}
