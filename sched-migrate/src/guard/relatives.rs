//! The calls that concern other processes, process groups and sessions.

use super::{
    calls::Call,
    int, Caller, Cause, Forward, Syscall,
    Verdict::{self, Home, Local, PreferHome},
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
    /// `setpgid` makes any other process the leader of a group.
    StartGroup(u32),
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
    /// `pidfd_send_signal` with this descriptor, which may be a process's directory in `/proc`.
    SignalThrough(u32),
}

fn forward(request: Request) -> Verdict {
    Verdict::Forward(Forward::Relatives(request))
}

pub(super) fn check(call: Call, args: &[u64; 6], caller: &dyn Caller) -> Verdict {
    const P_PGID: u32 = 2;
    const SIGNAL_MAX: u64 = 64;
    const PIDFD_THREAD: u32 = 0o200;
    let [first, second, third, ..] = args.map(int);
    let of_self = |pid| if pid == 0 { Local } else { process(pid, caller) };
    let or_own = |pid| if pid == 0 { caller.pid() } else { pid };
    let thread = Target::Thread { id: second, process: first };
    let splits = |step| caller.is_balanced() && caller.splits_shared_state(step);
    let leads = || [first, second].map(or_own) == [caller.pid(); 2];
    let leaves = |pid| caller.is_balanced() && caller.would_leave_children(pid);
    let pins = PreferHome(Cause::Pins);
    match call {
        Call::exit_group if splits(Detachment::Exit) => pins,
        Call::setsid if splits(Detachment::NewGroup) => pins,
        Call::setpgid if leads() && splits(Detachment::NewGroup) => pins,
        // A restore could not put the children into a group that their parent is not in.
        Call::setsid if leaves(caller.pid()) => PreferHome(Cause::JobControl),
        Call::setpgid if leaves(or_own(first)) => PreferHome(Cause::JobControl),
        Call::pidfd_open if second & PIDFD_THREAD != 0 && caller.is_balanced() => pins,
        Call::timer_create if caller.is_balanced() && !is_movable_clock(first, caller) => pins,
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
        Call::pidfd_send_signal if is_scope(int(args[3])) => forward(Request::SignalThrough(first)),
        // These name no group, or fail for their arguments.
        Call::exit_group
        | Call::wait4
        | Call::waitid
        | Call::prctl
        | Call::pidfd_send_signal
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

const PIDFD_SIGNAL_THREAD: u32 = 1;
const PIDFD_SIGNAL_THREAD_GROUP: u32 = 2;
const PIDFD_SIGNAL_PROCESS_GROUP: u32 = 4;

fn is_scope(flags: u32) -> bool {
    matches!(
        flags,
        0 | PIDFD_SIGNAL_THREAD | PIDFD_SIGNAL_THREAD_GROUP | PIDFD_SIGNAL_PROCESS_GROUP
    )
}

/// The call that has the checks and the effect of `pidfd_send_signal` on the process `pid`, if one
/// differs from it only in the number and the first argument.
pub fn signal_by_pid(call: &Syscall, pid: u32, caller: &dyn Caller) -> Option<Syscall> {
    const KILL: u32 = 62;
    const RT_SIGQUEUEINFO: u32 = 129;
    const TKILL: u32 = 200;
    let [_, signal, info, flags, ..] = call.args;
    // `rt_sigqueueinfo` would overwrite a wrong `si_signo` instead of refusing it.
    let is_consistent = || caller.word(info).is_none_or(|first| int(first) == int(signal));
    let number = match (int(flags), info) {
        (0 | PIDFD_SIGNAL_THREAD_GROUP, 0) => KILL,
        (0 | PIDFD_SIGNAL_THREAD_GROUP, _) if is_consistent() => RT_SIGQUEUEINFO,
        (PIDFD_SIGNAL_THREAD, 0) => TKILL,
        _ => return None,
    };
    // `kill` takes other IDs for process groups.
    if !is_id(pid) {
        return None;
    }
    Some(Syscall { number, args: [pid.into(), signal, info, 0, 0, 0] })
}

pub(super) const PRIO_PROCESS: u32 = 0;
pub(super) const IOPRIO_WHO_PROCESS: u32 = 1;

/// The process or thread whose CPU time a clock measures. A negative clock ID consists of the
/// complement of a PID or a descriptor, and three bits for its kind.
pub(super) fn cpu_clock_owner(clock: u32) -> Option<u32> {
    const OF_DESCRIPTOR: u32 = 3;
    (i32::try_from(clock).is_err() && clock & 7 != OF_DESCRIPTOR).then_some(!clock >> 3)
}

/// Whether a timer on this clock can move. One on a process elsewhere needs the home anyway.
fn is_movable_clock(clock: u32, caller: &dyn Caller) -> bool {
    const OF_THREAD: u32 = 4;
    const ALARM_CLOCKS: [u32; 2] = [8, 9];
    let is_other = |pid| clock & OF_THREAD == 0 && pid != caller.pid() && caller.runs_here(pid);
    !ALARM_CLOCKS.contains(&clock) && !cpu_clock_owner(clock).is_some_and(is_other)
}

fn process(id: u32, caller: &dyn Caller) -> Verdict {
    if caller.runs_here(id) {
        Local
    } else {
        Home(Cause::OtherProcess).if_balanced(caller)
    }
}

pub(super) fn is_id(argument: u32) -> bool {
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
    } else if leads && is_id(pid) {
        forward(Request::StartGroup(pid))
    } else if leads || !is_id(group) {
        Local
    } else {
        forward(Request::Join { pid, group })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{in_any_job, syscall, verdict, Fake, MOVED};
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
    fn a_signal_through_a_directory_becomes_one_by_pid() {
        let through = |flags| in_any_job("pidfd_send_signal", &[9, 15, 0, flags], &[]);
        assert_eq!(through(0), forward(Request::SignalThrough(9)));
        assert_eq!([through(3), through(8)], [Local; 2]);
        // A `siginfo_t` for signal 15 is at address 8.
        let memory = [0, 15].map(u64::to_le_bytes);
        let caller = Fake { memory: memory.as_flattened(), ..MOVED };
        let name = |pid, signal, info, flags| {
            let call = syscall("pidfd_send_signal", &[9, signal, info, flags]);
            let call = signal_by_pid(&call, pid, &caller)?;
            assert_eq!(call.args[..3], [5, signal, info]);
            super::super::call_name(call.number)
        };
        assert_eq!([name(5, 15, 0, 0), name(5, 15, 0, 2)], [Some("kill"); 2]);
        assert_eq!(name(5, 15, 0, 1), Some("tkill"));
        assert_eq!([name(5, 15, 8, 0), name(5, 15, 999, 0)], [Some("rt_sigqueueinfo"); 2]);
        assert_eq!([name(5, 9, 8, 0), name(5, 15, 8, 1), name(5, 15, 0, 4)], [None; 3]);
        assert_eq!([name(0, 15, 0, 0), name(u32::MAX, 15, 0, 0)], [None; 2]);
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
        assert_eq!(verdict("setpgid", &[21, 0]), forward(Request::StartGroup(21)));
        assert_eq!(verdict("setpgid", &[21, 7]), forward(Request::Join { pid: 21, group: 7 }));
    }

    #[test]
    fn a_descendant_leaves_its_children_in_a_group_only_at_home() {
        assert_eq!(verdict("setpgid", &[22, 0]), PreferHome(Cause::JobControl));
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
