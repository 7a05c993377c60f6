//! The calls of a balanced job at its home whose result may depend on a process on another node.
//!
//! Signals and IDs are forwarded. For any other such call, the trees that it concerns are
//! *recalled* to the home, and it is made again. A *stand-in* is a surrogate or a proxy process.

use super::{
    calls::Call,
    int,
    relatives::{cpu_clock_owner, is_id, Membership, Target, IOPRIO_WHO_PROCESS, PRIO_PROCESS},
    Syscall,
};

/// What a call needs from other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The delivery of a signal.
    Signal {
        /// The receiver.
        target: Target,
        /// The signal's number.
        number: u32,
        /// The address of its `siginfo_t`, if the caller provides that.
        info: Option<u64>,
    },
    /// The group or session of a process; 0 is the caller.
    Id(Membership, u32),
    /// The process or thread with this ID.
    Task(u32),
    /// For `pidfd_open`, the process with this ID, unless it has a surrogate here.
    Descendant(u32),
    /// For `kcmp`, the two tasks with these IDs.
    Tasks(u32, u32),
    /// For `capget`, the task whose ID follows the version in the header at this address.
    TaskInHeader(u64),
    /// The process whose pidfd has this descriptor.
    TaskOfPidFd(u32),
    /// For `wait4`, the ID that this group has at home. An orphan that has returned is in a
    /// substitute for its group.
    Wait(u32),
    /// The same for `waitid`.
    WaitId(u32),
    /// For `setpgid`, the child and a member of its new group. Either ID may be 0.
    SetGroup {
        /// The process.
        pid: u32,
        /// The group.
        group: u32,
    },
    /// For `pidfd_send_signal`, the process whose directory in `/proc` has this descriptor. Each
    /// move gives a descendant another one.
    Directory(u32),
    /// All descendants of the caller, which has become a subreaper.
    Descendants,
}

/// When a call must not run before its need is met.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// A stand-in serves it.
    Never,
    /// If it names a proxy process.
    ForProxy,
    /// If it names a stand-in, or a process that is leaving.
    ForStandIn,
    /// In any case.
    Always,
}

/// How to notice that a call has a need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Watch {
    /// The need.
    pub need: Need,
    /// When the call is held back for it.
    pub hold: Hold,
    /// The task that `hold` concerns.
    pub id: u32,
    /// The index of the argument that names it, which is 0 or 1.
    pub argument: usize,
    /// The result after which a call that was not held back has the need. It can be made again.
    pub result: i32,
}

const EPERM: i32 = 1;
const ESRCH: i32 = 3;
const ECHILD: i32 = 10;
const EINVAL: i32 = 22;

/// `None` if the home's kernel always gives the right result.
pub fn check(syscall: &Syscall) -> Option<Watch> {
    use Hold::{Always, ForStandIn, Never};
    const P_PGID: u32 = 2;
    const PR_SET_CHILD_SUBREAPER: u32 = 36;
    let args = &syscall.args;
    let [first, second, third, ..] = args.map(int);
    let watch = |need, hold| Watch { need, hold, id: first, argument: 0, result: -ESRCH };
    let signal = |target, number, info| {
        is_id(first).then(|| watch(Need::Signal { target, number, info }, Never))
    };
    let thread = Target::Thread { id: second, process: first };
    match Call::from_number(syscall.number)? {
        Call::kill if is_id(first) => signal(Target::Process(first), second, None),
        // The group 1 stands for all processes.
        Call::kill if first != u32::MAX => {
            let target = Target::Group(first.wrapping_neg());
            Some(watch(Need::Signal { target, number: second, info: None }, Always))
        }
        Call::tkill => signal(Target::Thread { id: first, process: 0 }, second, None),
        Call::tgkill => signal(thread, third, None),
        Call::rt_sigqueueinfo => signal(Target::Process(first), second, Some(args[2])),
        Call::rt_tgsigqueueinfo => signal(thread, third, Some(args[3])),
        Call::pidfd_send_signal => Some(watch(Need::Directory(first), Never)),
        // A proxy and an orphan that has returned are in another group than their programs expect.
        Call::getpgrp => Some(watch(Need::Id(Membership::Group, 0), Always)),
        Call::getpgid | Call::getsid if first != 0 && !is_id(first) => None,
        Call::getpgid => Some(watch(Need::Id(Membership::Group, first), Always)),
        Call::getsid => Some(watch(Need::Id(Membership::Session, first), Always)),
        Call::setpgid if first != 0 || second != 0 => {
            let need = Need::SetGroup { pid: first, group: second };
            Some(Watch { result: -EPERM, ..watch(need, ForStandIn) })
        }
        Call::wait4 if is_id(!first) => {
            Some(Watch { result: -ECHILD, ..watch(Need::Wait(first.wrapping_neg()), Never) })
        }
        Call::waitid if first == P_PGID && is_id(second) => {
            Some(Watch { result: -ECHILD, ..watch(Need::WaitId(second), Never) })
        }
        // The flag is set first, which keeps further descendants from leaving.
        Call::prctl if first == PR_SET_CHILD_SUBREAPER && args[1] != 0 => {
            Some(Watch { result: 0, ..watch(Need::Descendants, Never) })
        }
        call => of_task(call, args),
    }
}

