//! The system calls that need `unsafe`.

use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{recvmsg, ControlMessageOwned, MsgFlags, RecvMsg, UnixAddr};
use std::io::{self, IoSliceMut};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

/// Descriptors that one frame may carry, which is the kernel's limit for one message.
pub(crate) const FDS_MAX: usize = 253;

/// Reads up to `buffer.len()` bytes and takes over the descriptors that came with them.
pub(crate) fn receive(
    socket: BorrowedFd<'_>,
    buffer: &mut [u8],
    fds: &mut Vec<OwnedFd>,
) -> io::Result<usize> {
    let mut control = nix::cmsg_space!([i32; FDS_MAX]);
    let mut parts = [IoSliceMut::new(buffer)];
    let flags = MsgFlags::MSG_CMSG_CLOEXEC;
    let message: RecvMsg<'_, '_, UnixAddr> = loop {
        match recvmsg(socket.as_raw_fd(), &mut parts, Some(&mut control), flags) {
            Err(Errno::EINTR) => {}
            other => break other?,
        }
    };
    for item in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(raw) = item {
            for fd in raw {
                // SAFETY: the kernel has just installed `fd` for us and nobody else knows it.
                fds.push(unsafe { OwnedFd::from_raw_fd(fd) });
            }
        }
    }
    Ok(message.bytes)
}

/// The nice value of a thread.
pub(crate) fn nice(pid: i32) -> nix::Result<i32> {
    // SAFETY: takes numbers only. The result is offset, so that no value looks like an error.
    let raw = unsafe { libc::syscall(libc::SYS_getpriority, libc::PRIO_PROCESS, pid) };
    i32::try_from(20 - Errno::result(raw)?).map_err(|_| Errno::ERANGE)
}

/// The scheduling policy of a thread, with its flags.
pub(crate) fn scheduler(pid: i32) -> nix::Result<i32> {
    // SAFETY: takes a number.
    Errno::result(unsafe { libc::sched_getscheduler(pid) })
}

/// The I/O priority of a thread.
pub(crate) fn io_priority(pid: i32) -> nix::Result<u16> {
    const WHO_PROCESS: i32 = 1;
    // SAFETY: takes numbers only.
    let raw = unsafe { libc::syscall(libc::SYS_ioprio_get, WHO_PROCESS, pid) };
    u16::try_from(Errno::result(raw)?).map_err(|_| Errno::ERANGE)
}
