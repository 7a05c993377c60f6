//! Counts the moves to and from this node, for callers that cannot take the lock of the tables.

use core::sync::atomic::{AtomicUsize, Ordering};

use kapi::{module::ModuleRef, Errno, Result};

static COUNT: AtomicUsize = AtomicUsize::new(0);

/// One side of a move. It keeps the module loaded.
pub(crate) struct Underway {
    _hold: ModuleRef,
}

impl Underway {
    pub(crate) fn new() -> Result<Self> {
        let hold = ModuleRef::new().ok_or(Errno::ESHUTDOWN)?;
        COUNT.fetch_add(1, Ordering::Relaxed);
        Ok(Self { _hold: hold })
    }

    /// Whether there is any. Usable from any context.
    pub(crate) fn any() -> bool {
        COUNT.load(Ordering::Relaxed) != 0
    }
}

impl Drop for Underway {
    fn drop(&mut self) {
        COUNT.fetch_sub(1, Ordering::Relaxed);
    }
}
