//! The state of a link, and the setup and teardown of its sessions.

use alloc::collections::VecDeque;

use super::copa::Copa;
use super::flight::SentPackets;
use super::heartbeat::BUSY_PACKETS;
use super::inbox::Inbox;
use super::offload::Offload;
use super::outbox::{Outbox, Outgoing};
use super::pacer::Pacer;
use super::payload::{PayloadPart, SharedBuffer, ZeroCopyCounts};
use super::received::ReceivedPackets;
use super::rtt::Rtt;
use crate::config::Config;
use crate::error::SendError;
use crate::event::{Class, DownReason, Event, Message, PeerInfo, PeerState};
use crate::id::{Incarnation, Slot};
use crate::lease::Lease;
use crate::limits::{CLASS_COUNT, FLIGHT_MAX, MTU_PAYLOAD_MIN, PENDING_PONGS_MAX};
use crate::msg::hello::Hello;
use crate::pool::Pool;
use crate::stats::Counters;
use crate::time::Instant;
use crate::wire::header::tag;

/// The parts of the transport that its links share.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) config: &'a Config,
    pub(crate) counters: &'a mut Counters,
    /// The event queue. It has room for the events of one datagram or of a session's end.
    pub(crate) events: &'a mut VecDeque<Event>,
    pub(crate) pool: &'a mut Pool,
    pub(crate) lease: &'a mut Lease,
    pub(crate) is_lease_in_use: bool,
}

/// A peer's incarnation and the number that it gave to a session with us.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) incarnation: Incarnation,
    pub(super) session: u64,
}

/// The identity and parameters from a peer's hello.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Candidate {
    pub(super) identity: Identity,
    pub(super) hello: Hello,
}

/// A hello to send, with our session number and, for a reply, its addressee.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PendingHello {
    pub(super) own_session: u64,
    pub(super) to: Option<Identity>,
}

/// The state of an established session.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) peer: Identity,
    pub(super) own_session: u64,
    /// The incarnation tags of outgoing and incoming datagrams.
    pub(super) tag_out: u64,
    pub(super) tag_in: u64,
    pub(super) last_heard: Instant,
    pub(super) ping_at: Instant,
    pub(super) is_ping_pending: bool,
    /// The timestamp of the last ping. Only the matching pong yields an RTT sample.
    pub(super) ping_stamp: Option<u64>,
    pub(super) pongs: [Option<u64>; PENDING_PONGS_MAX],
    /// The packets with data that were sent or received since the last pong.
    pub(super) recent_packets: u8,
    /// Until when datagrams are checked in full, because the peer has reported a damaged page.
    pub(super) full_checks_until: Instant,
    /// Whether the peer has sent a `Pages` datagram.
    pub(super) receives_pages: bool,
    pub(super) rtt: Rtt,
    pub(super) received: ReceivedPackets,
    pub(super) copa: Copa,
    pub(super) pacer: Pacer,
}

/// The peer of the current or most recent session.
#[derive(Debug, Clone, Copy)]
pub(super) struct LastPeer {
    pub(super) peer: Candidate,
    pub(super) last_heard: Instant,
}

/// The link to one peer.
#[derive(Debug)]
pub(crate) struct Link<C> {
    pub(super) slot: Slot,
    /// Our number for the next session. It only increases, so no old datagram contains it. It is
    /// also unpredictable, so a peer that echoes it must have received our hello.
    pub(super) next_session: u64,
    pub(super) hello_at: Instant,
    pub(super) pending_hello: Option<PendingHello>,
    pub(super) hello_packet: u64,
    pub(super) candidate: Option<Candidate>,
    pub(super) session: Option<Session>,
    /// The number of `Up` events that the caller has not polled. Until it has, it may be acting on
    /// an earlier session, so no message is accepted from it or delivered to it.
    unpolled_ups: u32,
    /// The classes for which a `Writable` event is already queued.
    pub(super) is_writable_queued: [bool; CLASS_COUNT],
    pub(super) last_peer: Option<LastPeer>,
    /// The session for which a goodbye must be sent.
    pub(super) pending_bye: Option<(Identity, u64)>,
    pub(super) is_closed: bool,
    /// The maximum datagram size on the path.
    pub(super) mtu_payload: u16,
    pub(super) offload: Offload,
    pub(super) flight: SentPackets,
    pub(super) send: [Outbox<C>; CLASS_COUNT],
    pub(super) recv: [Inbox; CLASS_COUNT],
}

