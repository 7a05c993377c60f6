//! holonfs, the network file system through which a job sees its home's files on every node.
//!
//! ```text
//! program -> VFS -> client --request--> server -> worker -> the home's file systems
//!                    ^  ^------reply----------------+              |
//!                    +---------recall------- recalls <- trigger <--+
//! ```
//! The home's kernel executes each operation with the caller's credentials. The client caches only
//! under leases, whose rules are in `vm_remote::fs`. `docs/internals/holonfs.md` describes the
//! protocol.

mod client;
mod counters;
mod server;
mod sysctls;
mod wire;

pub(crate) use client::{begin_grace, has_mapped_files, Contested, MigrationHooks};
use holon_uapi::file as uapi;
use kapi::{sysctl, thread::CAP_SYS_ADMIN, Global, Result};
use netproto::{
    msg::fs::{Recall, RecallAck},
    JobId, Kind, Message,
};
pub(crate) use server::{
    allow_credentials, held_paths, is_exported, lock_owner, send_recalls, LockRef,
};

use crate::{
    base::{
        ioctl::{must_be_zero, read_arg, Ioctl, OpenFile},
        subsystem::Subsystem,
    },
    remote_fd::FsHooks,
};

/// The callbacks and ioctls of holonfs.
pub(crate) static SUBSYSTEM: Subsystem = Subsystem {
    name: "trees",
    load,
    unload: |token| {
        // This waits for the sysctl handlers, which use the client's cache.
        SYSCTLS.clear(token);
        client::unload(token);
        server::unload(token);
        kapi::fs::sysview::unload(token);
    },
    held: || server::export_count() + client::mount_count(),
    kind_classes: &[0x08],
    message,
    peer_down: |slot, _| {
        client::home_lost(slot);
        server::node_lost(slot);
    },
    writable: |_, _| send_recalls(),
    file_closed: server::opener_closed,
    ioctls: &[Ioctl::new(uapi::FS_SERVE, "tree_serve", Some(CAP_SYS_ADMIN), serve)],
    ..Subsystem::NONE
};

static SYSCTLS: Global<sysctl::Table> = Global::new();

fn load() -> Result {
    FsHooks { before_send: send_recalls, authorize: server::authorize }.register()?;
    SYSCTLS.set(sysctls::table(
        #[cfg(feature = "selftest")]
        &client::selftest::FORGED,
    )?)?;
    server::load()?;
    client::load()
}

fn serve(opener: &OpenFile, arg: u64) -> Result<u64> {
    let wanted: uapi::FsServe = read_arg(arg)?;
    must_be_zero(&[wanted.reserved])?;
    server::serve(JobId(wanted.job), opener.id()).map(|()| 0)
}

fn message(message: Message) {
    let Message { from, kind, payload, .. } = message;
    let taken = match kind {
        Kind::FS_REQUEST => server::request(from, payload).ok(),
        Kind::FS_REPLY => client::reply(from, payload).ok(),
        Kind::FS_RECALL => Recall::decode(&payload).ok().map(|it| client::recall(from, it)),
        Kind::FS_RECALL_ACK => {
            RecallAck::decode(&payload).ok().map(|it| server::handle_ack(from, it))
        }
        _ => None,
    };
    if taken.is_none() {
        counters::MALFORMED.add(1);
    }
}
