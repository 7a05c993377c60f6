//! Records which open file of `/dev/holon` belongs to holond. Only that file receives events.

use core::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use kapi::{thread::current_process, Errno, Result};

/// Open files are numbered from 1.
const NOBODY: u64 = 0;

static DAEMON: AtomicU64 = AtomicU64::new(NOBODY);

static PID: AtomicU32 = AtomicU32::new(0);

/// The daemon's PID in the initial PID namespace.
pub(crate) fn pid() -> Option<u32> {
    Some(PID.load(Ordering::Relaxed)).filter(|pid| *pid != 0 && attached())
}

/// Whether the open file with this ID is the daemon's.
pub(crate) fn is(opener: u64) -> bool {
    DAEMON.load(Ordering::Acquire) == opener
}

pub(crate) fn attached() -> bool {
    !is(NOBODY)
}

/// Registers an open file as the daemon's. Fails with `EBUSY` if another one is registered.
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
