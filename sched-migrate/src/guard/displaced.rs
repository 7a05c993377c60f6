//! The calls that a displaced job may make while the node that has its disk is away.
//!
//! Such a job's root directory has only placeholders for the files that it had open. A call has to
//! wait for the job's return if it looks up a path, uses a placeholder, or creates state that could
//! prevent that return. This is an allow-list, so an unknown call waits too.

use super::{calls::Call, int, Syscall};

/// What the rules need to know about the calling thread.
pub trait Thread {
    /// Whether one of its descriptors refers to a placeholder.
    fn is_placeholder(&self, fd: u32) -> bool;
    /// Whether it is the first thread of its process.
    fn is_main(&self) -> bool;
    /// Whether one of its descriptors refers to a regular file.
    fn is_regular(&self, fd: u32) -> bool;
    /// The PID of its process.
    fn pid(&self) -> u32;
    /// Whether all other processes of the job have exited.
    fn is_last_process(&self) -> bool;
    /// Fills a buffer from its memory. Returns false if that is not readable.
    fn read(&self, address: u64, buffer: &mut [u8]) -> bool;
}

/// What a waiting call wants to use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// The file behind this descriptor.
    File(u32),
    /// The path at this address.
    Path(u64),
    /// `exit_group`. The other threads of the process have to stop while it waits.
    Exit,
    /// Nothing that has a name.
    Other,
}

/// Returns why a call has to wait, or `None` if it can run.
#[rustfmt::skip]
pub fn check(syscall: &Syscall, thread: &dyn Thread) -> Option<Wanted> {
    use Call::*;
    let Some(call) = Call::from_number(syscall.number) else { return Some(Wanted::Other) };
    let args = &syscall.args;
    let file = |fd: u64| Some(int(fd)).filter(|fd| thread.is_placeholder(*fd)).map(Wanted::File);
    let unless = |is_allowed: bool| (!is_allowed).then_some(Wanted::Other);
    match call {
        _ if is_independent(call) => None,
        read | readv | pread64 | preadv | preadv2 | write | writev | pwrite64 | pwritev | pwritev2
        | lseek | fstat | fsync | fdatasync | ftruncate | fadvise64 => file(args[0]),
        // With an empty path and a real descriptor, these are `fstat`.
        newfstatat | statx
            if i32::try_from(int(args[0])).is_ok() && bytes(thread, args[1]) == Some([0]) =>
        {
            file(args[0])
        }
        fcntl if matches!(int(args[1]), F_GETFD | F_SETFD | F_GETFL) => None,
        ioctl => file(args[0]).or(unless(is_plain_ioctl(int(args[1])))),
        fcntl | flock | getdents | getdents64 | fchdir | fchmod | fchown | fallocate | fstatfs
        | copy_file_range | sendfile | splice => Some(Wanted::File(int(args[0]))),
        mmap if args[3] & MAP_ANONYMOUS == 0 => Some(Wanted::File(int(args[4]))),
        // Execute-only memory takes a protection key, with which a process cannot move.
        mmap | mprotect if args[2] == PROT_EXEC => Some(Wanted::Other),
        mprotect => None,
        mmap => unless(args[3] & (MAP_SHARED | MAP_HUGETLB) == 0),
        // A child could be orphaned, and that of a `vfork` could not move while its exec waits.
        clone => unless(is_thread(args[0])),
        clone3 => unless(word(thread, args[0]).is_some_and(is_thread)),
        // Only a single tree can return, in which each process has its main thread, each socket
        // its peer, and each named pipe a writer.
        exit => unless(!thread.is_main()),
        exit_group => (!thread.is_last_process()).then_some(Wanted::Exit),
        kill | tgkill => unless(int(args[0]) == thread.pid()),
        close => unless(thread.is_regular(int(args[0]))),
        prlimit64 => unless(args[2] == 0),
        prctl => unless(matches!(int(args[0]), PR_SET_NAME | PR_GET_NAME | PR_SET_VMA)),
        open | creat | stat | lstat | statfs | access | readlink | execve | chdir | truncate | mkdir
        | rmdir | unlink | rename | link | chmod | chown => Some(Wanted::Path(args[0])),
        openat | openat2 | newfstatat | statx | faccessat | faccessat2 | readlinkat | execveat
        | mkdirat | unlinkat | renameat | renameat2 | linkat | fchmodat | fchownat | utimensat
        | symlink => Some(Wanted::Path(args[1])),
        _ => Some(Wanted::Other),
    }
}

/// The calls that can run whatever their arguments are. A placeholder behaves like the real file
/// when it is polled.
///
/// No call here creates a descriptor, so a number cannot come to mean a placeholder between the
/// check and its use. The `epoll` and `wait` calls are missing because a fired one-shot entry, or a
/// pidfd of a reaped child, cannot move.
#[rustfmt::skip]
fn is_independent(call: Call) -> bool {
    use Call::*;
    matches!(
        call,
        brk | munmap | mremap | madvise | membarrier
        | futex | futex_waitv | futex_wake | futex_wait | futex_requeue | set_tid_address
        | set_robust_list | rseq | sched_yield | restart_syscall | umask
        | getpid | gettid | getppid | getpgrp | getpgid | getsid | getuid | getgid | geteuid
        | getegid | getgroups | getresuid | getresgid | getrlimit | getrusage | getpriority
        | getrandom | getcpu | sched_getaffinity | sched_getparam | sched_getscheduler | uname
        | sysinfo | times
        | rt_sigaction | rt_sigprocmask | rt_sigreturn | rt_sigpending | rt_sigtimedwait
        | rt_sigsuspend | sigaltstack | pause
        | nanosleep | clock_nanosleep | clock_gettime | clock_getres | gettimeofday | time | alarm
        | getitimer | setitimer | timer_settime | timer_gettime | timer_getoverrun | timer_delete
        | timerfd_settime | timerfd_gettime | poll | ppoll | select | pselect6
    )
}

