//! Wrappers for the system calls that need `unsafe`, such as `fork` and the ioctls of terminals and
//! of `/dev/holon`.

use nix::errno::Errno;
use nix::unistd::{ForkResult, Pid};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

/// How many resource limits Linux has.
const LIMITS: u32 = 16;

/// Forks a process that has one thread.
///
/// Only the job init and the short-lived process before it call this: both are single-threaded, so
/// the child may run any code.
pub(crate) fn fork_single_threaded() -> nix::Result<ForkResult> {
    debug_assert!(thread_count() == 1);
    // SAFETY: the process has one thread, so the child holds no lock of a thread that is gone.
    unsafe { nix::unistd::fork() }
}

/// Puts the calling thread into a Landlock sandbox, in which it cannot create block devices.
pub(crate) fn enter_landlock_sandbox() -> nix::Result<()> {
    const MAKE_BLOCK: u64 = 1 << 11;
    let handled = MAKE_BLOCK;
    let (attributes, len) = (&raw const handled, size_of_val(&handled));
    // SAFETY: the kernel only reads that many bytes, which are the first field of its structure.
    let fd = unsafe { libc::syscall(libc::SYS_landlock_create_ruleset, attributes, len, 0) };
    let fd = RawFd::try_from(Errno::result(fd)?).map_err(|_| Errno::EBADF)?;
    // SAFETY: the descriptor is new, and nothing else owns it.
    let ruleset = unsafe { OwnedFd::from_raw_fd(fd) };
    // SAFETY: the call takes no pointer.
    let result = unsafe { libc::syscall(libc::SYS_landlock_restrict_self, ruleset.as_raw_fd(), 0) };
    Errno::result(result).map(drop)
}

/// The security label that the peer of a socket had when it connected.
pub(crate) fn peer_label(socket: BorrowedFd<'_>) -> nix::Result<Vec<u8>> {
    let mut len: libc::socklen_t = 4096;
    let mut label = vec![0_u8; len as usize];
    let (fd, out) = (socket.as_raw_fd(), label.as_mut_ptr().cast());
    // SAFETY: the kernel writes at most `len` bytes, for which the buffer has room.
    let result =
        unsafe { libc::getsockopt(fd, libc::SOL_SOCKET, libc::SO_PEERSEC, out, &raw mut len) };
    Errno::result(result)?;
    label.truncate(len as usize);
    Ok(label)
}

/// Whether an NTP client has told the kernel that the time of day is right.
pub(crate) fn is_clock_synchronized() -> bool {
    // SAFETY: the structure consists of integers, and with `modes` zero the call only fills it in.
    let state = unsafe {
        let mut query: libc::timex = std::mem::zeroed();
        libc::adjtimex(&raw mut query)
    };
    state >= 0 && state != libc::TIME_ERROR
}

/// Makes the mount at `path` read-only and, if `is_recursive`, those below it too.
pub(crate) fn make_read_only(path: &std::path::Path, is_recursive: bool) -> nix::Result<()> {
    restrict_mount(path, libc::MOUNT_ATTR_RDONLY, is_recursive)
}

/// Makes the mounts at and below `path` ignore set-ID bits and file capabilities.
pub(crate) fn make_nosuid(path: &std::path::Path) -> nix::Result<()> {
    restrict_mount(path, libc::MOUNT_ATTR_NOSUID, true)
}

fn restrict_mount(path: &std::path::Path, attr_set: u64, is_recursive: bool) -> nix::Result<()> {
    use nix::NixPath;
    let change = libc::mount_attr { attr_set, attr_clr: 0, propagation: 0, userns_fd: 0 };
    let flags = if is_recursive { libc::AT_RECURSIVE } else { 0 };
    let result = path.with_nix_path(|path| {
        let (change, len) = (&raw const change, size_of_val(&change));
        // SAFETY: the kernel only reads the string and the structure, which outlive the call.
        unsafe {
            libc::syscall(
                libc::SYS_mount_setattr,
                libc::AT_FDCWD,
                path.as_ptr(),
                flags,
                change,
                len,
            )
        }
    })?;
    Errno::result(result).map(drop)
}

