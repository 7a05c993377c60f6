//! The sysctl `log_level`.

use core::sync::atomic::{AtomicU64, Ordering};

/// How much the module writes to the kernel log: 0 nothing, 1 errors, 2 warnings, 3 information,
/// 4 debugging, 5 tracing.
pub(crate) static LOG_LEVEL: AtomicU64 = AtomicU64::new(3);

/// Passes the current value to the logger.
pub(crate) fn apply() {
    kapi::logger::set_level(LOG_LEVEL.load(Ordering::Relaxed));
}
