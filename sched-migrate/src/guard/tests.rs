use super::{
    Verdict::{Home, Local, PreferHome},
    *,
};

/// Process 20, which has moved here alone. Its child 21 runs here too.
pub(super) struct Fake<'a> {
    pub(super) is_balanced: bool,
    pub(super) has_older_home: bool,
    /// Starts at address 0.
    pub(super) memory: &'a [u8],
    pub(super) queue: &'a [RingRequest],
    pub(super) fs_type: Option<u64>,
    /// It has all that a move can carry.
    pub(super) is_full: bool,
    pub(super) has_address: bool,
    pub(super) pinned_by: Option<DescriptorChange>,
}

pub(super) const MOVED: Fake<'_> = Fake {
    is_balanced: true,
    has_older_home: false,
    memory: &[],
    queue: &[],
    fs_type: None,
    is_full: false,
    has_address: false,
    pinned_by: None,
};
pub(super) const UNBALANCED: Fake<'_> = Fake { is_balanced: false, ..MOVED };

pub(super) const TERMINAL: u64 = 0;
pub(super) const PIPE: u64 = 1;
pub(super) const LOG: u64 = 2;
pub(super) const FILE: u64 = 3;
pub(super) const LOCAL_PIPE: u64 = 4;
pub(super) const NETLINK: u64 = 5;
pub(super) const PAIR: u64 = 54;
pub(super) const SIGNALLING: u64 = 55;
pub(super) const DIRECTORY: u64 = 56;

impl Caller for Fake<'_> {
    fn is_balanced(&self) -> bool {
        self.is_balanced
    }

    /// Its machine has two NUMA nodes.
    fn can_return_with_policy(&self, _mode: u32, nodes: u64) -> bool {
        !self.has_older_home && matches!(nodes & 0b11, 0 | 0b11)
    }

    /// Its node has two CPUs.
    fn can_bind_to(&self, cpus: &[u8]) -> bool {
        !self.has_older_home && matches!(cpus, [0..=3, rest @ ..] if rest.iter().all(|it| *it == 0))
    }

    fn pid(&self) -> u32 {
        20
    }

    fn file(&self, fd: u32) -> FileClass {
        match u64::from(fd) {
            TERMINAL => FileClass::Terminal,
            PIPE | NETLINK | SIGNALLING => FileClass::Remote,
            LOG => FileClass::RemoteRegular,
            FILE | DIRECTORY => FileClass::Holonfs,
            _ => FileClass::Local,
        }
    }

    fn descriptor(&self, fd: u32, ioctl: Option<u32>) -> Option<files::Descriptor> {
        files::tests::descriptor(fd, ioctl)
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

    fn splits_shared_state(&self, _step: relatives::Detachment) -> bool {
        self.is_full
    }

    fn is_socket_pair(&self, fd: u32) -> bool {
        u64::from(fd) == PAIR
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

    fn is_near_descriptor_limit(&self) -> bool {
        self.is_full
    }

    fn is_near_task_limit(&self) -> bool {
        self.is_full
    }

    fn leads_other_threads(&self) -> bool {
        self.is_full
    }

    fn has_other_threads(&self) -> bool {
        self.is_full
    }

    fn file_ids(&self) -> Option<(u32, u32)> {
        Some((1000, 100))
    }

    fn has_children(&self) -> bool {
        self.is_full
    }

    fn would_leave_children(&self, pid: u32) -> bool {
        pid == 22
    }

    fn reserve_shared(&self, _len: u64) -> bool {
        !self.is_full
    }

    fn is_pinned_by(&self, change: DescriptorChange) -> bool {
        self.pinned_by == Some(change)
    }

    fn queued(&self, _ring: u32, _is_registered: bool, index: u32) -> Option<RingRequest> {
        self.queue.get(usize::try_from(index).ok()?).copied()
    }

    fn read(&self, address: u64, buffer: &mut [u8]) -> bool {
        let rest = usize::try_from(address).ok().and_then(|at| self.memory.get(at..));
        rest.and_then(|it| it.get(..buffer.len())).map(|it| buffer.copy_from_slice(it)).is_some()
    }
}

pub(super) fn syscall(name: &str, given: &[u64]) -> Syscall {
    let number = (0..512).find(|number| call_name(*number) == Some(name)).expect(name);
    let mut args = [0; 6];
    args.iter_mut().zip(given).for_each(|(arg, value)| *arg = *value);
    Syscall { number, args }
}

pub(super) fn verdict(name: &str, args: &[u64]) -> Verdict {
    check(&syscall(name, args), &MOVED)
}

/// A verdict that must not depend on whether the job is balanced.
pub(super) fn in_any_job(name: &str, args: &[u64], memory: &[u8]) -> Verdict {
    let (call, caller) = (syscall(name, args), Fake { memory, ..MOVED });
    assert_eq!(check(&call, &caller), check(&call, &Fake { is_balanced: false, ..caller }));
    check(&call, &caller)
}

#[test]
fn unknown_calls_take_only_a_balanced_job_home() {
    let unknown = Syscall { number: 9999, args: [0; 6] };
    assert_eq!(check(&unknown, &MOVED), Home(Cause::Node));
    assert_eq!(check(&unknown, &UNBALANCED), Local);
}

#[test]
fn the_calls_of_ordinary_programs_stay() {
    let calls: [(_, &[u64]); 13] = [
        ("socket", &[2, 1]),
        ("connect", &[PIPE]),
        ("socketpair", &[1, 1]),
        ("epoll_create1", &[]),
        ("eventfd2", &[]),
        ("timerfd_create", &[1]),
        ("signalfd4", &[]),
        ("flock", &[FILE, 2]),
        ("mmap", &[0, 4096, 3, 1, FILE]),
        ("read", &[TERMINAL]),
        ("pkey_alloc", &[0, 1]),
        ("prctl", &[15]),
        ("sched_setscheduler", &[0, 3]),
    ];
    for (name, args) in calls {
        assert_eq!(in_any_job(name, args, &[]), Local, "{name}");
    }
}

#[test]
fn a_pidfd_of_a_local_process_needs_no_return() {
    assert!(matches!(in_any_job("pidfd_open", &[21], &[]), Verdict::Forward(_)));
}

#[test]
fn the_home_tells_its_ticks() {
    assert_eq!(in_any_job("times", &[], &[]), Verdict::Forward(Forward::Ticks));
}

#[test]
fn a_balanced_job_returns_before_it_becomes_unable_to() {
    let calls: [(_, &[u64], _); 20] = [
        ("setfsuid", &[], true),
        ("prctl", &[36, 1], false),
        ("prctl", &[8, 1], true),
        ("prctl", &[38, 1], true),
        ("close_range", &[3, 9, 2], true),
        ("timer_create", &[8], false),
        ("timer_create", &[!21 << 3 | 2], false),
        ("pidfd_open", &[20, 0o200], false),
        ("fcntl", &[FILE, 4, 0o20_000], false),
        ("openat", &[], true),
        ("accept4", &[PIPE], true),
        ("fork", &[], true),
        ("exit", &[], true),
        ("mmap", &[0, 1 << 20, 3, 0x21], true),
        ("mprotect", &[0, 4096, 4], false),
        ("pkey_mprotect", &[0, 4096, 3, 1], false),
        ("timerfd_create", &[8], false),
        ("sched_setscheduler", &[0, 1], false),
        ("setgroups", &[513], false),
        ("ptrace", &[16, 21], false),
    ];
    for (name, args, is_full) in calls {
        let call = syscall(name, args);
        assert_eq!(check(&call, &Fake { is_full, ..MOVED }), PreferHome(Cause::Pins), "{name}");
        assert_eq!(check(&call, &Fake { is_full, ..UNBALANCED }), Local, "{name}");
        assert_eq!(check(&call, &MOVED) == Local, is_full, "{name}");
    }
}

#[test]
fn a_daemon_that_shares_state_detaches_at_home() {
    let returns = |name, args: &[u64], caller: &Fake<'_>| {
        check(&syscall(name, args), caller) == PreferHome(Cause::Pins)
    };
    let sharing = Fake { is_full: true, ..MOVED };
    for name in ["exit_group", "setsid", "setpgid"] {
        assert!(returns(name, &[], &sharing), "{name}");
        assert!(!returns(name, &[], &MOVED), "{name}");
        assert!(!returns(name, &[], &Fake { is_balanced: false, ..sharing }), "{name}");
    }
    assert!(!returns("setpgid", &[21, 0], &sharing));
    assert_eq!(in_any_job("exit_group", &[], &[]), Local);
}

