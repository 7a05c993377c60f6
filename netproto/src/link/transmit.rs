//! The transmit path of a link: selects and encodes the next datagram.

use super::flight::SentFrame;
use super::frame::{encode_ping, encode_pong};
use super::gather::{Batching, Segment, Segments, Transmit, SEGMENTS_MAX};
use super::payload::SharedBuffer;
use super::state::{Context, Identity, Link, PendingHello, Session};
use crate::config::Config;
use crate::event::Class;
use crate::id::Incarnation;
use crate::limits::{
    EXCHANGE_PACKETS, FRAGMENT_HEADER_LEN, HEADER_LEN, LINK_HEADER_LEN, MTU_PAYLOAD_MIN,
    PACKET_FRAMES_MAX,
};
use crate::msg::hello::Hello;
use crate::time::Instant;
use crate::wire::header::Incarnations;
use crate::wire::{DatagramKind, Header, Writer};

/// The frames of a packet that need an acknowledgement.
struct PacketFrames {
    frames: [SentFrame; PACKET_FRAMES_MAX],
    len: usize,
    class: Class,
}

impl PacketFrames {
    const fn new() -> Self {
        Self {
            frames: [SentFrame::Credit(Class::Fault); PACKET_FRAMES_MAX],
            len: 0,
            class: Class::Fault,
        }
    }

    fn add(&mut self, carried: SentFrame) {
        if let Some(place) = self.frames.get_mut(self.len) {
            *place = carried;
            self.len = self.len.saturating_add(1);
        }
    }

    fn as_slice(&self) -> &[SentFrame] {
        self.frames.get(..self.len).unwrap_or_default()
    }
}

impl<C: SharedBuffer> Link<C> {
    /// Whether there is something to send now, and how urgent it is. Handshakes, heartbeats and
    /// acknowledgements rank with the fault class.
    #[inline]
    pub(super) fn urgency(&self, now: Instant) -> Option<Class> {
        if self.pending_bye.is_some() || self.pending_hello.is_some() {
            return Some(Class::Fault);
        }
        let session = self.session.as_ref()?;
        let is_credit_owed =
            self.flight.has_room() && self.recv.iter().any(|queue| queue.is_credit_pending());
        let is_owed = session.is_ping_pending
            || session.pongs.iter().any(Option::is_some)
            || session.received.is_due(now)
            || self.offload.is_pending()
            || is_credit_owed;
        if is_owed {
            return Some(Class::Fault);
        }
        self.class_to_send(now)
    }

    /// The first time after `now` at which [`Self::urgency`] can change without an input.
    #[inline]
    pub(super) fn next_urgency_at(&self, now: Instant) -> Option<Instant> {
        let session = self.session.as_ref()?;
        let paced = self.pacer_deadline().filter(|at| *at > now).map(|at| {
            Instant::from_ns(at.as_ns().saturating_sub(session.copa.pacing_allowance().as_ns()))
        });
        [paced, session.received.deadline()].into_iter().flatten().filter(|at| *at > now).min()
    }

    /// The highest class with something to send, if the window has room for it.
    #[inline]
    fn class_in_window(&self) -> Option<Class> {
        let session = self.session.as_ref()?;
        let class = Class::ALL.into_iter().find(|class| class.of(&self.send).can_send())?;
        let has_window = self.flight.bytes_down_to(class) < session.copa.window();
        let may = self.flight.has_room() && (has_window || self.flight.is_probe_pending());
        may.then_some(class)
    }

    /// Like [`Self::class_in_window`], but also applies pacing, which faults and probes bypass. So
    /// does a short exchange: its window never grows, so pacing would add most of a round trip.
    #[inline]
    fn class_to_send(&self, now: Instant) -> Option<Class> {
        let session = self.session.as_ref()?;
        let class = self.class_in_window()?;
        let exchange_len = u64::from(self.mtu_payload).saturating_mul(EXCHANGE_PACKETS.into());
        let is_exchange =
            class == Class::Control && self.flight.bytes_down_to(Class::Control) < exchange_len;
        let is_free = class == Class::Fault || is_exchange || self.flight.is_probe_pending();
        let is_open = |at| session.pacer.is_open(at);
        let may = is_free || is_open(now) || is_open(now.after(session.copa.pacing_allowance()));
        may.then_some(class)
    }

    /// The send time of a packet that is blocked only by the pacer.
    pub(super) fn pacer_deadline(&self) -> Option<Instant> {
        let session = self.session.as_ref()?;
        self.class_in_window().map(|_| session.pacer.next_at())
    }

