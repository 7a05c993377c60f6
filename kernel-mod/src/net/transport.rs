//! The transport that all areas send with, and the node's two UDP sockets: one for the reliable
//! links, and one for the urgent datagrams of page faults.

use alloc::{boxed::Box, sync::Arc, vec::Vec};
use core::{
    net::SocketAddrV4,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
};

use holon_uapi::base::NAME_LEN;
use kapi::{
    clock,
    mm::stable_page::StablePage,
    net::{interface_filter::Guard, udp::UdpSocket},
    thread::KThread,
    Global, Mutex, RtMutex, RtMutexGuard, SpinLock, WaitQueue,
};
use netproto::{page::Addresses, Config, Incarnation, Instant, Slot};

use super::{
    burst::Burst,
    endpoint::{urgent_of, Wire},
    session,
    wakeup::Wakeup,
};
use crate::base::stats;

/// The node's end of all links. Messages may refer to pages of processes that run here no more.
pub(super) type Transport = netproto::Transport<StablePage>;

/// A piece of a message.
pub(crate) type Piece<'a> = netproto::Piece<'a, StablePage>;

/// A peer as the driver and the page path see it.
#[derive(Clone, Copy)]
pub(crate) struct Line {
    /// Where it is.
    pub(crate) address: SocketAddrV4,
    /// Set while a session lasts.
    pub(crate) up: Option<Addresses>,
    /// The longest datagram that the way there takes, as far as is known.
    pub(crate) payload: u16,
}

/// What the transport's lock guards.
pub(super) struct Inner {
    /// The large fields are boxed, because this value is copied on the stack while it is created.
    pub(super) transport: Box<Transport>,
    pub(super) burst: Box<Burst>,
    /// For each slot, the datagram size that its route last allowed, or 0 before the first lookup.
    pub(super) paths: Vec<u16>,
    pub(super) names: Vec<[u8; NAME_LEN]>,
    /// A bit for each peer that was said to speak another version.
    pub(super) foreign: u64,
    pub(super) left: bool,
}

/// The node's end of the network.
pub(super) struct Net {
    pub(super) socket: UdpSocket,
    // For what somebody waits for.
    pub(super) urgent: UdpSocket,
    // Woken when a datagram comes, and by `poke`.
    pub(super) wake: Arc<WaitQueue>,
    // Programs take it in their page faults, and heartbeats need it: so it lends its holder the
    // priority of `holon-net`. Who holds it must not wait for anything.
    pub(super) inner: Box<RtMutex<Inner>>,
    pub(super) news: Wakeup,
    // By slot.
    pub(super) lines: SpinLock<Vec<Option<Line>>>,
    pub(super) own: Config,
    pub(super) wire: Wire,
    // When `holon-net` will next look at the transport by itself, in ns.
    pub(super) deadline_ns: AtomicU64,
    pub(super) poked: AtomicBool,
    // It is about to look at all, at the time too. Cleared with the lock held.
    pub(super) in_turn: AtomicBool,
    // Woken whenever a queue has room again or a session ended; for `send_waiting`.
    pub(super) room: WaitQueue,
    pub(super) stock: Wakeup,
    // In the order in which they are to stop.
    pub(super) threads: Mutex<[Option<KThread>; 3]>,
    // After the sockets: while they are there, the interface is up.
    pub(super) _guard: Option<Guard>,
}

pub(super) static NET: Global<Net> = Global::new();

/// The time for the transport.
pub(crate) fn now() -> Instant {
    Instant::from_ns(clock::now_ns())
}

/// Own slot, once configured.
pub(crate) fn own_slot() -> Option<Slot> {
    NET.get().map(|net| net.own.slot)
}

/// Where this node is reached, once configured.
pub(crate) fn wire() -> Option<Wire> {
    NET.get().map(|net| net.wire)
}

/// What all timeouts are multiplied by; 1 before it is configured.
pub(crate) fn timescale() -> u32 {
    NET.get().map_or(1, |net| net.own.timescale)
}

/// Gives back a message's payload, so that the next one needs no memory. Optional: what is kept is
/// made good, but later.
pub(crate) fn recycle(payload: Vec<u8>) {
    if let Some(net) = NET.get() {
        net.inner.lock().transport.recycle(payload);
    }
}

impl Net {
    /// The peer in a slot. From any context.
    pub(super) fn line(&self, slot: Slot) -> Option<Line> {
        self.lines.lock()[slot.index()]
    }

    /// Notes how long a datagram to a peer may be.
    pub(super) fn set_payload(&self, slot: Slot, payload: u16) {
        if let Some(line) = &mut self.lines.lock()[slot.index()] {
            line.payload = payload;
        }
    }

    /// Notes whether there is a session.
    pub(super) fn set_up(&self, slot: Slot, incarnation: Option<Incarnation>) {
        session::change(slot, incarnation.is_some());
        let up = incarnation.map(|destination_incarnation| Addresses {
            source: self.own.slot,
            source_incarnation: self.own.incarnation,
            destination: slot,
            destination_incarnation,
        });
        if let Some(line) = &mut self.lines.lock()[slot.index()] {
            line.up = up;
        }
    }

    /// Sends all that the transport wants sent, and sees to it that `holon-net` wakes in time. It
    /// goes before all ordinary tasks, so it is woken when the lock is free: it would wait for it.
    pub(super) fn transmit(&self, mut inner: RtMutexGuard<'_, Inner>) {
        self.drain(&mut inner);
        let wanted = inner.transport.poll_timeout().map_or(u64::MAX, Instant::as_ns);
        let is_late = wanted < self.deadline_ns.load(Ordering::Acquire);
        let is_alone = !self.in_turn.load(Ordering::Acquire);
        drop(inner);
        if is_alone && is_late {
            self.poke();
        }
    }

    /// Sends all that the transport wants sent.
    pub(super) fn drain(&self, inner: &mut Inner) {
        let Inner { transport, burst, .. } = inner;
        burst.drain(self, transport);
    }

    /// The socket for datagrams that somebody waits for, or for the others, and where they go.
    pub(super) fn way(&self, is_urgent: bool, to: SocketAddrV4) -> (&UdpSocket, SocketAddrV4) {
        if is_urgent {
            (&self.urgent, urgent_of(to))
        } else {
            (&self.socket, to)
        }
    }

    /// Sends one datagram; one that the socket does not take is as good as lost on the way.
    pub(super) fn send_datagram(&self, is_urgent: bool, to: SocketAddrV4, parts: &[&[u8]]) {
        let (socket, to) = self.way(is_urgent, to);
        if socket.send(to, parts).is_err() {
            stats::TX_FAILED.add(1);
        }
    }

    /// Makes `holon-net` look at the transport.
    pub(super) fn poke(&self) {
        if !self.poked.swap(true, Ordering::AcqRel) {
            self.wake.wake_all();
        }
    }
}
