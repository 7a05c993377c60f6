use super::{
    super::{
        check,
        tests::{
            in_any_job, syscall, verdict, Fake, DIRECTORY, FILE, LOCAL_PIPE, LOG, MOVED, NETLINK,
            PIPE, SIGNALLING, TERMINAL, UNBALANCED,
        },
    },
    forward, Cause, Descriptor, FileType, Home, Local, PreferHome, Request, FIONREAD,
};

const TCSETS: u32 = 0x5402;

/// The descriptors of a [`Fake`]. The home holds all its remote files.
pub(in crate::guard) fn descriptor(fd: u32, ioctl: Option<u32>) -> Option<Descriptor> {
    let (kind, is_remote) = match u64::from(fd) {
        TERMINAL => (FileType::Terminal, true),
        PIPE | SIGNALLING => (FileType::Pipe, true),
        NETLINK => (FileType::Socket, true),
        LOG => (FileType::Regular, true),
        FILE => (FileType::Regular, false),
        DIRECTORY => (FileType::Directory, false),
        LOCAL_PIPE => (FileType::Pipe, false),
        _ => return None,
    };
    Some(Descriptor {
        kind,
        shares_flags: is_remote,
        forwards_ioctl: matches!(ioctl, Some(TCSETS | FIONREAD)),
    })
}

#[test]
fn calls_that_bypass_a_proxy_are_forwarded() {
    for (name, args, request) in [
        ("fcntl", [PIPE, 3, 0], Request::GetFlags),
        ("fcntl", [TERMINAL, 4, 0], Request::SetFlags),
        ("ioctl", [NETLINK, 0x5421, 0], Request::SetNonblocking),
        ("fcntl", [PIPE, 1031, 0], Request::SetPipeSize),
        ("ioctl", [FILE, FIONREAD.into(), 0], Request::Unread),
        ("fstatfs", [FILE, 0, 0], Request::Fstatfs),
        ("writev", [LOG, 0, 0], Request::Writev),
        ("splice", [LOCAL_PIPE, 0, PIPE], Request::Splice),
        ("sendfile", [PIPE, LOG, 0], Request::Sendfile),
        ("copy_file_range", [FILE, 0, LOG], Request::CopyRange),
    ] {
        assert_eq!(in_any_job(name, &args, &[]), forward(request), "{name} {args:?}");
    }
}

#[test]
fn calls_that_reach_a_proxy_or_need_none_run_here() {
    for (name, args) in [
        ("fcntl", [LOCAL_PIPE, 1031, 0]),
        ("fcntl", [FILE, 4, 0]),
        ("flock", [LOG, 2, 0]),
        ("flock", [99, 2, 0]),
        ("fchmod", [LOG, 0, 0]),
        ("ftruncate", [PIPE, 0, 0]),
        ("ioctl", [TERMINAL, TCSETS.into(), 0]),
        ("splice", [NETLINK, 0, LOCAL_PIPE]),
        ("sendfile", [PIPE, FILE, 0]),
    ] {
        assert_eq!(in_any_job(name, &args, &[]), Local, "{name} {args:?}");
    }
}

#[test]
fn rare_calls_take_only_a_balanced_job_home() {
    for name in ["tee", "vmsplice", "flock", "fchmod", "ioctl"] {
        assert_eq!(verdict(name, &[PIPE]), Home(Cause::FileOperation), "{name}");
        assert_eq!(check(&syscall(name, &[PIPE]), &UNBALANCED), Local, "{name}");
    }
    assert_eq!(verdict("flock", &[LOCAL_PIPE]), PreferHome(Cause::Pins));
    assert_eq!(in_any_job("inotify_add_watch", &[PIPE], &[]), Home(Cause::FileOperation));
    assert_eq!(in_any_job("ioctl", &[TERMINAL, 0x540e], &[]), Home(Cause::JobControl));
}

#[test]
fn a_transfer_that_must_not_wait_needs_the_real_file() {
    for name in ["preadv2", "pwritev2"] {
        for fd in [FILE, LOG, PIPE] {
            assert_eq!(verdict(name, &[fd, 0, 0, 0, 0, 8]), Home(Cause::FileOperation), "{fd}");
            assert_eq!(in_any_job(name, &[fd, 0, 0, 0, 0, 2], &[]), Local, "{fd}");
        }
        assert_eq!(in_any_job(name, &[LOCAL_PIPE, 0, 0, 0, 0, 8], &[]), Local);
    }
}

#[test]
fn a_proxy_is_mapped_here_only_if_the_mapping_can_be_uncached() {
    for (protection, flags) in [(3, 1), (2, 1), (3, 3), (3, 0x11)] {
        let args = [0, 4096, protection, flags, LOG];
        assert_eq!(in_any_job("mmap", &args, &[]), forward(Request::MapShared), "{args:?}");
    }
    for (protection, flags) in [(1, 1), (7, 1), (3, 2), (3, 0x2001), (3, 0x8001)] {
        let call = syscall("mmap", &[0, 4096, protection, flags, LOG]);
        assert_eq!(check(&call, &MOVED), Home(Cause::FileOperation), "{call:?}");
        assert_eq!(check(&call, &UNBALANCED), Local, "{call:?}");
    }
}

#[test]
fn dnotify_is_set_up_at_home_in_every_job() {
    for command in [1026, 8, 10, 15] {
        let call = syscall("fcntl", &[DIRECTORY, command]);
        assert_eq!(check(&call, &MOVED), Home(Cause::FileOperation), "{command}");
        assert_eq!(check(&call, &UNBALANCED), PreferHome(Cause::FileOperation), "{command}");
        assert_eq!(check(&syscall("fcntl", &[FILE, command]), &UNBALANCED), Local, "{command}");
    }
}

#[test]
fn a_proxy_takes_only_locks_with_an_absolute_range() {
    let (call, memory) = (syscall("fcntl", &[LOG, 6, 0]), &[1, 0, 1, 0]);
    assert_eq!(check(&call, &Fake { memory, ..MOVED }), Home(Cause::FileOperation));
    assert_eq!(check(&call, &Fake { memory, ..UNBALANCED }), forward(Request::RelativeLock));
    assert_eq!(in_any_job("fcntl", &[LOG, 6, 0], &[1, 0, 0, 0]), Local);
    assert_eq!(in_any_job("fcntl", &[FILE, 6, 0], memory), Local);
}

#[test]
fn a_reflink_goes_home_only_if_it_can_succeed() {
    let on = |fs_type| check(&syscall("ioctl", &[FILE, 0x4004_9409]), &Fake { fs_type, ..MOVED });
    assert_eq!(on(Some(0xef53)), Local);
    assert_eq!(on(Some(0x9123_683e)), PreferHome(Cause::FileOperation));
}
