//! The calls that concern other processes, process groups and sessions.

use super::{
    calls::Call,
    int, Caller, Cause, Forward,
    Verdict::{self, Home, Local},
};

/// The process group or the session of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Membership {
    /// Its process group.
    Group,
    /// Its session.
    Session,
}

/// One of the two steps, in either order, by which a process becomes a daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detachment {
    /// The caller exits, and orphans its children.
    Exit,
    /// The caller starts a process group or session.
    NewGroup,
}

/// The receiver of a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// A process.
    Process(u32),
    /// A thread.
    Thread {
        /// Its ID.
        id: u32,
        /// The process that it must belong to, or 0.
        process: u32,
    },
    /// A process group; 0 is the caller's.
    Group(u32),
}

/// A call whose result may depend on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// `getppid`.
    Parent,
    /// `PR_SET_PDEATHSIG` with this signal.
    DeathSignal(u32),
    /// `kill` and its relatives.
    Signal {
        /// The receiver.
        target: Target,
        /// The signal's number.
        number: u32,
        /// The address of its `siginfo_t`, if the caller provides that.
        info: Option<u64>,
    },
    /// `getpgid` or `getsid` of a process.
    Id(Membership, u32),
    /// A process whose parent is not on this node starts a group or session.
    Lead(Membership),
    /// `setpgid` into an existing group.
    Join {
        /// The process.
        pid: u32,
        /// The group.
        group: u32,
    },
    /// `wait4` for the children in this group.
    Wait(u32),
    /// The same with `waitid`.
    WaitId(u32),
    /// `pidfd_open` of another process on this node.
    Open(u32),
}

fn forward(request: Request) -> Verdict {
    Verdict::Forward(Forward::Relatives(request))
}

pub(super) fn check(call: Call, args: &[u64; 6], caller: &dyn Caller) -> Verdict {
    const P_PGID: u32 = 2;
    const SIGNAL_MAX: u64 = 64;
    let [first, second, third, ..] = args.map(int);
    let of_self = |pid| if pid == 0 { Local } else { process(pid, caller) };
    let or_own = |pid| if pid == 0 { caller.pid() } else { pid };
    let thread = Target::Thread { id: second, process: first };
    let splits = |step| caller.is_balanced() && caller.splits_shared_state(step);
    let leads = || [first, second].map(or_own) == [caller.pid(); 2];
    let pins = Verdict::PreferHome(Cause::Pins);
    match call {
        Call::exit_group if splits(Detachment::Exit) => pins,
        Call::setsid if splits(Detachment::NewGroup) => pins,
        Call::setpgid if leads() && splits(Detachment::NewGroup) => pins,
        // The first two stand for `CLONE_PARENT` and `PR_SET_PDEATHSIG`.
        Call::clone | Call::prctl | Call::getppid | Call::setsid if caller.has_parent_here() => {
            Local
        }
        Call::prctl if args[1] <= SIGNAL_MAX => forward(Request::DeathSignal(second)),
        Call::getppid => forward(Request::Parent),
        Call::setsid => forward(Request::Lead(Membership::Session)),
        Call::setpgid => set_group(or_own(first), second, caller),
        Call::getpgrp => forward(Request::Id(Membership::Group, caller.pid())),
        Call::getpgid => forward(Request::Id(Membership::Group, or_own(first))),
        Call::getsid => forward(Request::Id(Membership::Session, or_own(first))),
        Call::wait4 if is_id(!first) => forward(Request::Wait(first.wrapping_neg())),
        Call::waitid if first == P_PGID && is_id(second) => forward(Request::WaitId(second)),
        Call::kill if is_id(first) => signal(Target::Process(first), second, None, caller),
        Call::kill => signal(Target::Group(first.wrapping_neg()), second, None, caller),
        Call::tkill => signal(Target::Thread { id: first, process: 0 }, second, None, caller),
        Call::tgkill if is_id(first) => signal(thread, third, None, caller),
        Call::rt_sigqueueinfo => signal(Target::Process(first), second, Some(args[2]), caller),
        Call::rt_tgsigqueueinfo if is_id(first) => signal(thread, third, Some(args[3]), caller),
        // These name no group, or fail for their arguments.
        Call::exit_group
        | Call::wait4
        | Call::waitid
        | Call::prctl
        | Call::tgkill
        | Call::rt_tgsigqueueinfo => Local,
        Call::pidfd_open if !is_id(first) || first == caller.pid() => Local,
        Call::pidfd_open if caller.runs_here(first) => forward(Request::Open(first)),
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
        _ => Home(Cause::OtherProcess).if_balanced(caller),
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
        Home(Cause::OtherProcess).if_balanced(caller)
    }
}

