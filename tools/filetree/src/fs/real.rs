//! The kernel's file systems.

use super::{writers, Access, At, Bug, Fs, Rename, Stat, Time};
use crate::capacity::Capacity;
use rustix::fs::{self, AtFlags, FileType, Gid, Mode, OFlags, Timespec, Uid, CWD};
use rustix::io::{Errno, ReadWriteFlags};
use std::cell::Cell;
use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata};
use std::io::{ErrorKind, IoSlice, Result};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// The kernel's limit for the value of an extended attribute, and for the list of their names.
const EXTENDED_LEN_MAX: usize = 64 << 10;
const OVERLAYFS_SUPER_MAGIC: fs::FsWord = 0x794c_7630;
/// Btrfs, ZFS and bcachefs.
const COPYING_MAGICS: [u32; 3] = [0x9123_683e, 0x2fc1_2fc1, 0xca45_1a4e];
/// For how long a device is known not to be an overlay. An unmount frees its number.
const DEVICE_TIME: Duration = Duration::from_secs(1);

/// The kernel's file systems, with the rights of the calling thread.
#[derive(Clone, Copy, Debug)]
pub struct Real {
    uid: u32,
    bug: Option<Bug>,
}

impl Real {
    /// For the effective user of this process.
    pub fn current() -> Self {
        Self::acting_as(rustix::process::geteuid().as_raw())
    }

    /// For a thread that makes every call with the file system UID `uid`. This does not set it.
    pub fn acting_as(uid: u32) -> Self {
        Self { uid, bug: None }
    }

    /// For a simulation that plants a mistake.
    #[must_use]
    pub fn with_bug(self, bug: Option<Bug>) -> Self {
        Self { bug, ..self }
    }

    /// What [`Fs::stat`] makes of the metadata of this handle.
    pub fn stat_of(handle: &File, meta: &Metadata) -> Stat {
        let mut stat = Stat::from(meta);
        // The first rename or link copies an inode to the upper layer, where it is born again.
        if stat.identity.born != (0, 0) && is_overlay(handle, meta.dev()) {
            stat.identity.born = (0, 0);
        }
        stat
    }
}

fn is_overlay(handle: &File, device: u64) -> bool {
    thread_local! {
        // On NFS, each `fstatfs` asks the server.
        static OTHER: Cell<Option<(u64, Instant)>> = const { Cell::new(None) };
    }
    let is_known =
        |(other, since): (u64, Instant)| other == device && since.elapsed() < DEVICE_TIME;
    if fs::major(device) != 0 || OTHER.get().is_some_and(is_known) {
        return false;
    }
    let is_overlay = fs::fstatfs(handle).is_ok_and(|it| it.f_type == OVERLAYFS_SUPER_MAGIC);
    if !is_overlay {
        OTHER.set(Some((device, Instant::now())));
    }
    is_overlay
}

/// Most calls that set attributes refuse an `O_PATH` descriptor, but accept this path, which leads
/// to the inode itself even if that is a symbolic link.
fn path_of(handle: &File) -> String {
    format!("/proc/self/fd/{}", handle.as_raw_fd())
}

impl Fs for Real {
    type Handle = File;

