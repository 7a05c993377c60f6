//! Unit tests of acknowledgement processing and loss detection.

use super::*;
use crate::config::Config;
use crate::id::{Incarnation, Slot};
use crate::link::received::ReceivedPackets;
use alloc::vec;
use alloc::vec::Vec;

struct Fixture {
    flight: SentPackets,
    rtt: Rtt,
    reported: Vec<(u64, Delivery)>,
}

fn ms(ms: u64) -> Instant {
    Instant::from_ns(ms * 1_000_000)
}

impl Fixture {
    fn new() -> Self {
        let slot = Slot::new(1).expect("in range");
        let rtt = Rtt::new(&Config::new(slot, Incarnation([1; 16]), || 0));
        Self { flight: SentPackets::new().expect("memory"), rtt, reported: Vec::new() }
    }

    /// Sends a packet that carries a fragment of the message with the packet's number.
    fn send(&mut self, now: Instant, class: Class) {
        let number = self.flight.next();
        let carried = SentFrame::Fragment { class, number, index: 0, fragmentation: 0 };
        self.flight.on_sent(now, 1000, class, &[carried]);
    }

    fn ack(&mut self, now: Instant, packets: &[u64]) -> Result<Outcome, BadAck> {
        let mut seen = ReceivedPackets::new();
        packets.iter().for_each(|packet| seen.on_packet(now, Duration::ZERO, *packet));
        let ack = seen.ack(now).expect("due");
        let reported = &mut self.reported;
        self.flight.on_ack(now, &ack, &mut self.rtt, |carried, fate| {
            if let SentFrame::Fragment { number, .. } = carried {
                reported.push((number, fate));
            }
        })
    }

    fn pass(&mut self, now: Instant) -> Outcome {
        let reported = &mut self.reported;
        self.flight.on_time(now, &self.rtt, |carried, fate| {
            if let SentFrame::Fragment { number, .. } = carried {
                reported.push((number, fate));
            }
        })
    }
}

fn lost(reported: &[(u64, Delivery)]) -> Vec<u64> {
    reported.iter().filter(|(_, fate)| *fate == Delivery::Lost).map(|(number, _)| *number).collect()
}

#[test]
fn three_later_ones_make_a_packet_lost() {
    let mut fixture = Fixture::new();
    (0..6).for_each(|_| fixture.send(ms(0), Class::Bulk));
    fixture.ack(ms(20), &[1, 3, 4]).expect("good");
    assert_eq!(lost(&fixture.reported), []);
    let outcome = fixture.ack(ms(20), &[5]).expect("good");
    assert_eq!(
        (lost(&fixture.reported), outcome.lost_bytes, outcome.lost_packets),
        (vec![2], 1000, 1)
    );
    assert_eq!(fixture.flight.bytes_down_to(Class::Bulk), 1000);
}

#[test]
fn a_spurious_loss_widens_the_reordering_window() {
    let mut fixture = Fixture::new();
    (0..3).for_each(|_| fixture.send(ms(0), Class::Bulk));
    fixture.ack(ms(20), &[1, 3]).expect("good");
    // The reordering window is a quarter of the round trip.
    assert_eq!(fixture.flight.deadline(&fixture.rtt), Some(ms(25)));
    fixture.pass(ms(24));
    assert_eq!(lost(&fixture.reported), []);
    fixture.pass(ms(25));
    assert_eq!(lost(&fixture.reported), [2]);
    fixture.ack(ms(26), &[2]).expect("late");
    assert_eq!(fixture.reported.last(), Some(&(2, Delivery::Acked)));
    // The spurious loss disabled the packet threshold, and widened the window to half a round trip.
    (0..9).for_each(|_| fixture.send(ms(100), Class::Bulk));
    fixture.ack(ms(120), &[5, 6, 7, 8, 9, 10, 11, 12]).expect("good");
    assert_eq!(fixture.flight.deadline(&fixture.rtt), Some(ms(130)));
    fixture.pass(ms(130));
    assert_eq!(lost(&fixture.reported), [2, 4]);
}

/// Urgent packets may overtake others in the network, so their arrival does not imply a loss.
#[test]
fn urgent_packets_do_not_make_others_lost() {
    let mut fixture = Fixture::new();
    (0..4).for_each(|_| fixture.send(ms(0), Class::Bulk));
    (0..4).for_each(|_| fixture.send(ms(0), Class::Fault));
    fixture.ack(ms(5), &[5, 6, 7, 8]).expect("good");
    fixture.pass(ms(10));
    assert_eq!(lost(&fixture.reported), []);
    fixture.ack(ms(20), &[4]).expect("good");
    assert_eq!(lost(&fixture.reported), [1], "three later ones of its own sort");
}

#[test]
fn the_tail_is_probed_once_and_then_times_out() {
    let mut fixture = Fixture::new();
    fixture.send(ms(0), Class::Control);
    fixture.ack(ms(20), &[1]).expect("good");
    fixture.send(ms(100), Class::Control);
    fixture.send(ms(100), Class::Control);
    let probe_at = fixture.flight.deadline(&fixture.rtt).expect("a probe");
    assert_eq!(probe_at, ms(141), "two round trips and the delay of an ack");
    let outcome = fixture.pass(probe_at);
    assert!(outcome.is_probe && fixture.flight.is_probe_pending());
    assert_eq!((lost(&fixture.reported), outcome.lost_packets), (vec![3], 0), "the last one again");
    fixture.send(probe_at, Class::Control);
    assert!(!fixture.flight.is_probe_pending());
    let timeout_at = fixture.flight.deadline(&fixture.rtt).expect("a timeout");
    assert!(fixture.pass(timeout_at).is_timeout);
    assert_eq!(lost(&fixture.reported), [3, 2, 3, 4]);
    assert_eq!(fixture.flight.bytes_down_to(Class::Bulk), 0);
    fixture.send(timeout_at, Class::Control);
    let next = fixture.flight.deadline(&fixture.rtt).expect("a timeout");
    assert!(next.since(timeout_at) > timeout_at.since(probe_at), "doubled");
}

#[test]
fn rejects_an_ack_of_an_unsent_packet() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.ack(ms(1), &[1]).err(), Some(BadAck));
    fixture.send(ms(1), Class::Bulk);
    assert!(fixture.ack(ms(2), &[1]).is_ok());
    assert_eq!(fixture.ack(ms(2), &[1]).map(|outcome| outcome.acked_bytes), Ok(0));
    assert_eq!(fixture.ack(ms(2), &[1, 2]).err(), Some(BadAck));
}

#[test]
fn capacity_is_bounded() {
    let mut fixture = Fixture::new();
    while fixture.flight.has_room() {
        fixture.send(ms(0), Class::Bulk);
    }
    assert_eq!(fixture.flight.packets.len(), FLIGHT_MAX);
    let capacity = fixture.flight.packets.capacity();
    fixture.ack(ms(9), &(1..=2048).collect::<Vec<_>>()).expect("good");
    assert!(fixture.flight.packets.is_empty() && fixture.flight.frames.is_empty());
    assert_eq!(fixture.flight.packets.capacity(), capacity);
}
