//! A listing of a tree that can tell whether it is still valid, without another walk.
//!
//! Each inode gets an inotify watch before it is read, so no change falls between the two. Watches
//! on the directories alone would miss a write through a hard link outside the tree. A store
//! through a shared mapping causes no event, and is noticed when the mapping is removed.

use super::walk::{Entry, Tree};
use anyhow::Result;
use nix::poll::{poll, PollFd, PollFlags, PollTimeout};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use nix::sys::statfs::{self, fstatfs, FsType};
use std::cell::RefCell;
use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::{AsFd, AsRawFd};
use std::path::Path;
use std::time::UNIX_EPOCH;
use xxhash_rust::xxh3::xxh3_128;
use zerocopy::IntoBytes;

/// The file systems that only this kernel changes.
const LOCAL: [FsType; 5] = [
    statfs::EXT4_SUPER_MAGIC,
    statfs::XFS_SUPER_MAGIC,
    statfs::BTRFS_SUPER_MAGIC,
    statfs::F2FS_SUPER_MAGIC,
    statfs::TMPFS_MAGIC,
];
const READS: AddWatchFlags =
    AddWatchFlags::IN_ACCESS.union(AddWatchFlags::IN_OPEN).union(AddWatchFlags::IN_CLOSE_NOWRITE);
const CHANGES: AddWatchFlags =
    AddWatchFlags::IN_ALL_EVENTS.difference(READS).union(AddWatchFlags::IN_DONT_FOLLOW);

/// The entries of a tree at one time.
pub(crate) struct Snapshot {
    pub(super) entries: Vec<Entry>,
    /// A hash that changes with any name, content or attribute in the tree, except access times.
    /// `None` just after a change, which may not be over, and whose ctime the next one may share.
    pub(crate) version: Option<u128>,
    /// Set if all entries are watched. It is never read, so it stays readable after a change.
    changes: Option<Inotify>,
}

impl Snapshot {
    /// Whether the file system of the tree's top reports all changes.
    pub(crate) fn can_watch(tree: &Tree) -> bool {
        fstatfs(&tree.top).is_ok_and(|it| LOCAL.contains(&it.filesystem_type()))
    }

    /// Walks the tree. Unless it `watches`, or at a limit of inotify, the result is never current.
    pub(crate) fn take(tree: &Tree, watches: bool) -> Result<Self> {
        let flags = InitFlags::IN_CLOEXEC;
        let inotify = RefCell::new(if watches { Inotify::init(flags).ok() } else { None });
        let watch = |directory: &File, name: &OsStr| {
            // All of root's programs share the limit, so the watches are released at once.
            inotify.borrow_mut().take_if(|inotify| {
                let path =
                    Path::new(&format!("/proc/self/fd/{}", directory.as_raw_fd())).join(name);
                inotify.add_watch(path.as_path(), CHANGES).is_err()
            });
        };
        let began = seconds()?;
        watch(&tree.top, OsStr::new("."));
        let entries = tree.walk(true, &|_| false, &watch)?;
        // Later times come from a clock that was set back.
        let recent = began - 1..=seconds()?;
        let is_settled = !entries.iter().any(|it| recent.contains(&it.stat.st_ctime));
        let version = is_settled.then(|| hash(&entries));
        Ok(Self { entries, version, changes: inotify.into_inner() })
    }

    /// Whether the tree is known not to have changed since the walk began.
    pub(crate) fn is_current(&self) -> bool {
        self.changes.as_ref().is_some_and(|it| {
            poll(&mut [PollFd::new(it.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO) == Ok(0)
        })
    }
}

fn seconds() -> Result<i64> {
    Ok(UNIX_EPOCH.elapsed()?.as_secs().cast_signed())
}

fn hash(entries: &[Entry]) -> u128 {
    let mut all: Vec<i64> = Vec::new();
    for Entry { stat, .. } in entries {
        all.extend([stat.st_dev, stat.st_ino].map(u64::cast_signed));
        all.extend([stat.st_size, stat.st_ctime, stat.st_ctime_nsec]);
    }
    xxh3_128(all.as_slice().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_permissions_makes_another_version() {
        let top = tempfile::tempdir().expect("a directory");
        let file = File::create(top.path().join("secret")).expect("created");
        let tree = Tree::new(File::open(&top).expect("there"), top.path(), None);
        let settled = || loop {
            match Snapshot::take(&tree, false).expect("listed").version {
                Some(version) => break version,
                None => std::thread::sleep(std::time::Duration::from_millis(100)),
            }
        };
        let before = settled();
        assert_eq!(settled(), before);
        nix::sys::stat::fchmod(&file, nix::sys::stat::Mode::S_IRUSR).expect("changed");
        assert_ne!(settled(), before);
    }

    #[test]
    fn changes_end_a_snapshot_and_reads_do_not() -> Result<()> {
        for change in [
            "echo new >etc/sub/file",
            "chmod 600 etc/sub/file",
            "chmod 711 etc",
            "touch -h etc/link",
            "mkdir etc/new",
            "mv etc/sub/file etc/sub/other",
            "rm etc/link",
            "echo new >outside",
            "ln etc/sub/file further",
        ] {
            let top = tempfile::tempdir()?;
            let sh = |line: &str| {
                let mut shell = std::process::Command::new("sh");
                let status = shell.args(["-ec", line]).current_dir(top.path()).status();
                assert!(status.is_ok_and(|it| it.success()), "{line}");
            };
            sh("mkdir -p etc/sub; : >outside; ln outside etc/sub/file; ln -s missing etc/link");
            let tree = Tree::new(File::open(top.path().join("etc"))?, Path::new("/etc"), None);
            assert!(!Snapshot::take(&tree, false)?.is_current());
            let snapshot = Snapshot::take(&tree, true)?;
            sh("cat etc/sub/file; ls -R etc >listing");
            assert!(snapshot.is_current());
            sh(change);
            assert!(!snapshot.is_current(), "{change}");
        }
        Ok(())
    }
}
