//! holonfs, the network file system through which a job sees its home's files on every node.
//!
//! ```text
//! program -> holonfs -> away -TREE_REQUEST-> home -> worker -> the home's file systems
//!                        ^ ^------TREE_REPLY-----------+              |
//!                        +--------TREE_RECALL---- recalls <- trigger -+
//! ```
//! `away` is the client and `home` the server. The home's kernel executes each operation with the
//! caller's credentials. The client caches only under leases, whose rules are in `vm_remote::fs`.
//! `docs/internals/holonfs.md` describes the protocol.

mod client;
mod counters;
mod server;
mod sysctls;
mod wire;

use holon_uapi::file as uapi;
use kapi::{thread::CAP_SYS_ADMIN, Result};
use netproto::{
    msg::fs::{Recall, Receipt},
    JobId, Kind, Message,
};
pub(crate) use server::{admit, let_out, lock_owner, send_recalls, LockRef, NOBODY};

use crate::base::{
    ioctl::{must_be_zero, take, OpenFile, Record},
    subsystem::Subsystem,
};

/// The callbacks and ioctls of holonfs.
pub(crate) static SUBSYSTEM: Subsystem = Subsystem {
    name: "trees",
    load: || server::load().and_then(|()| client::load()),
    unload: |token| {
        client::unload(token);
        server::unload(token);
    },
    held: || server::views() + client::views(),
    kind_classes: &[0x08],
    message,
    peer_down: |slot, _| {
        client::home_lost(slot);
        server::node_lost(slot);
    },
    writable: |_, _| send_recalls(),
    opener_closed: server::opener_closed,
    ioctls: &[Record::new(uapi::TREE_SERVE, "tree_serve", Some(CAP_SYS_ADMIN), serve)],
    ..Subsystem::NONE
};

fn serve(opener: &OpenFile, arg: u64) -> Result<u64> {
    let wanted: uapi::TreeServe = take(arg)?;
    must_be_zero(&[wanted.reserved])?;
    server::serve(JobId(wanted.job), opener.id()).map(|()| 0)
}

fn message(message: Message) {
    let Message { from, kind, payload, .. } = message;
    let taken = match kind {
        Kind::TREE_REQUEST => server::request(from, payload).ok(),
        Kind::TREE_REPLY => client::reply(from, payload).ok(),
        Kind::TREE_RECALL => Recall::decode(&payload).ok().map(|it| client::recall(from, it)),
        Kind::TREE_RECEIPT => Receipt::decode(&payload).ok().map(|it| server::receipt(from, it)),
        _ => None,
    };
    if taken.is_none() {
        counters::MALFORMED.add(1);
    }
}
