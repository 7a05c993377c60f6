//! Allocations that fail on demand: only in modules built with the feature `selftest`.
//!
//! A test sets one of the numbers and does something: the allocation with that number fails, as if
//! there were no memory, and no other. What is left of the number when it is done says whether
//! there were as many.
//!
//! [`FAIL_IN`] counts pages, whoever wants them. [`FAIL_PROGRAM_IN`] counts the module's own
//!   objects, in tasks of programs: small allocations of the kernel's threads don't fail.
//!   [`STARVE_KILLED`] makes all of these fail in tasks that are being killed, as it is with the
//!     victims of the OOM killer.

#[cfg(feature = "selftest")]
use core::sync::atomic::{AtomicU64, Ordering};

#[cfg(feature = "selftest")]
use crate::{raw, thread::fatal_signal_pending};

use crate::errno::{Errno, Result};

/// Pages until one fails; 0: none does.
#[cfg(feature = "selftest")]
pub static FAIL_IN: AtomicU64 = AtomicU64::new(0);

/// Objects until one fails in a program's task; 0: none does.
#[cfg(feature = "selftest")]
pub static FAIL_PROGRAM_IN: AtomicU64 = AtomicU64::new(0);

/// Unless 0, a task that is being killed gets no memory.
#[cfg(feature = "selftest")]
pub static STARVE_KILLED: AtomicU64 = AtomicU64::new(0);

#[cfg(feature = "selftest")]
fn is_last(left: &AtomicU64) -> bool {
    let next = |left: u64| left.checked_sub(1);
    left.fetch_update(Ordering::AcqRel, Ordering::Relaxed, next) == Ok(1)
}

/// Whether this page is the one that fails.
#[cfg(feature = "selftest")]
pub(crate) fn is_due() -> bool {
    is_last(&FAIL_IN)
}

/// Whether this page is the one that fails.
#[cfg(not(feature = "selftest"))]
pub(crate) const fn is_due() -> bool {
    false
}

/// Whether this object is one that fails.
#[cfg(feature = "selftest")]
pub(crate) fn is_due_in_program() -> bool {
    if FAIL_PROGRAM_IN.load(Ordering::Relaxed) | STARVE_KILLED.load(Ordering::Relaxed) == 0 {
        return false;
    }
    // SAFETY: no condition on the caller.
    if unsafe { raw::kpi_mm_current() }.is_null() {
        return false;
    }
    let is_starved = STARVE_KILLED.load(Ordering::Relaxed) != 0 && fatal_signal_pending();
    is_starved || is_last(&FAIL_PROGRAM_IN)
}

/// Whether this object is one that fails.
#[cfg(not(feature = "selftest"))]
pub(crate) const fn is_due_in_program() -> bool {
    false
}

/// `ENOMEM` if the object that the kernel is asked for next is one that fails.
pub(crate) fn object() -> Result {
    if is_due_in_program() {
        return Err(Errno::ENOMEM);
    }
    Ok(())
}
