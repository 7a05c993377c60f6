//! Applies membership changes to the peer table, the holder and the owner.
//!
//! Changes come concurrently from the transport and from an ioctl. The holder and the owner are
//! notified with the peer table locked, so both see them in the same order.

use vm_remote::rswap::Peer;

use super::{
    holder, owner,
    peers::{Peers, State},
};

/// Handles the start of a session. A new incarnation implies that the previous one is dead.
pub(super) fn peer_up(peers: &Peers, peer: Peer) {
    peers.update(peer.slot, |record| {
        if let Some((known, state)) = *record {
            if known == peer && state.is_dead() {
                log::warn!(
                    "slot {} is back after being declared dead: reload holon.ko there to share \
                     memory with it again",
                    peer.slot
                );
                return;
            }
            if known != peer && !state.is_dead() {
                notify_dead(known);
            }
        }
        *record = Some((peer, State::Up));
        holder::peer_up(peer);
        owner::peer_up(peer);
    });
}

/// Handles the end of a session with a peer that may return.
pub(super) fn peer_silent(peers: &Peers, peer: Peer) {
    peers.update(peer.slot, |record| {
        if *record == Some((peer, State::Up)) {
            *record = Some((peer, State::Silent));
            holder::peer_silent(peer);
            owner::peer_silent(peer);
        }
    });
}

/// Handles a peer that has left or restarted.
pub(super) fn peer_dead(peers: &Peers, peer: Peer) {
    mark_dead(peers, peer, State::Dead);
}

/// Declares an incarnation dead. Returns false if it is unknown or already dead.
pub(super) fn declare_dead(peers: &Peers, peer: Peer) -> bool {
    mark_dead(peers, peer, State::DeclaredDead)
}

fn mark_dead(peers: &Peers, peer: Peer, dead: State) -> bool {
    peers.update(peer.slot, |record| {
        let was_alive = record.is_some_and(|(known, state)| known == peer && !state.is_dead());
        if was_alive {
            *record = Some((peer, dead));
            notify_dead(peer);
        }
        was_alive
    })
}

fn notify_dead(peer: Peer) {
    holder::peer_dead(peer);
    owner::peer_dead(peer);
}