    fn root(&self) -> Result<File> {
        Ok(fs::open("/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?.into())
    }

    fn open(&self, (dir, name): At<'_, Self>, access: Access) -> Result<File> {
        // Another program may have put a FIFO or a terminal there.
        let careful = OFlags::NONBLOCK | OFlags::NOCTTY;
        let flags = match access {
            Access::Path => OFlags::PATH,
            Access::Read => OFlags::RDONLY | careful,
            Access::Write => OFlags::RDWR | careful,
            Access::Create => OFlags::RDWR | OFlags::CREATE | OFlags::EXCL,
        };
        let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(fs::openat(dir, name, flags, Mode::RUSR | Mode::WUSR)?.into())
    }

    fn stat(&self, handle: &File) -> Result<Stat> {
        Ok(Self::stat_of(handle, &handle.metadata()?))
    }

    fn volume(&self, handle: &File) -> Result<(u64, u64)> {
        match fs::statx(handle, "", AtFlags::EMPTY_PATH, fs::StatxFlags::MNT_ID) {
            Ok(it) => Ok((it.stx_mnt_id, fs::makedev(it.stx_dev_major, it.stx_dev_minor))),
            Err(Errno::NOSYS) => Ok((0, fs::fstat(handle)?.st_dev)),
            Err(error) => Err(error.into()),
        }
    }

    fn room(&self, handle: &File) -> Option<u64> {
        let it = Capacity::of(handle).ok().filter(|it| it.total > 0)?;
        // Btrfs has no reserve for root, and counts as free what only metadata can use.
        let has_reserve = self.uid == 0 && !self.copies_on_write(handle);
        Some(if has_reserve { it.total.saturating_sub(it.used) } else { it.available })
    }

    fn copies_on_write(&self, handle: &File) -> bool {
        fs::fstatfs(handle).is_ok_and(|it| COPYING_MAGICS.contains(&(it.f_type as u32)))
    }

    fn has_writer(&self, at: At<'_, Self>) -> Result<bool> {
        let pinned = self.open(at, Access::Path)?;
        let meta = pinned.metadata()?;
        if !meta.is_file() {
            return Ok(false);
        }
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = fs::open(path_of(&pinned), flags, Mode::empty());
        let known = file.ok().and_then(|it| writers::by_lease(&it.into()));
        Ok(known.unwrap_or_else(|| writers::by_search((meta.dev(), meta.ino()))))
    }

    fn forget_writers(&self) -> bool {
        writers::forget_search()
    }

    fn list(&self, directory: &File) -> Result<Vec<OsString>> {
        let mut names = Vec::new();
        for entry in fs::Dir::new(self.open((directory, ".".as_ref()), Access::Read)?)? {
            match entry?.file_name().to_bytes() {
                b"." | b".." => {}
                name => names.push(OsStr::from_bytes(name).into()),
            }
        }
        Ok(names)
    }

    fn read_link(&self, (dir, name): At<'_, Self>) -> Result<PathBuf> {
        Ok(OsString::from_vec(fs::readlinkat(dir, name, Vec::new())?.into_bytes()).into())
    }

    fn make_directory(&self, (dir, name): At<'_, Self>) -> Result<()> {
        Ok(fs::mkdirat(dir, name, Mode::RWXU)?)
    }

    fn make_symlink(&self, (dir, name): At<'_, Self>, target: &Path) -> Result<()> {
        Ok(fs::symlinkat(target, dir, name)?)
    }

    fn make_special(&self, (dir, name): At<'_, Self>, kind: u32, device: u64) -> Result<()> {
        Ok(fs::mknodat(dir, name, FileType::from_raw_mode(kind), Mode::RUSR | Mode::WUSR, device)?)
    }

    fn link(&self, from: At<'_, Self>, to: At<'_, Self>) -> Result<()> {
        Ok(fs::linkat(from.0, from.1, to.0, to.1, AtFlags::empty())?)
    }

    fn rename(&self, from: At<'_, Self>, to: At<'_, Self>, how: Rename) -> Result<()> {
        let flags = match how {
            Rename::Replace => return Ok(fs::renameat(from.0, from.1, to.0, to.1)?),
            Rename::NoReplace => fs::RenameFlags::NOREPLACE,
            Rename::Exchange => fs::RenameFlags::EXCHANGE,
        };
        match fs::renameat_with(from.0, from.1, to.0, to.1, flags) {
            Err(Errno::NOSYS | Errno::OPNOTSUPP) => Err(Errno::INVAL.into()),
            renamed => Ok(renamed?),
        }
    }

    fn unlink(&self, (dir, name): At<'_, Self>) -> Result<()> {
        Ok(fs::unlinkat(dir, name, AtFlags::empty())?)
    }

    fn remove_directory(&self, (dir, name): At<'_, Self>) -> Result<()> {
        Ok(fs::unlinkat(dir, name, AtFlags::REMOVEDIR)?)
    }

    fn read(&self, file: &File, offset: u64, bytes: &mut [u8]) -> Result<usize> {
        let mut done = 0;
        while done < bytes.len() {
            match file.read_at(&mut bytes[done..], offset + done as u64) {
                Ok(0) => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                read => done += read?,
            }
        }
        Ok(done)
    }

    fn write(&self, file: &File, offset: u64, bytes: &[u8]) -> Result<()> {
        file.write_all_at(bytes, offset)
    }

    fn append(&self, file: &File, mut bytes: &[u8]) -> Result<()> {
        while !bytes.is_empty() {
            match rustix::io::pwritev2(file, &[IoSlice::new(bytes)], 0, ReadWriteFlags::APPEND) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Err(Errno::INTR) => {}
                written => bytes = &bytes[written?..],
            }
        }
        Ok(())
    }

    fn set_len(&self, file: &File, len: u64) -> Result<()> {
        file.set_len(len)
    }

    fn punch(&self, file: &File, offset: u64, len: u64) -> Result<()> {
        let flags = fs::FallocateFlags::PUNCH_HOLE | fs::FallocateFlags::KEEP_SIZE;
        Ok(fs::fallocate(file, flags, offset, len)?)
    }

    fn next_data(&self, file: &File, offset: u64) -> Result<Option<u64>> {
        match fs::seek(file, fs::SeekFrom::Data(offset)) {
            Err(Errno::NXIO) => Ok(None),
            Err(Errno::INVAL | Errno::OPNOTSUPP) => Ok(Some(offset)),
            found => Ok(Some(found?)),
        }
    }

    fn reflink(&self, from: &File, to: &File) -> bool {
        fs::ioctl_ficlone(to, from).is_ok()
    }

    fn set_owner(&self, handle: &File, uid: Option<u32>, gid: u32) -> Result<()> {
        let is_valid = |id: &u32| *id != u32::MAX;
        let uid = uid.filter(is_valid).map(Uid::from_raw);
        let gid = Some(gid).filter(is_valid).map(Gid::from_raw);
        Ok(fs::chownat(handle, "", uid, gid, AtFlags::EMPTY_PATH)?)
    }

    fn set_mode(&self, handle: &File, mode: u32) -> Result<()> {
        Ok(fs::chmod(path_of(handle), Mode::from_raw_mode(mode))?)
    }

    fn set_times(&self, handle: &File, times: [Option<Time>; 2]) -> Result<()> {
        let [last_access, last_modification] = times.map(|time| {
            let (tv_sec, tv_nsec) = time.unwrap_or((0, fs::UTIME_OMIT));
            Timespec { tv_sec, tv_nsec }
        });
        let times = fs::Timestamps { last_access, last_modification };
        Ok(fs::utimensat(CWD, path_of(handle), &times, AtFlags::empty())?)
    }

    fn extended(&self, handle: &File) -> Result<Vec<(OsString, Vec<u8>)>> {
        let path = path_of(handle);
        // Most inodes have none, which a buffer of one byte suffices to find out.
        if matches!(fs::listxattr(&path, &mut [0_u8; 1][..]), Ok(0) | Err(Errno::OPNOTSUPP)) {
            return Ok(Vec::new());
        }
        let (mut names, mut value) = (vec![0_u8; EXTENDED_LEN_MAX], vec![0_u8; EXTENDED_LEN_MAX]);
        let len = fs::listxattr(&path, &mut names[..])?;
        let mut all = Vec::new();
        for name in names[..len].split(|it| *it == 0) {
            if name.starts_with(b"user.") || name.starts_with(b"system.posix_acl_") {
                let name = OsStr::from_bytes(name);
                match fs::getxattr(&path, name, &mut value[..]) {
                    Err(Errno::NODATA) => {}
                    len => all.push((name.into(), value[..len?].to_vec())),
                }
            }
        }
        Ok(all)
    }

    fn set_extended(&self, handle: &File, name: &OsStr, value: Option<&[u8]>) -> Result<()> {
        Ok(match value {
            Some(value) => fs::setxattr(path_of(handle), name, value, fs::XattrFlags::empty()),
            None => fs::removexattr(path_of(handle), name),
        }?)
    }

    fn sync(&self, handle: &File) -> Result<()> {
        match fs::fsync(handle) {
            // Some network file systems have no such operation for directories.
            Err(Errno::INVAL) => self.sync_volume(handle),
            synced => Ok(synced?),
        }
    }

    fn sync_volume(&self, handle: &File) -> Result<()> {
        Ok(fs::syncfs(handle)?)
    }

    fn try_lock(&self, file: &File) -> Result<bool> {
        match fs::flock(file, fs::FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => Ok(false),
            locked => Ok(locked.map(|()| true)?),
        }
    }

    fn unlock(&self, file: &File) {
        let _ = fs::flock(file, fs::FlockOperation::Unlock);
    }

    fn uid(&self) -> u32 {
        self.uid
    }

    fn now(&self) -> Time {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        (now.as_secs().cast_signed(), now.subsec_nanos().into())
    }

    fn has_bug(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }
}
