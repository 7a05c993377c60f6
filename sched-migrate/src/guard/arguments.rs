//! The system calls whose verdict depends on their arguments.

use super::{
    calls::Call,
    int, sockets, unbalanced, Caller, Cause, FileClass, Membership,
    Verdict::{self, Answer, Home, HomeOrAnswer, Local, PreferHome},
    PATH_LEN_MAX,
};

pub(super) fn check(call: Call, args: &[u64; 6], caller: &dyn Caller) -> Verdict {
    let [first, second, third, ..] = args.map(int);
    let of_self = |pid| if pid == 0 { Local } else { process(pid, caller) };
    match call {
        Call::read | Call::readv | Call::preadv2 => read(caller.file(first)),
        // A remote pipe is not a pipe to the kernel.
        Call::splice => unless_remote(caller.file(first), unless_remote(caller.file(third), Local)),
        Call::tee => unless_remote(caller.file(first), unless_remote(caller.file(second), Local)),
        Call::sendfile => read(caller.file(second)),
        Call::ioctl => ioctl(first, second, caller),
        Call::fcntl => fcntl(second, || caller.file(first)),
        Call::inotify_add_watch | Call::inotify_rm_watch => unbalanced::watch(caller.file(first)),
        Call::flock => lock(caller.file(first)),
        // The process gets a proxy if it cannot return, but a real socket is faster.
        Call::socket if sockets::is_forwarded(args, caller) => PreferHome(Cause::Network),
        Call::socket => Home(Cause::Network),
        Call::connect | Call::bind | Call::listen | Call::accept | Call::accept4 => {
            // A proxy forwards these to the home. A socket of this node would use its network.
            match caller.file(first) {
                FileClass::Remote => Local,
                _ => Home(Cause::Network),
            }
        }
        Call::mmap => mmap(args, caller),
        // The last three change the descriptor itself if their path is empty.
        Call::vmsplice
        | Call::ftruncate
        | Call::fallocate
        | Call::fchmod
        | Call::fchown
        | Call::fgetxattr
        | Call::flistxattr
        | Call::fsetxattr
        | Call::fremovexattr
        | Call::utimensat
        | Call::fchownat
        | Call::fchmodat2 => unless_remote(caller.file(first), Local),
        Call::statfs => statfs(args[0], caller),
        Call::clone => clone(args[0] & !EXIT_SIGNAL, caller),
        Call::clone3 => caller.word(args[0]).map_or(Local, |flags| clone(flags, caller)),
        Call::prctl => prctl(first, caller),
        Call::getppid => getppid(caller),
        Call::getpgrp => membership(0, Membership::Group, caller),
        Call::getpgid => membership(first, Membership::Group, caller),
        Call::getsid => membership(first, Membership::Session, caller),
        // Zero and negative numbers address groups, and no process has them.
        Call::kill | Call::tkill | Call::tgkill => process(first, caller),
        Call::rt_sigqueueinfo | Call::rt_tgsigqueueinfo => process(first, caller),
        Call::pidfd_open if caller.runs_here(first) => PreferHome(Cause::Pins),
        Call::getpriority | Call::setpriority if first == PRIO_PROCESS => of_self(second),
        Call::ioprio_get | Call::ioprio_set if first == IOPRIO_WHO_PROCESS => of_self(second),
        // The PID follows the version in the header.
        Call::capget => caller.word(args[0]).map_or(Local, |header| of_self(int(header >> 32))),
        Call::clock_gettime | Call::clock_getres | Call::clock_nanosleep | Call::timer_create => {
            cpu_clock_owner(first).map_or(Local, of_self)
        }
        Call::prlimit64
        | Call::get_robust_list
        | Call::sched_getaffinity
        | Call::sched_getparam
        | Call::sched_getscheduler
        | Call::sched_getattr
        | Call::sched_rr_get_interval => of_self(first),
        _ => Home(Cause::OtherProcess),
    }
}

const PRIO_PROCESS: u32 = 0;
const IOPRIO_WHO_PROCESS: u32 = 1;

