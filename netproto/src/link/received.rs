//! Records received packet numbers, and schedules their acknowledgement.

use super::frame::{Ack, Ranges};
use crate::limits::{ACK_EVERY, EXCHANGE_PACKETS};
use crate::time::{Duration, Instant};

/// When the next acknowledgement is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Due {
    Never,
    At(Instant),
    AtOnce,
}

/// The most recent ranges of packets received in a session.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReceivedPackets {
    ranges: Ranges,
    largest_at: Instant,
    due: Due,
    unacked: u32,
    /// Whether this node has sent data with or after its last acknowledgement. It is then probably
    /// answering requests or making them, so its next packet can carry the next acknowledgement.
    is_exchanging: bool,
}

impl ReceivedPackets {
    pub(crate) const fn new() -> Self {
        let (ranges, largest_at) = (Ranges::new(), Instant::ZERO);
        Self { ranges, largest_at, due: Due::Never, unacked: 0, is_exchanging: false }
    }

    fn largest(&self) -> u64 {
        self.ranges.as_slice().first().map_or(0, |(_, last)| *last)
    }

    /// Records a packet. The acknowledgement is immediate for a reordered or duplicate packet and
    /// after `ACK_EVERY` packets, or in an exchange after more than `EXCHANGE_PACKETS`. It is
    /// delayed otherwise.
    pub(crate) fn on_packet(&mut self, now: Instant, ack_delay: Duration, packet: u64) {
        let largest = self.largest();
        let is_next = packet == largest.saturating_add(1);
        self.insert(packet);
        if packet > largest {
            self.largest_at = now;
        }
        self.unacked = self.unacked.saturating_add(1);
        let is_stream = !self.is_exchanging || self.unacked > EXCHANGE_PACKETS;
        let is_urgent = !is_next || is_stream && self.unacked >= ACK_EVERY;
        self.due = match self.due {
            _ if is_urgent => Due::AtOnce,
            Due::Never => Due::At(now.after(ack_delay)),
            due => due,
        };
    }

    fn insert(&mut self, packet: u64) {
        let runs = self.ranges.as_mut_slice();
        // Find the first range that touches the packet, contains it or lies below it.
        let is_near = |(first, _): &(u64, u64)| *first <= packet.saturating_add(1);
        let at = runs.iter().position(is_near).unwrap_or(runs.len());
        let Some((first, last)) = runs.get_mut(at) else {
            self.ranges.insert(at, (packet, packet));
            return;
        };
        if *first == packet.saturating_add(1) {
            *first = packet;
            let first = *first;
            let next = runs.get(at.saturating_add(1)).copied();
            if let Some((next_first, _)) = next.filter(|next| next.1.saturating_add(1) == first) {
                if let Some(run) = runs.get_mut(at) {
                    run.0 = next_first;
                }
                self.ranges.remove(at.saturating_add(1));
            }
        } else if packet > *last {
            if packet == last.saturating_add(1) {
                *last = packet;
            } else {
                self.ranges.insert(at, (packet, packet));
            }
        }
    }

    /// Whether an acknowledgement must be sent now.
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        match self.due {
            Due::Never => false,
            Due::At(due) => due <= now,
            Due::AtOnce => true,
        }
    }

    /// Whether an acknowledgement is due whatever the time.
    pub(crate) fn is_immediate(&self) -> bool {
        self.due == Due::AtOnce
    }

    /// The deadline of a delayed acknowledgement.
    pub(crate) const fn deadline(&self) -> Option<Instant> {
        match self.due {
            Due::At(due) => Some(due),
            Due::Never | Due::AtOnce => None,
        }
    }

    /// The pending acknowledgement, even if it is not due yet, so that it can be piggybacked.
    pub(crate) fn ack(&self, now: Instant) -> Option<Ack> {
        let is_wanted = self.due != Due::Never;
        is_wanted.then(|| Ack { ranges: self.ranges, delay: now.since(self.largest_at) })
    }

    /// Records that the acknowledgement was sent.
    pub(crate) fn on_ack_sent(&mut self) {
        self.due = Due::Never;
        (self.unacked, self.is_exchanging) = (0, false);
    }

    /// Records that a packet with data was sent, after any acknowledgement in it.
    pub(crate) fn on_data_sent(&mut self) {
        self.is_exchanging = true;
    }
}

#[cfg(test)]
#[expect(clippy::indexing_slicing, reason = "a test may panic")]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;

    #[test]
    fn ranges_match_the_received_packets() {
        let mut x = 99_u64;
        for round in 0..200_u64 {
            let mut seen = ReceivedPackets::new();
            let mut all = BTreeSet::new();
            for _ in 0..60 {
                x = x.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
                let packet = 1 + (x >> 33) % (40 + round % 20);
                seen.on_packet(Instant::ZERO, Duration::from_ms(1), packet);
                all.insert(packet);
            }
            let runs = seen.ack(Instant::ZERO).expect("due").ranges;
            let acked: BTreeSet<u64> =
                runs.as_slice().iter().flat_map(|run| run.0..=run.1).collect();
            assert_eq!(acked, all);
            let pairs = runs.as_slice().windows(2);
            pairs.for_each(|pair| assert!(pair[1].1 + 1 < pair[0].0, "{pair:?}"));
        }
    }

    #[test]
    fn only_the_newest_runs_are_kept() {
        let mut seen = ReceivedPackets::new();
        for packet in (2..=200).step_by(2) {
            seen.on_packet(Instant::ZERO, Duration::from_ms(1), packet);
        }
        let runs = seen.ack(Instant::ZERO).expect("due").ranges;
        assert_eq!(runs.as_slice().len(), 32);
        assert_eq!(runs.as_slice().last(), Some(&(138, 138)));
        seen.on_packet(Instant::ZERO, Duration::from_ms(1), 3);
        assert_eq!(
            seen.ack(Instant::ZERO).expect("due").ranges.as_slice().last(),
            Some(&(138, 138))
        );
    }

    #[test]
    fn acks_are_delayed_for_a_bounded_time() {
        let mut seen = ReceivedPackets::new();
        let delay = Duration::from_ms(1);
        for packet in 1..u64::from(ACK_EVERY) {
            seen.on_packet(Instant::ZERO, delay, packet);
            assert!(!seen.is_due(Instant::ZERO));
            assert_eq!(seen.deadline(), Some(Instant::ZERO.after(delay)));
        }
        assert!(seen.is_due(Instant::ZERO.after(delay)));
        seen.on_packet(Instant::ZERO, delay, ACK_EVERY.into());
        assert!(seen.is_due(Instant::ZERO));
        seen.on_ack_sent();
        assert!(!seen.is_due(Instant::ZERO.after(delay)));
        seen.on_packet(Instant::ZERO, delay, u64::from(ACK_EVERY) + 2);
        assert!(seen.is_due(Instant::ZERO), "a gap");
    }
}
