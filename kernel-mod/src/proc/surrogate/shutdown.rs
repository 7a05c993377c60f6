//! Keeps the kills of this node's shutdown from being reported as ordinary exits.

use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use netproto::Slot;

use super::record::ExitStatus;
use crate::net;

/// See [`holon_uapi::admission::ADMISSION_ENDING`].
static SHUTTING_DOWN: AtomicBool = AtomicBool::new(false);

/// A bit for each node that was not notified of an exit because of the shutdown.
static UNNOTIFIED_PEERS: AtomicU64 = AtomicU64::new(0);

const SIGKILL: i32 = 9;

/// Whether this node is shutting down and killing its remaining processes.
pub(crate) fn is_shutting_down() -> bool {
    SHUTTING_DOWN.load(Ordering::SeqCst)
}

/// Whether a body or surrogate was killed by this node's shutdown. Its exit is then not reported:
/// `peer`, which has the other task, learns of it when the session ends, as after a power failure.
pub(crate) fn is_lost(peer: Slot, ended: &ExitStatus) -> bool {
    if !is_shutting_down() || ended.status & 0x7f != SIGKILL {
        return false;
    }
    UNNOTIFIED_PEERS.fetch_or(1 << peer.get(), Ordering::SeqCst);
    // If the shutdown was cancelled just now, the bit may never be read.
    is_shutting_down()
}

/// Starts or cancels a shutdown. Cancelling ends the sessions with the `UNNOTIFIED_PEERS`.
pub(crate) fn set_shutting_down(is_ending: bool) {
    SHUTTING_DOWN.store(is_ending, Ordering::SeqCst);
    if !is_ending {
        let untold = UNNOTIFIED_PEERS.swap(0, Ordering::SeqCst);
        Slot::all().filter(|slot| untold & 1 << slot.get() != 0).for_each(net::end_session);
    }
}