impl<C: SharedBuffer> Link<C> {
    /// Creates a connecting link in `place`, or returns `None` if allocation fails. The link is not
    /// returned by value, because kernel stacks are small.
    #[inline(never)]
    pub(crate) fn init_in(
        place: &mut Option<Self>,
        now: Instant,
        slot: Slot,
        config: &Config,
    ) -> Option<()> {
        let (flight, send, recv) = (SentPackets::new()?, outboxes()?, inboxes()?);
        *place = Some(Self {
            slot,
            next_session: ((config.random)() >> 1).max(1),
            hello_at: now,
            pending_hello: None,
            hello_packet: 0,
            candidate: None,
            session: None,
            unpolled_ups: 0,
            is_writable_queued: [false; CLASS_COUNT],
            last_peer: None,
            pending_bye: None,
            is_closed: false,
            mtu_payload: config.mtu_payload,
            offload: Offload::new(),
            flight,
            send,
            recv,
        });
        Some(())
    }

    /// A number above those of all its sessions and hellos.
    pub(crate) const fn unused_session(&self) -> u64 {
        self.next_session.saturating_add(1)
    }

    /// Continues the numbering of a removed link, because the peer ignores earlier numbers.
    pub(crate) fn skip_sessions(&mut self, unused: u64) {
        self.next_session = self.next_session.max(unused.saturating_add(self.next_session >> 23));
    }

    /// Starts a session with a peer that has echoed `next_session`, and ends any previous session.
    pub(super) fn establish(&mut self, now: Instant, peer: Candidate, cx: &mut Context<'_>) {
        let incarnation = peer.identity.incarnation;
        if let Some(old) = &self.session {
            let old = old.peer.incarnation;
            if old == incarnation {
                self.end(now, DownReason::PeerReset, cx);
            } else {
                self.tear_down(now, cx);
                let slot = self.slot;
                let new = incarnation;
                cx.events.push_back(Event::Restarted { slot, old, new });
            }
        }
        self.session = Some(Session {
            peer: peer.identity,
            own_session: self.next_session,
            tag_out: tag(cx.config.incarnation, incarnation),
            tag_in: tag(incarnation, cx.config.incarnation),
            last_heard: now,
            ping_at: now.after(cx.config.heartbeat),
            is_ping_pending: true,
            ping_stamp: None,
            pongs: [None; PENDING_PONGS_MAX],
            // The first pong comes too early to show that the link is idle.
            recent_packets: BUSY_PACKETS,
            full_checks_until: Instant::ZERO,
            receives_pages: false,
            rtt: Rtt::new(cx.config),
            received: ReceivedPackets::new(),
            copa: self.congestion(cx.config),
            pacer: Pacer::new(),
        });
        // Steps of up to 2^40 from a start below 2^63 allow at least eight million sessions.
        let step = ((cx.config.random)() >> 24).saturating_add(1);
        self.next_session = self.next_session.saturating_add(step);
        self.candidate = None;
        self.pending_hello = None;
        if self.last_peer.is_none_or(|last| last.peer.identity.incarnation != incarnation) {
            cx.lease.on_new_incarnation(self.slot);
        }
        self.last_peer = Some(LastPeer { peer, last_heard: now });
        cx.lease.on_session_start(now, self.slot);
        cx.counters.peer_up = cx.counters.peer_up.saturating_add(1);
        self.on_up_queued();
        let slot = self.slot;
        log::debug!("peer {slot}: session with {incarnation} begins");
        cx.events.push_back(Event::Up { slot, incarnation });
    }