fn thread_count() -> usize {
    std::fs::read_dir("/proc/self/task").map_or(1, Iterator::count)
}

/// Creates a child that has already exited, and that the caller has to reap. Unlike a fork, this
/// copies neither memory nor descriptors.
pub(crate) fn exited_child() -> nix::Result<Pid> {
    extern "C" fn exit_at_once(_: *mut libc::c_void) -> libc::c_int {
        0
    }
    const FLAGS: libc::c_int =
        libc::CLONE_VM | libc::CLONE_VFORK | libc::CLONE_FILES | libc::CLONE_FS | libc::SIGCHLD;
    let mut stack = [0_u128; 256];
    let top = stack.as_mut_ptr_range().end.cast();
    let mask = swap_signal_mask(u64::MAX)?;
    // SAFETY: the child runs no signal handler and touches nothing but this stack, and this thread
    // sleeps until it has exited.
    let child =
        Errno::result(unsafe { libc::clone(exit_at_once, top, FLAGS, std::ptr::null_mut()) });
    block_signals(mask).and(child).map(Pid::from_raw)
}

/// Forks like [`fork_single_threaded`], with a wanted PID in the caller's own pid namespace.
pub(crate) fn fork_with_pid(pid: i32) -> nix::Result<ForkResult> {
    debug_assert!(thread_count() == 1);
    let wanted = [pid];
    let mut args = libc::clone_args {
        flags: 0,
        pidfd: 0,
        child_tid: 0,
        parent_tid: 0,
        exit_signal: 0,
        stack: 0,
        stack_size: 0,
        tls: 0,
        set_tid: 0,
        set_tid_size: 1,
        cgroup: 0,
    };
    args.exit_signal = u64::from(libc::SIGCHLD.unsigned_abs());
    args.set_tid = address(wanted.as_ptr());
    // SAFETY: `args` and `wanted` outlive the call; without CLONE_VM the child has a copy of
    // everything, and the only thread is this one.
    let result =
        unsafe { libc::syscall(libc::SYS_clone3, &raw mut args, size_of::<libc::clone_args>()) };
    match i32::try_from(Errno::result(result)?).unwrap_or(-1) {
        0 => Ok(ForkResult::Child),
        child => Ok(ForkResult::Parent { child: Pid::from_raw(child) }),
    }
}

/// A pointer as the number that kernel structures want.
pub(crate) fn address<T>(pointer: *const T) -> u64 {
    pointer.expose_provenance() as u64
}

