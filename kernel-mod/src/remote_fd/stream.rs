//! Leased TCP connections, which a proxy reads and writes without a round trip.
//!
//! [`netproto::stream`] has the protocol, and `docs/internals/remote-files.md` the design.

use kapi::{module::Unloading, thread::KThread, Global, Result};
use netproto::{
    msg::stream::{Record, Verb},
    DecodeError, Slot,
};

use super::{stream_holder, stream_proxy};
use crate::net::session::Session;

static THREADS: Global<[KThread; 2]> = Global::new();

pub(super) fn load() -> Result {
    THREADS.set([stream_holder::start()?, stream_proxy::start()?]).map(drop)
}

/// This has to precede the unloading of holonfs, which `holon-push` calls.
pub(crate) fn stop_threads(token: &Unloading) {
    THREADS.clear(token);
}

pub(super) fn unload(token: &Unloading) {
    stop_threads(token);
    stream_holder::unload(token);
    stream_proxy::unload(token);
}

/// Applies the records of a message before any later request. Runs on the driver thread.
pub(super) fn message(from: Slot, mut bytes: &[u8]) -> core::result::Result<(), DecodeError> {
    let Some(from) = Session::with(from) else { return Ok(()) };
    while !bytes.is_empty() {
        let record;
        (record, bytes) = Record::decode(bytes)?;
        match record.verb {
            Verb::Push | Verb::Recall => stream_proxy::handle(from, record),
            _ => stream_holder::handle(from, record),
        }
    }
    Ok(())
}

pub(super) fn node_lost(slot: Slot) {
    stream_holder::node_lost(slot);
    stream_proxy::node_lost(slot);
}
