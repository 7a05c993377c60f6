//! The daemon: the one opener of the device that is told of events.

use core::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use kapi::{thread::current_process, Errno, Result};

/// No opener's number.
const NOBODY: u64 = 0;

static DAEMON: AtomicU64 = AtomicU64::new(NOBODY);

/// The process that is the daemon.
static PID: AtomicU32 = AtomicU32::new(0);

/// The daemon's process, in the first pid namespace.
pub(crate) fn pid() -> Option<u32> {
    Some(PID.load(Ordering::Relaxed)).filter(|pid| *pid != 0 && attached())
}

/// Whether an opener is the daemon.
pub(crate) fn is(opener: u64) -> bool {
    DAEMON.load(Ordering::Acquire) == opener
}

/// Whether there is a daemon.
pub(crate) fn attached() -> bool {
    !is(NOBODY)
}

/// Makes an opener the daemon; `EBUSY` if there is another.
pub(crate) fn attach(opener: u64) -> Result {
    DAEMON.compare_exchange(NOBODY, opener, Ordering::AcqRel, Ordering::Acquire).map_err(
        |other| {
            if other == opener {
                Errno::EEXIST
            } else {
                Errno::EBUSY
            }
        },
    )?;
    PID.store(current_process(), Ordering::Relaxed);
    Ok(())
}

pub(crate) fn detach() {
    DAEMON.store(NOBODY, Ordering::Release);
}
