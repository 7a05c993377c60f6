//! The calls that change the caller itself. One that would give it state which cannot move is made
//! at home, because a later call that needs the home would otherwise have to fail.

use super::{
    calls::Call,
    files, int, memory_policy, relatives, Caller, Cause, DescriptorChange, FileClass,
    Verdict::{self, Home, Local, PreferHome},
};

/// The most anonymous shared memory that a move can copy.
pub const SHARED_LEN_MAX: u64 = 16 << 20;
const PROT_WRITE: u64 = 0x2;
const PROT_EXEC: u64 = 0x4;
const SIGCHLD: u64 = 17;
const VFORK: u64 = 0x4000;

pub(super) fn check(call: Call, args: &[u64; 6], caller: &dyn Caller) -> Verdict {
    const EXIT_SIGNAL: u64 = 0xff;
    const EXIT_SIGNAL_OFFSET: u64 = 32;
    let first = int(args[0]);
    match call {
        Call::mmap => mmap(args, caller),
        // The other rules concern only balanced jobs, and some of their questions are expensive.
        _ if !caller.is_balanced() && call != Call::prctl => Local,
        Call::fork => clone(0, SIGCHLD, caller),
        Call::vfork => clone(VFORK, SIGCHLD, caller),
        Call::clone => clone(args[0] & !EXIT_SIGNAL, args[0] & EXIT_SIGNAL, caller),
        Call::clone3 => caller
            .word(args[0])
            .zip(caller.word(args[0].wrapping_add(EXIT_SIGNAL_OFFSET)))
            .map_or(Local, |(flags, signal)| clone(flags, signal, caller)),
        Call::prctl => prctl(args, caller),
        Call::sched_setscheduler
        | Call::sched_setparam
        | Call::sched_setattr
        | Call::sched_setaffinity
        | Call::process_vm_readv
        | Call::process_vm_writev
        | Call::migrate_pages
        | Call::move_pages
            if first != 0 && !caller.runs_here(first) =>
        {
            Home(Cause::OtherProcess)
        }
        // Request 0 is `PTRACE_TRACEME`.
        Call::ptrace if first == 0 && !caller.has_parent_here() => Home(Cause::OtherProcess),
        Call::ptrace if first != 0 && !caller.runs_here(int(args[1])) => Home(Cause::OtherProcess),
        _ if stays_movable(call, args, caller) => Local,
        _ => pins(caller),
    }
}

fn pins(caller: &dyn Caller) -> Verdict {
    PreferHome(Cause::Pins).if_balanced(caller)
}

fn stays_movable(call: Call, args: &[u64; 6], caller: &dyn Caller) -> bool {
    const SCHED_RESET_ON_FORK: u32 = 0x4000_0000;
    const CLOSE_RANGE_UNSHARE: u32 = 2;
    let [first, second, third, fourth, ..] = args.map(int);
    match call {
        // Execute-only memory takes a protection key.
        Call::mprotect => args[2] != PROT_EXEC,
        Call::pkey_mprotect => args[2] != PROT_EXEC && matches!(fourth, 0 | u32::MAX),
        Call::pkey_alloc | Call::epoll_create | Call::epoll_create1 => true,
        // `ARCH_SET_CPUID`, `ARCH_ENABLE_TAGGED_ADDR` and `ARCH_SHSTK_ENABLE`.
        Call::arch_prctl => !matches!(first, 0x1012 | 0x4002 | 0x5001),
        // `CLOCK_REALTIME_ALARM` and `CLOCK_BOOTTIME_ALARM`.
        Call::timerfd_create => !matches!(first, 8 | 9),
        // `SECCOMP_GET_ACTION_AVAIL` and `SECCOMP_GET_NOTIF_SIZES`.
        Call::seccomp => matches!(first, 2 | 3),
        // `SCHED_OTHER`, `SCHED_BATCH` and `SCHED_IDLE`.
        Call::sched_setscheduler => matches!(second & !SCHED_RESET_ON_FORK, 0 | 3 | 5),
        // LLVM's OpenMP visits each CPU when it starts, also in each child of `fork`.
        Call::sched_setaffinity => {
            let mut room = [0; 128];
            let cpus = usize::try_from(second).ok().and_then(|len| room.get_mut(..len));
            cpus.is_some_and(|cpus| caller.read(args[2], cpus) && caller.can_bind_to(cpus))
        }
        Call::landlock_restrict_self => second == 0,
        Call::setgroups => {
            usize::try_from(first).is_ok_and(|count| count <= netproto::msg::fs::GROUPS_MAX)
                && !caller.has_other_threads()
        }
        // ncurses sets these to what they are, in every program that loads readline.
        Call::setfsuid if caller.file_ids().is_some_and(|(uid, _)| uid == first) => true,
        Call::setfsgid if caller.file_ids().is_some_and(|(_, gid)| gid == first) => true,
        // These change one thread, and a move needs all to be alike.
        Call::setuid
        | Call::setgid
        | Call::setreuid
        | Call::setregid
        | Call::setresuid
        | Call::setresgid
        | Call::setfsuid
        | Call::setfsgid
        | Call::capset => !caller.has_other_threads(),
        Call::close_range => third & CLOSE_RANGE_UNSHARE == 0 || !caller.has_other_threads(),
        Call::exit => !caller.leads_other_threads(),
        Call::mbind | Call::set_mempolicy => memory_policy::stays_movable(call, args, caller),
        Call::migrate_pages | Call::move_pages => true,
        Call::sched_setparam | Call::process_vm_readv | Call::process_vm_writev => true,
        _ => false,
    }
}

