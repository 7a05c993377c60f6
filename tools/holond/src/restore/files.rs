//! Reopens the files of a process under their original descriptor numbers.

use crate::host::sys;
use crate::kernel::process::Image;
use crate::kernel::Device;
use ckpt::object::file::{FileKind, Files};
use ckpt::object::fs::{Fs, Inode};
use nix::errno::Errno;
use nix::fcntl::{fcntl, open, openat2, FcntlArg, OFlag, OpenHow, ResolveFlag, AT_FDCWD};
use nix::unistd::{fchdir, lseek, pipe2, Whence};
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::time::UNIX_EPOCH;

/// Opens each file at a descriptor of at least `spare_min`, and then duplicates it to its original
/// numbers.
///
/// Without the first step, a file could be opened at a number that another one needs, and be closed
/// when that one is put in place.
pub(super) fn open_all(
    device: &Device,
    image: &Image,
    member: usize,
    files: &Files,
    spare_min: u32,
) -> nix::Result<()> {
    let spare = i32::try_from(spare_min).map_err(|_| Errno::EMFILE)?;
    let mut opened: Vec<OwnedFd> = Vec::new();
    for (group, description) in (0..).zip(&files.descriptions) {
        let file = match description {
            FileKind::PipeEnd { of, flags } if usize::from(of.member) == member => {
                reopen(opened.get(of.group as usize).ok_or(Errno::EBADF)?, *flags)?
            }
            FileKind::Handle { .. } | FileKind::Shared(_) | FileKind::PipeEnd { .. } => {
                device.image_file(image, group)?
            }
            other => open_one(device, other)?,
        };
        let high = fcntl(&file, FcntlArg::F_DUPFD_CLOEXEC(spare))?;
        opened.push(sys::take_fd(high).map_err(|_| Errno::EBADF)?);
    }
    for fd in &files.fds {
        let index = usize::try_from(fd.group).unwrap_or(usize::MAX);
        let file = opened.get(index).ok_or(Errno::EBADF)?;
        let number = i32::try_from(fd.fd).map_err(|_| Errno::EBADF)?;
        sys::place_fd(file.as_fd(), number)?;
    }
    Ok(())
}

fn open_one(device: &Device, kind: &FileKind) -> nix::Result<OwnedFd> {
    match kind {
        FileKind::Path { path, inode, flags, position, mode } => {
            let file = open_same(path, *flags, *inode, *mode)?;
            let is_plain = *flags & libc::O_PATH.unsigned_abs() == 0;
            if is_plain && *position > 0 {
                let position = i64::try_from(*position).map_err(|_| Errno::EOVERFLOW)?;
                lseek(&file, position, Whence::SeekSet)?;
            }
            Ok(file)
        }
        FileKind::Dev { path, flags } => open_path(path, *flags),
        FileKind::Pipe { flags, size } => {
            let (end, _) = pipe2(OFlag::O_CLOEXEC)?;
            fcntl(&end, FcntlArg::F_SETPIPE_SZ(size.cast_signed()))?;
            reopen(&end, *flags)
        }
        FileKind::Handle { .. } | FileKind::Shared(_) | FileKind::PipeEnd { .. } => {
            Err(Errno::EINVAL)
        }
        FileKind::Remote { holder, file, flags, .. } => {
            device.file_open(u32::from(holder.get()), file.0, *flags)
        }
    }
}

/// Opens a pipe again, with different flags.
fn reopen(end: &OwnedFd, flags: u32) -> nix::Result<OwnedFd> {
    let (path, flags) = (
        format!("/proc/self/fd/{}", end.as_raw_fd()),
        OFlag::from_bits_retain(flags.cast_signed()),
    );
    open(path.as_str(), again(flags), nix::sys::stat::Mode::empty())
}

/// Changes to the process's working directory, if its path still leads there.
pub(super) fn enter(fs: &Fs) -> nix::Result<()> {
    let flags = (libc::O_PATH | libc::O_DIRECTORY).unsigned_abs();
    fchdir(open_same(&fs.cwd, flags, fs.cwd_inode, libc::S_IFDIR)?)
}

