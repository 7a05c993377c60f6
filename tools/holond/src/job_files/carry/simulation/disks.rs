//! Makes tmpfs behave like disks: it can be full, and content is durable only after a sync.
//!
//! Names and attributes are durable at once. The simulation of `filetree` covers their loss.

use super::calls::{Call, Kind};
use holon_simkit::Rng;
use nix::errno::Errno;
use nix::fcntl::{fcntl, FcntlArg, OFlag};
use nix::mount::{mount, MsFlags};
use std::fs::{self, File, Metadata};
use std::io::Read;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

const PAGE_LEN: u64 = 4096;
const DISK_LEN: u64 = 64 << 20;

/// A mounted tmpfs.
pub(super) struct Disk {
    pub(super) top: PathBuf,
    pub(super) device: u64,
}

impl Disk {
    pub(super) fn mount(top: PathBuf) -> Self {
        fs::create_dir_all(&top).expect("created");
        let options = format!("size={DISK_LEN},mode=755");
        mount(Some("sim"), &top, Some("tmpfs"), MsFlags::empty(), Some(&*options)).expect("tmpfs");
        Self { device: top.metadata().expect("there").dev(), top }
    }

    /// Leaves room for so many pages, or for all that a seed needs.
    pub(super) fn limit(&self, pages: Option<u64>) {
        let space = nix::sys::statvfs::statvfs(&self.top).expect("mounted");
        let used = space.blocks() - space.blocks_free();
        // A size of 0 would mean no limit.
        let len = pages.map_or(DISK_LEN, |pages| (used + pages).max(1) * PAGE_LEN);
        let (none, options) = (None::<&str>, format!("size={len}"));
        mount(none, &self.top, none, MsFlags::MS_REMOUNT, Some(&*options)).expect("resized");
    }

    pub(super) fn erase(&self) {
        for entry in fs::read_dir(&self.top).expect("listed") {
            fs::remove_dir_all(entry.expect("an entry").path()).expect("removed");
        }
    }
}

