//! Restores the working directory of a process.

use ckpt::object::fs::{Fs, Inode, DELETED_SUFFIX};
use nix::errno::Errno;
use nix::fcntl::{openat2, OFlag, OpenHow, ResolveFlag, AT_FDCWD};
use nix::sys::statfs::{fstatfs, NFS_SUPER_MAGIC};
use nix::unistd::fchdir;
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::time::UNIX_EPOCH;

/// Changes to the process's working directory, if its path still leads there.
pub(super) fn enter(fs: &Fs, has_copies: bool) -> nix::Result<()> {
    if fs.cwd.ends_with(DELETED_SUFFIX) {
        // The module has entered it when it opened the files.
        return Ok(());
    }
    if sched_migrate::guard::paths::is_kernel_path(&fs.cwd) {
        // Each kernel numbers these inodes itself.
        return fchdir(open(&fs.cwd)?);
    }
    if has_copies {
        // A job's new home shares only NFS directories with the old one. The others are copies.
        let directory = open(&fs.cwd)?;
        if fstatfs(&directory)?.filesystem_type() != NFS_SUPER_MAGIC {
            return fchdir(directory);
        }
    }
    let entered = open_same(&fs.cwd, fs.cwd_inode).and_then(fchdir);
    entered.or_else(|errno| is_entered(fs).then_some(()).ok_or(errno))
}

/// Whether the module has entered the directory, as it does for a process that returns home.
fn is_entered(fs: &Fs) -> bool {
    // Unlike ".", this link needs no permission for the directory.
    const OWN: &str = "/proc/self/cwd";
    std::fs::read_link(OWN).is_ok_and(|path| path.as_os_str().as_bytes() == fs.cwd.as_slice())
        && std::fs::metadata(OWN).is_ok_and(|found| inode_of(&found).is_same(fs.cwd_inode))
}

/// Symbolic links are not followed, because the source's kernel has resolved all of them.
fn open(path: &[u8]) -> nix::Result<File> {
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_NO_SYMLINKS | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    openat2(AT_FDCWD, OsStr::from_bytes(path), how).map(File::from)
}

/// Opens a directory, and fails with `ESTALE` unless it is the one that the process had.
fn open_same(path: &[u8], inode: Inode) -> nix::Result<File> {
    let directory = open(path)?;
    let found = directory.metadata().map_err(|_| Errno::ESTALE)?;
    inode_of(&found).is_same(inode).then_some(directory).ok_or(Errno::ESTALE)
}

/// The identity of a file, as images have it.
pub(crate) fn inode_of(found: &Metadata) -> Inode {
    let born = found.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let born_ns = born.and_then(|time| u64::try_from(time.as_nanos()).ok()).unwrap_or(0);
    Inode { number: found.ino(), born_ns }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn only_the_same_directory_is_opened() {
        let top = tempfile::tempdir().expect("created");
        let dir = fs::canonicalize(&top).expect("there");
        let path = dir.join("work");
        fs::create_dir(&path).expect("made");
        let inode = inode_of(&fs::metadata(&path).expect("there"));
        let open = |path: &std::path::Path| open_same(path.as_os_str().as_bytes(), inode);
        assert!(open(&path).is_ok());
        fs::rename(&path, dir.join("old")).expect("renamed");
        fs::create_dir(&path).expect("replaced");
        assert_eq!(open(&path).err(), Some(Errno::ESTALE));
        std::os::unix::fs::symlink(&dir, dir.join("link")).expect("linked");
        assert_eq!(open(&dir.join("link/old")).err(), Some(Errno::ELOOP));
        assert!(open(&dir.join("old")).is_ok(), "it is the directory that counts");
    }
}