/// Takes over a descriptor that this process was started with, or that the kernel has sent it.
pub(crate) fn take_fd(fd: RawFd) -> io::Result<OwnedFd> {
    nix::fcntl::fcntl(
        // SAFETY: the borrow lasts for the call; fcntl itself tells if the number is not open.
        unsafe { BorrowedFd::borrow_raw(fd) },
        nix::fcntl::FcntlArg::F_SETFD(nix::fcntl::FdFlag::FD_CLOEXEC),
    )?;
    // SAFETY: it is open, and by the contract with whoever passed it, it is ours alone.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Puts a copy of `fd` at number `at`, kept over exec.
pub(crate) fn place_fd(fd: BorrowedFd<'_>, at: RawFd) -> nix::Result<()> {
    if fd.as_raw_fd() == at {
        nix::fcntl::fcntl(fd, nix::fcntl::FcntlArg::F_SETFD(nix::fcntl::FdFlag::empty()))?;
        return Ok(());
    }
    // SAFETY: dup2 on numbers has no memory effects; what was at `at` is closed, which the callers
    // (children about to exec) want.
    Errno::result(unsafe { libc::dup2(fd.as_raw_fd(), at) }).map(drop)
}

/// Closes every descriptor number from `first` to `last`.
pub(crate) fn close_range(first: u32, last: u32) -> nix::Result<()> {
    // SAFETY: only for forked children that never use or drop those descriptors again.
    Errno::result(unsafe { libc::syscall(libc::SYS_close_range, first, last, 0) }).map(drop)
}

/// Makes the terminal the session's.
pub(crate) fn set_controlling_terminal(fd: RawFd) -> nix::Result<()> {
    // SAFETY: TIOCSCTTY takes a number, no memory.
    Errno::result(unsafe { libc::ioctl(fd, libc::TIOCSCTTY, 0) }).map(drop)
}

/// Sets a terminal's size.
pub(crate) fn set_window_size(fd: BorrowedFd<'_>, rows: u16, columns: u16) -> nix::Result<()> {
    let size = libc::winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: TIOCSWINSZ reads a winsize, which lives over the call.
    Errno::result(unsafe { libc::ioctl(fd.as_raw_fd(), libc::TIOCSWINSZ, &raw const size) })
        .map(drop)
}

/// Duplicates a descriptor of another process.
pub(crate) fn pidfd_getfd(process: BorrowedFd<'_>, fd: RawFd) -> io::Result<OwnedFd> {
    // SAFETY: takes numbers.
    let fd = unsafe { libc::syscall(libc::SYS_pidfd_getfd, process.as_raw_fd(), fd, 0) };
    take_fd(RawFd::try_from(Errno::result(fd)?).map_err(io::Error::other)?)
}

/// Opens the inode to which a Unix socket is bound, with `O_PATH`.
pub(crate) fn unix_socket_inode(socket: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    const SIOCUNIXFILE: libc::Ioctl = 0x89e0;
    // SAFETY: the request has no argument.
    take_fd(Errno::result(unsafe { libc::ioctl(socket.as_raw_fd(), SIOCUNIXFILE, 0_usize) })?)
}

/// Opens a file handle of the file system that contains `mount`, with `O_PATH`.
pub(crate) fn open_by_handle(
    mount: BorrowedFd<'_>,
    kind: u32,
    handle: &[u8],
) -> io::Result<OwnedFd> {
    let len = u32::try_from(handle.len()).map_err(io::Error::other)?;
    let record = [&len.to_ne_bytes()[..], &kind.to_ne_bytes(), handle].concat();
    let (mount, flags) = (mount.as_raw_fd(), libc::O_PATH | libc::O_CLOEXEC);
    // SAFETY: `record` is a `struct file_handle`, which the kernel only reads.
    let fd = unsafe { libc::syscall(libc::SYS_open_by_handle_at, mount, record.as_ptr(), flags) };
    take_fd(RawFd::try_from(Errno::result(fd)?).map_err(io::Error::other)?)
}

/// A descriptor that gets readable when the process ends.
pub(crate) fn pidfd_open(pid: i32) -> nix::Result<OwnedFd> {
    // SAFETY: takes numbers; the kernel makes the descriptor close-on-exec.
    let fd = Errno::result(unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) })?;
    let fd = RawFd::try_from(fd).map_err(|_| Errno::EBADF)?;
    // SAFETY: the call above made it for us alone.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Sets a resource limit by number.
pub(crate) fn set_limit(resource: u32, soft: u64, hard: u64) -> nix::Result<()> {
    let limit = libc::rlimit64 { rlim_cur: soft, rlim_max: hard };
    // SAFETY: reads the structure, which lives over the call; unknown numbers give EINVAL.
    Errno::result(unsafe { libc::setrlimit64(resource, &raw const limit) }).map(drop)
}

/// Another process's resource limits, by number: soft and hard.
pub(crate) fn limits_of(pid: i32) -> nix::Result<Vec<(u32, u64, u64)>> {
    let mut found = Vec::new();
    for resource in 0..LIMITS {
        let mut limit = libc::rlimit64 { rlim_cur: 0, rlim_max: 0 };
        // SAFETY: writes the structure, which lives over the call; sets nothing.
        let result = unsafe { libc::prlimit64(pid, resource, std::ptr::null(), &raw mut limit) };
        Errno::result(result)?;
        found.push((resource, limit.rlim_cur, limit.rlim_max));
    }
    Ok(found)
}

