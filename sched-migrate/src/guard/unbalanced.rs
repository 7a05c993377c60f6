//! The calls that are intercepted in a job that is not balanced.
//!
//! Somebody has asked for such a process to run where it does, so it returns home only for calls
//! that would otherwise act on the wrong node's objects, or keep that node from being drained.

use super::{
    arguments,
    calls::{Call, Class},
    check_proxies, int, ring, sockets, Caller, Cause, FileClass, Syscall, Verdict,
};

const F_ADD_SEALS: u32 = 1033;
const F_GET_SEALS: u32 = 1034;
/// `TIOCSCTTY`, `TIOCPKT`, `TIOCNOTTY`, `TIOCGPTPEER` and `TIOCSPTLCK`.
const TERMINAL_SETUP: [u32; 5] = [0x540e, 0x5420, 0x5422, 0x5441, 0x4004_5431];

/// Decides where a call of a job that is not balanced runs.
pub fn check_unbalanced(syscall: &Syscall, caller: &dyn Caller) -> Verdict {
    let Some(call) = Call::from_number(syscall.number) else { return Verdict::Local };
    if let Some(verdict) = check_proxies(call, &syscall.args, caller) {
        return verdict;
    }
    let [first, second, ..] = syscall.args.map(int);
    match call {
        // The module detaches a segment of the home by itself.
        Call::shmdt => Verdict::Local,
        _ if call.class() == Class::Home(Cause::Ipc) => Verdict::Home(Cause::Ipc),
        Call::inotify_add_watch | Call::inotify_rm_watch => watch(caller.file(first)),
        Call::fcntl if matches!(second, F_ADD_SEALS | F_GET_SEALS) => match caller.file(first) {
            FileClass::Local => Verdict::Local,
            _ => Verdict::PreferHome(Cause::FileOperation),
        },
        Call::ioctl
            if TERMINAL_SETUP.contains(&second) && caller.file(first) == FileClass::Terminal =>
        {
            Verdict::Home(Cause::JobControl)
        }
        // Only the home can serve such objects to other nodes.
        Call::memfd_create | Call::inotify_init | Call::inotify_init1 => {
            Verdict::PreferHome(Cause::Pins)
        }
        Call::mmap if arguments::maps_too_much_to_copy(&syscall.args) => {
            Verdict::PreferHome(Cause::Pins)
        }
        Call::socket => sockets::create_unbalanced(&syscall.args, caller),
        Call::ioctl
            if sockets::bypasses_proxy(second) && caller.file(first) == FileClass::Remote =>
        {
            Verdict::Home(Cause::Network)
        }
        Call::io_uring_setup => ring::setup(syscall.args[1], caller),
        Call::io_uring_enter => ring::enter(&syscall.args, caller),
        Call::getppid if !caller.has_parent_here() => Verdict::AskParent,
        // Zero and negative numbers address groups, and 1 is the init of every node.
        Call::kill if i32::try_from(first).is_ok_and(|pid| pid > 1) && !caller.runs_here(first) => {
            Verdict::Forward { pid: first, signal: second }
        }
        _ => Verdict::Local,
    }
}

/// An inotify instance that has stayed at home can be read from anywhere, but changed only there.
pub(super) fn watch(instance: FileClass) -> Verdict {
    match instance {
        FileClass::Remote => Verdict::Home(Cause::FileOperation),
        _ => Verdict::Local,
    }
}