const F_GETFD: u32 = 1;
const F_SETFD: u32 = 2;
const F_GETFL: u32 = 3;
const PROT_EXEC: u64 = 0x4;
const MAP_SHARED: u64 = 0x1;
const MAP_ANONYMOUS: u64 = 0x20;
const MAP_HUGETLB: u64 = 0x4_0000;
const PR_SET_NAME: u32 = 15;
const PR_GET_NAME: u32 = 16;
const PR_SET_VMA: u32 = 0x5356_4d41;

fn bytes<const N: usize>(thread: &dyn Thread, address: u64) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    thread.read(address, &mut bytes).then_some(bytes)
}

fn word(thread: &dyn Thread, address: u64) -> Option<u64> {
    bytes(thread, address).map(u64::from_ne_bytes)
}

fn is_thread(flags: u64) -> bool {
    /// `CLONE_VM`, `CLONE_FS`, `CLONE_FILES`, `CLONE_SIGHAND` and `CLONE_THREAD`.
    const REQUIRED: u64 = 0x1_0f00;
    /// `CLONE_SYSVSEM`, `CLONE_SETTLS`, `CLONE_DETACHED` and the three that store a thread ID.
    const OPTIONAL: u64 = 0x17c_0000;
    flags & !OPTIONAL == REQUIRED
}

/// `TCGETS`, `TCGETS2`, `TIOCGWINSZ`, `FIONREAD`, `FIONBIO`, `FIONCLEX` or `FIOCLEX`.
fn is_plain_ioctl(request: u32) -> bool {
    matches!(request, 0x5401 | 0x802c_542a | 0x5413 | 0x541b | 0x5421 | 0x5450 | 0x5451)
}

#[cfg(test)]
mod tests {
    use super::{super::tests::syscall, Wanted::*, *};

    const LOG: u64 = 1;
    const DATA: u64 = 3;
    const SOCKET: u64 = 4;
    const AT_FDCWD: u64 = 100_u64.wrapping_neg();

    /// The main thread of a parent, or another thread of the last process. Each word holds its own
    /// address.
    struct Fake {
        is_parent: bool,
    }

    impl Thread for Fake {
        fn is_placeholder(&self, fd: u32) -> bool {
            u64::from(fd) == DATA
        }

        fn is_main(&self) -> bool {
            self.is_parent
        }

        fn is_regular(&self, fd: u32) -> bool {
            u64::from(fd) != SOCKET
        }

        fn pid(&self) -> u32 {
            20
        }

        fn is_last_process(&self) -> bool {
            !self.is_parent
        }

        fn read(&self, address: u64, buffer: &mut [u8]) -> bool {
            buffer.iter_mut().zip(address.to_ne_bytes()).for_each(|(to, from)| *to = from);
            true
        }
    }

    fn wanted(name: &str, args: &[u64]) -> Option<Wanted> {
        check(&syscall(name, args), &Fake { is_parent: true })
    }

    #[test]
    fn placeholders_wait_and_other_files_do_not() {
        for name in ["read", "pwrite64", "lseek", "fstat", "fsync", "newfstatat", "statx"] {
            assert_eq!((wanted(name, &[DATA]), wanted(name, &[LOG])), (Some(File(3)), None));
        }
        assert_eq!(wanted("mmap", &[0, 4096, 1, 2, DATA]), Some(File(3)));
        assert_eq!(wanted("mmap", &[0, 4096, 3, 0x22, DATA]), None);
        assert_eq!(wanted("close", &[DATA]), None);
        assert!(wanted("dup2", &[DATA, LOG]).is_some() && wanted("fcntl", &[DATA, 0]).is_some());
    }

    #[test]
    fn every_path_waits() {
        assert_eq!(wanted("openat", &[LOG, 77]), Some(Path(77)));
        assert_eq!(wanted("newfstatat", &[LOG, 77]), Some(Path(77)));
        assert_eq!(wanted("newfstatat", &[AT_FDCWD, 0]), Some(Path(0)));
        assert_eq!(wanted("getxattr", &[77]), Some(Other));
        assert_eq!(wanted("sendto", &[SOCKET]), Some(Other));
    }

    #[test]
    fn what_could_prevent_the_return_waits() {
        for name in ["fork", "vfork", "exit", "socket", "setuid", "memfd_create"] {
            assert_eq!(wanted(name, &[]), Some(Other), "{name}");
        }
        assert_eq!(wanted("exit_group", &[]), Some(Exit));
        for name in ["mmap", "mprotect"] {
            assert_eq!(wanted(name, &[0, 4096, 4, 0x22]), Some(Other), "{name}");
            assert_eq!(wanted(name, &[0, 4096, 5, 0x22]), None, "{name}");
        }
        for name in ["exit", "exit_group"] {
            assert_eq!(check(&syscall(name, &[]), &Fake { is_parent: false }), None);
        }
        for name in ["close", "kill", "tgkill", "wait4", "epoll_wait", "shutdown"] {
            assert_eq!(wanted(name, &[SOCKET]), Some(Other), "{name}");
        }
        assert_eq!(wanted("tgkill", &[20]), None);
        // The flags of `pthread_create` and of `posix_spawn`.
        assert_eq!(wanted("clone3", &[0x3d_0f00]), None);
        assert_eq!(wanted("clone3", &[0x4100]), Some(Other));
        assert_eq!(wanted("fcntl", &[LOG, 6]), Some(File(1)));
    }
}