/// The process or thread whose CPU time a clock measures. A negative clock ID consists of the
/// complement of a PID or a descriptor, and three bits for its kind.
fn cpu_clock_owner(clock: u32) -> Option<u32> {
    const OF_DESCRIPTOR: u32 = 3;
    (i32::try_from(clock).is_err() && clock & 7 != OF_DESCRIPTOR).then_some(!clock >> 3)
}

fn process(id: u32, caller: &dyn Caller) -> Verdict {
    if caller.runs_here(id) {
        Local
    } else {
        Home(Cause::OtherProcess)
    }
}

/// Every shell asks for its parent when it starts, and must not return home for that. Later calls
/// do, because a program may poll the answer to notice its parent's death. An orphan is a child of
/// the init here, but might have been adopted by a subreaper at home.
fn getppid(caller: &dyn Caller) -> Verdict {
    const INIT: u32 = 1;
    let verdict = parent(caller);
    let Home(cause) = verdict else { return verdict };
    match caller.home_parent() {
        Some(id) if id > INIT && caller.is_starting() => Answer(id),
        Some(id) => HomeOrAnswer(cause, id),
        None => verdict,
    }
}

fn parent(caller: &dyn Caller) -> Verdict {
    if caller.has_parent_here() {
        Local
    } else {
        Home(Cause::OtherProcess)
    }
}

fn membership(pid: u32, of: Membership, caller: &dyn Caller) -> Verdict {
    let is_own = pid == 0 || pid == caller.pid();
    let id = if is_own { caller.home_id(of) } else { None };
    id.map_or(Home(Cause::OtherProcess), Answer)
}

/// A program that reads its terminal is interactive, and responds faster at home.
fn read(file: FileClass) -> Verdict {
    match file {
        FileClass::Terminal => PreferHome(Cause::JobControl),
        _ => Local,
    }
}

fn unless_remote(file: FileClass, otherwise: Verdict) -> Verdict {
    match file {
        FileClass::Holonfs | FileClass::Local => otherwise,
        _ => Home(Cause::FileOperation),
    }
}

fn lock(file: FileClass) -> Verdict {
    unless_remote(file, PreferHome(Cause::Pins))
}

fn ioctl(fd: u32, request: u32, caller: &dyn Caller) -> Verdict {
    const TCGETS: u32 = 0x5401;
    const TIOCGPGRP: u32 = 0x540f;
    const TIOCGWINSZ: u32 = 0x5413;
    const FIONBIO: u32 = 0x5421;
    const FIONCLEX: u32 = 0x5450;
    const FIOCLEX: u32 = 0x5451;
    const FICLONE: u32 = 0x4004_9409;
    const TCGETS2: u32 = 0x802c_542a;
    match (caller.file(fd), request) {
        (FileClass::Local, _) => Local,
        (_, TCGETS | TCGETS2 | TIOCGPGRP | TIOCGWINSZ | FIONCLEX | FIOCLEX) => Local,
        (FileClass::Holonfs, FIONBIO) => Local,
        (FileClass::Holonfs, FICLONE) => reflink(caller.home_fs_type(fd)),
        (FileClass::Terminal, _) => PreferHome(Cause::JobControl),
        _ => Home(Cause::FileOperation),
    }
}

/// `cp` tries a reflink for every file, so it stays if the attempt would fail at home too.
fn reflink(fs_type: Option<u64>) -> Verdict {
    const EXT4: u64 = 0xef53;
    const TMPFS: u64 = 0x0102_1994;
    const F2FS: u64 = 0xf2f5_2010;
    match fs_type {
        Some(EXT4 | TMPFS | F2FS) => Local,
        _ => PreferHome(Cause::FileOperation),
    }
}

fn fcntl(command: u32, file: impl Fn() -> FileClass) -> Verdict {
    const DUPFD: u32 = 0;
    const GETFL: u32 = 3;
    const SETFL: u32 = 4;
    const GETLK: u32 = 5;
    const SETLKW: u32 = 7;
    const OFD_GETLK: u32 = 36;
    const OFD_SETLKW: u32 = 38;
    const DUPFD_CLOEXEC: u32 = 1030;
    const SETPIPE_SZ: u32 = 1031;
    const GETPIPE_SZ: u32 = 1032;
    match command {
        DUPFD..=GETFL | DUPFD_CLOEXEC => Local,
        // The status flags of a remote file are separate on each node.
        SETFL if unless_remote(file(), Local) != Local => PreferHome(Cause::FileOperation),
        SETFL | SETPIPE_SZ | GETPIPE_SZ => unless_remote(file(), Local),
        GETLK..=SETLKW | OFD_GETLK..=OFD_SETLKW => lock(file()),
        _ if file() == FileClass::Local => PreferHome(Cause::Pins),
        _ => Home(Cause::FileOperation),
    }
}

