use super::{Verdict::*, *};

/// Process 20, which has moved here alone. Its child 21 runs here too.
struct Moved<'a> {
    path: &'static str,
    home_parent: Option<u32>,
    is_starting: bool,
    /// Starts at address 0.
    memory: &'a [u8],
    queue: &'a [RingRequest],
    fs_type: Option<u64>,
    has_address: bool,
}

const MOVED: Moved<'_> = Moved {
    path: "/home",
    home_parent: Some(5),
    is_starting: false,
    memory: &[],
    queue: &[],
    fs_type: None,
    has_address: false,
};

const TERMINAL: u64 = 0;
const PIPE: u64 = 1;
const LOG: u64 = 2;
const FILE: u64 = 3;
const LOCAL_PIPE: u64 = 4;
const NETLINK: u64 = 5;
const SIGNALLING: u64 = 55;

impl Caller for Moved<'_> {
    fn pid(&self) -> u32 {
        20
    }

    fn file(&self, fd: u32) -> FileClass {
        match u64::from(fd) {
            TERMINAL => FileClass::Terminal,
            PIPE | NETLINK | SIGNALLING => FileClass::Remote,
            LOG => FileClass::RemoteRegular,
            FILE => FileClass::Holonfs,
            _ => FileClass::Local,
        }
    }

    fn file_flags(&self, fd: u32) -> u32 {
        if u64::from(fd) == SIGNALLING {
            O_ASYNC
        } else {
            0
        }
    }

    fn runs_here(&self, id: u32) -> bool {
        matches!(id, 20 | 21)
    }

    fn has_parent_here(&self) -> bool {
        false
    }

    fn home_parent(&self) -> Option<u32> {
        self.home_parent
    }

    fn is_starting(&self) -> bool {
        self.is_starting
    }

    fn home_id(&self, of: Membership) -> Option<u32> {
        (of == Membership::Group).then_some(7)
    }

    fn is_netlink_proxy(&self, fd: u32) -> bool {
        u64::from(fd) == NETLINK
    }

    fn home_fs_type(&self, _fd: u32) -> Option<u64> {
        self.fs_type
    }

    fn has_own_network(&self, _family: u32) -> bool {
        self.has_address
    }

    fn can_forward_socket(&self, family: u32, kind: u32, protocol: u32) -> bool {
        family == 2 && kind <= 2 && protocol == 0
    }

    fn is_sandboxed(&self) -> bool {
        false
    }

    fn queued(&self, _ring: u32, _is_registered: bool, index: u32) -> Option<RingRequest> {
        self.queue.get(usize::try_from(index).ok()?).copied()
    }

    fn read(&self, address: u64, buffer: &mut [u8]) -> bool {
        let rest = usize::try_from(address).ok().and_then(|at| self.memory.get(at..));
        rest.and_then(|it| it.get(..buffer.len())).map(|it| buffer.copy_from_slice(it)).is_some()
    }

    fn string<'a>(&self, _address: u64, buffer: &'a mut [u8]) -> Option<&'a [u8]> {
        let room = buffer.get_mut(..self.path.len())?;
        room.copy_from_slice(self.path.as_bytes());
        Some(room)
    }
}

pub(super) fn syscall(name: &str, given: &[u64]) -> Syscall {
    let number = (0..512).find(|number| call_name(*number) == Some(name)).expect(name);
    let mut args = [0; 6];
    args.iter_mut().zip(given).for_each(|(arg, value)| *arg = *value);
    Syscall { number, args }
}

fn verdict(name: &str, args: &[u64]) -> Verdict {
    check(&syscall(name, args), &MOVED)
}

/// The verdict on a call whose first argument points to this word.
fn with_word(name: &str, word: u64) -> Verdict {
    check(&syscall(name, &[]), &Moved { memory: &word.to_le_bytes(), ..MOVED })
}

/// A verdict that must not depend on whether the job is balanced.
fn in_any_job(name: &str, args: &[u64], memory: &[u8]) -> Verdict {
    let (call, caller) = (syscall(name, args), Moved { memory, ..MOVED });
    assert_eq!(check(&call, &caller), check_unbalanced(&call, &caller));
    check(&call, &caller)
}

fn stays(name: &str, args: &[u64], mount: Mount, path: &'static str) -> bool {
    enter(mount, &syscall(name, args), &Moved { path, ..MOVED }) == Local
}

#[test]
fn unknown_calls_and_sockets_go_home() {
    let unknown = Syscall { number: 9999, args: [0; 6] };
    assert_eq!(check(&unknown, &MOVED), Home(Cause::Node));
    assert_eq!(verdict("socket", &[2, 1]), PreferHome(Cause::Network));
    assert_eq!(verdict("socket", &[17, 3]), Home(Cause::Network));
    assert_eq!(verdict("connect", &[PIPE]), Local);
    assert_eq!(verdict("connect", &[LOCAL_PIPE]), Home(Cause::Network));
    assert_eq!(verdict("epoll_create1", &[]), PreferHome(Cause::Pins));
    assert_eq!(verdict("write", &[TERMINAL]), Local);
}

