//! The x86-64 system calls that the guard knows, and the class of each.

use super::{Cause, Verdict};

/// What a call's number alone says about where it may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// The result is the same on every node.
    Local,
    /// For these, the module of that name decides by the arguments.
    Files,
    OwnState,
    Relatives,
    Ring,
    Sockets,
    /// It returns the home's tick counter.
    Ticks,
    /// It returns the home's memory and load, if the caller sees the home's `/proc`.
    Sysinfo,
    /// The verdict of that name, in every job.
    PreferHome(Cause),
    Home(Cause),
    /// This verdict in a balanced job, and [`Verdict::Local`] in others.
    IfBalanced(Verdict),
}

macro_rules! calls {
    ($($class:expr => { $($name:ident = $number:literal),* $(,)? })*) => {
        /// A system call, named as in the kernel.
        #[allow(non_camel_case_types)]
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Call { $($($name,)*)* }

        impl Call {
            pub(super) fn from_number(number: u32) -> Option<Self> {
                match number { $($($number => Some(Self::$name),)*)* _ => None }
            }

            pub(super) fn name(self) -> &'static str {
                match self { $($(Self::$name => stringify!($name),)*)* }
            }

            pub(super) fn class(self) -> Class {
                use Class::{
                    Files, Home, IfBalanced, Local, OwnState, PreferHome, Relatives, Ring,
                    Sockets, Sysinfo, Ticks,
                };
                match self { $($(Self::$name)|* => $class,)* }
            }
        }
    };
}

