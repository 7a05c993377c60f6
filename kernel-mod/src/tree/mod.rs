//! holonfs, the network file system through which a job sees its home's files on every node.
//!
//! ```text
//! program -> holonfs -> away -TREE_REQUEST-> home -> worker -> the home's file systems
//!                        ^ ^------TREE_REPLY-----------+              |
//!                        +--------TREE_RECALL---- recalls <- trigger -+
//! ```
//! `away` is the client and `home` the server. The home's kernel executes each operation with the
//! caller's credentials. The client caches only under leases, whose rules are in `vm_remote::tree`.
//! `docs/internals/holonfs.md` describes the protocol.

mod away;
mod counters;
mod home;
mod knobs;
mod wire;

use holon_uapi::file as uapi;
use kapi::{thread::CAP_SYS_ADMIN, Result};
use netproto::{
    msg::tree::{Recall, Receipt},
    JobId, Kind, Message,
};

use crate::{
    areas::Area,
    ioctl::{
        open::OpenFile,
        table::{must_be_zero, take, Record},
    },
};

pub(crate) use home::{admit, let_out, lock_owner, send_recalls, LockRef, NOBODY};

/// The callbacks and ioctls of holonfs.
pub(crate) static AREA: Area = Area {
    name: "trees",
    load: || home::load().and_then(|()| away::load()),
    unload: |token| {
        away::unload(token);
        home::unload(token);
    },
    held: || home::views() + away::views(),
    kind_classes: &[0x08],
    message,
    peer_down: |slot, _| {
        away::home_lost(slot);
        home::node_lost(slot);
    },
    writable: |_, _| send_recalls(),
    opener_closed: home::opener_closed,
    ioctls: &[Record::new(uapi::TREE_SERVE, "tree_serve", Some(CAP_SYS_ADMIN), serve)],
    ..Area::NONE
};

fn serve(opener: &OpenFile, arg: u64) -> Result<u64> {
    let wanted: uapi::TreeServe = take(arg)?;
    must_be_zero(&[wanted.reserved])?;
    home::serve(JobId(wanted.job), opener.id()).map(|()| 0)
}

fn message(message: Message) {
    let Message { from, kind, payload, .. } = message;
    let taken = match kind {
        Kind::TREE_REQUEST => home::request(from, payload).ok(),
        Kind::TREE_REPLY => away::reply(from, payload).ok(),
        Kind::TREE_RECALL => Recall::decode(&payload).ok().map(|it| away::recall(from, it)),
        Kind::TREE_RECEIPT => Receipt::decode(&payload).ok().map(|it| home::receipt(from, it)),
        _ => None,
    };
    if taken.is_none() {
        counters::MALFORMED.add(1);
    }
}
