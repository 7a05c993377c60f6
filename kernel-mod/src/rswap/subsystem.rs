//! Registers remote swap as a subsystem, and routes events to the holder and the owner.

use kapi::{lock_class, module::Unloading, sysctl::Table, Global, Mutex, Result};
use netproto::{
    fault_reply::FaultReply, msg::rswap::SwapGet, Class, Incarnation, Kind, Message, Slot,
};
use vm_remote::rswap::Peer;

use super::{holder, ioctl, membership, owner, peers, stats, sysctls};
use crate::{
    base::subsystem::Subsystem,
    net::{self, Down, DownCause, FragmentData},
};

static SYSCTLS: Global<Mutex<Option<Table>>> = Global::new();

pub(crate) static SUBSYSTEM: Subsystem = Subsystem {
    name: "held pages",
    load,
    unload,
    held,
    kind_classes: &[0x06],
    message,
    peer_up,
    peer_down,
    writable,
    ioctls: ioctl::RECORDS,
    ..Subsystem::NONE
};

fn load() -> Result {
    peers::load()?;
    let table = SYSCTLS.set(Mutex::new(lock_class!(c"holon-swap-table"), None)?)?;
    holder::load()?;
    owner::load()?;
    *table.lock() = Some(sysctls::table()?);
    Ok(())
}

fn unload(token: &Unloading) {
    if let Some(table) = SYSCTLS.get() {
        drop(table.lock().take());
    }
    owner::unload(token);
    holder::unload(token);
    SYSCTLS.clear(token);
    peers::unload(token);
}

/// The pages that keep the module in use: those held for peers, and those swapped out to them.
fn held() -> u64 {
    holder::held() + owner::held()
}

/// The current incarnation of a slot. It is the sender of the message being delivered, because the
/// transport does not end a session during a delivery.
fn sender(slot: Slot) -> Option<Peer> {
    net::incarnation_of(slot).map(|incarnation| Peer { slot, incarnation })
}

fn message(message: Message) {
    if let Some(from) = sender(message.from) {
        route(from, &message);
    }
    net::recycle(message.payload);
}

fn route(from: Peer, message: &Message) {
    match message.kind {
        Kind::SWAP_RESERVE | Kind::SWAP_STORE | Kind::SWAP_FETCH | Kind::SWAP_RELEASE => {
            holder::handle_message(from, message);
        }
        Kind::SWAP_GRANT
        | Kind::SWAP_STORED
        | Kind::SWAP_PAGES
        | Kind::SWAP_RELEASED
        | Kind::SWAP_HAND_BACK
        | Kind::SWAP_OFFER => owner::handle_message(from, message),
        _ => stats::REFUSED_MESSAGES.add(1),
    }
}

/// Handles a GET, in softirq context.
pub(crate) fn swap_get((slot, incarnation): (Slot, Incarnation), get: SwapGet) {
    holder::handle_get(Peer { slot, incarnation }, get);
}

/// Handles a fragment of the reply to a GET, in softirq context.
pub(crate) fn swap_fragment(
    (slot, incarnation): (Slot, Incarnation),
    fragment: &FaultReply,
    content: &FragmentData<'_>,
) {
    owner::handle_fragment(Peer { slot, incarnation }, fragment, content);
}

fn peer_up(slot: Slot) {
    if let (Ok(peers), Some(peer)) = (peers::get(), sender(slot)) {
        membership::peer_up(peers, peer);
    }
}

/// Only a goodbye or a new incarnation proves that a peer's pages are gone. After any other end of
/// a session the peer may return, so its pages and reservations are kept.
fn peer_down(slot: Slot, down: Down) {
    let Ok(peers) = peers::get() else { return };
    let peer = Peer { slot, incarnation: down.incarnation };
    match down.cause {
        DownCause::Silence | DownCause::PeerReset | DownCause::Violation => {
            membership::peer_silent(peers, peer)
        }
        DownCause::Left | DownCause::Restarted => membership::peer_dead(peers, peer),
    }
}

fn writable(slot: Slot, class: Class) {
    holder::writable(slot, class);
    owner::writable(slot, class);
}
