//! What a mount or an inode flag forbids in a directory, and must stay forbidden in a copy of it.

use nix::mount::MsFlags;
use rustix::fs::{statvfs, statx, AtFlags, StatVfsMountFlags, StatxAttributes, StatxFlags, CWD};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// `ST_NOSYMFOLLOW` of `statfs`.
const NO_SYMFOLLOW: u64 = 0x2000;

/// The options of a mount that limit its users. Every copy is mounted `nosuid` and `nodev`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Restrictions {
    read_only: bool,
    no_exec: bool,
    no_symfollow: bool,
}

impl Restrictions {
    /// Those of the mount that has `path`, or none if the path does not exist.
    pub(crate) fn of(path: &Path) -> Self {
        // On NFS, root may be unable to search the directories below the mount point.
        let found = path.ancestors().map(statvfs).find(|it| !matches!(it, Err(Errno::ACCESS)));
        let flags = found.and_then(Result::ok).map_or(StatVfsMountFlags::empty(), |it| it.f_flag);
        Self {
            read_only: flags.contains(StatVfsMountFlags::RDONLY),
            no_exec: flags.contains(StatVfsMountFlags::NOEXEC),
            no_symfollow: flags.bits() & NO_SYMFOLLOW != 0,
        }
    }

    pub(crate) fn is_none(&self) -> bool {
        *self == Self::default()
    }

    /// Forbids whatever one of the two forbids.
    pub(crate) fn and(self, other: Self) -> Self {
        Self {
            read_only: self.read_only || other.read_only,
            no_exec: self.no_exec || other.no_exec,
            no_symfollow: self.no_symfollow || other.no_symfollow,
        }
    }

    pub(crate) fn mount_flags(self) -> MsFlags {
        let mut flags = MsFlags::empty();
        flags.set(MsFlags::MS_RDONLY, self.read_only);
        flags.set(MsFlags::MS_NOEXEC, self.no_exec);
        flags.set(MsFlags::from_bits_retain(libc::MS_NOSYMFOLLOW), self.no_symfollow);
        flags
    }
}

/// Names the flag with which `chattr` protects an entry, if there is one. A copy has no such flags,
/// so a job could make changes in it that it cannot make at home, and that cannot be written back.
pub(crate) fn protection(path: &Path) -> Option<&'static str> {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT;
    let set = statx(CWD, path, flags, StatxFlags::empty()).ok()?.stx_attributes;
    let all = [(StatxAttributes::IMMUTABLE, "immutable"), (StatxAttributes::APPEND, "append-only")];
    all.into_iter().find_map(|(flag, name)| set.contains(flag).then_some(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::mount::mount;
    use nix::sched::{unshare, CloneFlags};
    use rustix::fs::{ioctl_setflags, IFlags};

    const NONE: Option<&str> = None;

    /// Runs `check` with a tmpfs that only its own thread sees.
    fn with_tmpfs(flags: MsFlags, check: impl FnOnce(&Path) + Send) {
        let top = tempfile::tempdir().expect("a directory");
        let work = || {
            unshare(CloneFlags::CLONE_NEWNS).expect("a namespace");
            mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE).expect("private");
            mount(Some("tmpfs"), top.path(), Some("tmpfs"), flags, NONE).expect("mounted");
            check(top.path());
        };
        std::thread::scope(|scope| scope.spawn(work).join()).expect("no panic");
    }

    #[test]
    fn the_options_of_a_mount_are_reproduced() {
        holon_simkit::needs_mounts!();
        let no_symfollow = MsFlags::from_bits_retain(libc::MS_NOSYMFOLLOW);
        for flags in [MsFlags::empty(), MsFlags::MS_RDONLY, MsFlags::MS_NOEXEC, no_symfollow] {
            with_tmpfs(flags, |top| assert_eq!(Restrictions::of(top).mount_flags(), flags));
        }
    }

    #[test]
    fn protected_files_are_recognized() {
        holon_simkit::needs_root!();
        with_tmpfs(MsFlags::empty(), |top| {
            let file = std::fs::File::create(top.join("file")).expect("created");
            for (flags, name) in [
                (IFlags::APPEND, Some("append-only")),
                (IFlags::IMMUTABLE, Some("immutable")),
                (IFlags::empty(), None),
            ] {
                ioctl_setflags(&file, flags).expect("set");
                assert_eq!(protection(&top.join("file")), name);
            }
        });
    }
}
