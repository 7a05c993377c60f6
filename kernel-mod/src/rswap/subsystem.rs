//! The area's record and state, and whom a message is for.

use kapi::{lock_class, module::Unloading, sysctl::Table, Errno, Global, Mutex, Result};
use netproto::{msg::rswap::SwapGet, piece::Piece, Class, Incarnation, Kind, Message, Slot};
use vm_remote::rswap::Peer;

use super::{holder, ioctl, owner, peers::Peers, stats, sysctls};
use crate::{
    base::subsystem::Subsystem,
    net::{self, Content, Down, Why},
};

/// The area's state.
pub(super) struct Swap {
    pub(super) peers: Peers,
    table: Mutex<Option<Table>>,
}

static SWAP: Global<Swap> = Global::new();

pub(super) fn get() -> Result<&'static Swap> {
    SWAP.get().ok_or(Errno::ENODEV)
}

/// The area's record.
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
    let swap = SWAP.set(Swap {
        peers: Peers::new()?,
        table: Mutex::new(lock_class!(c"holon-swap-table"), None)?,
    })?;
    holder::load()?;
    owner::load()?;
    *swap.table.lock() = Some(sysctls::table()?);
    Ok(())
}

fn unload(token: &Unloading) {
    if let Some(swap) = SWAP.get() {
        drop(swap.table.lock().take());
    }
    owner::unload(token);
    holder::unload(token);
    SWAP.clear(token);
}

/// Pages held here, and pages of ours that are swapped out.
fn held() -> u64 {
    holder::held() + owner::held()
}

/// Who sent a message that the transport has just given out: no session ended in between.
fn sender(slot: Slot) -> Option<Peer> {
    net::incarnation_of(slot).map(|incarnation| Peer { slot, incarnation })
}

fn message(message: Message) {
    if let Some(from) = sender(message.from) {
        hand_on(from, &message);
    }
    net::recycle(message.payload);
}

fn hand_on(from: Peer, message: &Message) {
    match message.kind {
        Kind::SWAP_RESERVE | Kind::SWAP_STORE | Kind::SWAP_FETCH | Kind::SWAP_RELEASE => {
            holder::message(from, message);
        }
        Kind::SWAP_GRANT
        | Kind::SWAP_STORED
        | Kind::SWAP_PAGES
        | Kind::SWAP_RELEASED
        | Kind::SWAP_HAND_BACK
        | Kind::SWAP_OFFER => owner::message(from, message),
        _ => stats::REFUSED_MESSAGES.add(1),
    }
}

/// In softirq context.
pub(crate) fn swap_get((slot, incarnation): (Slot, Incarnation), get: SwapGet) {
    holder::asked(Peer { slot, incarnation }, get);
}

/// In softirq context.
pub(crate) fn swap_piece(
    (slot, incarnation): (Slot, Incarnation),
    piece: &Piece,
    content: &Content<'_>,
) {
    owner::piece_came(Peer { slot, incarnation }, piece, content);
}

fn peer_up(slot: Slot) {
    if let (Ok(swap), Some(peer)) = (get(), sender(slot)) {
        swap.peers.up(peer);
    }
}

/// Silence and a reset say only that the peer can't be reached now: what it has stays counted. A
/// peer that says goodbye or has a new incarnation is no more.
fn peer_down(slot: Slot, down: Down) {
    let Ok(swap) = get() else { return };
    let peer = Peer { slot, incarnation: down.incarnation };
    match down.why {
        Why::Silence | Why::PeerReset | Why::Violation => swap.peers.silent(peer),
        Why::Left | Why::Restarted => swap.peers.dead(peer),
    }
}

fn writable(slot: Slot, class: Class) {
    holder::writable(slot, class);
    owner::writable(slot, class);
}