    /// Records that the queue has one more `Up` event for this slot.
    pub(crate) fn on_up_queued(&mut self) {
        self.unpolled_ups = self.unpolled_ups.saturating_add(1);
    }

    /// Records that the caller has polled an event.
    pub(crate) fn on_event_polled(&mut self, event: &Event) {
        match event {
            Event::Up { .. } => self.unpolled_ups = self.unpolled_ups.saturating_sub(1),
            Event::Writable { class, .. } => *class.of_mut(&mut self.is_writable_queued) = false,
            Event::Down { .. } | Event::Restarted { .. } => (),
        }
    }

    /// Whether a session exists and the caller has polled its `Up` event.
    fn is_up(&self) -> bool {
        self.session.is_some() && self.unpolled_ups == 0
    }

    /// Ends the session, if there is one, and queues a `Down` event.
    pub(super) fn end(&mut self, now: Instant, reason: DownReason, cx: &mut Context<'_>) {
        let Some(session) = &self.session else {
            return;
        };
        let incarnation = session.peer.incarnation;
        let slot = self.slot;
        self.tear_down(now, cx);
        cx.events.push_back(Event::Down { slot, incarnation, reason });
    }

    /// Ends the session and discards its messages, without an event.
    fn tear_down(&mut self, now: Instant, cx: &mut Context<'_>) {
        let Some(session) = self.session.take() else {
            return;
        };
        log::debug!("peer {}: session with {} ends", self.slot, session.peer.incarnation);
        if let Some(known) = &mut self.last_peer {
            known.last_heard = session.last_heard;
        }
        cx.lease.on_session_end(self.slot);
        self.flight.reset();
        self.offload.restart();
        for queue in &mut self.send {
            queue.reset(cx.pool);
        }
        let dropped = self.recv.iter_mut().map(|queue| queue.reset(cx.pool)).sum::<usize>();
        let dropped = u64::try_from(dropped).unwrap_or(u64::MAX);
        cx.counters.rx_messages_dropped = cx.counters.rx_messages_dropped.saturating_add(dropped);
        cx.counters.peer_down = cx.counters.peer_down.saturating_add(1);
        self.pending_hello = None;
        self.hello_at = now;
    }

    /// Closes the link permanently, and schedules a goodbye if there was a session.
    pub(crate) fn close(&mut self, now: Instant, cx: &mut Context<'_>) {
        self.is_closed = true;
        if let Some(session) = &self.session {
            self.pending_bye = Some((session.peer, session.own_session));
        }
        self.tear_down(now, cx);
        self.candidate = None;
    }

    /// Ends the session, if there is one, as if the peer had been silent.
    pub(crate) fn reset_session(&mut self, now: Instant, cx: &mut Context<'_>) {
        self.end(now, DownReason::Silence, cx);
    }