#[test]
fn only_processes_on_this_node_are_signalled_from_here() {
    assert_eq!(verdict("kill", &[21, 15]), Local);
    for target in [0, 1, 5, u64::MAX, 21u64.wrapping_neg()] {
        assert_eq!(verdict("kill", &[target, 15]), Home(Cause::OtherProcess), "{target}");
    }
    assert_eq!(verdict("prlimit64", &[0]), Local);
    assert_eq!(verdict("setpriority", &[1, 0]), Home(Cause::OtherProcess));
}

#[test]
fn relatives_have_the_numbers_of_the_home() {
    assert_eq!(verdict("getpgrp", &[]), Answer(7));
    assert_eq!(verdict("getpgid", &[20]), Answer(7));
    assert_eq!(verdict("getsid", &[0]), Home(Cause::OtherProcess));
    assert_eq!(verdict("getppid", &[]), HomeOrAnswer(Cause::OtherProcess, 5));
    assert_eq!(verdict("prctl", &[1, 9]), Home(Cause::OtherProcess));
}

#[test]
fn only_a_starting_process_learns_its_parent_without_a_move() {
    let starting = |name, args: &[u64], home_parent| {
        check(&syscall(name, args), &Moved { home_parent, is_starting: true, ..MOVED })
    };
    assert_eq!(starting("getppid", &[], Some(5)), Answer(5));
    assert_eq!(starting("getppid", &[], Some(1)), HomeOrAnswer(Cause::OtherProcess, 1));
    assert_eq!(starting("getppid", &[], None), Home(Cause::OtherProcess));
    assert_eq!(starting("prctl", &[1, 9], Some(5)), Home(Cause::OtherProcess));
}

#[test]
fn the_kind_of_file_decides() {
    assert_eq!(verdict("read", &[TERMINAL]), PreferHome(Cause::JobControl));
    assert_eq!(verdict("read", &[PIPE | 1 << 40]), Local);
    assert_eq!(verdict("ioctl", &[TERMINAL, 0x5401]), Local);
    assert_eq!(verdict("ioctl", &[TERMINAL, 0x5402]), PreferHome(Cause::JobControl));
    assert_eq!(verdict("ioctl", &[PIPE, 0x541b]), Home(Cause::FileOperation));
    assert_eq!(verdict("ioctl", &[LOCAL_PIPE, 0x541b]), Local);
    assert_eq!(verdict("fcntl", &[PIPE, 4]), PreferHome(Cause::FileOperation));
    assert_eq!(verdict("splice", &[FILE, 0, PIPE]), Home(Cause::FileOperation));
    assert_eq!(verdict("utimensat", &[LOG, 0]), Home(Cause::FileOperation));
    assert_eq!(verdict("fcntl", &[FILE, 6]), PreferHome(Cause::Pins));
    assert_eq!(verdict("mmap", &[0, 4096, 3, 2, FILE]), Local);
    assert_eq!(verdict("mmap", &[0, 4096, 3, 1, FILE]), PreferHome(Cause::Pins));
    assert_eq!(verdict("mmap", &[0, 4096, 1, 2, PIPE]), Home(Cause::FileOperation));
}

#[test]
fn threads_and_children_start_here_but_containers_do_not() {
    for flags in [0x3d_0f00, 0x120_0000, 0x4100] {
        assert_eq!(verdict("clone", &[flags | 17]), Local, "{flags:#x}");
        assert_eq!(with_word("clone3", flags), Local, "{flags:#x}");
    }
    assert_eq!(with_word("clone3", 0x1000_0000), Home(Cause::Node));
    assert_eq!(with_word("clone3", 1 << 37), Home(Cause::Node));
    assert_eq!(verdict("clone", &[0x400]), PreferHome(Cause::Pins));
}

