//! The panic handler.

use core::{
    panic::PanicInfo,
    sync::atomic::{AtomicBool, Ordering},
};

use crate::{logger, raw};

static POISONED: AtomicBool = AtomicBool::new(false);

/// Whether the module has panicked. Ioctls and remote file operations then fail with `EIO`, and
/// `execve` is no longer intercepted. Nothing else is guaranteed.
pub fn poisoned() -> bool {
    POISONED.load(Ordering::Relaxed)
}

#[panic_handler]
fn panic(info: &PanicInfo<'_>) -> ! {
    POISONED.store(true, Ordering::Relaxed);
    logger::print(3, format_args!("assertion failed, module is poisoned: {info}"));
    // SAFETY: `BUG()` kills the current task and never returns.
    unsafe { raw::kpi_bug() }
}
