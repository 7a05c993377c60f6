//! The ioctls of pseudo-terminals that `nix` lacks.

use nix::errno::Errno;
use serde::{Deserialize, Serialize};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::path::Path;

/// The kernel's `struct termios2`. The type of `nix` drops the flags that it does not know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[repr(C)]
pub(crate) struct Settings {
    pub(crate) input: u32,
    output: u32,
    control: u32,
    pub(crate) local: u32,
    line: u8,
    pub(crate) characters: [u8; 19],
    speeds: [u32; 2],
}

const _: () = assert!(size_of::<Settings>() == size_of::<libc::termios2>());

/// The kernel's `struct winsize`: rows, columns, and the width and height in pixels.
pub(crate) type Size = [u16; 4];

/// # Safety
///
/// The ioctl `request` must store at most a `T`, and any bytes must be a valid `T`.
unsafe fn get<T: Default>(fd: BorrowedFd<'_>, request: libc::Ioctl) -> nix::Result<T> {
    let mut value = T::default();
    // SAFETY: the caller's condition.
    Errno::result(unsafe { libc::ioctl(fd.as_raw_fd(), request, &raw mut value) }).map(|_| value)
}

/// # Safety
///
/// The ioctl `request` must read at most a `T`, and store nothing.
unsafe fn put<T>(fd: BorrowedFd<'_>, request: libc::Ioctl, value: &T) -> nix::Result<()> {
    // SAFETY: the caller's condition.
    Errno::result(unsafe { libc::ioctl(fd.as_raw_fd(), request, std::ptr::from_ref(value)) })
        .map(drop)
}

pub(crate) fn settings(fd: BorrowedFd<'_>) -> nix::Result<Settings> {
    // SAFETY: it stores a `termios2`.
    unsafe { get(fd, libc::TCGETS2) }
}

pub(crate) fn set_settings(fd: BorrowedFd<'_>, settings: &Settings) -> nix::Result<()> {
    // SAFETY: it reads a `termios2`.
    unsafe { put(fd, libc::TCSETS2, settings) }
}

pub(crate) fn size(fd: BorrowedFd<'_>) -> nix::Result<Size> {
    // SAFETY: it stores a `winsize`.
    unsafe { get(fd, libc::TIOCGWINSZ) }
}

pub(crate) fn set_size(fd: BorrowedFd<'_>, size: &Size) -> nix::Result<()> {
    // SAFETY: it reads a `winsize`.
    unsafe { put(fd, libc::TIOCSWINSZ, size) }
}

/// Whether the terminal has the usual line discipline, and is not in exclusive mode.
pub(crate) fn is_ordinary(slave: BorrowedFd<'_>) -> nix::Result<bool> {
    // SAFETY: both store an `int`.
    Ok(unsafe { [get::<i32>(slave, libc::TIOCGETD)?, get(slave, libc::TIOCGEXCL)?] } == [0, 0])
}

/// The number of bytes that can be read. In canonical mode, only complete lines count.
pub(crate) fn readable_len(fd: BorrowedFd<'_>) -> nix::Result<u32> {
    // SAFETY: it stores an `int`.
    unsafe { get(fd, libc::FIONREAD) }
}

/// The space that unread output takes in a terminal or a socket.
pub(crate) fn unsent_len(fd: BorrowedFd<'_>) -> nix::Result<u32> {
    // SAFETY: the request writes an int.
    unsafe { get(fd, libc::TIOCOUTQ) }
}

/// Adds a byte to the terminal's input. Unlike a write to the master, this has been processed when
/// it returns. It needs `CAP_SYS_ADMIN`.
pub(crate) fn inject(slave: BorrowedFd<'_>, byte: u8) -> nix::Result<()> {
    // SAFETY: it reads a `char`.
    unsafe { put(slave, libc::TIOCSTI, &byte) }
}

/// Gives up the caller's controlling terminal.
pub(crate) fn give_up(slave: BorrowedFd<'_>) -> nix::Result<()> {
    // SAFETY: it ignores its argument.
    unsafe { put(slave, libc::TIOCNOTTY, &()) }
}

/// Allows the slave of a new master to be opened.
pub(crate) fn unlock(master: BorrowedFd<'_>) -> nix::Result<()> {
    // SAFETY: it reads an `int`.
    unsafe { put(master, libc::TIOCSPTLCK, &0_i32) }
}

/// Opens the slave for reading and writing, with the additional `flags`.
pub(crate) fn open_slave(master: BorrowedFd<'_>, flags: i32) -> nix::Result<OwnedFd> {
    let flags = flags | libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC;
    // SAFETY: the argument is a number.
    let fd = Errno::result(unsafe { libc::ioctl(master.as_raw_fd(), libc::TIOCGPTPEER, flags) })?;
    // SAFETY: the descriptor is new.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Whether an open file with this path is a master.
pub(crate) fn is_master(path: &Path) -> bool {
    ["/dev/ptmx", "/dev/pts/ptmx"].iter().any(|it| path == Path::new(it))
}
