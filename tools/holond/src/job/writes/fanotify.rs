//! Reads from fanotify which file was written through which mount.
//!
//! Each job has mounts of its own, which only its processes and its workers of holonfs use, so an
//! event needs no process ID. It carries an open file instead of a handle, because the kernel
//! refuses to report handles for the mount of a Btrfs subvolume.

use super::history::{id_of, FileId};
use crate::host::{mounts, sys};
use anyhow::{Context, Result};
use nix::fcntl::{openat2, OFlag, OpenHow, ResolveFlag};
use rustix::fs::{statx, AtFlags, StatxFlags};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The file systems that only this kernel changes, and on which opening a file waits for nobody.
pub(crate) const RECORDED: [&str; 8] =
    ["ext2", "ext3", "ext4", "xfs", "btrfs", "f2fs", "zfs", "tmpfs"];
/// Since Linux 6.13. Without it, an event whose file cannot be opened is dropped silently.
const FAN_REPORT_FD_ERROR: u32 = 0x2000;
const FLAGS: u32 = libc::FAN_CLOEXEC | libc::FAN_NONBLOCK | FAN_REPORT_FD_ERROR;
/// More than the kernel queues by default, so that a read gets all that precedes it, and yet ends.
const BATCH_MAX: usize = 20_000;
const EVENT_LEN: usize = size_of::<libc::fanotify_event_metadata>();

/// The mount points of this node, each after those above it, and whether each can have a record.
pub(super) fn mount_points() -> Vec<(PathBuf, bool)> {
    let mut all: Vec<(PathBuf, bool)> = Vec::new();
    for it in mounts::table_of("self").unwrap_or_default() {
        let point = PathBuf::from(mounts::unescape(&it.mount_point.to_string_lossy()));
        all.retain(|it| it.0 != point);
        all.push((point, RECORDED.contains(&it.fs_type.as_str())));
    }
    all.sort();
    all
}

#[derive(Debug)]
pub(super) struct Event {
    /// The ID of the mount, which no other has in this boot.
    pub(super) mount: u64,
    pub(super) file: FileId,
    /// Its name when the event was read.
    pub(super) path: PathBuf,
    /// Otherwise the file was only closed, after it had been open for writing.
    pub(super) is_write: bool,
}

fn mount_of(file: impl AsFd) -> io::Result<u64> {
    let unique = StatxFlags::from_bits_retain(libc::STATX_MNT_ID_UNIQUE);
    Ok(statx(file, "", AtFlags::EMPTY_PATH, unique)?.stx_mnt_id)
}

/// Closes the event's file. An overflow of the queue has none.
fn parse(event: &[u8]) -> Option<Event> {
    let mask = u64::from_ne_bytes(*event.get(8..)?.first_chunk()?);
    let fd = Some(i32::from_ne_bytes(*event.get(16..)?.first_chunk()?)).filter(|fd| *fd >= 0)?;
    let file = File::from(sys::take_fd(fd).ok()?);
    // The kernel does not name a path longer than `PATH_MAX`, and no job can carry one.
    let path = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).unwrap_or_default();
    let data = file.metadata().ok()?;
    let former = path.as_os_str().as_bytes().strip_suffix(b" (deleted)");
    let former = former.filter(|_| data.nlink() == 0).map(|it| OsStr::from_bytes(it).into());
    Some(Event {
        mount: mount_of(&file).ok()?,
        file: id_of(&data),
        path: former.unwrap_or(path),
        is_write: mask & libc::FAN_MODIFY != 0,
    })
}

/// Watches the mounts of all jobs. A mark ends with its mount.
pub(super) struct Group(pub(super) Arc<File>);

impl Group {
    pub(super) fn new() -> Result<Self> {
        Ok(Self::from_fd(sys::fanotify_init(FLAGS).context("cannot create a fanotify group")?))
    }

    pub(super) fn from_fd(fd: OwnedFd) -> Self {
        Self(Arc::new(fd.into()))
    }

    /// Watches the mount that has a directory of the job with this init, and returns its ID.
    pub(super) fn watch(&self, init: i32, path: &Path) -> Result<u64> {
        let root = File::open(format!("/proc/{init}/root"))?;
        // The user controls the path, which must not lead to a mount that others use.
        let how = OpenHow::new()
            .flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_SYMLINKS);
        let top = openat2(&root, path, how)?;
        let flags = libc::FAN_MARK_ADD | libc::FAN_MARK_MOUNT;
        let mask = libc::FAN_MODIFY | libc::FAN_CLOSE_WRITE;
        sys::fanotify_mark(self.0.as_fd(), flags, mask, top.as_fd())?;
        Ok(mount_of(&top)?)
    }

    /// Passes the queued events to `take`, and returns false if some were lost.
    pub(super) fn read(&self, mut take: impl FnMut(Event)) -> bool {
        let (mut buffer, mut count, mut is_complete) = ([0; 64 * EVENT_LEN], 0, true);
        while count < BATCH_MAX {
            let len = match (&*self.0).read(&mut buffer) {
                Ok(0) => break,
                Ok(len) => len,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return is_complete && error.kind() == ErrorKind::WouldBlock,
            };
            for event in buffer[..len].chunks(EVENT_LEN) {
                is_complete &= parse(event).map(&mut take).is_some();
                count += 1;
            }
        }
        is_complete
    }
}
