//! Reads from fanotify which thread has changed which entry.

use crate::host::{mounts, sys};
use anyhow::{Context, Result};
use nix::errno::Errno;
use rustix::mount::{self, FsMountFlags, FsOpenFlags, MountAttrFlags};
use std::collections::{BTreeSet, HashMap};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The file systems that only this kernel changes, and whose handles lead back to a path.
const LOCAL: [&str; 8] = ["ext2", "ext3", "ext4", "xfs", "btrfs", "f2fs", "zfs", "tmpfs"];
const FLAGS: u32 =
    libc::FAN_CLOEXEC | libc::FAN_NONBLOCK | libc::FAN_REPORT_TID | libc::FAN_REPORT_DFID_NAME;
const CONTENT: u64 = libc::FAN_MODIFY | libc::FAN_CLOSE_WRITE;
const RENAMES: u64 = libc::FAN_MOVE | libc::FAN_RENAME;
const CHANGES: u64 = CONTENT | libc::FAN_ATTRIB | libc::FAN_CREATE | libc::FAN_DELETE | RENAMES;
/// More than the kernel queues by default, so that a read gets all that precedes it, and yet ends.
const BATCH_MAX: usize = 20_000;
const DIRECTORIES_MAX: usize = 4096;
const METADATA_LEN: usize = size_of::<libc::fanotify_event_metadata>();

/// A mount of this node.
#[derive(Clone, Debug)]
pub(super) struct Mount {
    pub(super) point: PathBuf,
    pub(super) can_be_watched: bool,
    btrfs_device: Option<String>,
}

/// The visible mounts, each after those above it.
pub(super) fn mounts() -> Vec<Mount> {
    let mut all: Vec<Mount> = Vec::new();
    for it in mounts::table_of("self").unwrap_or_default() {
        let point = PathBuf::from(mounts::unescape(&it.mount_point.to_string_lossy()));
        all.retain(|it| it.point != point);
        all.push(Mount {
            point,
            can_be_watched: LOCAL.contains(&it.fs_type.as_str())
                && it.super_options.contains_key("rw"),
            btrfs_device: it.mount_source.filter(|_| it.fs_type == "btrfs"),
        });
    }
    all.sort_by(|one, other| one.point.cmp(&other.point));
    all
}

/// The mount that has `path`.
pub(super) fn mount_of<'a>(all: &'a [Mount], path: &Path) -> Option<&'a Mount> {
    all.iter().rfind(|it| path.starts_with(&it.point))
}

/// A change of an entry.
#[derive(Debug)]
pub(super) struct Event {
    pub(super) path: PathBuf,
    /// The former path of a renamed entry, once for each mount that shows it.
    pub(super) from: Vec<PathBuf>,
    /// Whether a directory was renamed or removed, which concerns all that was below it.
    pub(super) is_tree: bool,
    /// Whether the file was merely closed. That is the only sign of a store through a mapping.
    pub(super) is_close: bool,
    pub(super) thread: i32,
    /// Older kernels do not know that of a thread that has been reaped.
    pub(super) cgroup: Option<u64>,
}

#[derive(Default)]
pub(super) struct Batch {
    pub(super) events: Vec<Event>,
    pub(super) is_incomplete: bool,
}

/// An event as the kernel reports it.
#[derive(Default)]
struct Raw<'a> {
    mask: u64,
    thread: i32,
    pidfd: Option<OwnedFd>,
    /// The ID of the file system followed by the handle of the directory, and the name in that.
    entry: Option<(&'a [u8], &'a [u8])>,
    /// The same before a rename.
    from: Option<(&'a [u8], &'a [u8])>,
}

fn field<const LEN: usize>(bytes: &[u8], at: usize) -> Option<[u8; LEN]> {
    bytes.get(at..)?.first_chunk().copied()
}

