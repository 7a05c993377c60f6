//! The subsystem's global state.

use alloc::sync::Arc;

use kapi::{fd::io::WatchWorkers, workqueue::WorkQueue, Errno, Global, Result, WaitQueue};

use super::{
    calls::Calls, client::Clients, hooks::SocketOps, in_flight::InFlight, ioctl::Exports,
    served_file::ServedFile, table::ServedFiles,
};

pub(super) struct Files {
    pub(super) table: ServedFiles,
    pub(super) calls: Calls,
    pub(super) clients: Clients,
    pub(super) in_flight: InFlight,
    pub(super) exports: Exports,
    pub(super) sockets: &'static SocketOps,
    pub(super) _counters: kapi::sysctl::Table,
    /// Never woken. It lets a task sleep for a fixed time without allocating.
    pub(super) retry_sleep: WaitQueue,
    // The fields above may use these two while they are dropped, so these come last.
    pub(super) deferred: WorkQueue,
    pub(super) _workers: WatchWorkers,
}

pub(super) static FILES: Global<Files> = Global::new();

pub(super) fn files() -> Result<&'static Files> {
    FILES.get().ok_or(Errno::ENODEV)
}

/// Looks up a served file by its ID.
pub(super) fn find_served(id: u64) -> Option<Arc<ServedFile>> {
    FILES.get()?.table.get(id)
}