calls! {
    // Memory.
    Local => {
        brk = 12, munmap = 11, mremap = 25, msync = 26, mincore = 27, madvise = 28, mlock = 149,
        mlock2 = 325, munlock = 150, mlockall = 151, munlockall = 152, membarrier = 324,
        get_mempolicy = 239, pkey_free = 331,
    }
    // Threads, children and the caller's own state.
    Local => {
        getpid = 39, gettid = 186, set_tid_address = 218, set_robust_list = 273,
        rseq = 334, sched_yield = 24, sched_get_priority_max = 146, sched_get_priority_min = 147,
        personality = 135, umask = 95, getrlimit = 97, setrlimit = 160, getrusage = 98,
        getrandom = 318, restart_syscall = 219, landlock_create_ruleset = 444,
    }
    // Credentials.
    Local => {
        getuid = 102, getgid = 104, geteuid = 107, getegid = 108, getgroups = 115, getresuid = 118,
        getresgid = 120,
    }
    // Signals, clocks and timers. A job has its home's clocks on every node.
    Local => {
        rt_sigaction = 13, rt_sigprocmask = 14, rt_sigreturn = 15, rt_sigpending = 127,
        rt_sigtimedwait = 128, rt_sigsuspend = 130, sigaltstack = 131, pause = 34, nanosleep = 35,
        gettimeofday = 96, time = 201, alarm = 37, getitimer = 36, setitimer = 38,
        timer_settime = 223, timer_gettime = 224, timer_getoverrun = 225, timer_delete = 226,
    }
    // The host name is the job's, and the balancer stays within one kernel release. CPU numbers
    // have to match those of rseq and the vDSO.
    Local => {
        uname = 63, getcpu = 309,
    }
    // Open files, on which holonfs and remote files give the home's results.
    Local => {
        pwrite64 = 18, pwritev = 296, pread64 = 17, preadv = 295, lseek = 8, close = 3,
        dup = 32, dup2 = 33, dup3 = 292, pipe = 22, pipe2 = 293, fstat = 5,
        fsync = 74, fdatasync = 75, sync_file_range = 277, fadvise64 = 221, readahead = 187,
        getdents = 78, getdents64 = 217, getcwd = 79, fchdir = 81, poll = 7, ppoll = 271,
        select = 23, pselect6 = 270, write = 1, read = 0, readv = 19,
    }
    // Objects that move with the tree that has created them.
    Local => {
        eventfd = 284, eventfd2 = 290, signalfd = 282, signalfd4 = 289, socketpair = 53,
    }
    // Calls on descriptors whose creation has already been decided on.
    Local => {
        epoll_ctl = 233, epoll_wait = 232, epoll_pwait = 281, epoll_pwait2 = 441,
        timerfd_settime = 286, timerfd_gettime = 287, sendto = 44,
        recvfrom = 45, sendmsg = 46, recvmsg = 47, sendmmsg = 307, recvmmsg = 299, shutdown = 48,
        getsockname = 51, getpeername = 52, getsockopt = 55, setsockopt = 54, io_submit = 209,
        io_getevents = 208, io_pgetevents = 333, io_cancel = 210, io_destroy = 207, listen = 50,
        accept = 43, accept4 = 288,
    }
    // The module detaches a segment of the home by itself.
    Local => {
        shmdt = 67,
    }
    // Calls with paths. They are decided if their lookup enters `/proc`, `/sys` or `/dev`.
    Local => {
        open = 2, openat = 257, openat2 = 437, creat = 85, stat = 4, lstat = 6, newfstatat = 262,
        statx = 332, access = 21, faccessat = 269, faccessat2 = 439, readlink = 89,
        readlinkat = 267, execve = 59, execveat = 322, chdir = 80, truncate = 76, mkdir = 83,
        mkdirat = 258, rmdir = 84, unlink = 87, unlinkat = 263, rename = 82, renameat = 264,
        renameat2 = 316, link = 86, linkat = 265, symlink = 88, symlinkat = 266, mknod = 133,
        mknodat = 259, chmod = 90, fchmodat = 268, chown = 92, lchown = 94, utime = 132,
        utimes = 235, futimesat = 261, getxattr = 191, lgetxattr = 192, getxattrat = 464,
        listxattr = 194, llistxattr = 195, listxattrat = 465, setxattr = 188, lsetxattr = 189,
        setxattrat = 463, removexattr = 197, lremovexattr = 198, removexattrat = 466,
    }
    Files => {
        tee = 276, vmsplice = 278, utimensat = 280, fchownat = 260, fchmodat2 = 452, splice = 275,
        ioctl = 16, fcntl = 72, flock = 73, ftruncate = 77, fallocate = 285, fchmod = 91,
        fchown = 93, fgetxattr = 193, flistxattr = 196, fsetxattr = 190, fremovexattr = 199,
        statfs = 137, fstatfs = 138, inotify_add_watch = 254, inotify_rm_watch = 255,
        copy_file_range = 326, writev = 20, sendfile = 40, preadv2 = 327, pwritev2 = 328,
    }
    // For futexes in memory that stays at home, see `uncached`.
    Local => {
        futex = 202, futex_waitv = 449, futex_wake = 454, futex_wait = 455, futex_requeue = 456,
    }
    OwnState => {
        mmap = 9, clone = 56, clone3 = 435, prctl = 157, epoll_create = 213, epoll_create1 = 291,
        fork = 57, vfork = 58, exit = 60, mprotect = 10, pkey_alloc = 330, pkey_mprotect = 329,
        arch_prctl = 158, timerfd_create = 283, seccomp = 317, landlock_restrict_self = 446,
        setgroups = 116, sched_setscheduler = 144, sched_setparam = 142, sched_setattr = 314,
        sched_setaffinity = 203, ptrace = 101, process_vm_readv = 310, process_vm_writev = 311,
        mbind = 237, set_mempolicy = 238, migrate_pages = 256, move_pages = 279, close_range = 436,
        setuid = 105, setgid = 106, setreuid = 113, setregid = 114, setresuid = 117,
        setresgid = 119, setfsuid = 122, setfsgid = 123, capset = 126,
    }
    Relatives => {
        getppid = 110, getpgrp = 111, getpgid = 121, getsid = 124, setpgid = 109, setsid = 112,
        kill = 62, tkill = 200, tgkill = 234, rt_sigqueueinfo = 129, rt_tgsigqueueinfo = 297,
        pidfd_open = 434, getpriority = 140, setpriority = 141, ioprio_get = 252, ioprio_set = 251,
        prlimit64 = 302, get_robust_list = 274, sched_getaffinity = 204, sched_getparam = 143,
        sched_getscheduler = 145, sched_getattr = 315, sched_rr_get_interval = 148, capget = 125,
        clock_nanosleep = 230, clock_gettime = 228, clock_getres = 229, timer_create = 222,
        wait4 = 61, waitid = 247, exit_group = 231, pidfd_send_signal = 424,
    }
    Ring => {
        io_uring_setup = 425, io_uring_enter = 426,
    }
    Sockets => {
        socket = 41, connect = 42, bind = 49,
    }
    Sysinfo => {
        sysinfo = 99,
    }
    Ticks => {
        times = 100,
    }
    // Only the home can serve such objects to other nodes.
    PreferHome(Cause::Pins) => {
        memfd_create = 319, inotify_init = 253, inotify_init1 = 294,
    }
    // These work on any node, but the process could not leave it afterwards.
    IfBalanced(Verdict::PreferHome(Cause::Pins)) => {
        mseal = 462, landlock_add_rule = 445, memfd_secret = 447, userfaultfd = 323, io_setup = 206,
        modify_ldt = 154, map_shadow_stack = 453, unshare = 272, chroot = 161,
        io_uring_register = 427,
    }
    Home(Cause::Ipc) => {
        shmget = 29, shmat = 30, shmctl = 31, semget = 64, semop = 65, semtimedop = 220,
        semctl = 66, msgget = 68, msgsnd = 69, msgrcv = 70, msgctl = 71, mq_open = 240,
        mq_unlink = 241, mq_timedsend = 242, mq_timedreceive = 243, mq_notify = 244,
        mq_getsetattr = 245,
    }
    IfBalanced(Verdict::Home(Cause::OtherProcess)) => {
        kcmp = 312, pidfd_getfd = 438, process_madvise = 440,
    }
    // The default for calls that are not listed; these are here only for their names.
    IfBalanced(Verdict::Home(Cause::Node)) => {
        sync = 162, syncfs = 306, syslog = 103, mount = 165, umount2 = 166, setns = 308,
        sethostname = 170, settimeofday = 164, clock_settime = 227, adjtimex = 159, keyctl = 250,
        add_key = 248, request_key = 249, perf_event_open = 298, bpf = 321, fanotify_init = 300,
        name_to_handle_at = 303, open_by_handle_at = 304, clock_adjtime = 305, pivot_root = 155,
        quotactl = 179, open_tree = 428, fsopen = 430, cachestat = 451, statmount = 457,
        listmount = 458,
    }
}
