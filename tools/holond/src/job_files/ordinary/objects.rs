//! Finds the files that a process uses without having them open: the inodes to which its Unix
//! sockets are bound, and those that it watches. A restore needs their copies.

use crate::host::{mounts, sys};
use nix::sys::socket::{getsockname, UnixAddr};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The paths behind one descriptor, each with whether it has to be writable. Whatever cannot be
/// found is left to the checks of the module.
pub(super) fn paths(pid: i32, link: &Path) -> Vec<(PathBuf, bool)> {
    let fd = link.file_name().and_then(|it| it.to_str()?.parse::<i32>().ok());
    let (Some(fd), Ok(name)) = (fd, fs::read_link(link)) else { return Vec::new() };
    match name.to_str().unwrap_or_default() {
        "anon_inode:inotify" => watched(pid, fd).into_iter().map(|it| (it, false)).collect(),
        name if name.starts_with("socket:") => Vec::from_iter(bound(pid, fd).map(|it| (it, true))),
        _ => Vec::new(),
    }
}

/// The paths to which the Unix sockets of a process are bound.
pub(crate) fn bound_sockets(pid: i32) -> Vec<PathBuf> {
    let is_socket = |link: &PathBuf| {
        fs::read_link(link)
            .is_ok_and(|it| it.as_os_str().as_encoded_bytes().starts_with(b"socket:"))
    };
    let entries = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let sockets = entries.map(|it| it.path()).filter(is_socket);
    sockets.filter_map(|link| bound(pid, link.file_name()?.to_str()?.parse().ok()?)).collect()
}

fn bound(pid: i32, fd: i32) -> Option<PathBuf> {
    let socket = sys::pidfd_getfd(sys::pidfd_open(pid).ok()?.as_fd(), fd).ok()?;
    // Other families give the ioctl another meaning.
    getsockname::<UnixAddr>(socket.as_raw_fd()).ok()?.path()?;
    path_of(sys::unix_socket_inode(socket.as_fd()).ok()?)
}

fn watched(pid: i32, fd: i32) -> Vec<PathBuf> {
    let text = fs::read_to_string(format!("/proc/{pid}/fdinfo/{fd}")).unwrap_or_default();
    let mut tops = BTreeMap::new();
    let path = |Watch { device, kind, handle }| {
        let tops = tops.entry(device).or_insert_with(|| mount_points(device));
        tops.iter().find_map(|top| path_of(sys::open_by_handle(top.as_fd(), kind, &handle).ok()?))
    };
    text.lines().filter_map(Watch::parse).filter_map(path).collect()
}

/// A server may never reply, so only local file systems are opened.
fn mount_points(device: u32) -> Vec<File> {
    const MINOR_BITS: u32 = 20;
    let numbers = format!("{}:{}", device >> MINOR_BITS, device % (1 << MINOR_BITS));
    let mut all = mounts::table_of("self").unwrap_or_default();
    all.retain(|it| it.majmin == numbers && !mounts::is_nfs(it) && !it.fs_type.starts_with("fuse"));
    let open = |path| File::options().read(true).custom_flags(libc::O_DIRECTORY).open(path);
    all.iter().flat_map(|it| open(mounts::unescape(&it.mount_point.to_string_lossy()))).collect()
}

/// The kernel shows `/` for a file whose name it has not cached, or that is outside the mount.
fn path_of(fd: OwnedFd) -> Option<PathBuf> {
    let path = fs::read_link(format!("/proc/self/fd/{}", fd.as_raw_fd())).ok()?;
    let is_named = File::from(fd).metadata().ok()?.nlink() != 0 && path != Path::new("/");
    is_named.then_some(path)
}

/// A line of an inotify instance's `fdinfo`.
#[derive(Debug, PartialEq, Eq)]
struct Watch {
    device: u32,
    kind: u32,
    handle: Vec<u8>,
}

impl Watch {
    fn parse(line: &str) -> Option<Self> {
        let field = |name| line.split(' ').find_map(|it| it.strip_prefix(name));
        let number = |name| u32::from_str_radix(field(name)?, 16).ok();
        let digits = field("f_handle:")?;
        let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
        let handle = (0..digits.len()).step_by(2).map(byte).collect::<Option<_>>()?;
        Some(Self { device: number("sdev:")?, kind: number("fhandle-type:")?, handle })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_has_a_file_handle() {
        let line = "inotify wd:2 ino:a11 sdev:800001 mask:fff ignored_mask:0 fhandle-bytes:4 \
            fhandle-type:81 f_handle:110a00ff";
        let expected = Watch { device: 0x80_0001, kind: 0x81, handle: vec![0x11, 0x0a, 0, 0xff] };
        assert_eq!(Watch::parse(line), Some(expected));
        assert_eq!(Watch::parse("flags:\t00"), None);
    }
}
