//! Carries start times and resource usage between the kernel and images, so that `/proc`,
//! `getrusage` and `wait4` report the same on every node.

use ckpt::object::{
    process_state::Zombie,
    thread::Thread,
    usage::{Times, Usage},
};
use kapi::task::{current::CurrentTask, relatives::Relative, usage as raw, Facts};
use netproto::Pid;

pub(crate) fn from_raw(usage: &raw::Usage) -> Usage {
    Usage { user_ns: usage.user_ns, system_ns: usage.system_ns, counters: usage.counters }
}

fn to_raw(usage: &Usage) -> raw::Usage {
    raw::Usage { user_ns: usage.user_ns, system_ns: usage.system_ns, counters: usage.counters }
}

/// What a process has used so far.
pub(crate) fn of_process(Facts { times, .. }: &Facts) -> Times {
    Times {
        own: from_raw(&times.own),
        children: from_raw(&times.children),
        started_ns: times.started_ns,
        peak_resident_pages: times.peak_resident_pages,
        peak_mapped_pages: times.peak_mapped_pages,
    }
}

/// Describes a child that has exited and was not waited for.
pub(crate) fn zombie(Relative { task, is }: &Relative, joins: bool) -> Zombie {
    Zombie {
        pid: Pid(is.pid),
        name: task.comm(),
        leads_group: is.group == is.pid,
        joins: Pid(if joins { is.group } else { 0 }),
        status: is.status as u16,
        started_ns: task.started_ns(),
        usage: from_raw(&task.total_usage()),
    }
}

/// Restores the values of the calling thread.
pub(crate) fn set_thread(current: &CurrentTask, thread: &Thread) {
    current.set_started(thread.started_ns);
    current.set_thread_usage(&to_raw(&thread.usage));
}

/// Restores the values of the calling process, after those of all its threads.
#[inline(never)]
pub(crate) fn set_process(current: &CurrentTask, times: &Times) {
    current.set_times(&raw::Times {
        own: to_raw(&times.own),
        children: to_raw(&times.children),
        started_ns: times.started_ns,
        peak_resident_pages: times.peak_resident_pages,
        peak_mapped_pages: times.peak_mapped_pages,
    });
}

/// Makes the calling process exit with a wait status, and with this usage for its parent to see.
pub(crate) fn exit(current: &CurrentTask, status: i32, usage: &Usage) {
    current.set_total_usage(&to_raw(usage));
    current.exit(status);
}
