//! Tracks sent packets, and processes their acknowledgements. `loss` detects lost packets.
//!
//! Packet numbers are never reused, so an acknowledgement identifies exactly one transmission. A
//! packet is `InFlight` until it becomes `Acked` or `Lost`. A `Lost` packet is remembered briefly,
//! and still becomes `Acked` if it was only delayed.
//!
//! # Invariants
//! - `packets` holds the numbers `base..base + packets.len()`, and `base` is at least 1.
//! - A packet's `first` is the index of its first frame in `frames`, counted from the start of the
//!   session.
//! - `in_flight` is the total size of the `InFlight` packets of each class.
//! - No collection grows beyond its initial capacity.

mod loss;

use alloc::collections::VecDeque;

use super::frame::Ack;
use super::rtt::Rtt;
use crate::event::Class;
use crate::limits::{CLASS_COUNT, FLIGHT_MAX, PACKET_FRAMES_MAX};
use crate::time::{Duration, Instant};

/// The maximum reordering window, in quarters of the minimum RTT.
const REORDER_QUARTERS_MAX: u64 = 16;
/// The maximum number of frames recorded for all tracked packets together.
const FRAMES_MAX: usize = 2 * FLIGHT_MAX;

/// A frame that must be retransmitted if its packet is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SentFrame {
    Fragment {
        class: Class,
        number: u64,
        index: u8,
        /// The generation of the message's fragmentation to which `index` refers.
        fragmentation: u8,
    },
    Credit(Class),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    InFlight,
    Lost,
    Acked,
}

#[derive(Debug, Clone, Copy)]
struct Packet {
    sent_at: Instant,
    first: u64,
    bytes: u16,
    class: Class,
    count: u8,
    state: State,
}

/// Whether a frame was acknowledged or needs retransmission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    Acked,
    Lost,
}

/// The effects of an acknowledgement or a timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Outcome {
    /// Bytes acknowledged for the first time.
    pub(crate) acked_bytes: u64,
    /// Bytes newly declared lost.
    pub(crate) lost_bytes: u64,
    pub(crate) lost_packets: u64,
    /// The RTT of the largest acknowledged packet, if that is newly acknowledged.
    pub(crate) sample: Option<(Duration, Sent)>,
    /// Whether a round trip has completed.
    pub(crate) is_round: bool,
    /// Whether the retransmission timeout expired.
    pub(crate) is_timeout: bool,
    /// Whether a tail loss probe was scheduled.
    pub(crate) is_probe: bool,
}

/// The send time, size and class of an acknowledged packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sent {
    at: Instant,
    pub(crate) bytes: u16,
    pub(crate) class: Class,
}

/// The peer acknowledged a packet that was never sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BadAck;

#[derive(Debug)]
pub(crate) struct SentPackets {
    base: u64,
    packets: VecDeque<Packet>,
    frames: VecDeque<SentFrame>,
    frames_base: u64,
    in_flight: [u64; CLASS_COUNT],
    count_in_flight: usize,
    /// The number and RTT of the newest acknowledged urgent packet, and of the newest other packet.
    latest: [Option<(u64, Duration)>; 2],
    /// The round ends when a packet with at least this number is acknowledged.
    round_end: u64,
    is_reordered: bool,
    reorder_quarters: u64,
    widened_at: Instant,
    /// When the reordering window of the next suspect packet expires.
    reorder_at: Option<Instant>,
    timer_from: Option<Instant>,
    doublings: u32,
    is_probed: bool,
    is_probe_pending: bool,
    /// The sizes of the largest acknowledged and the largest lost packet of the session.
    acked_bytes_max: u16,
    lost_bytes_max: u16,
}

impl SentPackets {
    /// Allocates the full capacity, or returns `None` if that fails.
    #[inline(never)]
    pub(crate) fn new() -> Option<Self> {
        let mut packets = VecDeque::new();
        packets.try_reserve_exact(FLIGHT_MAX).ok()?;
        let mut carried = VecDeque::new();
        carried.try_reserve_exact(FRAMES_MAX).ok()?;
        Some(Self {
            base: 1,
            packets,
            frames: carried,
            frames_base: 0,
            in_flight: [0; CLASS_COUNT],
            count_in_flight: 0,
            latest: [None; 2],
            round_end: 1,
            is_reordered: false,
            reorder_quarters: 1,
            widened_at: Instant::ZERO,
            reorder_at: None,
            timer_from: None,
            doublings: 0,
            is_probed: false,
            is_probe_pending: false,
            acked_bytes_max: 0,
            lost_bytes_max: 0,
        })
    }