fn is_id(argument: u32) -> bool {
    i32::try_from(argument).is_ok_and(|id| id > 0)
}

fn signal(target: Target, number: u32, info: Option<u64>, caller: &dyn Caller) -> Verdict {
    let needs_home = match target {
        // Every node has an init of its own, with the same owner.
        Target::Process(1) | Target::Thread { id: 1, .. } if number == 0 => return Local,
        // The group 1 stands for all processes.
        Target::Process(1) | Target::Thread { id: 1, .. } | Target::Group(1) => true,
        Target::Process(id) | Target::Thread { id, .. } if !is_id(id) => return Local,
        Target::Process(id) | Target::Thread { process: id, .. } if id == caller.pid() => {
            return Local
        }
        _ => false,
    };
    if needs_home {
        Home(Cause::OtherProcess).if_balanced(caller)
    } else {
        forward(Request::Signal { target, number, info })
    }
}

fn set_group(pid: u32, group: u32, caller: &dyn Caller) -> Verdict {
    let leads = group == 0 || group == pid;
    if leads && pid == caller.pid() && !caller.has_parent_here() {
        forward(Request::Lead(Membership::Group))
    } else if leads || !is_id(group) {
        Local
    } else {
        forward(Request::Join { pid, group })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{in_any_job, verdict};
    use super::*;

    fn sends(target: Target, info: Option<u64>) -> Verdict {
        forward(Request::Signal { target, number: 15, info })
    }

    #[test]
    fn signals_are_forwarded_in_every_job() {
        let thread = Target::Thread { id: 6, process: 5 };
        assert_eq!(in_any_job("kill", &[5, 15], &[]), sends(Target::Process(5), None));
        assert_eq!(in_any_job("kill", &[0, 15], &[]), sends(Target::Group(0), None));
        assert_eq!(
            in_any_job("kill", &[7u64.wrapping_neg(), 15], &[]),
            sends(Target::Group(7), None)
        );
        assert_eq!(in_any_job("tgkill", &[5, 6, 15], &[]), sends(thread, None));
        assert_eq!(in_any_job("rt_tgsigqueueinfo", &[5, 6, 15, 64], &[]), sends(thread, Some(64)));
    }

    #[test]
    fn own_threads_and_invalid_ids_are_left_to_the_kernel() {
        for ids in [[20, 99], [0, 6], [5, 0], [5, u64::MAX]] {
            assert_eq!(in_any_job("tgkill", &ids, &[]), Local, "{ids:?}");
        }
        assert_eq!(in_any_job("rt_sigqueueinfo", &[0, 15], &[]), Local);
        assert_eq!(in_any_job("wait4", &[u64::MAX], &[]), Local);
    }

    #[test]
    fn the_init_and_all_processes_are_signalled_at_home() {
        assert_eq!(verdict("kill", &[1, 15]), Home(Cause::OtherProcess));
        assert_eq!(verdict("kill", &[u64::MAX, 0]), Home(Cause::OtherProcess));
        assert_eq!(verdict("kill", &[1, 0]), Local);
    }

    #[test]
    fn only_the_root_needs_its_surrogate_to_start_a_group() {
        assert_eq!(verdict("setpgid", &[0, 20]), forward(Request::Lead(Membership::Group)));
        assert_eq!(verdict("setpgid", &[21, 0]), Local);
        assert_eq!(verdict("setpgid", &[21, 7]), forward(Request::Join { pid: 21, group: 7 }));
    }

    #[test]
    fn other_calls_on_a_process_need_its_node() {
        let cpu_clock = |pid: u64| !pid << 3 | 2;
        assert_eq!(verdict("prlimit64", &[21]), Local);
        assert_eq!(verdict("prlimit64", &[5]), Home(Cause::OtherProcess));
        assert_eq!(verdict("clock_gettime", &[cpu_clock(21)]), Local);
        assert_eq!(verdict("clock_gettime", &[cpu_clock(5)]), Home(Cause::OtherProcess));
    }
}
