//! Sends messages to one incarnation of a peer, and counts the failures.

use netproto::{Class, Kind, SendError};
use vm_remote::rswap::Peer;

use super::stats;
use crate::net;

/// Queues a message, or fails with `Down` if that incarnation is not up. Callers may treat a
/// failure as packet loss, because the owner repeats every request that gets no reply.
pub(super) fn send(to: Peer, class: Class, kind: Kind, parts: &[&[u8]]) -> Result<(), SendError> {
    let sent = net::send_to(to.slot, to.incarnation, class, kind, parts);
    match sent {
        Ok(()) => {}
        Err(SendError::Busy) => stats::SEND_BUSY.add(1),
        Err(_) => stats::SEND_FAILED.add(1),
    }
    sent
}