    /// Clears the state for a new session.
    pub(crate) fn reset(&mut self) {
        self.packets.clear();
        self.frames.clear();
        (self.base, self.frames_base, self.round_end) = (1, 0, 1);
        self.in_flight = [0; CLASS_COUNT];
        self.count_in_flight = 0;
        self.latest = [None; 2];
        (self.is_reordered, self.reorder_quarters) = (false, 1);
        (self.reorder_at, self.timer_from) = (None, None);
        self.doublings = 0;
        (self.is_probed, self.is_probe_pending) = (false, false);
        (self.acked_bytes_max, self.lost_bytes_max) = (0, 0);
    }

    /// The number of the next packet.
    pub(crate) fn next(&self) -> u64 {
        self.base.saturating_add(u64::try_from(self.packets.len()).unwrap_or(u64::MAX))
    }

    /// Whether another packet can be tracked.
    pub(crate) fn has_room(&self) -> bool {
        self.packets.len() < FLIGHT_MAX
            && self.frames.len().saturating_add(PACKET_FRAMES_MAX) <= FRAMES_MAX
    }

    /// Bytes in flight of a class and all higher ones.
    pub(crate) fn bytes_down_to(&self, class: Class) -> u64 {
        let [fault, control, bulk] = self.in_flight;
        match class {
            Class::Fault => fault,
            Class::Control => fault.saturating_add(control),
            Class::Bulk => fault.saturating_add(control).saturating_add(bulk),
        }
    }

    /// Records a sent packet under the next packet number.
    pub(crate) fn on_sent(
        &mut self,
        now: Instant,
        bytes: u16,
        class: Class,
        carried: &[SentFrame],
    ) {
        debug_assert!(self.has_room() && carried.len() <= PACKET_FRAMES_MAX);
        let held = u64::try_from(self.frames.len()).unwrap_or(u64::MAX);
        let first = self.frames_base.saturating_add(held);
        self.frames.extend(carried.iter().copied());
        let count = u8::try_from(carried.len()).unwrap_or(u8::MAX);
        let state = State::InFlight;
        self.packets.push_back(Packet { sent_at: now, first, bytes, class, count, state });
        self.add_in_flight(class, bytes);
        self.timer_from.get_or_insert(now);
        self.is_probe_pending = false;
    }

    fn add_in_flight(&mut self, class: Class, bytes: u16) {
        let sum = class.of_mut(&mut self.in_flight);
        *sum = sum.saturating_add(u64::from(bytes));
        self.count_in_flight = self.count_in_flight.saturating_add(1);
    }

    fn remove_in_flight(&mut self, class: Class, bytes: u16) {
        let sum = class.of_mut(&mut self.in_flight);
        *sum = sum.saturating_sub(u64::from(bytes));
        self.count_in_flight = self.count_in_flight.saturating_sub(1);
    }

    /// Processes an acknowledgement, and calls `report` for each newly acknowledged or lost frame.
    pub(crate) fn on_ack(
        &mut self,
        now: Instant,
        ack: &Ack,
        rtt: &mut Rtt,
        mut report: impl FnMut(SentFrame, Delivery),
    ) -> Result<Outcome, BadAck> {
        let runs = ack.ranges.as_slice();
        let largest = runs.first().map_or(0, |(_, last)| *last);
        if largest >= self.next() {
            return Err(BadAck);
        }
        let mut outcome = Outcome::default();
        let mut newest = None;
        for (first, last) in runs.iter().rev() {
            for number in (*first).max(self.base)..=*last {
                if let Some(sent) = self.mark_acked(now, number, &mut outcome, &mut report) {
                    newest = Some((number, sent));
                    self.update_latest(now, number, sent);
                }
            }
        }
        let Some((number, sent)) = newest else {
            return Ok(outcome);
        };
        // The reported acknowledgement delay applies only to the largest packet number.
        if number == largest {
            let sample = rtt.on_sample(now, now.since(sent.at), ack.delay);
            outcome.sample = Some((sample, sent));
        }
        if number >= self.round_end {
            self.round_end = self.next();
            outcome.is_round = true;
        }
        self.doublings = 0;
        self.is_probed = false;
        self.is_probe_pending = false;
        self.detect_lost(now, rtt, &mut outcome, &mut report);
        self.timer_from = (self.count_in_flight > 0).then_some(now);
        self.release(now, rtt);
        Ok(outcome)
    }