/// Removes the first event from `bytes`.
fn parse<'a>(bytes: &mut &'a [u8]) -> Option<Raw<'a>> {
    let (event, rest) = bytes.split_at_checked(u32::from_ne_bytes(field(bytes, 0)?) as usize)?;
    *bytes = rest;
    let (mask, thread) = (field(event, 8)?, field(event, 20)?);
    let mut raw = Raw {
        mask: u64::from_ne_bytes(mask),
        thread: i32::from_ne_bytes(thread),
        ..Raw::default()
    };
    let mut records = event.get(METADATA_LEN..)?;
    while let Some(len) = field(records, 2).map(u16::from_ne_bytes) {
        let (record, rest) = records.split_at_checked(len.into())?;
        let body = record.get(4..)?;
        if record[0] == libc::FAN_EVENT_INFO_TYPE_PIDFD {
            let fd = Some(i32::from_ne_bytes(field(body, 0)?)).filter(|fd| *fd >= 0);
            raw.pidfd = fd.and_then(|fd| sys::take_fd(fd).ok());
        } else if record[0] == libc::FAN_EVENT_INFO_TYPE_OLD_DFID_NAME {
            raw.from = Some(parse_entry(body)?);
        } else if record[0] == libc::FAN_EVENT_INFO_TYPE_DFID_NAME
            || record[0] == libc::FAN_EVENT_INFO_TYPE_NEW_DFID_NAME
        {
            raw.entry = Some(parse_entry(body)?);
        }
        records = rest;
    }
    Some(raw)
}

fn parse_entry(body: &[u8]) -> Option<(&[u8], &[u8])> {
    let handle_len = u32::from_ne_bytes(field(body, 8)?) as usize;
    let (directory, name) = body.split_at_checked(16 + handle_len)?;
    Some((directory, name.split(|byte| *byte == 0).next()?))
}

/// Passes the queued events to `take`, and returns false if some could not be read.
fn read_all(mut group: &File, mut take: impl FnMut(Raw<'_>)) -> bool {
    let (mut buffer, mut count) = ([0; 8192], 0);
    while count < BATCH_MAX {
        let mut bytes = match group.read(&mut buffer) {
            Ok(0) => break,
            Ok(len) => &buffer[..len],
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) => return error.kind() == ErrorKind::WouldBlock,
        };
        while !bytes.is_empty() {
            let Some(raw) = parse(&mut bytes) else { return false };
            take(raw);
            count += 1;
        }
    }
    true
}

fn open_directory(path: &Path) -> std::io::Result<File> {
    File::options().read(true).custom_flags(libc::O_DIRECTORY).open(path)
}

/// Only the top level of a Btrfs can be marked, and it need not be mounted anywhere.
fn top_level(device: &str) -> rustix::io::Result<OwnedFd> {
    let context = mount::fsopen("btrfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    mount::fsconfig_set_string(&context, "source", device)?;
    mount::fsconfig_set_string(&context, "subvolid", "5")?;
    mount::fsconfig_create(&context)?;
    mount::fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())
}

/// Watches whole file systems. It keeps none of their files open, which would prevent an unmount.
pub(super) struct Group {
    pub(super) file: Arc<File>,
    /// The mount points, with the IDs that the events of their file systems have.
    points: BTreeSet<(u64, PathBuf)>,
    /// The paths of directories by handle, one for each mount that shows the directory.
    directories: HashMap<Vec<u8>, Vec<PathBuf>>,
}

impl Group {
    pub(super) fn new() -> Result<Self> {
        let group = sys::fanotify_init(FLAGS | libc::FAN_REPORT_PIDFD);
        Ok(Self::from_fd(group.context("cannot create a fanotify group")?))
    }

    pub(super) fn from_fd(fd: OwnedFd) -> Self {
        Self { file: Arc::new(fd.into()), points: BTreeSet::new(), directories: HashMap::new() }
    }

    pub(super) fn watch(&mut self, mount: &Mount) -> Result<()> {
        let mark = |top: &OwnedFd| {
            let flags = libc::FAN_MARK_ADD | libc::FAN_MARK_FILESYSTEM;
            sys::fanotify_mark(self.file.as_fd(), flags, CHANGES | libc::FAN_ONDIR, top.as_fd())
        };
        let mut top = OwnedFd::from(open_directory(&mount.point)?);
        match (mark(&top), &mount.btrfs_device) {
            (Err(Errno::EXDEV), Some(device)) => {
                top = top_level(device)?;
                mark(&top)?;
            }
            (marked, _) => marked?,
        }
        if self.points.insert((rustix::fs::fstatvfs(&top)?.f_fsid, mount.point.clone())) {
            self.directories.clear();
        }
        Ok(())
    }

