//! Dumps and restores the state of a process that a signal has stopped.

use ckpt::object::signal::GroupStop;
use kapi::task::{current::CurrentTask, group_stop as raw, Task};

/// `SIGSTOP`, `SIGTSTP`, `SIGTTIN` and `SIGTTOU`.
pub(crate) const SIGNALS: [u32; 4] = [19, 20, 21, 22];

fn from_raw(raw::GroupStop { phase, signo }: raw::GroupStop) -> GroupStop {
    match phase {
        raw::BEGUN => GroupStop::Begun(signo),
        raw::NOTIFIED => GroupStop::Notified(signo),
        raw::REPORTED => GroupStop::Reported(signo),
        raw::CONTINUED => GroupStop::Continued,
        _ => GroupStop::None,
    }
}

pub(crate) fn of(task: &Task) -> GroupStop {
    from_raw(task.group_stop())
}

/// Ends the caller's suspended stop without notifying its parent.
pub(crate) fn take(current: &CurrentTask) -> GroupStop {
    from_raw(current.take_group_stop())
}

/// Puts the caller's process into this state, from its return to user mode on.
pub(crate) fn restore(current: &CurrentTask, stop: GroupStop) {
    let phase = match stop {
        GroupStop::None => raw::NONE,
        GroupStop::Begun(_) => raw::BEGUN,
        GroupStop::Notified(_) => raw::NOTIFIED,
        GroupStop::Reported(_) => raw::REPORTED,
        GroupStop::Continued => raw::CONTINUED,
    };
    current.set_group_stop(raw::GroupStop { phase, signo: stop.signal().unwrap_or(0) });
}