/// The verdict if the call could open more descriptors than a move carries.
#[rustfmt::skip]
pub(super) fn check_descriptors(call: Call, caller: &dyn Caller) -> Option<Verdict> {
    use Call::*;
    let may_open = matches!(
        call,
        open | openat | openat2 | creat | dup | dup2 | dup3 | fcntl | pipe | pipe2 | socket
        | socketpair | accept | accept4 | recvmsg | recvmmsg | epoll_create | epoll_create1
        | eventfd | eventfd2 | timerfd_create | signalfd | signalfd4 | pidfd_open | io_uring_setup
    );
    (may_open && caller.is_balanced() && caller.is_near_descriptor_limit()).then(|| pins(caller))
}

fn mmap(args: &[u64; 6], caller: &dyn Caller) -> Verdict {
    const SHARED: u64 = 0x1;
    const FIXED: u64 = 0x10;
    const ANONYMOUS: u64 = 0x20;
    const HUGETLB: u64 = 0x4_0000;
    const PAGE_LEN: u64 = 4096;
    let [_, len, protection, flags, fd, _] = *args;
    let is_too_much = || {
        len > SHARED_LEN_MAX
            || caller.is_balanced() && !caller.reserve_shared(len.next_multiple_of(PAGE_LEN))
    };
    // Of the devices of this node, only `/dev/zero` can be mapped.
    let is_zero = || {
        !files::is_remote(caller.file(int(fd)))
            && files::type_of(int(fd), caller) == Some(files::FileType::Device)
    };
    // holonfs takes the caller home if the file has another writer, but a call that has already
    // replaced a mapping cannot be made again.
    let cannot_wait = flags & (SHARED | FIXED | ANONYMOUS) == SHARED | FIXED
        && protection & PROT_WRITE != 0
        && caller.file(int(fd)) == FileClass::Holonfs;
    let pins = flags & HUGETLB != 0 || protection == PROT_EXEC || cannot_wait;
    let is_shared_memory = || flags & SHARED != 0 && (flags & ANONYMOUS != 0 || is_zero());
    if pins && caller.is_balanced() || is_shared_memory() && is_too_much() {
        PreferHome(Cause::Pins)
    } else if flags & ANONYMOUS == 0 {
        files::check(Call::mmap, args, caller)
    } else {
        Local
    }
}

