//! Remote files: open files that stay on one node and are used through proxy files on others.
//!
//! ```text
//! program -> client -> calls -FILE_REQUEST-> server -> served_file -> worker
//!               ^        ^                                              |
//!               |        +-----------FILE_REPLY-------------------------+
//!               +-----------------FILE_EVENT (poll)---------------------+
//! ```
//! On the *holder*, a [`served_file`] has a reference to the real file and queues its requests.
//! It stays in the [`table`] while any node has a reference. `docs/internals/remote-files.md`
//! explains how requests are parked instead of blocking a thread, and how references are passed on.

mod batch;
mod calls;
mod client;
mod close_burst;
mod counters;
mod dispatch;
mod handover;
mod hooks;
mod in_flight;
mod ioctl;
mod proxy_file;
mod request;
mod served_file;
mod server;
mod socket;
mod state;
mod stream;
mod stream_holder;
mod stream_links;
mod stream_proxy;
mod table;
mod transfer;

pub(crate) use calls::{call_node, WaitPolicy};
pub(crate) use client::NONBLOCK_CHANGED;
pub(crate) use handover::{
    export_file, export_home_file, export_inotify, flags_of, import_file, import_files,
    ExportedFile, FileImport,
};
pub(crate) use hooks::{FsHooks, ProcessHooks, TerminalId};
use kapi::{
    fd::{file_ref::FileRef, io::WatchWorkers},
    module::Unloading,
    workqueue::WorkQueue,
    Result, WaitQueue,
};
use netproto::Slot;
pub(crate) use served_file::Traffic;
pub(crate) use server::reply_from_worker;
pub(crate) use socket::proxy::revoke_sockets;
use state::{Files, FILES};
pub(crate) use stream::stop_threads;
pub(crate) use transfer::{End, Transfer};

use crate::{base::subsystem::Subsystem, net::Down};

/// Remote files.
pub(crate) static SUBSYSTEM: Subsystem = Subsystem {
    name: "files",
    load,
    unload,
    held: || FILES.get().map_or(0, |files| files.table.len() + files.clients.len()),
    kind_classes: &[0x05],
    message: dispatch::message,
    peer_down,
    file_closed: opener_closed,
    ioctls: ioctl::IOCTLS,
    ..Subsystem::NONE
};

fn load() -> Result {
    FILES
        .set(Files {
            table: table::ServedFiles::new()?,
            calls: calls::Calls::new()?,
            clients: client::Clients::new()?,
            in_flight: in_flight::InFlight::new()?,
            exports: ioctl::Exports::new()?,
            sockets: &socket::OPS,
            _counters: counters::table()?,
            retry_sleep: WaitQueue::new()?,
            deferred: WorkQueue::new(c"holon_file_late", 16)?,
            _workers: WatchWorkers::start(served_file::run)?,
        })
        .and_then(|_| kapi::net::socket::set_creator(socket::proxy::create))
        .and_then(|()| stream::load())
}

fn unload(token: &Unloading) {
    kapi::net::socket::clear_creator(token);
    stream::unload(token);
    FILES.clear(token);
}

/// Ends the exports that were made through a descriptor of `/dev/holon` that has been closed.
pub(crate) fn opener_closed(opener: u64) {
    if let Some(files) = FILES.get() {
        files.exports.closed(opener);
    }
}

/// Whether a message to a proxy socket of this node carries this file of holonfs.
pub(crate) fn is_in_flight(file: &FileRef) -> bool {
    FILES.get().is_some_and(|files| files.in_flight.has(file))
}

/// An I/O signal can overtake the event about its file, but the handler must find the file ready.
pub(crate) fn wake_signalling() {
    if let Some(files) = FILES.get() {
        files.clients.wake_signalling();
    }
}

fn peer_down(slot: Slot, _down: Down) {
    if let Some(files) = FILES.get() {
        files.clients.node_lost(slot);
        stream::node_lost(slot);
        files.calls.node_lost(slot);
        server::node_lost(files, slot);
    }
}
