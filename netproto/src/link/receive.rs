//! The receive path of a link.

use super::copa::AckSample;
use super::flight::{Delivery, Outcome, Sent, SentFrame};
use super::frame::{Ack, Fragment, Frame};
use super::inbox::{FragmentResult, Inbox};
use super::outbox::Outbox;
use super::payload::SharedBuffer;
use super::state::{Context, Link};
use crate::error::DatagramError;
use crate::event::{Class, DownReason, Event};
use crate::limits::CLASS_COUNT;
use crate::pool::Pool;
use crate::time::Instant;
use crate::wire::header::{is_to, Incarnations};
use crate::wire::{DatagramKind, Header, Reader};

impl<C: SharedBuffer> Link<C> {
    /// Handles a datagram whose source and destination slots have been checked.
    pub(crate) fn on_datagram(
        &mut self,
        now: Instant,
        header: &Header,
        body: &[u8],
        cx: &mut Context<'_>,
    ) -> Result<(), DatagramError> {
        match (header.kind, header.incarnations) {
            // A hello may be unaddressed, so `on_hello` checks the incarnation itself.
            (DatagramKind::Hello, _) => self.on_hello(now, header, body, cx),
            (DatagramKind::Bye, Incarnations::Full { destination, .. }) => {
                if destination == cx.config.incarnation {
                    self.on_bye(now, header, body, cx)
                } else {
                    Err(DatagramError::StaleIncarnation)
                }
            }
            (DatagramKind::Link | DatagramKind::Pages, Incarnations::Tag(tag)) => {
                if !is_to(tag, cx.config.incarnation) {
                    Err(DatagramError::StaleIncarnation)
                } else if header.kind == DatagramKind::Pages {
                    self.on_pages(now, header, body, cx)
                } else {
                    self.on_frames(now, header, body, cx)
                }
            }
            _ => Err(DatagramError::WrongPath),
        }
    }

    fn on_frames(
        &mut self,
        now: Instant,
        header: &Header,
        body: &[u8],
        cx: &mut Context<'_>,
    ) -> Result<(), DatagramError> {
        // All frames are checked before the first one has an effect.
        let mut r = Reader::new(body);
        while !r.is_empty() {
            Frame::decode(&mut r).map_err(|_| DatagramError::Malformed)?;
        }
        self.admit(now, header, cx)?;
        let mut is_refused = false;
        let mut r = Reader::new(body);
        while !r.is_empty() {
            let frame = Frame::decode(&mut r).map_err(|_| DatagramError::Malformed)?;
            is_refused |= self.on_frame(now, &frame, cx)? == FragmentResult::Refused;
        }
        self.record_received(now, header, is_refused, cx);
        Ok(())
    }

    fn on_pages(
        &mut self,
        now: Instant,
        header: &Header,
        body: &[u8],
        cx: &mut Context<'_>,
    ) -> Result<(), DatagramError> {
        let fragment = Fragment::decode_pages(body).map_err(|_| DatagramError::Malformed)?;
        self.admit(now, header, cx)?;
        let is_refused = self.on_fragment(now, &fragment, cx)? == FragmentResult::Refused;
        self.record_received(now, header, is_refused, cx);
        Ok(())
    }

    /// Checks that a well-formed datagram belongs to the session, which it may confirm.
    fn admit(
        &mut self,
        now: Instant,
        header: &Header,
        cx: &mut Context<'_>,
    ) -> Result<(), DatagramError> {
        self.on_confirmation(now, header, cx);
        self.check_session(header)?;
        if let Some(session) = &mut self.session {
            session.last_heard = now;
            session.receives_pages |= header.kind == DatagramKind::Pages;
        }
        Ok(())
    }

    /// A packet with a refused fragment is not acknowledged, so that the peer retransmits it.
    fn record_received(
        &mut self,
        now: Instant,
        header: &Header,
        is_refused: bool,
        cx: &Context<'_>,
    ) {
        if let Some(session) = self.session.as_mut().filter(|_| header.packet > 0 && !is_refused) {
            session.received.on_packet(now, cx.config.ack_delay, header.packet);
            session.recent_packets = session.recent_packets.saturating_add(1);
        }
    }

    fn on_frame(
        &mut self,
        now: Instant,
        frame: &Frame<'_>,
        cx: &mut Context<'_>,
    ) -> Result<FragmentResult, DatagramError> {
        match frame {
            Frame::Fragment(fragment) => return self.on_fragment(now, fragment, cx),
            Frame::Ack(ack) => self.on_ack(now, ack, cx)?,
            Frame::Credit(credit) => credit.class.of_mut(&mut self.send).on_credit(credit),
            Frame::Ping { stamp } => self.on_ping(now, *stamp, cx),
            Frame::Pong { stamp } => self.on_pong(now, *stamp, cx),
        }
        Ok(FragmentResult::New)
    }