    /// Reads the queued events of the paths that are wanted.
    pub(super) fn read(&mut self, is_wanted: impl Fn(&Path) -> bool) -> Batch {
        let (mut batch, file) = (Batch::default(), self.file.clone());
        let is_read = read_all(&file, |raw| {
            let has = |bits| raw.mask & bits != 0;
            batch.is_incomplete |= has(libc::FAN_Q_OVERFLOW);
            let is_renamed = has(libc::FAN_ONDIR) && has(RENAMES);
            if is_renamed || self.directories.len() >= DIRECTORIES_MAX {
                self.directories.clear();
            }
            // A change of a link count has no name, but comes with an event that has.
            let Some(entry) = raw.entry else { return };
            let from = raw.from.map_or(Some(Vec::new()), |it| self.paths_of_entry(it));
            let Some((paths, from)) = self.paths_of_entry(entry).zip(from) else {
                batch.is_incomplete = true;
                return;
            };
            batch.events.extend(paths.into_iter().filter(|it| is_wanted(it)).map(|path| Event {
                path,
                from: from.clone(),
                is_tree: is_renamed || has(libc::FAN_ONDIR) && has(libc::FAN_DELETE),
                is_close: raw.mask == libc::FAN_CLOSE_WRITE,
                thread: raw.thread,
                cgroup: raw.pidfd.as_ref().and_then(|it| sys::cgroup_of(it.as_fd())),
            }));
        });
        batch.is_incomplete |= !is_read;
        batch
    }

    fn paths_of_entry(&mut self, (directory, name): (&[u8], &[u8])) -> Option<Vec<PathBuf>> {
        let paths = self.paths(directory)?.iter().map(|parent| match name {
            b"." => parent.clone(),
            name => parent.join(OsStr::from_bytes(name)),
        });
        Some(paths.collect())
    }

    /// A directory that has been removed has no path. The event of its removal covers its entries.
    fn paths(&mut self, directory: &[u8]) -> Option<&Vec<PathBuf>> {
        if !self.directories.contains_key(directory) {
            let half = |at| field(directory, at).map(u32::from_ne_bytes).map(u64::from);
            let (id, mut paths) = (half(0)? | (half(4)? << 32), Vec::new());
            let kind = u32::from_ne_bytes(field(directory, 12)?);
            for (_, point) in self.points.iter().filter(|it| it.0 == id) {
                match resolve(point, kind, &directory[16..]) {
                    Ok(path) => paths.extend(path),
                    Err(error) if is_gone(&error) => {}
                    Err(_) => return None,
                }
            }
            self.directories.insert(directory.into(), paths);
        }
        self.directories.get(directory)
    }
}

/// The kernel does not name a path longer than `PATH_MAX`, and no job can carry one.
fn is_gone(error: &std::io::Error) -> bool {
    let errors = [libc::ESTALE, libc::ENOENT, libc::ENOTDIR, libc::ENAMETOOLONG];
    error.raw_os_error().is_some_and(|it| errors.contains(&it))
}

fn resolve(point: &Path, kind: u32, handle: &[u8]) -> std::io::Result<Option<PathBuf>> {
    let top = open_directory(point)?;
    let directory = File::from(sys::open_by_handle(top.as_fd(), kind, handle)?);
    let path = fs::read_link(format!("/proc/self/fd/{}", directory.as_raw_fd()))?;
    let (own, top) = (directory.metadata()?, top.metadata()?);
    // A directory that a bind mount does not show appears as `/`.
    let is_shown = path != Path::new("/") || (own.dev(), own.ino()) == (top.dev(), top.ino());
    Ok((is_shown && own.nlink() > 0 && path.starts_with(point)).then_some(path))
}

/// Reports the threads that use the mounts of one job.
pub(super) struct MountUsers(File);

impl MountUsers {
    /// `points` are paths through the job's root directory.
    pub(super) fn new(points: impl Iterator<Item = PathBuf>) -> Result<Self> {
        let group = sys::fanotify_init(FLAGS)?;
        let (flags, mask) = (libc::FAN_MARK_ADD | libc::FAN_MARK_MOUNT, CONTENT | libc::FAN_OPEN);
        for top in points.flat_map(|point| open_directory(&point)) {
            // The users of a mount that cannot be marked remain unknown.
            let _ = sys::fanotify_mark(group.as_fd(), flags, mask, top.as_fd());
        }
        Ok(Self(group.into()))
    }

    /// The threads since the last call. Some may be missing.
    pub(super) fn threads(&self) -> BTreeSet<i32> {
        let mut threads = BTreeSet::new();
        read_all(&self.0, |raw| threads.extend((raw.thread > 0).then_some(raw.thread)));
        threads
    }
}
