//! What the module keeps for a job that runs on copies of its files.

use alloc::sync::Arc;
use core::sync::atomic::{AtomicBool, AtomicU64};

use kapi::fs::{aliases::Aliases, traps::Traps};

/// The stubs and the file identities of a job.
#[derive(Default)]
pub(crate) struct Continuity {
    pub(crate) stubs: Option<Arc<Stubs>>,
    /// The entries that stand for files which a portable job was not given.
    pub(crate) absent: Option<Arc<Traps>>,
    pub(crate) aliases: Option<Arc<Aliases>>,
}

/// The entries that stand for files which a job has left behind.
pub(crate) struct Stubs {
    pub(crate) traps: Traps,
    /// Whether a call that uses one waits. Otherwise it fails.
    pub(crate) waits: AtomicBool,
    /// How many calls have failed.
    pub(crate) failures: AtomicU64,
}