/// Opens a path, and fails with `ESTALE` unless it still names the file that the process had.
fn open_same(path: &[u8], flags: u32, inode: Inode, mode: u32) -> nix::Result<OwnedFd> {
    let file = File::from(open_path(path, flags)?);
    let found = file.metadata().map_err(|_| Errno::ESTALE)?;
    let is_kind = (found.mode() ^ mode) & libc::S_IFMT == 0;
    match is_kind && inode_of(&found).is_same(inode) {
        true => Ok(file.into()),
        false => Err(Errno::ESTALE),
    }
}

fn inode_of(found: &Metadata) -> Inode {
    let born = found.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let born_ns = born.and_then(|time| u64::try_from(time.as_nanos()).ok()).unwrap_or(0);
    Inode { number: found.ino(), born_ns }
}

/// Opens a path without following symbolic links. The source's kernel has resolved all of them.
fn open_path(path: &[u8], flags: u32) -> nix::Result<OwnedFd> {
    let how = OpenHow::new()
        .flags(again(OFlag::from_bits_retain(flags.cast_signed())))
        .resolve(ResolveFlag::RESOLVE_NO_SYMLINKS | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    openat2(AT_FDCWD, OsStr::from_bytes(path), how)
}

/// The flags with which to reopen a file, without those that would create or truncate it.
fn again(flags: OFlag) -> OFlag {
    let looking = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW;
    let using = OFlag::O_ACCMODE
        | OFlag::O_APPEND
        | OFlag::O_NONBLOCK
        | OFlag::O_SYNC
        | OFlag::O_DIRECT
        | OFlag::O_NOATIME
        | OFlag::O_DIRECTORY
        | OFlag::O_NOFOLLOW;
    // `O_TMPFILE` includes the bit of `O_DIRECTORY`.
    let flags = if flags.contains(OFlag::O_TMPFILE) { flags - OFlag::O_TMPFILE } else { flags };
    let kept = match flags.contains(OFlag::O_PATH) {
        true => flags & looking,
        false => (flags & using) | OFlag::O_NOCTTY,
    };
    kept | OFlag::O_CLOEXEC
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn folder(name: &str) -> std::path::PathBuf {
        let path = std::env::temp_dir().join(format!("holon-files-{name}-{}", std::process::id()));
        let _ = fs::remove_dir_all(&path);
        fs::create_dir(&path).expect("made");
        fs::canonicalize(path).expect("there")
    }

    #[test]
    fn only_the_same_file_is_opened() {
        let dir = folder("same");
        let (path, other) = (dir.join("log"), dir.join("new"));
        fs::write(&path, "old").expect("written");
        let before = fs::metadata(&path).expect("there");
        let inode = inode_of(&before);
        let open = |path: &std::path::Path| {
            open_same(path.as_os_str().as_bytes(), 0, inode, before.mode())
        };
        assert!(open(&path).is_ok());
        fs::write(&other, "new").expect("written");
        fs::rename(&path, dir.join("log.1")).expect("rotated");
        fs::rename(&other, &path).expect("replaced");
        assert_eq!(open(&path).err(), Some(Errno::ESTALE));
        std::os::unix::fs::symlink("log.1", dir.join("link")).expect("linked");
        assert_eq!(open(&dir.join("link")).err(), Some(Errno::ELOOP));
        std::os::unix::fs::symlink(&dir, dir.join("dir")).expect("linked");
        assert_eq!(open(&dir.join("dir/log.1")).err(), Some(Errno::ELOOP));
        assert!(open(&dir.join("log.1")).is_ok(), "it is the file that counts");
        fs::remove_dir_all(dir).expect("removed");
    }

    #[test]
    fn flags_open_again() {
        let made = OFlag::O_RDWR | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_TRUNC;
        assert_eq!(again(made), OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC);
        assert_eq!(again(OFlag::O_TMPFILE | OFlag::O_WRONLY) & OFlag::O_TMPFILE, OFlag::empty());
        assert!(again(OFlag::O_DIRECTORY).contains(OFlag::O_DIRECTORY));
        let looking = OFlag::O_PATH | OFlag::O_NOCTTY | OFlag::O_DIRECTORY;
        assert_eq!(again(looking), OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC);
    }
}
