//! Injects allocation failures. Active only with the feature `selftest`.
//!
//! A test sets a countdown to N and runs an operation, whose Nth allocation then fails. If the
//! countdown has not reached zero afterwards, the operation made fewer allocations.
//!
//! - [`FAIL_IN`] counts page allocations in any task.
//! - [`FAIL_PROGRAM_IN`] counts the module's heap allocations in user tasks. Small allocations do
//!   not fail in kernel threads.
//! - [`STARVE_KILLED`] fails all heap allocations in a user task that is being killed, as can
//!   happen to an OOM victim.

#[cfg(feature = "selftest")]
use core::sync::atomic::{AtomicU64, Ordering};

#[cfg(feature = "selftest")]
use crate::{raw, thread::fatal_signal_pending};

use crate::errno::{Errno, Result};

/// The countdown of page allocations. 0 disables it.
#[cfg(feature = "selftest")]
pub static FAIL_IN: AtomicU64 = AtomicU64::new(0);

/// The countdown of heap allocations in user tasks. 0 disables it.
#[cfg(feature = "selftest")]
pub static FAIL_PROGRAM_IN: AtomicU64 = AtomicU64::new(0);

/// If nonzero, heap allocations fail in user tasks with a fatal signal pending.
#[cfg(feature = "selftest")]
pub static STARVE_KILLED: AtomicU64 = AtomicU64::new(0);

#[cfg(feature = "selftest")]
fn count_down(left: &AtomicU64) -> bool {
    let next = |left: u64| left.checked_sub(1);
    left.fetch_update(Ordering::AcqRel, Ordering::Relaxed, next) == Ok(1)
}

/// Counts a page allocation, and returns whether it must fail.
#[cfg(feature = "selftest")]
pub(crate) fn should_fail_page() -> bool {
    count_down(&FAIL_IN)
}

#[cfg(not(feature = "selftest"))]
pub(crate) const fn should_fail_page() -> bool {
    false
}

/// Counts a heap allocation, and returns whether it must fail.
#[cfg(feature = "selftest")]
pub(crate) fn should_fail_heap() -> bool {
    if FAIL_PROGRAM_IN.load(Ordering::Relaxed) | STARVE_KILLED.load(Ordering::Relaxed) == 0 {
        return false;
    }
    // SAFETY: the function has no preconditions.
    if unsafe { raw::kpi_mm_current() }.is_null() {
        return false;
    }
    let is_starved = STARVE_KILLED.load(Ordering::Relaxed) != 0 && fatal_signal_pending();
    is_starved || count_down(&FAIL_PROGRAM_IN)
}

#[cfg(not(feature = "selftest"))]
pub(crate) const fn should_fail_heap() -> bool {
    false
}

/// The injection point for an object that a shim is about to allocate.
pub(crate) fn check_alloc() -> Result {
    if should_fail_heap() {
        return Err(Errno::ENOMEM);
    }
    Ok(())
}