/// The calls that recall the task which they name.
fn of_task(call: Call, args: &[u64; 6]) -> Option<Watch> {
    use Hold::{Always, ForProxy, ForStandIn, Never};
    const PTRACE_ATTACH: u64 = 16;
    const PTRACE_SEIZE: u64 = 0x4206;
    let [first, second, ..] = args.map(int);
    let watch = |need, hold| Watch { need, hold, id: first, argument: 0, result: -ESRCH };
    let of_first = |need, hold| is_id(first).then(|| watch(need, hold));
    let of_second = |hold| {
        is_id(second).then(|| Watch { id: second, argument: 1, ..watch(Need::Task(second), hold) })
    };
    match call {
        // A surrogate exits with its process, but a proxy does not.
        Call::pidfd_open => of_first(Need::Descendant(first), ForProxy),
        // Monitors such as `htop` ask these of each process that they list.
        Call::getpriority if first == PRIO_PROCESS => of_second(Never),
        Call::ioprio_get if first == IOPRIO_WHO_PROCESS => of_second(Never),
        Call::sched_getaffinity
        | Call::sched_getparam
        | Call::sched_getscheduler
        | Call::sched_getattr
        | Call::sched_rr_get_interval => of_first(Need::Task(first), Never),
        Call::capget => Some(watch(Need::TaskInHeader(args[0]), Never)),
        Call::clock_gettime | Call::clock_getres | Call::clock_nanosleep | Call::timer_create => {
            let owner = cpu_clock_owner(first).filter(|it| is_id(*it))?;
            Some(Watch { id: owner, result: -EINVAL, ..watch(Need::Task(owner), ForStandIn) })
        }
        Call::kcmp if first == second => of_first(Need::Task(first), ForStandIn),
        Call::kcmp if is_id(second) => of_first(Need::Tasks(first, second), Always),
        Call::pidfd_getfd | Call::process_madvise if i32::try_from(first).is_ok() => {
            Some(watch(Need::TaskOfPidFd(first), Always))
        }
        Call::setpriority if first == PRIO_PROCESS => of_second(ForStandIn),
        Call::ioprio_set if first == IOPRIO_WHO_PROCESS => of_second(ForStandIn),
        Call::ptrace if [PTRACE_ATTACH, PTRACE_SEIZE].contains(&args[0]) => of_second(ForStandIn),
        Call::sched_setaffinity
        | Call::sched_setparam
        | Call::sched_setscheduler
        | Call::sched_setattr
        | Call::prlimit64
        | Call::get_robust_list
        | Call::process_vm_readv
        | Call::process_vm_writev
        | Call::migrate_pages
        | Call::move_pages => of_first(Need::Task(first), ForStandIn),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::syscall;
    use super::*;

    fn watch(name: &str, args: &[u64]) -> Option<(Need, Hold, usize)> {
        check(&syscall(name, args)).map(|it| (it.need, it.hold, it.argument))
    }

    #[test]
    fn calls_on_the_caller_are_not_watched() {
        for name in ["prlimit64", "sched_getaffinity", "setpriority", "setpgid", "prctl"] {
            assert_eq!(watch(name, &[0, 0]), None, "{name}");
        }
        assert_eq!(watch("kill", &[u64::MAX, 15]), None);
    }

    #[test]
    fn a_stand_in_serves_only_what_does_not_change_its_process() {
        assert_eq!(watch("getpriority", &[0, 7]), Some((Need::Task(7), Hold::Never, 1)));
        assert_eq!(watch("setpriority", &[0, 7]), Some((Need::Task(7), Hold::ForStandIn, 1)));
        assert_eq!(watch("pidfd_open", &[7]), Some((Need::Descendant(7), Hold::ForProxy, 0)));
        assert_eq!(watch("ptrace", &[16, 7]), Some((Need::Task(7), Hold::ForStandIn, 1)));
        assert_eq!(watch("ptrace", &[7, 7]), None);
    }

    #[test]
    fn a_task_is_also_found_in_a_clock_a_header_or_a_pidfd() {
        let clock_of = |pid: u32| u64::from(!pid << 3 | 2);
        let found = check(&syscall("clock_gettime", &[clock_of(7)]));
        assert_eq!(
            found.map(|it| (it.need, it.hold, it.id)),
            Some((Need::Task(7), Hold::ForStandIn, 7))
        );
        assert_eq!(watch("clock_gettime", &[clock_of(0)]), None);
        assert_eq!(watch("clock_gettime", &[1]), None);
        assert_eq!(watch("capget", &[64]), Some((Need::TaskInHeader(64), Hold::Never, 0)));
        assert_eq!(watch("pidfd_getfd", &[0]), Some((Need::TaskOfPidFd(0), Hold::Always, 0)));
        assert_eq!(watch("kcmp", &[7, 8]), Some((Need::Tasks(7, 8), Hold::Always, 0)));
    }

    #[test]
    fn only_a_wait_for_a_named_group_is_watched() {
        assert_eq!(watch("wait4", &[7u64.wrapping_neg()]), Some((Need::Wait(7), Hold::Never, 0)));
        assert_eq!(watch("waitid", &[2, 7]), Some((Need::WaitId(7), Hold::Never, 0)));
        for pid in [u64::MAX, 0, 7] {
            assert_eq!(watch("wait4", &[pid]), None);
        }
        assert_eq!(watch("waitid", &[1, 7]), None);
    }

    #[test]
    fn a_signal_to_a_group_is_always_held() {
        let to = |group| Need::Signal { target: Target::Group(group), number: 15, info: None };
        assert_eq!(watch("kill", &[7u64.wrapping_neg(), 15]), Some((to(7), Hold::Always, 0)));
        assert_eq!(watch("kill", &[0, 15]), Some((to(0), Hold::Always, 0)));
    }

    #[test]
    fn a_subreaper_recalls_its_descendants_once_it_is_one() {
        let found = check(&syscall("prctl", &[36, 1])).map(|it| (it.need, it.hold, it.result));
        assert_eq!(found, Some((Need::Descendants, Hold::Never, 0)));
        assert_eq!(watch("prctl", &[36, 0]), None);
    }
}
