//! The holonfs server. `jobs` has the jobs whose files are served. An `export` is the state of one
//! client's mount, with a `handle` for each file. `accept`, `pool` and `serve` execute requests,
//! and `recalls` invalidates the clients' caches.

mod accept;
mod contents;
mod events;
mod export;
mod handle;
mod jobs;
mod locks;
mod memory;
mod names;
mod pool;
mod recalls;
mod serve;
mod staged;
mod waiters;

use alloc::{sync::Arc, vec::Vec};

pub(super) use accept::request;
pub(crate) use export::{held_paths, is_exported};
pub(crate) use jobs::{allow_credentials, authorize};
pub(super) use jobs::{opener_closed, serve};
use kapi::{lock_class, module::Unloading, workqueue::WorkQueue, Errno, Global, Mutex, Result};
pub(crate) use locks::{lock_owner, LockRef};
use netproto::{msg::fs::RecallAck, Slot};
use sched_migrate::table::Table;
use vm_remote::fs::recall::PendingRecalls;

struct Server {
    jobs: Mutex<Vec<Arc<jobs::Job>>>,
    exports: Mutex<Table<(Slot, u64), Arc<export::Export>>>,
    /// Runs work that would block the driver thread.
    deferred: WorkQueue,
    /// Closes the files of exports that have ended, which can block on a disk.
    closers: WorkQueue,
    contents: contents::Contents,
    waiters: waiters::Waiters,
    // This comes last, so that it is dropped after all triggers.
    recalls: recalls::Recalls,
}

static SERVER: Global<Server> = Global::new();

fn server() -> Result<&'static Server> {
    SERVER.get().ok_or(Errno::ENODEV)
}

pub(super) fn load() -> Result {
    let server = SERVER.set(Server {
        jobs: Mutex::new(lock_class!(c"holon-tree-jobs"), Vec::new())?,
        exports: Mutex::new(lock_class!(c"holon-tree-served"), Table::new())?,
        deferred: WorkQueue::new(c"holon_tree", 16)?,
        closers: WorkQueue::new(c"holon_tree_close", 256)?,
        contents: contents::Contents::new()?,
        waiters: waiters::Waiters::new()?,
        recalls: recalls::Recalls::new()?,
    })?;
    server.recalls.start()
}

pub(super) fn unload(token: &Unloading) {
    if let Some(server) = SERVER.get() {
        server.deferred.flush();
        server.closers.flush();
        server.recalls.stop();
    }
    SERVER.clear(token);
}

pub(super) fn export_count() -> u64 {
    SERVER.get().map_or(0, |server| server.exports.lock().len() as u64)
}

/// Sends all pending recalls, without waiting for a peer. Call this before sending another node
/// anything that comes from a process, so that the node sees every change that the process has
/// seen.
pub(crate) fn send_recalls() {
    if let Some(server) = SERVER.get() {
        server.recalls.send_if_any();
    }
}

pub(super) fn handle_ack(from: Slot, ack: &RecallAck) {
    if let Some(server) = SERVER.get() {
        server.recalls.update(from, |pending| pending.handle_ack(ack));
    }
}

pub(super) fn node_lost(slot: Slot) {
    if let Some(server) = SERVER.get() {
        export::end_all(server, |export| export.slot == slot);
        server.recalls.update(slot, PendingRecalls::session_ended);
    }
}