    /// Writes the datagram that [`Self::urgency`] has announced, unless the buffer is too short.
    pub(crate) fn write(
        &mut self,
        now: Instant,
        buffer: &mut [u8],
        cx: &mut Context<'_>,
    ) -> Option<Transmit> {
        let buffer = buffer.get_mut(..usize::from(self.mtu_payload))?;
        let slot = self.slot;
        // The handshake precedes the check of bursts, so it must not depend on them.
        let batching = Batching::Alone;
        let whole = |inline_len| Transmit { slot, inline_len, segments: Segments::new(), batching };
        if let Some((peer, own_session)) = self.pending_bye.take() {
            return self.write_bye(buffer, peer, own_session, cx.config).map(whole);
        }
        if let Some(owed) = self.pending_hello.take() {
            return self.write_hello(buffer, owed, cx.config).map(whole);
        }
        if self.offload.is_pending() {
            return self.write_probe(now, buffer, cx.config);
        }
        self.write_frames(now, buffer, cx)
    }

    /// Retransmissions after a timeout are sent singly. They thus pass whatever the defect of a
    /// card is, and lost bursts are not mistaken for an MTU black hole.
    #[inline]
    pub(super) const fn batching(&self) -> Batching {
        if self.loses_bursts() || self.flight.is_timed_out() {
            Batching::Alone
        } else {
            Batching::Allowed
        }
    }

    /// Writes one datagram of a burst probe, in the size that every path carries.
    #[cold]
    fn write_probe(
        &mut self,
        now: Instant,
        buffer: &mut [u8],
        config: &Config,
    ) -> Option<Transmit> {
        let timeout = self.session.as_ref()?.rtt.rto(0);
        let mut w = Writer::new(buffer.get_mut(..usize::from(MTU_PAYLOAD_MIN))?);
        w.bytes(&[0; LINK_HEADER_LEN]).ok()?;
        let batching = self.offload.write(now, timeout, &mut w)?;
        let inline_len = w.len();
        let header = self.link_header(config, 0, true)?;
        header.encode_gathered(buffer.get_mut(..inline_len)?, &[]).ok()?;
        Some(Transmit { slot: self.slot, inline_len, segments: Segments::new(), batching })
    }

    #[inline]
    pub(super) fn link_header(
        &self,
        config: &Config,
        packet: u64,
        is_urgent: bool,
    ) -> Option<Header> {
        let session = self.session.as_ref()?;
        Some(Header {
            kind: DatagramKind::Link,
            source: config.slot,
            destination: self.slot,
            incarnations: Incarnations::Tag(session.tag_out),
            source_session: session.own_session,
            destination_session: session.peer.session,
            packet,
            is_urgent,
        })
    }

    /// Resolves a datagram's reference to a segment of a queued message.
    #[inline]
    pub(crate) fn segment(&self, content: &Segment) -> &[u8] {
        content.class.of(&self.send).segment(content)
    }

    fn write_bye(
        &mut self,
        buffer: &mut [u8],
        peer: Identity,
        own_session: u64,
        config: &Config,
    ) -> Option<usize> {
        let header = self.header(config, DatagramKind::Bye, own_session, Some(peer));
        header.encode(buffer.get_mut(..HEADER_LEN)?).ok()?;
        Some(HEADER_LEN)
    }

    fn write_hello(
        &mut self,
        buffer: &mut [u8],
        owed: PendingHello,
        config: &Config,
    ) -> Option<usize> {
        let hello = Hello { module_version: config.module_version, features: config.features };
        let len = HEADER_LEN.checked_add(Hello::LEN)?;
        let datagram = buffer.get_mut(..len)?;
        datagram.get_mut(HEADER_LEN..)?.copy_from_slice(&hello.encode());
        let header = self.header(config, DatagramKind::Hello, owed.own_session, owed.to);
        header.encode(datagram).ok()?;
        Some(len)
    }

    fn header(
        &mut self,
        config: &Config,
        kind: DatagramKind,
        own_session: u64,
        to: Option<Identity>,
    ) -> Header {
        self.hello_packet = self.hello_packet.saturating_add(1);
        Header {
            kind,
            source: config.slot,
            destination: self.slot,
            incarnations: Incarnations::Full {
                source: config.incarnation,
                destination: to.map_or(Incarnation::NONE, |peer| peer.incarnation),
            },
            source_session: own_session,
            destination_session: to.map_or(0, |peer| peer.session),
            packet: self.hello_packet,
            is_urgent: true,
        }
    }