#[test]
fn only_listed_paths_of_the_node_are_used_here() {
    let (read, write) = (&[0, 0, 0][..], &[0, 0, 1][..]);
    assert!(stays("openat", write, Mount::Dev, "/dev/null"));
    assert!(stays("openat", write, Mount::Proc, "/dev/fd/63"));
    assert!(stays("openat", read, Mount::Proc, "/proc/20/maps"));
    assert!(stays("openat", read, Mount::Proc, "/proc/sys/vm/overcommit_memory"));
    assert!(stays("unlink", &[], Mount::Dev, "/dev/shm/sem.a"));
    assert!(!stays("openat", write, Mount::Proc, "/proc/sys/vm/overcommit_memory"));
    assert!(stays("openat", write, Mount::Dev, "/dev/stdout"));
    assert!(!stays("openat", write, Mount::Dev, "/dev/stderr"));
    assert!(!stays("unlink", &[], Mount::Dev, "/dev/null"));
    for path in ["/proc", "/proc/5/maps", "/proc/self/stat", "/etc/mtab", "/dev/shm/link"] {
        assert!(!stays("openat", read, Mount::Proc, path), "{path}");
    }
    for path in ["/dev/nvidia0", "/dev/ptmx", "/dev/shm/../sda", "dev/null"] {
        assert!(!stays("openat", read, Mount::Dev, path), "{path}");
    }
}

#[test]
fn causes_have_stable_numbers() {
    assert_eq!(Cause::name_of(Cause::Network.number()), Some("network"));
    assert_eq!(Cause::name_of(Cause::Node.number()), Some("node-state"));
    assert_eq!(Cause::name_of(8), None);
}

#[test]
fn a_job_that_is_not_balanced_goes_home_only_for_the_homes_objects() {
    let verdict = |name, args: &[u64]| check_unbalanced(&syscall(name, args), &MOVED);
    assert_eq!(verdict("shmget", &[]), Home(Cause::Ipc));
    assert_eq!(verdict("inotify_add_watch", &[PIPE]), Home(Cause::FileOperation));
    assert_eq!(verdict("fcntl", &[FILE, 1034]), PreferHome(Cause::FileOperation));
    assert_eq!(verdict("getppid", &[]), AskParent);
    assert_eq!(verdict("kill", &[9, 15]), Forward { pid: 9, signal: 15 });
    assert_eq!(verdict("ioctl", &[TERMINAL, 0x540e]), Home(Cause::JobControl));
    assert_eq!(verdict("mmap", &[0, 17 << 20, 3, 0x21]), PreferHome(Cause::Pins));
    let local: [(_, &[u64]); 11] = [
        ("ioctl", &[TERMINAL, 0x5410]),
        ("mmap", &[0, 4096, 3, 0x21]),
        ("mmap", &[0, 17 << 20, 3, 1, FILE]),
        ("shmdt", &[]),
        ("inotify_rm_watch", &[LOCAL_PIPE]),
        ("fcntl", &[FILE, 4]),
        ("kill", &[21, 15]),
        ("kill", &[1, 15]),
        ("kill", &[u64::MAX, 15]),
        ("socket", &[2]),
        ("mount", &[]),
    ];
    for (name, args) in local {
        assert_eq!(verdict(name, args), Local, "{name}{args:?}");
    }
}

#[test]
fn io_signals_of_a_remote_file_are_set_up_at_home() {
    let on = u64::from(O_ASYNC);
    let at_home = [[PIPE, 4, on], [SIGNALLING, 4, 0], [TERMINAL, 8, 20], [SIGNALLING, 9, 0]];
    for call in at_home.map(|args| syscall("fcntl", &args)) {
        assert_eq!(check(&call, &MOVED), Home(Cause::FileOperation), "{call:?}");
        assert_eq!(check_unbalanced(&call, &MOVED), Home(Cause::FileOperation), "{call:?}");
    }
    assert_eq!(verdict("close", &[SIGNALLING]), PreferHome(Cause::FileOperation));
    assert_eq!(verdict("dup2", &[PIPE, SIGNALLING]), PreferHome(Cause::FileOperation));
    assert_eq!(verdict("dup2", &[SIGNALLING, PIPE]), Local);
    for args in [[PIPE, 4, 0], [SIGNALLING, 4, on], [LOCAL_PIPE, 4, on]] {
        assert_eq!(check_unbalanced(&syscall("fcntl", &args), &MOVED), Local, "{args:?}");
    }
}

#[test]
fn clocks_and_capabilities_of_other_processes_are_read_at_home() {
    for (pid, wanted) in [(0u64, Local), (21, Local), (5, Home(Cause::OtherProcess))] {
        assert_eq!(with_word("capget", pid << 32 | 0x2008_0522), wanted);
        for name in ["clock_gettime", "clock_getres", "clock_nanosleep", "timer_create"] {
            assert_eq!(verdict(name, &[!pid << 3 | 2]), wanted, "{name}");
            assert_eq!(verdict(name, &[!pid << 3 | 3]), Local, "{name}");
            assert_eq!(verdict(name, &[1]), Local, "{name}");
        }
    }
}

#[test]
fn a_reflink_is_tried_at_home_unless_it_would_fail_there() {
    let on = |fs_type| check(&syscall("ioctl", &[FILE, 0x4004_9409]), &Moved { fs_type, ..MOVED });
    assert_eq!(on(Some(0xef53)), Local);
    assert_eq!(on(Some(0x9123_683e)), PreferHome(Cause::FileOperation));
    assert_eq!(on(None), PreferHome(Cause::FileOperation));
}

