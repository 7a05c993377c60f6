//! What is known of the other nodes: facts in one order, for the holder and the owner alike.
//!
//! ```text
//!  (nothing) ── up ──> Up <── up ── Silent        dead: of one incarnation, and final for it
//!                       └─ silent ──> ┘
//!        Up, Silent ── dead ──> Dead ── up, of another incarnation ──> Up
//! ```
//! `GivenUp` is a `Dead` that somebody said, and that may be heard of.
//!
//! A peer that was said to be dead and is heard of again was only cut off. Its pages are gone from
//! here and ours from it, as far as we are concerned: it stays dead to both until it restarts.

use alloc::vec::Vec;

use kapi::{lock_class, Mutex, Result};
use netproto::{limits::SLOT_COUNT, Slot};
use vm_remote::rswap::Peer;

use super::{holder, owner};

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Up,
    Silent,
    Dead,
    GivenUp,
}

impl State {
    fn is_over(self) -> bool {
        matches!(self, Self::Dead | Self::GivenUp)
    }
}

/// All of them, by slot.
pub(super) struct Peers(Mutex<Vec<Option<(Peer, State)>>>);

impl Peers {
    pub(super) fn new() -> Result<Self> {
        let mut list = Vec::new();
        list.try_reserve_exact(usize::from(SLOT_COUNT))?;
        list.resize(usize::from(SLOT_COUNT), None);
        Ok(Self(Mutex::new(lock_class!(c"holon-swap-peers"), list)?))
    }

    /// A session began.
    pub(super) fn up(&self, peer: Peer) {
        let mut list = self.0.lock();
        let place = &mut list[peer.slot.index()];
        if let Some((known, state)) = *place {
            if known == peer && state.is_over() {
                log::warn!(
                    "slot {} is back after being declared dead: reload holon.ko there to share \
                     memory with it again",
                    peer.slot
                );
                return;
            }
            if known != peer && !state.is_over() {
                tell_dead(known);
            }
        }
        *place = Some((peer, State::Up));
        holder::peer_up(peer);
        owner::peer_up(peer);
    }

    /// A session ended, for now.
    pub(super) fn silent(&self, peer: Peer) {
        let mut list = self.0.lock();
        let place = &mut list[peer.slot.index()];
        if *place == Some((peer, State::Up)) {
            *place = Some((peer, State::Silent));
            holder::peer_silent(peer);
            owner::peer_silent(peer);
        }
    }

    /// It is certain that a peer is no more.
    pub(super) fn dead(&self, peer: Peer) {
        self.end(peer, State::Dead);
    }

    /// A peer will never be listened to again. False if it was over before, or is not known.
    pub(super) fn give_up(&self, peer: Peer) -> bool {
        self.end(peer, State::GivenUp)
    }

    fn end(&self, peer: Peer, how: State) -> bool {
        let mut list = self.0.lock();
        let place = &mut list[peer.slot.index()];
        let is_known = place.is_some_and(|(known, state)| known == peer && !state.is_over());
        if is_known {
            *place = Some((peer, how));
            tell_dead(peer);
        }
        is_known
    }

    /// Whether this incarnation of a node is over for good.
    pub(super) fn is_dead(&self, peer: Peer) -> bool {
        let state = self.0.lock()[peer.slot.index()];
        state.is_some_and(|(known, state)| known == peer && state.is_over())
    }

    /// The last incarnation of a node, if that was given up.
    pub(super) fn given_up(&self, slot: Slot) -> Option<Peer> {
        self.0.lock()[slot.index()]
            .filter(|(_, state)| *state == State::GivenUp)
            .map(|(peer, _)| peer)
    }

    /// Whether anybody is reached.
    pub(super) fn any_up(&self) -> bool {
        self.0.lock().iter().flatten().any(|(_, state)| *state == State::Up)
    }

    /// Shows those that are reached to `begin`, in whose time no fact is told to anybody.
    pub(super) fn each_up<R>(&self, begin: impl FnOnce(&mut dyn Iterator<Item = Peer>) -> R) -> R {
        let list = self.0.lock();
        let mut up = list.iter().flatten().filter(|(_, state)| *state == State::Up).map(|it| it.0);
        begin(&mut up)
    }
}

fn tell_dead(peer: Peer) {
    holder::peer_dead(peer);
    owner::peer_dead(peer);
}