#[test]
fn threads_and_children_start_here_but_containers_do_not() {
    let pins = PreferHome(Cause::Pins);
    for (flags, signal, wanted) in [
        (0x3d_0f00, 0, Local),
        (0x120_0000, 17, Local),
        (0x5100, 0, Local),
        (0x4500, 17, pins),
        (0x1000_0000, 17, Home(Cause::Node)),
        (0x400, 17, pins),
        (0x1_0900, 0, pins),
        (0, 10, pins),
    ] {
        assert_eq!(verdict("clone", &[flags | signal]), wanted, "{flags:#x}");
        let words = [flags, 0, 0, 0, signal].map(u64::to_le_bytes);
        let caller = Fake { memory: words.as_flattened(), ..MOVED };
        assert_eq!(check(&syscall("clone3", &[]), &caller), wanted, "{flags:#x}");
    }
}

#[test]
fn a_balanced_job_keeps_its_rings_idle() {
    for (opcode, wanted) in [(29, Local), (22, PreferHome(Cause::Pins))] {
        let caller = Fake { queue: &[RingRequest { opcode, ..Default::default() }], ..MOVED };
        assert_eq!(check(&syscall("io_uring_enter", &[9, 1]), &caller), wanted);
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
    let verdict = |name, args: &[u64]| check(&syscall(name, args), &UNBALANCED);
    assert_eq!(verdict("shmget", &[]), Home(Cause::Ipc));
    assert_eq!(verdict("inotify_add_watch", &[PIPE]), Home(Cause::FileOperation));
    assert_eq!(verdict("ioctl", &[TERMINAL, 0x540e]), Home(Cause::JobControl));
    assert_eq!(verdict("mmap", &[0, 17 << 20, 3, 0x21]), PreferHome(Cause::Pins));
    let local: [(_, &[u64]); 6] = [
        ("mmap", &[0, 4096, 3, 0x21]),
        ("mmap", &[0, 17 << 20, 3, 1, FILE]),
        ("shmdt", &[]),
        ("inotify_rm_watch", &[LOCAL_PIPE]),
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
        assert_eq!(check(&call, &UNBALANCED), Home(Cause::FileOperation), "{call:?}");
    }
    assert_eq!(verdict("close", &[SIGNALLING]), PreferHome(Cause::FileOperation));
    assert_eq!(verdict("dup2", &[PIPE, SIGNALLING]), PreferHome(Cause::FileOperation));
    assert_eq!(verdict("dup2", &[SIGNALLING, PIPE]), Local);
    for args in [[PIPE, 4, 0], [SIGNALLING, 4, on], [LOCAL_PIPE, 4, on]] {
        let verdict = check(&syscall("fcntl", &args), &UNBALANCED);
        assert!(matches!(verdict, Local | Verdict::Forward(_)), "{args:?}");
    }
}

#[test]
fn an_owner_that_may_be_on_another_node_is_set_at_home() {
    let home = PreferHome(Cause::OtherProcess);
    let here = [0_i32, 20, 21, -20].map(|owner| (owner, Local));
    let elsewhere = [5_i32, -5, -21].map(|owner| (owner, home));
    for (owner, wanted) in here.into_iter().chain(elsewhere) {
        // An `f_owner_ex` is at address 0, and a plain owner at 8.
        let memory = [if owner < 0 { 2 } else { 1 }, owner.abs(), owner].map(i32::to_le_bytes);
        let caller = Fake { memory: memory.as_flattened(), ..UNBALANCED };
        let value = u64::from(u32::from_le_bytes(owner.to_le_bytes()));
        let calls = [
            ("fcntl", [LOCAL_PIPE, 8, value]),
            ("fcntl", [FILE, 8, value]),
            ("fcntl", [LOCAL_PIPE, 15, 0]),
            ("ioctl", [LOCAL_PIPE, 0x8901, 8]),
            ("ioctl", [LOCAL_PIPE, 0x8902, 8]),
        ];
        for (name, args) in calls {
            assert_eq!(check(&syscall(name, &args), &caller), wanted, "{name}{args:?}: {owner}");
        }
    }
    assert_eq!(in_any_job("ioctl", &[LOCAL_PIPE, 0x8901], &[5, 0, 0, 0]), home);
    assert_eq!(in_any_job("ioctl", &[LOCAL_PIPE, 0x8901], &[]), Local);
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
        let caller = Fake { queue, has_address, memory: b"\x01\0holond.sock", ..UNBALANCED };
        check(&syscall("io_uring_enter", &[9, count]), &caller)
    };
    let (nop, socket, close) = (request(0, 0, 0), request(45, 2, 1), request(19, SIGNALLING, 0));
    assert_eq!(enter(1, &[nop, socket], false), Local);
    assert_eq!(enter(9, &[nop, socket, close], false), Home(Cause::Network));
    assert_eq!(enter(9, &[socket, close], true), PreferHome(Cause::FileOperation));
    assert_eq!(enter(1, &[request(46, PIPE, 2)], false), Home(Cause::Network));
    assert_eq!(enter(1, &[request(46, LOCAL_PIPE, 2)], false), Local);
    assert_eq!(enter(1, &[request(16, PIPE, 13)], false), Home(Cause::Network));
    assert_eq!(enter(0, &[socket], false), Local);
    assert_eq!(enter(0, &[request(u8::MAX, 0, 0)], false), Home(Cause::Node));
}

#[test]
fn rings_that_cannot_move_are_created_at_home() {
    let setup = |flags: u128| {
        let memory = &(flags << 64).to_le_bytes();
        check(&syscall("io_uring_setup", &[4, 0]), &Fake { memory, ..UNBALANCED })
    };
    assert_eq!(setup(1 << 16), Local);
    assert_eq!(setup(1 << 12), PreferHome(Cause::Pins));
    assert_eq!(setup(2), Home(Cause::Node));
}

#[test]
fn sockets_without_a_proxy_are_created_at_home() {
    assert_eq!(in_any_job("socket", &[17, 3], &[]), Home(Cause::Network));
    assert_eq!(in_any_job("socket", &[2, 1, 132], &[]), Home(Cause::Network));
    let verdict = |name, args: &[u64]| check(&syscall(name, args), &UNBALANCED);
    assert_eq!(verdict("socket", &[2, 0x8_0001]), Local);
    assert_eq!(verdict("socket", &[16, 3, 15]), Local);
    assert_eq!(verdict("socket", &[16, 3, 9]), PreferHome(Cause::Pins));
    assert_eq!(verdict("ioctl", &[PIPE, 0x89a0]), Home(Cause::Network));
}