/// Gives all tests the umask that the daemon gets from systemd. It belongs to the whole process, so
/// it is set before the first test starts.
#[cfg(test)]
#[used]
#[link_section = ".init_array"]
static SET_UMASK: extern "C" fn() = {
    extern "C" fn set() {
        nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    }
    set
};

/// Like `kill` of nix, which knows no real-time signals.
pub(crate) fn send_signal(pid: i32, signal: i32) -> nix::Result<()> {
    // SAFETY: takes numbers only.
    Errno::result(unsafe { libc::kill(pid, signal) }).map(drop)
}

/// The PID and wait status of a child that has changed its state. `flags` must include `WNOHANG`.
/// `waitpid` of nix loses a child that a real-time signal has killed.
pub(crate) fn wait_any(flags: i32) -> Option<(i32, i32)> {
    let mut status = 0;
    // SAFETY: writes the status, which lives over the call.
    let pid = unsafe { libc::waitpid(-1, &raw mut status, flags) };
    (pid > 0).then_some((pid, status))
}

/// Like [`queue_signal`] without a value, for the process of a pidfd.
pub(crate) fn queue_signal_to(process: BorrowedFd<'_>, signal: i32) -> nix::Result<()> {
    // SAFETY: the structure consists of integers, and the kernel only reads it.
    let result = unsafe {
        let mut info: libc::siginfo_t = std::mem::zeroed();
        (info.si_signo, info.si_code) = (signal, libc::SI_QUEUE);
        libc::syscall(libc::SYS_pidfd_send_signal, process.as_raw_fd(), signal, &raw const info, 0)
    };
    Errno::result(result).map(drop)
}

/// Sends a signal to the first thread of a process.
pub(crate) fn signal_main_thread(pid: i32, signal: i32) -> nix::Result<()> {
    // SAFETY: takes numbers only.
    Errno::result(unsafe { libc::syscall(libc::SYS_tgkill, pid, pid, signal) }).map(drop)
}

/// Sends a signal with a value.
pub(crate) fn queue_signal(pid: i32, signal: i32, value: usize) -> nix::Result<()> {
    let value = libc::sigval { sival_ptr: std::ptr::without_provenance_mut(value) };
    // SAFETY: the pointer is only a number, which nobody dereferences.
    Errno::result(unsafe { libc::sigqueue(pid, signal, value) }).map(drop)
}

/// Makes `/proc/PID/cmdline` of the caller show `text`, which must be on the heap and end with a
/// zero byte. This needs `CAP_SYS_RESOURCE`.
pub(crate) fn show_command_line(text: &'static str) -> nix::Result<()> {
    let range = text.as_bytes().as_ptr_range();
    // The start must never be above the end, and the heap is below the old arguments.
    prctl(libc::PR_SET_MM, libc::PR_SET_MM_ARG_START.unsigned_abs().into(), address(range.start))?;
    prctl(libc::PR_SET_MM, libc::PR_SET_MM_ARG_END.unsigned_abs().into(), address(range.end))
        .map(drop)
}

/// Ignores a signal.
pub(crate) fn ignore_signal(signal: i32) -> nix::Result<()> {
    // SAFETY: SIG_IGN runs no code of ours; bad numbers give EINVAL.
    let old = unsafe { libc::signal(signal, libc::SIG_IGN) };
    if old == libc::SIG_ERR {
        return Err(Errno::last());
    }
    Ok(())
}

/// Blocks exactly these signals, bit 0 being signal 1; real-time ones too, which nix does not know.
pub(crate) fn block_signals(mask: u64) -> nix::Result<()> {
    swap_signal_mask(mask).map(drop)
}