#[test]
fn a_client_of_the_daemon_connects_at_home() {
    let connect =
        |name: &[u8]| in_any_job("connect", &[PIPE, 0, name.len().try_into().expect("fits")], name);
    assert_eq!(connect(b"\x01\0/run/holon/holond.sock"), Home(Cause::Network));
    assert_eq!(connect(b"\x01\0holond.sock\0/garbage"), Home(Cause::Network));
    assert_eq!(connect(b"\x01\0/dev/log\0/holond.sock"), Local);
    assert_eq!(connect(b"\x02\0holond.sock"), Local);
    assert_eq!(connect(&[1; 200]), Local);
}

#[test]
fn only_netlink_queries_are_forwarded() {
    let header = |kind: u64, len: u64| kind << 32 | len;
    let (get_link, set_link, home) = (header(18, 16), header(19, 16), Home(Cause::Network));
    // A `msghdr`, its two buffers, and 32 bytes of messages at address 64.
    let send = |name, args: &[u64], first, second| {
        let words = [0, 0, 32, 2, 64, 16, 80, 16, first, 0, second, 0];
        in_any_job(name, args, words.map(u64::to_le_bytes).as_flattened())
    };
    for name in ["write", "sendto"] {
        assert_eq!(send(name, &[NETLINK, 64, 32], get_link, 0), Local);
        assert_eq!(send(name, &[NETLINK, 64, 32], get_link, set_link), home);
        assert_eq!(send(name, &[NETLINK, 64, 16], get_link, set_link), Local);
        assert_eq!(send(name, &[NETLINK, 64, 16], header(90, 16), 0), home);
        assert_eq!(send(name, &[NETLINK, 64, 16], header(1, 16), 0), Local);
        assert_eq!(send(name, &[PIPE, 64, 16], set_link, 0), Local);
    }
    for (name, args) in [("sendmsg", [NETLINK, 0, 0]), ("writev", [NETLINK, 32, 2])] {
        assert_eq!(send(name, &args, header(20, 32), set_link), Local);
        assert_eq!(send(name, &args, header(19, 32), 0), home);
        assert_eq!(send(name, &args, get_link, set_link), home);
    }
}

#[test]
fn ring_requests_are_decided_like_their_system_calls() {
    let request = |opcode, fd, off| RingRequest { opcode, fd: int(fd), off, ..Default::default() };
    let enter = |count, queue: &[RingRequest], has_address| {
        let caller = Moved { queue, has_address, memory: b"\x01\0holond.sock", ..MOVED };
        check_unbalanced(&syscall("io_uring_enter", &[9, count]), &caller)
    };
    let (nop, socket, close) = (request(0, 0, 0), request(45, 2, 1), request(19, SIGNALLING, 0));
    assert_eq!(enter(1, &[nop, socket], false), Local);
    assert_eq!(enter(9, &[nop, socket, close], false), Home(Cause::Network));
    assert_eq!(enter(9, &[socket, close], true), PreferHome(Cause::FileOperation));
    assert_eq!(enter(1, &[request(46, PIPE, 2)], false), Home(Cause::Network));
    assert_eq!(enter(1, &[request(46, LOCAL_PIPE, 2)], false), Local);
    assert_eq!(enter(1, &[request(16, PIPE, 13)], false), Home(Cause::Network));
}

#[test]
fn rings_that_cannot_move_are_created_at_home() {
    let setup = |flags: u128| {
        let memory = &(flags << 64).to_le_bytes();
        check_unbalanced(&syscall("io_uring_setup", &[4, 0]), &Moved { memory, ..MOVED })
    };
    assert_eq!(setup(1 << 16), Local);
    assert_eq!(setup(1 << 12), PreferHome(Cause::Pins));
    assert_eq!(setup(2), Home(Cause::Node));
}

#[test]
fn sockets_without_a_proxy_are_created_at_home() {
    assert_eq!(in_any_job("socket", &[17, 3], &[]), Home(Cause::Network));
    assert_eq!(in_any_job("socket", &[2, 1, 132], &[]), Home(Cause::Network));
    let verdict = |name, args: &[u64]| check_unbalanced(&syscall(name, args), &MOVED);
    assert_eq!(verdict("socket", &[2, 0x8_0001]), Local);
    assert_eq!(verdict("socket", &[16, 3, 15]), Local);
    assert_eq!(verdict("socket", &[16, 3, 9]), PreferHome(Cause::Pins));
    assert_eq!(verdict("ioctl", &[PIPE, 0x89a0]), Home(Cause::Network));
}
