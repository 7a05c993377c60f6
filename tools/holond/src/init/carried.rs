//! Mounts the directories that a portable job carries.

use super::plan::NONE;
use super::portable::{PRIVATE, SCRATCH, SYSTEM};
use crate::host::restrictions::Restrictions;
use crate::host::rights;
use crate::host::users::Account;
use anyhow::Result;
use ckpt::object::fs::COPIES_DIR;
use holon_api::arg::Arg;
use nix::fcntl::{openat, OFlag};
use nix::mount::{mount, MsFlags};
use nix::sys::stat::{mkdirat, mknodat, Mode, SFlag};
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The directories besides [`SYSTEM`] that the init sets up, or whose content the system trusts.
const RESERVED: [&str; 11] = [
    PRIVATE,
    COPIES_DIR,
    "/dev",
    "/etc",
    "/proc",
    "/run",
    "/sys",
    "/var/lib/holon",
    "/var/lib/sss",
    "/var/log/holon",
    "/var/run",
];

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CarriedMount {
    /// Where the job sees the directory.
    pub(crate) path: Arg,
    pub(crate) source: Source,
    /// They apply to a copy. An original has its own.
    #[serde(default)]
    pub(crate) restrictions: Restrictions,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Source {
    /// This node's directory with the same path, if this user can read it.
    Original(Account),
    /// A private copy.
    Copy(PathBuf),
}

/// Whether a directory at `path` would cover a system directory of a portable job, or be in one.
pub(crate) fn is_reserved(path: &Path) -> bool {
    let overlaps = |top: &&str| path.starts_with(top) || Path::new(top).starts_with(path);
    !SCRATCH.directories.iter().any(|(_, place)| path.starts_with(place))
        && SYSTEM.iter().chain(&RESERVED).any(overlaps)
}

/// Opens a mount point below `root`, and creates it if necessary. On NFS, users control the path,
/// so no symbolic link is followed.
pub(super) fn mount_point(root: &Path, path: &Path, is_directory: bool) -> Result<File> {
    let mut at = File::open(root)?;
    let own = nix::sys::statfs::fstatfs(&at)?.filesystem_type();
    let mut names = path.iter().skip(1).peekable();
    while let Some(name) = names.next() {
        let is_directory = is_directory || names.peek().is_some();
        if nix::sys::statfs::fstatfs(&at)?.filesystem_type() == own {
            // The open reports a failure that matters.
            let _ = match is_directory {
                true => mkdirat(&at, name, Mode::from_bits_truncate(0o755)),
                false => mknodat(&at, name, SFlag::S_IFREG, Mode::empty(), 0),
            };
        }
        let mut flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        flags.set(OFlag::O_DIRECTORY, is_directory);
        at = openat(&at, name, flags, Mode::empty())?.into();
    }
    Ok(at)
}

impl CarriedMount {
    pub(crate) fn path(&self) -> &Path {
        Path::new(OsStr::from_bytes(self.path.as_bytes()))
    }

    pub(super) fn point(&self, root: &Path) -> Result<File> {
        mount_point(root, self.path(), true)
    }

    pub(crate) fn mount(&self, root: &Path) -> Result<()> {
        let link = |file: &File| PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
        let source = match &self.source {
            Source::Original(account) => rights::open_directory(account, self.path())?,
            Source::Copy(path) => File::open(path)?,
        };
        let point = self.point(root)?;
        mount(Some(&link(&source)), &link(&point), NONE, MsFlags::MS_BIND, NONE)?;
        if matches!(self.source, Source::Copy(_)) {
            // This also clears a `noexec` of the state directory. A node with release 0.3.0 learns
            // from the access times what the job has read.
            let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_STRICTATIME;
            let flags = flags | self.restrictions.mount_flags() | MsFlags::MS_BIND;
            let mounted = self.point(root)?;
            mount(NONE, &link(&mounted), NONE, flags | MsFlags::MS_REMOUNT, NONE)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_directories_their_parents_and_their_entries_are_reserved() {
        for path in ["/", "/var", "/var/lib", "/etc/ssh", "/usr", "/var/run/x", "/.holon", "/dev"] {
            assert!(is_reserved(Path::new(path)), "{path}");
        }
        for path in ["/home/anna", "/tmp", "/dev/shm/x", "/var/lib/postgresql", "/etcetera"] {
            assert!(!is_reserved(Path::new(path)), "{path}");
        }
    }
}
