//! Sets the attributes of the calling process that its next program inherits.

use holon_api::inherit::{signal_bit, Attributes};
use nix::errno::Errno;

/// Sets a scheduling policy that has no static priority.
pub(crate) fn set_policy(policy: i32) -> nix::Result<()> {
    let parameters = libc::sched_param { sched_priority: 0 };
    // SAFETY: reads the structure, which lives over the call.
    Errno::result(unsafe { libc::sched_setscheduler(0, policy, &raw const parameters) }).map(drop)
}

pub(crate) fn set_io_priority(priority: u16) -> nix::Result<()> {
    const WHO_PROCESS: i32 = 1;
    // SAFETY: takes numbers only.
    let result =
        unsafe { libc::syscall(libc::SYS_ioprio_set, WHO_PROCESS, 0, i32::from(priority)) };
    Errno::result(result).map(drop)
}

pub(crate) fn set_personality(personality: u32) -> nix::Result<()> {
    // SAFETY: takes a number, which affects only the layout of later mappings.
    Errno::result(unsafe { libc::personality(personality.into()) }).map(drop)
}

fn prctl(option: i32, first: u32, second: u32) -> nix::Result<()> {
    let [first, second, zero] = [first, second, 0].map(libc::c_ulong::from);
    // SAFETY: the options of this file take numbers only.
    Errno::result(unsafe { libc::prctl(option, first, second, zero, zero) }).map(drop)
}

/// Applies the options of `prctl`. Those that only tune the kernel may be missing from it.
pub(crate) fn set_memory_options(wanted: &Attributes) -> nix::Result<()> {
    const PR_SET_SPECULATION_CTRL: i32 = 53;
    if wanted.thp_disable != 0 {
        let _ = prctl(libc::PR_SET_THP_DISABLE, 1, wanted.thp_disable & !1);
    }
    if wanted.memory_merge {
        let _ = prctl(libc::PR_SET_MEMORY_MERGE, 1, 0);
    }
    for (feature, value) in (0..).zip(wanted.speculation).filter(|(_, value)| *value != 0) {
        match prctl(PR_SET_SPECULATION_CTRL, feature, value) {
            // This machine has one setting for all processes, or a CPU that needs none.
            Err(Errno::ENXIO | Errno::EPERM) => {}
            other => other?,
        }
    }
    match wanted.deny_write_execute {
        0 => Ok(()),
        flags => prctl(libc::PR_SET_MDWE, flags, 0),
    }
}

/// Ignores and blocks exactly these signals, including real-time ones.
pub(crate) fn set_signals(ignored: u64, blocked: u64) -> nix::Result<()> {
    for signal in 1..=64 {
        let action = if ignored & signal_bit(signal) == 0 { libc::SIG_DFL } else { libc::SIG_IGN };
        // SAFETY: neither action runs code of ours. The call fails only for the signals that the
        // kernel or the C library reserves.
        unsafe { libc::signal(signal, action) };
    }
    super::sys::block_signals(blocked)
}
