//! The request with which a restore helper makes a proxy free its PID. The job init describes
//! proxies, and is on the receiving side.

use crate::host::sys;
use nix::errno::Errno;
use nix::sys::signalfd::siginfo;

/// The signal that carries the request. Its default action is to ignore it.
const SIGNAL: i32 = libc::SIGURG;
/// The value that distinguishes it from other signals. Anyone who may signal a proxy can send it,
/// and gains nothing by that.
const VALUE: usize = 0x686f_6c6f_6e21;

/// Asks the proxy with this PID to exit. The caller has found the PID taken although it belongs to
/// a process on another node, so its holder is a proxy or is exiting anyway. Returns whether a
/// task still has the PID.
pub(super) fn ask_to_yield(pid: i32) -> bool {
    // A new proxy is root until it has taken on its user.
    matches!(sys::queue_signal(pid, SIGNAL, VALUE), Ok(()) | Err(Errno::EPERM))
}

/// Whether a proxy has received that request.
pub(crate) fn is_yield_request(info: &siginfo) -> bool {
    info.ssi_signo.cast_signed() == SIGNAL && info.ssi_ptr == VALUE as u64
}