    /// Tracks the newest acknowledged packet, and detects reordering. Urgent packets are tracked
    /// separately, because they may overtake the others in the network.
    fn update_latest(&mut self, now: Instant, number: u64, sent: Sent) {
        let own = Some((number, now.since(sent.at)));
        let [urgent, others] = &mut self.latest;
        let latest = if sent.class == Class::Fault { urgent } else { others };
        if latest.is_none_or(|latest| number > latest.0) {
            *latest = own;
        } else {
            self.is_reordered = true;
        }
    }

    /// The acknowledged packet against which losses in `class` are detected.
    fn latest_for(&self, class: Class) -> Option<(u64, Duration)> {
        let [urgent, others] = self.latest;
        match class {
            Class::Fault => urgent.max(others),
            Class::Control | Class::Bulk => others,
        }
    }

    /// Marks a packet as acknowledged. Returns `None` if it already was, or is not tracked.
    fn mark_acked(
        &mut self,
        now: Instant,
        number: u64,
        outcome: &mut Outcome,
        report: &mut impl FnMut(SentFrame, Delivery),
    ) -> Option<Sent> {
        let index = usize::try_from(number.checked_sub(self.base)?).ok()?;
        let packet = self.packets.get_mut(index)?;
        let before = packet.state;
        packet.state = State::Acked;
        let packet = *packet;
        self.acked_bytes_max = self.acked_bytes_max.max(packet.bytes);
        match before {
            State::Acked => return None,
            State::InFlight => self.remove_in_flight(packet.class, packet.bytes),
            // The loss was spurious, so widen the reordering window.
            State::Lost => {
                self.is_reordered = true;
                self.reorder_quarters =
                    self.reorder_quarters.saturating_add(1).min(REORDER_QUARTERS_MAX);
                self.widened_at = now;
            }
        }
        outcome.acked_bytes = outcome.acked_bytes.saturating_add(u64::from(packet.bytes));
        self.for_each_frame(&packet, |carried| report(carried, Delivery::Acked));
        Some(Sent { at: packet.sent_at, bytes: packet.bytes, class: packet.class })
    }

    fn for_each_frame(&self, packet: &Packet, mut act: impl FnMut(SentFrame)) {
        let offset = packet.first.checked_sub(self.frames_base);
        let Some(start) = offset.and_then(|offset| usize::try_from(offset).ok()) else {
            return;
        };
        self.frames.iter().skip(start).take(usize::from(packet.count)).copied().for_each(&mut act);
    }

    /// Drops finished packets from the front. If space allows, a lost packet is kept until two
    /// round trips after it was sent, so that a spurious loss can be detected.
    fn release(&mut self, now: Instant, rtt: &Rtt) {
        let retention = rtt.smoothed().unwrap_or(Duration::ZERO).times(2);
        let is_full = self.packets.len() > FLIGHT_MAX / 2;
        while let Some(packet) = self.packets.front() {
            let is_over = match packet.state {
                State::InFlight => false,
                State::Acked => true,
                State::Lost => is_full || packet.sent_at.after(retention) <= now,
            };
            if !is_over {
                return;
            }
            let count = usize::from(packet.count);
            self.frames.drain(..count.min(self.frames.len()));
            self.frames_base = self.frames_base.saturating_add(u64::from(packet.count));
            self.packets.pop_front();
            self.base = self.base.saturating_add(1);
        }
    }

    /// Whether [`Self::release`] is keeping a packet that it will drop when time has passed.
    pub(crate) fn keeps_lost_packets(&self) -> bool {
        self.packets.front().is_some_and(|packet| packet.state != State::InFlight)
    }

    /// Whether a tail loss probe is due. It is sent regardless of the congestion window.
    pub(crate) const fn is_probe_pending(&self) -> bool {
        self.is_probe_pending
    }
}

#[cfg(test)]
mod tests;