    /// Queues a message. Returns `Ok(None)` for a duplicate reply.
    pub(crate) fn send<'a, I>(
        &mut self,
        class: Class,
        out: Outgoing<I>,
        cx: &mut Context<'_>,
    ) -> Result<Option<ZeroCopyCounts>, SendError>
    where
        C: 'a,
        I: Iterator<Item = PayloadPart<'a, C>> + Clone,
    {
        if !self.is_up() {
            return Err(SendError::Down);
        }
        class.of_mut(&mut self.send).push(out, cx.pool)
    }

    /// Sets the maximum datagram size, and restarts congestion control.
    pub(crate) fn set_mtu(&mut self, mtu_payload: u16, config: &Config) {
        self.mtu_payload = mtu_payload;
        let copa = self.congestion(config);
        if let Some(session) = &mut self.session {
            session.copa = copa;
        }
    }

    /// Falls back to the minimum datagram size, because the path seems to drop larger ones.
    pub(super) fn fall_back(&mut self, cx: &mut Context<'_>) {
        if self.mtu_payload > MTU_PAYLOAD_MIN {
            log::info!("peer {}: datagrams of {} bytes get lost", self.slot, self.mtu_payload);
            cx.counters.mtu_fallbacks = cx.counters.mtu_fallbacks.saturating_add(1);
            self.set_mtu(MTU_PAYLOAD_MIN, cx.config);
        }
    }

    /// Whether bursts seem not to reach the peer.
    pub(crate) const fn loses_bursts(&self) -> bool {
        self.offload.is_suspended()
    }

    /// Schedules a check of whether bursts reach the peer.
    pub(crate) fn suspect_bursts(&mut self, now: Instant) {
        self.offload.suspect(now);
    }

    /// Whether the next datagram completes a probe, and so must directly follow the last one.
    pub(crate) const fn is_amid_probe(&self) -> bool {
        self.offload.is_half_sent()
    }

    fn congestion(&self, config: &Config) -> Copa {
        let packet_bytes = u64::from(self.mtu_payload);
        let packets_max = u64::try_from(FLIGHT_MAX / 2).unwrap_or(u64::MAX);
        Copa::new(config, packet_bytes, packet_bytes.saturating_mul(packets_max))
    }

    /// Whether a message of `class` is ready for the caller.
    pub(crate) fn is_ready(&self, class: Class) -> bool {
        self.is_up() && class.of(&self.recv).is_ready()
    }

    /// Removes the next ready message of `class`, which may reopen the receive window.
    pub(crate) fn pop_message(&mut self, class: Class, cx: &mut Context<'_>) -> Option<Message> {
        let (kind, payload) = class.of_mut(&mut self.recv).pop()?;
        cx.pool.detach(&payload);
        Some(Message { from: self.slot, class, kind, payload })
    }

    /// Extends the peer's silence deadline by the time for which this node was stalled.
    pub(crate) fn extend_deadline(&mut self, now: Instant, stall: crate::Duration) {
        if let Some(session) = &mut self.session {
            session.last_heard = session.last_heard.after(stall).min(now);
        }
    }

    /// A snapshot of the link's status.
    pub(crate) fn info(&self) -> PeerInfo {
        let state = match &self.last_peer {
            _ if self.is_up() => PeerState::Up,
            Some(_) => PeerState::Down,
            None => PeerState::Connecting,
        };
        let session = self.session.as_ref();
        let last_heard = session.map(|session| session.last_heard);
        let queued = |queue: &Outbox<C>| u64::try_from(queue.queued_bytes()).unwrap_or(u64::MAX);
        let [fault, control, bulk] = &self.send;
        PeerInfo {
            state,
            incarnation: self.last_peer.map(|known| known.peer.identity.incarnation),
            module_version: self.last_peer.map_or(0, |known| known.peer.hello.module_version),
            features: self.last_peer.map_or(0, |known| known.peer.hello.features),
            rtt: session.and_then(|session| session.rtt.smoothed()),
            last_heard: last_heard.or(self.last_peer.map(|known| known.last_heard)),
            queued_bytes: [queued(fault), queued(control), queued(bulk)],
            mtu_payload: self.mtu_payload,
            window_bytes: session.map_or(0, |session| session.copa.window()),
            flight_bytes: self.flight.bytes_down_to(Class::Bulk),
            is_competing: session.is_some_and(|session| session.copa.is_competing()),
        }
    }
}

#[inline(never)]
fn outboxes<C: SharedBuffer>() -> Option<[Outbox<C>; CLASS_COUNT]> {
    Some([Outbox::new(Class::Fault)?, Outbox::new(Class::Control)?, Outbox::new(Class::Bulk)?])
}

#[inline(never)]
fn inboxes() -> Option<[Inbox; CLASS_COUNT]> {
    Some([Inbox::new(Class::Fault)?, Inbox::new(Class::Control)?, Inbox::new(Class::Bulk)?])
}