/// Does what [`block_signals`] does, and returns the previous mask.
fn swap_signal_mask(mask: u64) -> nix::Result<u64> {
    let mut previous = 0_u64;
    // SAFETY: the kernel's signal set has 8 bytes, and both live over the call. Signals that can't
    // be blocked are left out by the kernel.
    let result = unsafe {
        libc::syscall(
            libc::SYS_rt_sigprocmask,
            libc::SIG_SETMASK,
            &raw const mask,
            &raw mut previous,
            size_of::<u64>(),
        )
    };
    Errno::result(result).map(|_| previous)
}

/// An ioctl whose argument is a record of the device's ABI.
///
/// `T` is always a `repr(C)` record of `holon-uapi` that belongs to `request` (the numbers carry
/// the record's size, which the module checks).
pub(crate) fn ioctl_record<T>(
    fd: BorrowedFd<'_>,
    request: u32,
    record: &mut T,
) -> nix::Result<i32> {
    // SAFETY: `record` is exclusively ours and of the size that the number names; addresses inside
    // of records are of buffers that the callers in `kernel` keep over the call.
    let result = unsafe {
        libc::ioctl(fd.as_raw_fd(), libc::c_ulong::from(request), std::ptr::from_mut(record))
    };
    Errno::result(result)
}

/// Default action for every signal; the mask stays.
pub(crate) fn reset_dispositions() -> nix::Result<()> {
    use nix::sys::signal::{SigHandler, Signal};
    for signal in Signal::iterator() {
        if !matches!(signal, Signal::SIGKILL | Signal::SIGSTOP) {
            // SAFETY: SIG_DFL runs no code of ours.
            unsafe { nix::sys::signal::signal(signal, SigHandler::SigDfl) }?;
        }
    }
    Ok(())
}

/// Soft and hard limit of a resource.
pub(crate) fn limit(resource: u32) -> nix::Result<(u64, u64)> {
    let mut limit = libc::rlimit64 { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: writes the structure, which lives over the call.
    Errno::result(unsafe { libc::getrlimit64(resource, &raw mut limit) })?;
    Ok((limit.rlim_cur, limit.rlim_max))
}

/// The caller's nice value.
pub(crate) fn nice() -> nix::Result<i32> {
    Errno::clear();
    // SAFETY: takes numbers only. -1 is a valid answer, so errno decides.
    let value = unsafe { libc::getpriority(libc::PRIO_PROCESS, 0) };
    match Errno::last_raw() {
        0 => Ok(value),
        _ if value != -1 => Ok(value),
        raw => Err(Errno::from_raw(raw)),
    }
}

/// Changes a setting of glibc's allocator.
pub(crate) fn tune_allocator(setting: i32, value: i32) {
    // SAFETY: takes numbers only, and changes the setting under the allocator's lock.
    unsafe { libc::mallopt(setting, value) };
}

/// Sets the caller's nice value.
pub(crate) fn set_nice(value: i32) -> nix::Result<()> {
    // SAFETY: takes numbers only.
    Errno::result(unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, value) }).map(drop)
}

fn prctl(option: i32, a: libc::c_ulong, b: libc::c_ulong) -> nix::Result<i32> {
    // SAFETY: the options used here take numbers, or addresses of memory that is never freed.
    Errno::result(unsafe { libc::prctl(option, a, b, 0, 0) })
}

/// Gives the caller an empty session keyring, if the kernel has keyrings.
pub(crate) fn new_session_keyring() -> nix::Result<()> {
    let (operation, name) = (libc::KEYCTL_JOIN_SESSION_KEYRING, std::ptr::null::<libc::c_char>());
    // SAFETY: Without a name, the call accesses no memory.
    match Errno::result(unsafe { libc::syscall(libc::SYS_keyctl, operation, name) }) {
        Err(Errno::ENOSYS) => Ok(()),
        result => result.map(drop),
    }
}

/// Whether a capability is in the bounding set.
pub(crate) fn bounding_has(cap: u32) -> bool {
    prctl(libc::PR_CAPBSET_READ, cap.into(), 0) == Ok(1)
}