    fn on_fragment(
        &mut self,
        now: Instant,
        fragment: &Fragment<'_>,
        cx: &mut Context<'_>,
    ) -> Result<FragmentResult, DatagramError> {
        let queue = fragment.class.of_mut(&mut self.recv);
        let before = queue.ready_len();
        let result = queue.on_fragment(fragment, cx.pool);
        let whole = queue.ready_len().saturating_sub(before);
        let whole = u64::try_from(whole).unwrap_or(u64::MAX);
        let counters = &mut *cx.counters;
        counters.rx_messages = counters.rx_messages.saturating_add(whole);
        match result {
            Ok(FragmentResult::New) => (),
            Ok(FragmentResult::Duplicate) => {
                counters.rx_fragments_again = counters.rx_fragments_again.saturating_add(1);
            }
            Ok(FragmentResult::Refused) => {
                counters.rx_fragments_refused = counters.rx_fragments_refused.saturating_add(1);
            }
            Err(_) => self.end(now, DownReason::Violation, cx),
        }
        result.map_err(|_| DatagramError::Violation)
    }

    fn on_ack(
        &mut self,
        now: Instant,
        ack: &Ack,
        cx: &mut Context<'_>,
    ) -> Result<(), DatagramError> {
        let Self { flight, session, send, recv, .. } = self;
        let Some(session) = session.as_mut() else {
            return Ok(());
        };
        let used = flight.bytes_down_to(Class::Bulk);
        let used_by_faults = flight.bytes_down_to(Class::Fault);
        let mut writable = [false; CLASS_COUNT];
        let report = |carried, fate| settle(carried, fate, send, recv, cx.pool, &mut writable);
        let outcome =
            flight.on_ack(now, ack, &mut session.rtt, report).map_err(|_| DatagramError::BadAck)?;
        // Exclude misleading samples: small packets are faster, and urgent ones may bypass queues.
        let long = self.mtu_payload / 4 * 3;
        let only_urgent = used == used_by_faults;
        let tells = |sent: &Sent| sent.bytes >= long && (sent.class != Class::Fault || only_urgent);
        let sample = outcome.sample.filter(|(_, sent)| tells(sent));
        session.copa.on_ack(
            now,
            &AckSample {
                acked_bytes: outcome.acked_bytes,
                lost_bytes: outcome.lost_bytes,
                sample: sample.map(|(sample, _)| sample),
                smoothed: session.rtt.smoothed(),
                is_round: outcome.is_round,
                used_bytes: used,
            },
        );
        self.note(now, &outcome, cx);
        for class in Class::ALL {
            let is_queued = class.of_mut(&mut self.is_writable_queued);
            if *class.of(&writable) && !core::mem::replace(is_queued, true) {
                cx.events.push_back(Event::Writable { slot: self.slot, class });
            }
        }
        Ok(())
    }

    /// Runs the loss detection timers, and passes the results to congestion control.
    pub(super) fn on_loss_timer(&mut self, now: Instant, cx: &mut Context<'_>) {
        let Self { flight, session, send, recv, .. } = self;
        let Some(session) = session.as_mut() else {
            return;
        };
        let mut writable = [false; CLASS_COUNT];
        let report = |carried, fate| settle(carried, fate, send, recv, cx.pool, &mut writable);
        let outcome = flight.on_time(now, &session.rtt, report);
        session.copa.on_lost(outcome.lost_bytes);
        if outcome.is_timeout {
            session.copa.on_timeout();
            if flight.suspects_black_hole(self.mtu_payload) {
                self.fall_back(cx);
            }
        }
        self.note(now, &outcome, cx);
    }

    /// Counts losses, and has bursts checked after one.
    fn note(&mut self, now: Instant, outcome: &Outcome, cx: &mut Context<'_>) {
        if outcome.lost_packets > 0 {
            self.suspect_bursts(now);
        }
        let counters = &mut *cx.counters;
        counters.tx_packets_lost = counters.tx_packets_lost.saturating_add(outcome.lost_packets);
        counters.tx_timeouts = counters.tx_timeouts.saturating_add(outcome.is_timeout.into());
        counters.tx_probes = counters.tx_probes.saturating_add(outcome.is_probe.into());
    }
}

/// Reports an acknowledged or lost frame to the queue that produced it.
fn settle<C: SharedBuffer>(
    carried: SentFrame,
    fate: Delivery,
    send: &mut [Outbox<C>; CLASS_COUNT],
    recv: &mut [Inbox; CLASS_COUNT],
    pool: &mut Pool,
    writable: &mut [bool; CLASS_COUNT],
) {
    match (carried, fate) {
        (SentFrame::Fragment { class, number, index, fragmentation }, Delivery::Acked) => {
            let is_writable = class.of_mut(send).on_acked(number, index, fragmentation, pool);
            *class.of_mut(writable) |= is_writable;
        }
        (SentFrame::Fragment { class, number, index, fragmentation }, Delivery::Lost) => {
            class.of_mut(send).on_lost(number, index, fragmentation);
        }
        (SentFrame::Credit(class), Delivery::Lost) => class.of_mut(recv).on_credit_lost(),
        (SentFrame::Credit(_), Delivery::Acked) => (),
    }
}
