//! The places in the root file system of a portable job, which [`super::view`] builds.

use ckpt::object::fs::COPIES_DIR;
use std::path::{Path, PathBuf};

/// The directories that come from the present home, read-only. Most are symbolic links into `/usr`.
pub(crate) const SYSTEM: [&str; 8] =
    ["/usr", "/opt", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/libx32"];
/// The directories through which programs reach the journal, the resolver and user databases.
pub(crate) const SERVICES: [&str; 6] = [
    "/run/systemd",
    "/run/dbus",
    "/run/nscd",
    "/run/resolvconf",
    "/run/NetworkManager",
    // Not the cache files next to it, which a program would map and which differ between nodes.
    "/var/lib/sss/pipes",
];

/// Only root can enter this directory of the job, through which the daemon reaches its files.
pub(crate) const PRIVATE: &str = "/.holon";
/// The tmpfs of the job's root without the mounts on it, in which the daemon creates stubs.
pub(crate) const WRITABLE_ROOT: &str = "/.holon/root";
/// The listing from which the job's stubs were made, for further moves and checkpoints.
pub(crate) const STUB_LISTING: &str = "/.holon/scratch/stubs.json";
/// The same for the entries that are absent for a job that was started as a portable one.
pub(crate) const ABSENT_LISTING: &str = "/.holon/absent.json";
/// A copy of the job's mount table as the init has set it up.
pub(crate) const MOUNT_TABLE: &str = "/.holon/scratch/mountinfo";

/// A tmpfs whose directories are bind-mounted into the job, and are copied to a new home.
pub(crate) struct Store {
    /// Its mount point in the job.
    pub(crate) path: &'static str,
    /// The name of each directory in it, and where the job sees that.
    pub(crate) directories: &'static [(&'static str, &'static str)],
}

/// The directory of a store in which files wait for their names while they are being copied. It is
/// the last inode that the init creates there.
pub(crate) const STAGING: &str = "staging";

/// The temporary files of the job.
pub(crate) const SCRATCH: Store = Store {
    path: "/.holon/scratch",
    directories: &[("tmp", "/tmp"), ("var-tmp", "/var/tmp"), ("shm", "/dev/shm")],
};
/// A copy of the first home's `/etc`. On that home, the job sees the original.
pub(crate) const CONFIGURATION: Store =
    Store { path: "/.holon/etc", directories: &[("etc", "/etc")] };

/// Whether the job gets this path from its home. Root's helpers rely on some of these, so no
/// listing may create one.
pub(crate) fn is_provided(path: &Path) -> bool {
    let others = ["/proc", "/sys", "/etc", PRIVATE, COPIES_DIR];
    SYSTEM.iter().chain(&SERVICES).chain(&others).any(|top| path.starts_with(top))
        || SCRATCH.directories.iter().any(|(_, place)| path.starts_with(place))
}

/// The place of one of the job's paths below `root`.
pub(crate) fn below(root: &Path, path: impl AsRef<Path>) -> PathBuf {
    root.join(path.as_ref().strip_prefix("/").unwrap_or(path.as_ref()))
}
