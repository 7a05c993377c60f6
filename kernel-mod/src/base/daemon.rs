//! Records which open file of `/dev/holon` belongs to holond. Only that file receives events.

use core::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use kapi::{thread::current_process, Errno, Result};

/// Open files are numbered from 1.
const DETACHED: u64 = 0;

static DAEMON: AtomicU64 = AtomicU64::new(DETACHED);

static PID: AtomicU32 = AtomicU32::new(0);

/// The daemon's PID in the initial PID namespace.
pub(crate) fn pid() -> Option<u32> {
    Some(PID.load(Ordering::Relaxed)).filter(|pid| *pid != 0 && is_attached())
}

/// Whether the open file with this ID is the daemon's.
pub(crate) fn owns_file(opener: u64) -> bool {
    DAEMON.load(Ordering::Acquire) == opener
}

pub(crate) fn is_attached() -> bool {
    !owns_file(DETACHED)
}

/// Registers an open file as the daemon's. Fails with `EBUSY` if another one is registered.
pub(crate) fn attach(opener: u64) -> Result {
    DAEMON.compare_exchange(DETACHED, opener, Ordering::AcqRel, Ordering::Acquire).map_err(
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
    DAEMON.store(DETACHED, Ordering::Release);
}
