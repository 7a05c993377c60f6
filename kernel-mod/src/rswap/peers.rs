//! The state of each peer, as remote swap sees it.
//!
//! | from | to | when |
//! |---|---|---|
//! | unknown, `Silent` | `Up` | a session begins |
//! | `Up` | `Silent` | the session ends, but the peer may still have its pages |
//! | `Up`, `Silent` | `Dead` | the peer says goodbye or restarts |
//! | `Up`, `Silent` | `DeclaredDead` | `holond` reports the cluster's decision |
//! | any | `Up` | a session begins with a new incarnation |
//!
//! Both dead states are final for an incarnation. A peer that was declared dead may only have been
//! partitioned, but by the time it reconnects, this node has freed its pages and has written off
//! the copies stored there. The transitions are in `membership.rs`.

use alloc::vec::Vec;

use kapi::{lock_class, module::Unloading, Errno, Global, Mutex, Result};
use netproto::{limits::SLOT_COUNT, Slot};
use vm_remote::rswap::Peer;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Up,
    Silent,
    Dead,
    DeclaredDead,
}

impl State {
    pub(super) fn is_dead(self) -> bool {
        matches!(self, Self::Dead | Self::DeclaredDead)
    }
}

/// The latest incarnation of a node and its state, or `None` if it has never connected.
type Record = Option<(Peer, State)>;

/// The records, indexed by slot.
pub(super) struct Peers(Mutex<Vec<Record>>);

static PEERS: Global<Peers> = Global::new();

pub(super) fn load() -> Result {
    let mut list = Vec::new();
    list.try_reserve_exact(usize::from(SLOT_COUNT))?;
    list.resize(usize::from(SLOT_COUNT), None);
    PEERS.set(Peers(Mutex::new(lock_class!(c"holon-swap-peers"), list)?))?;
    Ok(())
}

pub(super) fn unload(token: &Unloading) {
    PEERS.clear(token);
}

pub(super) fn get() -> Result<&'static Peers> {
    PEERS.get().ok_or(Errno::ENODEV)
}

impl Peers {
    /// Runs `change` on a slot's record with the table locked.
    pub(super) fn update<R>(&self, slot: Slot, change: impl FnOnce(&mut Record) -> R) -> R {
        change(&mut self.0.lock()[slot.index()])
    }

    /// Whether `peer` is the latest incarnation of its node, and is dead.
    pub(super) fn is_dead(&self, peer: Peer) -> bool {
        let record = self.0.lock()[peer.slot.index()];
        record.is_some_and(|(known, state)| known == peer && state.is_dead())
    }

    /// The latest incarnation of a node, if it was declared dead.
    pub(super) fn declared_dead(&self, slot: Slot) -> Option<Peer> {
        self.0.lock()[slot.index()]
            .filter(|(_, state)| *state == State::DeclaredDead)
            .map(|(peer, _)| peer)
    }

    pub(super) fn any_up(&self) -> bool {
        self.0.lock().iter().flatten().any(|(_, state)| *state == State::Up)
    }

    /// Passes the reachable peers to `init` with the table locked, so that a state machine which
    /// `init` publishes cannot miss a transition.
    pub(super) fn with_up<R>(&self, init: impl FnOnce(&mut dyn Iterator<Item = Peer>) -> R) -> R {
        let list = self.0.lock();
        let mut up = list.iter().flatten().filter(|(_, state)| *state == State::Up).map(|it| it.0);
        init(&mut up)
    }
}
