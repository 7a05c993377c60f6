//! Long runs that find rare failures: the option `--soak`, and the parts of the scenario `soak`.

pub(crate) mod batch;
pub(crate) mod plan;
pub(crate) mod queued;
pub(crate) mod saved;
pub(crate) mod usage;

use std::sync::atomic::{AtomicBool, Ordering};

/// Where the guests have the scripts of `qemu-testbed/scenario/soak`.
pub(crate) const SCRIPTS: &str = "/var/tmp/soak";

/// Whether scenarios repeat their steps many times.
static IS_ON: AtomicBool = AtomicBool::new(false);

/// Applies to all scenarios of this process.
pub(crate) fn set(is_on: bool) {
    IS_ON.store(is_on, Ordering::Relaxed);
}

pub(crate) fn is_on() -> bool {
    IS_ON.load(Ordering::Relaxed)
}