/// Takes a capability out of the bounding set.
pub(crate) fn bounding_drop(cap: u32) -> nix::Result<()> {
    prctl(libc::PR_CAPBSET_DROP, cap.into(), 0).map(drop)
}

/// Puts a capability into the ambient set.
pub(crate) fn raise_ambient(cap: u32) -> nix::Result<()> {
    let raise = libc::c_ulong::try_from(libc::PR_CAP_AMBIENT_RAISE).unwrap_or(0);
    prctl(libc::PR_CAP_AMBIENT, raise, cap.into()).map(drop)
}

/// `SECBIT_*` of the caller, without "keep capabilities", which an exec clears.
pub(crate) fn securebits() -> nix::Result<u32> {
    const KEEP_CAPS: u32 = 1 << 4;
    Ok(prctl(libc::PR_GET_SECUREBITS, 0, 0)?.unsigned_abs() & !KEEP_CAPS)
}

/// Sets them.
pub(crate) fn set_securebits(bits: u32) -> nix::Result<()> {
    prctl(libc::PR_SET_SECUREBITS, bits.into(), 0).map(drop)
}

/// Capabilities that this kernel has: others can't be set.
pub(crate) fn known_capabilities() -> u64 {
    (0..64).filter(|cap| prctl(libc::PR_CAPBSET_READ, *cap, 0).is_ok()).map(|cap| 1 << cap).sum()
}

/// Sets the caller's capabilities; those that it does not have are left out of all-ones.
pub(crate) fn set_capabilities(
    permitted: u64,
    effective: u64,
    inheritable: u64,
) -> nix::Result<()> {
    const VERSION_3: u32 = 0x2008_0522;
    let known = known_capabilities();
    let halves = |set: u64| {
        let set = set & known;
        // Both halves fit by construction.
        [(set & 0xffff_ffff) as u32, (set >> 32) as u32]
    };
    let (p, e, i) = (halves(permitted), halves(effective), halves(inheritable));
    let header = [VERSION_3, 0];
    let data = [[e[0], p[0], i[0]], [e[1], p[1], i[1]]];
    // SAFETY: the layouts of the kernel's cap_user_header and cap_user_data[2]; both live over the
    // call.
    let result = unsafe { libc::syscall(libc::SYS_capset, header.as_ptr(), data.as_ptr()) };
    Errno::result(result).map(drop)
}

/// Creates a fanotify group. If its events carry open files, these are for reading.
pub(crate) fn fanotify_init(flags: u32) -> nix::Result<OwnedFd> {
    let mode = (libc::O_NONBLOCK | libc::O_NOATIME | libc::O_CLOEXEC).cast_unsigned();
    // SAFETY: takes numbers only.
    let fd = Errno::result(unsafe { libc::fanotify_init(flags, mode) })?;
    // SAFETY: the descriptor is new, so nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Changes a group's mark on a directory, its mount or its file system.
pub(crate) fn fanotify_mark(
    group: BorrowedFd<'_>,
    flags: u32,
    mask: u64,
    directory: BorrowedFd<'_>,
) -> nix::Result<()> {
    let (group, directory) = (group.as_raw_fd(), directory.as_raw_fd());
    // SAFETY: the kernel only reads the string, which is static.
    let result = unsafe { libc::fanotify_mark(group, flags, mask, directory, c".".as_ptr()) };
    Errno::result(result).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::wait::{waitpid, WaitStatus};
    use nix::unistd::{getpgid, setpgid};

    #[test]
    fn an_exited_child_can_lead_a_group_until_it_is_reaped() {
        // The C library reserves the signals 32 and 33, and its own calls would unblock them.
        const MASK: u64 = 0b11 << 31;
        let mask = swap_signal_mask(MASK).expect("blocked");
        let child = exited_child().expect("a child");
        assert_eq!(swap_signal_mask(mask), Ok(MASK));
        assert_eq!(setpgid(child, child).and_then(|()| getpgid(Some(child))), Ok(child));
        assert_eq!(waitpid(child, None), Ok(WaitStatus::Exited(child, 0)));
    }
}