    fn write_frames(
        &mut self,
        now: Instant,
        buffer: &mut [u8],
        cx: &mut Context<'_>,
    ) -> Option<Transmit> {
        let mut frames = PacketFrames::new();
        let mut segments = Segments::new();
        let head_len = {
            let class = self.class_to_send(now);
            let session = self.session.as_mut()?;
            let mut w = Writer::new(buffer);
            w.bytes(&[0; LINK_HEADER_LEN]).ok()?;
            write_heartbeats(now, session, cx.config, &mut w);
            if session.received.is_due(now) {
                write_ack(now, session, &mut w);
            }
            if self.flight.has_room() {
                self.write_credits(&mut frames, &mut w);
            }
            if let Some(class) = class {
                self.write_fragments(class, &mut frames, (&mut w, &mut segments), cx);
            }
            // Piggyback an acknowledgement that is not due yet, to save a datagram later.
            let session = self.session.as_mut()?;
            write_ack(now, session, &mut w);
            if class.is_some() {
                session.received.on_data_sent();
            }
            w.len()
        };
        let transmit =
            Transmit { slot: self.slot, inline_len: head_len, segments, batching: self.batching() };
        let packet = if frames.len == 0 { 0 } else { self.flight.next() };
        if frames.len > 0 {
            self.record_sent(now, transmit.len(), &frames);
        }
        let header = self.link_header(cx.config, packet, frames.class == Class::Fault)?;
        let mut slices: [(usize, &[u8]); SEGMENTS_MAX] = [(0, &[]); SEGMENTS_MAX];
        let list = transmit.segments.as_slice();
        for (place, content) in slices.iter_mut().zip(list) {
            *place = (usize::from(content.at), self.segment(content));
        }
        let slices = slices.get(..list.len())?;
        header.encode_gathered(buffer.get_mut(..head_len)?, slices).ok()?;
        Some(transmit)
    }

    /// Records a packet that needs an acknowledgement, for loss detection and pacing.
    fn record_sent(&mut self, now: Instant, len: usize, frames: &PacketFrames) {
        let bytes = u16::try_from(len).unwrap_or(u16::MAX);
        self.flight.on_sent(now, bytes, frames.class, frames.as_slice());
        let is_waited_for = self.class_in_window().is_some_and(|class| class != Class::Fault);
        if let Some(session) = &mut self.session {
            let spacing = session.copa.spacing(u64::from(bytes));
            session.pacer.on_sent(now, spacing, is_waited_for);
            // The packets that bypass the pacer count too, and can keep exceeding its rate. Their
            // debt would then grow without bound, and hold up all others.
            let debt_max = session.copa.spacing(session.copa.window());
            session.pacer.open_by(now.after(session.copa.pacing_allowance()).after(debt_max));
            session.recent_packets = session.recent_packets.saturating_add(1);
        }
    }

    fn write_credits(&mut self, frames: &mut PacketFrames, w: &mut Writer<'_>) {
        for class in Class::ALL {
            let queue = class.of_mut(&mut self.recv);
            if queue.is_credit_pending() && queue.credit().encode(w).is_ok() {
                queue.on_credit_sent();
                frames.add(SentFrame::Credit(class));
            }
        }
    }

    /// Fills the datagram with fragments of a class.
    fn write_fragments(
        &mut self,
        class: Class,
        frames: &mut PacketFrames,
        (w, out): (&mut Writer<'_>, &mut Segments),
        cx: &mut Context<'_>,
    ) {
        let data_max = usize::from(self.mtu_payload)
            .saturating_sub(LINK_HEADER_LEN)
            .saturating_sub(FRAGMENT_HEADER_LEN);
        let data_max = u16::try_from(data_max).unwrap_or(u16::MAX);
        while frames.len < PACKET_FRAMES_MAX {
            let Some((carried, is_retransmission)) =
                class.of_mut(&mut self.send).write_next(data_max, (w, out))
            else {
                return;
            };
            frames.add(carried);
            frames.class = class;
            let again = &mut cx.counters.tx_fragments_again;
            *again = again.saturating_add(u64::from(is_retransmission));
        }
    }
}

fn write_ack(now: Instant, session: &mut Session, w: &mut Writer<'_>) {
    if let Some(ack) = session.received.ack(now) {
        if ack.encode(w).is_ok() {
            session.received.on_ack_sent();
        }
    }
}

/// Writes the pending pongs and ping.
fn write_heartbeats(now: Instant, session: &mut Session, config: &Config, w: &mut Writer<'_>) {
    for pong in &mut session.pongs {
        if let Some(stamp) = pong.take() {
            // An assertion in `limits` guarantees that these frames fit.
            let written = encode_pong(stamp, w);
            debug_assert!(written.is_ok());
        }
    }
    if core::mem::take(&mut session.is_ping_pending) {
        session.ping_at = session.ping_at.min(now.after(config.heartbeat));
        session.ping_stamp = Some(now.as_ns());
        let written = encode_ping(now.as_ns(), w);
        debug_assert!(written.is_ok());
    }
}