pub(super) fn link_to(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// A descriptor that does not count as an open file.
pub(super) fn pin(path: &Path) -> File {
    File::options().read(true).custom_flags(libc::O_PATH).open(path).expect("there")
}

/// Reads a file without leaving a trace.
pub(super) fn content(path: &Path) -> Vec<u8> {
    let (flags, mut bytes) = (libc::O_NOATIME | libc::O_NONBLOCK, Vec::new());
    let file = File::options().read(true).custom_flags(flags).open(path);
    file.and_then(|mut it| it.read_to_end(&mut bytes)).expect("readable");
    bytes
}

/// Returns the time, once every later change is sure to get a later one.
pub(super) fn distinct_time(scratch: &File) -> SystemTime {
    let now = SystemTime::now();
    // Since Linux 6.13, a change after a `stat` moves the coarse clock of all files forward.
    while scratch.metadata().and_then(|it| it.modified()).expect("open") <= now {
        scratch.write_all_at(b"x", 0).expect("written");
    }
    now
}

/// A file whose disk has other content than its cache.
struct Unsynced {
    pinned: File,
    inode: (u64, u64),
    durable: Vec<u8>,
    /// After a failed write, Linux keeps the pages clean, so the next sync passes over them.
    is_dirty: bool,
}

/// The page cache of all disks.
#[derive(Default)]
pub(super) struct Cache(Vec<Unsynced>);

fn inode(data: &Metadata) -> (u64, u64) {
    (data.dev(), data.ino())
}

/// Whether an open directory has yet to report an error of its disk. `O_APPEND` means nothing else
/// there, and belongs to the open file, as the kernel's own record does.
fn swap_error(fd: i32, has_error: bool) -> bool {
    // SAFETY: The only other thread is waiting, so the descriptor stays open.
    let fd = unsafe { BorrowedFd::borrow_raw(fd) };
    let before = OFlag::from_bits_retain(fcntl(fd, FcntlArg::F_GETFL).expect("open"));
    let mut after = before;
    after.set(OFlag::O_APPEND, has_error);
    // It fails for `O_PATH`, with which nothing can be synced.
    let _ = fcntl(fd, FcntlArg::F_SETFL(after));
    before.contains(OFlag::O_APPEND)
}

impl Cache {
    /// Must precede each change of a file's content.
    pub(super) fn will_write(&mut self, path: &Path) {
        let data = path.metadata().expect("there");
        match self.0.iter_mut().find(|it| it.inode == inode(&data)) {
            Some(known) => known.is_dirty = true,
            None if data.is_file() => self.0.push(Unsynced {
                pinned: pin(path),
                inode: inode(&data),
                durable: content(path),
                is_dirty: true,
            }),
            None => {}
        }
    }

    /// Returns whether the file's content is durable now.
    pub(super) fn sync(&mut self, path: &Path) -> bool {
        let wanted = inode(&path.metadata().expect("there"));
        self.0.retain(|it| it.inode != wanted || !it.is_dirty);
        self.0.iter().all(|it| it.inode != wanted)
    }

    /// Fails to write one inode of a disk, or all. Only the descriptors that are open now will
    /// report it, as if another program had seen the error. Returns whether any data is affected.
    pub(super) fn fail_to_write(&mut self, device: u64, number: Option<u64>) -> bool {
        for entry in fs::read_dir("/proc/self/fd").expect("listed").flatten() {
            if entry.path().metadata().is_ok_and(|it| it.is_dir() && it.dev() == device) {
                swap_error(entry.file_name().to_string_lossy().parse().expect("a number"), true);
            }
        }
        let is_hit = |it: &&mut Unsynced| it.inode == (device, number.unwrap_or(it.inode.1));
        let all = self.0.iter_mut().filter(is_hit);
        all.map(|it| usize::from(std::mem::take(&mut it.is_dirty))).sum::<usize>() > 0
    }

    /// Follows a daemon's call on one of these `devices`, and makes it fail with `error`.
    pub(super) fn follow(
        &mut self,
        call: &Call,
        devices: &[u64],
        error: Option<Errno>,
    ) -> nix::Result<()> {
        let result = error.map_or(Ok(()), Err);
        let Some(link) = call.link().filter(|_| call.kind != Kind::Name) else { return result };
        let Some(data) = link.metadata().ok().filter(|it| devices.contains(&it.dev())) else {
            return result;
        };
        match (call.kind, error) {
            (Kind::Write, None) => self.will_write(&link),
            (Kind::SyncFile, None) => _ = self.sync(&link),
            (Kind::SyncFile, Some(_)) => _ = self.fail_to_write(data.dev(), Some(data.ino())),
            (Kind::SyncDisk, None) => self.0.retain(|it| it.inode.0 != data.dev() || !it.is_dirty),
            (Kind::SyncDisk, Some(_)) => _ = self.fail_to_write(data.dev(), None),
            _ => {}
        }
        let has_error = |fd| call.kind == Kind::SyncDisk && data.is_dir() && swap_error(fd, false);
        match call.fd.is_some_and(has_error) {
            true => result.and(Err(Errno::EIO)),
            false => result,
        }
    }

    /// Lets go of removed files, which would take space.
    pub(super) fn forget_removed(&mut self) {
        self.0.retain(|it| it.pinned.metadata().expect("open").nlink() > 0);
    }

    /// Gives the files on these disks their durable content. Some were written just in time.
    pub(super) fn cut_power(&mut self, devices: &[u64], rng: &mut Rng) {
        let is_in_time = rng.one_in(4);
        for it in self.0.extract_if(.., |it| devices.contains(&it.inode.0)) {
            if !(it.is_dirty && is_in_time) {
                let file = File::options().write(true).open(link_to(&it.pinned)).expect("opened");
                let modified = file.metadata().and_then(|it| it.modified()).expect("open");
                file.set_len(it.durable.len() as u64).expect("resized");
                file.write_all_at(&it.durable, 0).expect("written");
                file.set_modified(modified).expect("set");
            }
        }
    }
}