const SHARED: u64 = 0x1;
const ANONYMOUS: u64 = 0x20;

/// Whether an `mmap` creates more anonymous shared memory than a move can copy.
pub(super) fn maps_too_much_to_copy(&[_, len, _, flags, ..]: &[u64; 6]) -> bool {
    const SHARED_LEN_MAX: u64 = 16 << 20;
    flags & (SHARED | ANONYMOUS) == SHARED | ANONYMOUS && len > SHARED_LEN_MAX
}

fn mmap(args: &[u64; 6], caller: &dyn Caller) -> Verdict {
    const PROT_WRITE: u64 = 0x2;
    const HUGETLB: u64 = 0x4_0000;
    let [_, _, protection, flags, fd, _] = *args;
    let pins = |does| if does { PreferHome(Cause::Pins) } else { Local };
    let is_shared = flags & SHARED != 0;
    if flags & HUGETLB != 0 {
        Home(Cause::Node)
    } else if flags & ANONYMOUS != 0 {
        pins(maps_too_much_to_copy(args))
    } else {
        unless_remote(caller.file(int(fd)), pins(is_shared && protection & PROT_WRITE != 0))
    }
}

/// holonfs reports its own type. libselinux looks for its file system whenever `ls`, `cp` or `sed`
/// starts, and what it finds is a property of the kernel.
fn statfs(path: u64, caller: &dyn Caller) -> Verdict {
    match caller.string(path, &mut [0; PATH_LEN_MAX]) {
        Some(b"/sys/fs/selinux" | b"/selinux") => Local,
        _ => Home(Cause::FileOperation),
    }
}

const EXIT_SIGNAL: u64 = 0xff;

fn clone(flags: u64, caller: &dyn Caller) -> Verdict {
    const VM: u64 = 0x100;
    const FS: u64 = 0x200;
    const FILES: u64 = 0x400;
    const PIDFD: u64 = 0x1000;
    const VFORK: u64 = 0x4000;
    const PARENT: u64 = 0x8000;
    const THREAD: u64 = 0x1_0000;
    /// The flags up to `CLONE_CHILD_SETTID` other than `CLONE_NEWNS`, and `CLONE_CLEAR_SIGHAND`.
    /// The others create namespaces, choose a cgroup, or are newer than this table.
    const KNOWN: u64 = 0x1_01fd_ff00;
    let shares = flags & (VM | FS | FILES) != 0 && flags & (THREAD | VFORK) == 0;
    if flags & !KNOWN != 0 {
        Home(Cause::Node)
    } else if flags & PARENT != 0 {
        parent(caller)
    } else if shares || flags & PIDFD != 0 {
        PreferHome(Cause::Pins)
    } else {
        Local
    }
}

fn prctl(option: u32, caller: &dyn Caller) -> Verdict {
    const SET_PDEATHSIG: u32 = 1;
    /// Options whose state migrates: `PR_GET_PDEATHSIG`, the dumpable flag, kept capabilities, the
    /// name, `PR_GET_SECCOMP`, the bounding set, secure bits, timer slack, the subreaper flag,
    /// `no_new_privs`, huge pages, ambient capabilities, the futex hash, `PR_GET_AUXV` and
    /// `PR_SET_VMA`.
    const MIGRATING: &[u32] = &[
        2,
        3,
        4,
        7,
        8,
        15,
        16,
        21,
        23,
        24,
        27,
        28,
        29,
        30,
        36,
        37,
        38,
        39,
        41,
        42,
        47,
        78,
        0x4155_5856,
        0x5356_4d41,
    ];
    match option {
        SET_PDEATHSIG => parent(caller),
        _ if MIGRATING.contains(&option) => Local,
        _ => PreferHome(Cause::Pins),
    }
}