fn clone(flags: u64, exit_signal: u64, caller: &dyn Caller) -> Verdict {
    const VM: u64 = 0x100;
    const FS: u64 = 0x200;
    const FILES: u64 = 0x400;
    const SIGHAND: u64 = 0x800;
    const PARENT: u64 = 0x8000;
    const THREAD: u64 = 0x1_0000;
    /// The flags up to `CLONE_CHILD_SETTID` other than `CLONE_NEWNS`, and `CLONE_CLEAR_SIGHAND`.
    /// The others create namespaces, choose a cgroup, or are newer than this table.
    const KNOWN: u64 = 0x1_01fd_ff00;
    let is_ordinary = match flags & (THREAD | VFORK) {
        0 => {
            flags & (VM | FS | FILES) == 0
                && exit_signal == SIGCHLD
                && !caller.is_sandboxed()
                && !caller.is_pinned_by(DescriptorChange::Fork)
        }
        VFORK => flags & (FS | FILES | SIGHAND | PARENT) == 0 && !caller.is_sandboxed(),
        _ => flags & (FS | FILES) == FS | FILES,
    };
    if flags & !KNOWN != 0 {
        Home(Cause::Node)
    } else if flags & PARENT != 0 && !caller.has_parent_here() {
        relatives::check(Call::clone, &[flags, 0, 0, 0, 0, 0], caller)
    } else if !is_ordinary || caller.is_near_task_limit() {
        pins(caller)
    } else {
        Local
    }
}

fn prctl(args: &[u64; 6], caller: &dyn Caller) -> Verdict {
    const SET_PDEATHSIG: u32 = 1;
    const SET_CHILD_SUBREAPER: u32 = 36;
    const SET_NO_NEW_PRIVS: u32 = 38;
    const GET_AUXV: u32 = 0x4155_5856;
    const SET_VMA: u32 = 0x5356_4d41;
    match int(args[0]) {
        SET_PDEATHSIG => relatives::check(Call::prctl, args, caller),
        // It may adopt a child in a session or group that no restore could put it into.
        SET_CHILD_SUBREAPER if args[1] != 0 => pins(caller),
        // A restored child would inherit the flag.
        SET_NO_NEW_PRIVS if caller.has_children() => pins(caller),
        // These are credentials of one thread.
        8 | 24 | 28 | 47 if caller.has_other_threads() => pins(caller),
        // State that migrates: the dumpable flag, kept capabilities, the name, the bounding set,
        // secure bits, timer slack, the subreaper flag, `no_new_privs`, huge pages, ambient
        // capabilities, MDWE, timer IDs and the futex hash.
        3 | 4 | 7 | 8 | 15 | 16 | 23 | 24 | 27..=30 | 36..=39 | 41 | 42 | 47 | 65 | 77 | 78 => {
            Local
        }
        // The other `PR_GET_*` options.
        2 | 13 | 21 | 25 | 34 | 40 | 52 | 58 | 66 | 68 => Local,
        GET_AUXV | SET_VMA => Local,
        _ => pins(caller),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{
        check,
        tests::{syscall, Fake, MOVED},
    };
    use super::*;

    #[test]
    fn the_smallest_shared_mapping_counts() {
        let call = syscall("mmap", &[0, 1, 3, 0x21]);
        assert_eq!(check(&call, &MOVED), Local);
        assert_eq!(check(&call, &Fake { is_full: true, ..MOVED }), PreferHome(Cause::Pins));
    }

    #[test]
    fn only_a_binding_to_cpus_that_this_node_lacks_is_made_at_home() {
        let masks = [0b10, 0b110].map(u64::to_le_bytes);
        let caller = Fake { memory: masks.as_flattened(), ..MOVED };
        let bind = |address, caller: &Fake<'_>| {
            check(&syscall("sched_setaffinity", &[0, 8, address]), caller)
        };
        assert_eq!((bind(0, &caller), bind(8, &caller)), (Local, PreferHome(Cause::Pins)));
        assert_eq!(bind(0, &Fake { has_older_home: true, ..caller }), PreferHome(Cause::Pins));
    }

    #[test]
    fn a_thread_may_set_its_file_ids_to_what_they_are() {
        let threaded = Fake { is_full: true, ..MOVED };
        let is_local = |name, id| check(&syscall(name, &[id]), &threaded) == Local;
        assert_eq!([1000, 100].map(|id| is_local("setfsuid", id)), [true, false]);
        assert_eq!([1000, 100].map(|id| is_local("setfsgid", id)), [false, true]);
    }
}
