//! Invalid datagrams are rejected and counted, and never cause a panic.

mod sim;

use std::sync::atomic::{AtomicU64, Ordering};

use holon_simkit::Rng;
use netproto::wire::checksum;
use netproto::wire::header::{MAGIC, VERSION};
use netproto::wire::Header;
use netproto::{Class, DatagramError};
use sim::{Sim, MS, SECOND};

/// Two nodes in session, and all datagrams that they have exchanged so far.
fn session(seed: u64) -> (Sim, Vec<(usize, usize, Vec<u8>)>) {
    let mut sim = Sim::new(seed, 2);
    sim.net.record = Some(Vec::new());
    sim.connect();
    for class in Class::ALL {
        for len in [0, 100, 5_000] {
            assert_eq!(sim.send(0, 1, class, len), Ok(()));
            assert_eq!(sim.send(1, 0, class, len), Ok(()));
        }
    }
    sim.run_for(SECOND);
    let record = sim.net.record.take().expect("recorded");
    (sim, record)
}

/// Length of a datagram's header, by its kind.
fn header_len(bytes: &[u8]) -> usize {
    if matches!(bytes[5], 1 | 3 | 4) {
        72
    } else {
        48
    }
}

/// Recomputes the length field and the checksum.
fn fix_header(bytes: &mut [u8]) {
    let body_len = u16::try_from(bytes.len().saturating_sub(header_len(bytes))).expect("small");
    bytes[32..34].copy_from_slice(&body_len.to_le_bytes());
    fix_checksum(bytes);
}

fn fix_checksum(bytes: &mut [u8]) {
    let sum = checksum(&[&bytes[..36], &bytes[40..]]);
    bytes[36..40].copy_from_slice(&sum.to_le_bytes());
}

fn assert_alive(sim: &mut Sim) {
    let events = sim.events.len();
    for class in Class::ALL {
        assert_eq!(sim.send(0, 1, class, 2_000), Ok(()));
        assert_eq!(sim.send(1, 0, class, 2_000), Ok(()));
    }
    sim.run_until(SECOND, "messages after garbage", |sim| sim.oracle.outstanding() == 0);
    assert_eq!(sim.events.len(), events);
}

#[test]
fn random_bytes_of_every_length() {
    let (mut sim, _) = session(1);
    let mut rng = Rng::new(1);
    for round in 0..20_000 {
        let len = if round < 200 { round } else { rng.index(9_100) };
        let mut bytes: Vec<u8> = (0..len).map(|_| rng.byte()).collect();
        if round % 2 == 0 && len >= 6 {
            bytes[..4].copy_from_slice(&MAGIC);
            bytes[4..6].copy_from_slice(&[VERSION, 2]);
        }
        let now = sim.now();
        assert!(sim.transport(0).handle_datagram(now, &bytes).is_err());
    }
    let counters = *sim.transport(0).counters();
    assert_eq!(counters.rx_bad.iter().sum::<u64>(), 20_000);
    for error in [DatagramError::TooShort, DatagramError::TooLong, DatagramError::BadMagic] {
        assert!(counters.rx_bad[error.index()] > 0, "{error}");
    }
    assert_eq!(sim.events.len(), 2);
    assert_alive(&mut sim);
}

#[test]
fn every_flipped_bit_and_every_cut_of_a_good_datagram() {
    let (mut sim, record) = session(2);
    let mut lengths_seen = Vec::new();
    for (_, to, good) in record {
        if lengths_seen.contains(&good.len()) {
            continue;
        }
        lengths_seen.push(good.len());
        let now = sim.now();
        let transport = sim.transport(to);
        for bit in 0..good.len() * 8 {
            let mut bytes = good.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(transport.handle_datagram(now, &bytes).is_err(), "bit {bit}");
        }
        for len in 0..good.len() {
            assert!(transport.handle_datagram(now, &good[..len]).is_err(), "length {len}");
        }
        let mut longer = good.clone();
        longer.push(0);
        assert_eq!(transport.handle_datagram(now, &longer), Err(DatagramError::BadLength));
    }
    assert!(lengths_seen.len() > 5);
    assert_alive(&mut sim);
}

/// Mutations with a recomputed checksum reach the checks behind it.
#[test]
fn one_wrong_field_under_a_good_checksum() {
    let mut rng = Rng::new(3);
    for seed in 0..30 {
        let (mut sim, record) = session(100 + seed);
        for _ in 0..3_000 {
            let (_, to, good) = &record[rng.index(record.len())];
            let mut bytes = good.clone();
            match rng.below(6) {
                0 => {
                    let head = header_len(&bytes);
                    bytes.truncate(head + rng.index(bytes.len() + 1 - head));
                }
                1 => bytes.extend((0..rng.below(40)).map(|_| 0)),
                2 => {
                    let at = rng.index(bytes.len());
                    bytes[at] = rng.pick(&[0, 1, 2, 3, 0x7f, 0x80, 0xfe, 0xff]);
                }
                3 if bytes.len() > 56 => {
                    let at = 48 + rng.index(bytes.len() - 55);
                    let number = [0, u64::MAX, 1 << 63, rng.below(300)][rng.index(4)];
                    bytes[at..at + 8].copy_from_slice(&number.to_le_bytes());
                }
                _ => {
                    let at = rng.index(bytes.len());
                    bytes[at] = rng.byte();
                }
            }
            fix_header(&mut bytes);
            let now = sim.now();
            let _ = sim.transport(*to).handle_datagram(now, &bytes);
        }
        // A forgery with a valid checksum can end the session or inject a message. So check only
        // that the queues are bounded and that the nodes can reconnect.
        for node in 0..2 {
            let transport = sim.transport(node);
            while transport.poll_event().is_some() {}
            while transport.poll_message().is_some() {}
            let queued = transport.peer(sim::slot(1 - node)).expect("a peer").queued_bytes;
            assert!(queued.iter().all(|bytes| *bytes <= 4 << 20));
        }
        sim.events.clear();
        sim.oracle = sim::oracle::Oracle::default();
        sim.start(0);
        sim.start(1);
        sim.run_until(20 * SECOND, "up after forgeries", Sim::all_up);
        assert_alive(&mut sim);
    }
}

fn expect(sim: &mut Sim, good: &[u8], error: DatagramError, change: impl Fn(&mut Vec<u8>)) {
    let mut bytes = good.to_vec();
    change(&mut bytes);
    fix_header(&mut bytes);
    let now = sim.now();
    assert_eq!(sim.transport(1).handle_datagram(now, &bytes), Err(error));
}

#[test]
fn each_invalid_header_field_has_its_error() {
    let (mut sim, record) = session(4);
    let is_link = |d: &&(usize, usize, Vec<u8>)| d.1 == 1 && d.2[5] == 2 && d.2.len() > 200;
    let good = record.iter().rev().find(is_link).expect("one").2.clone();
    for kind in [0, 5, 9, 255] {
        expect(&mut sim, &good, DatagramError::BadKind, |b| b[5] = kind);
    }
    for version in [0, 1, 2, 3, 4, 5, 6, 255] {
        expect(&mut sim, &good, DatagramError::BadVersion, |b| b[4] = version);
    }
    expect(&mut sim, &good, DatagramError::WrongPath, |b| b[5] = 7);
    for source in [1, 64, 255] {
        expect(&mut sim, &good, DatagramError::BadField, |b| b[6] = source);
    }
    expect(&mut sim, &good, DatagramError::BadField, |b| b[7] = 64);
    for bit in 1..16 {
        expect(&mut sim, &good, DatagramError::BadField, |b| b[34 + bit / 8] |= 1 << (bit % 8));
    }
    expect(&mut sim, &good, DatagramError::NotForUs, |b| b[7] = 2);
    expect(&mut sim, &good, DatagramError::UnknownPeer, |b| b[6] = 5);
    for bit in 0..64 {
        let error = DatagramError::StaleIncarnation;
        expect(&mut sim, &good, error, |b| b[40 + bit / 8] ^= 1 << (bit % 8));
    }
    expect(&mut sim, &good, DatagramError::StaleIncarnation, |b| b[40..48].fill(0));
    expect(&mut sim, &good, DatagramError::StaleSession, |b| b[8] ^= 0x40);
    expect(&mut sim, &good, DatagramError::StaleSession, |b| b[16] ^= 0x40);
    expect(&mut sim, &good, DatagramError::StaleSession, |b| b[8..16].fill(0));
    for frame in [0, 6, 255] {
        expect(&mut sim, &good, DatagramError::Malformed, |b| b[48] = frame);
    }
    expect(&mut sim, &good, DatagramError::Malformed, |b| b.push(1));
    expect(&mut sim, &good, DatagramError::Malformed, |b| b[5] = 1);
    expect(&mut sim, &good, DatagramError::WrongPath, |b| b[5] = 4);
    // As a goodbye, the datagram's tag and frames are read as incarnations.
    expect(&mut sim, &good, DatagramError::StaleIncarnation, |b| b[5] = 3);
    let mut magic = good.clone();
    magic[0] = b'X';
    let now = sim.now();
    assert_eq!(sim.transport(1).handle_datagram(now, &magic), Err(DatagramError::BadMagic));
    assert_alive(&mut sim);
}

/// Tries the boundary values of the datagram's size and of its length field.
#[test]
fn every_length_is_checked() {
    let (mut sim, record) = session(7);
    let is_link = |d: &&(usize, usize, Vec<u8>)| d.1 == 1 && d.2[5] == 2 && d.2.len() > 200;
    let good = record.iter().rev().find(is_link).expect("one").2.clone();
    let now = sim.now();
    for len in [0, 1, 39, 40, 47, 48, 71, 72, 73, 8_951, 8_952, 8_953, 65_507] {
        let mut bytes = good.clone();
        bytes.resize(len, 0);
        let expected = match len {
            0..=47 => DatagramError::TooShort,
            48..=8_952 => DatagramError::BadLength,
            _ => DatagramError::TooLong,
        };
        assert_eq!(sim.transport(1).handle_datagram(now, &bytes), Err(expected), "length {len}");
    }
    let body_len = u16::try_from(good.len() - 48).expect("small");
    for claimed in [0, 1, body_len - 1, body_len + 1, u16::MAX - 1, u16::MAX] {
        let mut bytes = good.clone();
        bytes[32..34].copy_from_slice(&claimed.to_le_bytes());
        fix_checksum(&mut bytes);
        let outcome = sim.transport(1).handle_datagram(now, &bytes);
        assert_eq!(outcome, Err(DatagramError::BadLength), "body length {claimed}");
    }
    // Trailing zeros, such as Ethernet padding, are not valid frames.
    let mut padded = good[..48].to_vec();
    padded.extend([0; 6]);
    fix_header(&mut padded);
    let outcome = sim.transport(1).handle_datagram(now, &padded);
    assert_eq!(outcome, Err(DatagramError::Malformed));
    // An empty body is a valid keepalive.
    let mut empty = good[..48].to_vec();
    empty[24..32].fill(0);
    fix_header(&mut empty);
    assert_eq!(sim.transport(1).handle_datagram(now, &empty), Ok(()));
    assert_alive(&mut sim);
}

struct Forger {
    sim: Sim,
    good: Vec<u8>,
}

impl Forger {
    fn new(seed: u64) -> Self {
        let (sim, record) = session(seed);
        let is_link = |d: &&(usize, usize, Vec<u8>)| d.1 == 1 && d.2[5] == 2;
        let good = record.iter().rev().find(is_link).expect("one").2.clone();
        assert!(Header::decode(&good).is_ok());
        Self { sim, good }
    }

    /// Delivers these frames to node 1 in a packet of the current session.
    fn inject(&mut self, packet: u64, frames: &[u8]) -> Result<(), DatagramError> {
        let mut bytes = self.good[..48].to_vec();
        bytes[24..32].copy_from_slice(&packet.to_le_bytes());
        bytes.extend_from_slice(frames);
        fix_header(&mut bytes);
        let now = self.sim.now();
        self.sim.transport(1).handle_datagram(now, &bytes)
    }
}

fn ack(largest: u64, below: u32) -> Vec<u8> {
    let mut frame = vec![2, 0, 0, 0];
    frame.extend_from_slice(&largest.to_le_bytes());
    frame.extend_from_slice(&below.to_le_bytes());
    frame
}

/// A fragment of a bulk message.
fn fragment(number: u64, len: u32, offset: u16, after: u16, data: &[u8]) -> Vec<u8> {
    let mut frame = vec![1, 2, 9, 1];
    frame.extend_from_slice(&number.to_le_bytes());
    frame.extend_from_slice(&len.to_le_bytes());
    frame.extend_from_slice(&offset.to_le_bytes());
    frame.extend_from_slice(&after.to_le_bytes());
    frame.extend_from_slice(&u16::try_from(data.len()).expect("small").to_le_bytes());
    frame.extend_from_slice(data);
    frame
}

/// Invalid frames within a valid session.
#[test]
fn invalid_frames_do_not_disturb_the_session() {
    let mut forger = Forger::new(5);
    // Acknowledgements of packets that were never sent.
    for (largest, below) in [(u64::MAX, 0), (u64::MAX, u32::MAX), (1 << 63, 0), (1_000, 999)] {
        assert_eq!(forger.inject(0, &ack(largest, below)), Err(DatagramError::BadAck));
    }
    for (largest, below) in [(0, 0), (1, 1), (5, u32::MAX)] {
        assert_eq!(forger.inject(0, &ack(largest, below)), Err(DatagramError::Malformed));
    }
    // A duplicate acknowledgement is valid.
    assert_eq!(forger.inject(0, &ack(1, 0)), Ok(()));
    // Credit that decreases, is unlimited, or has an invalid class.
    let credit = |class: u8, number: u64| {
        let mut frame = vec![3, class, 0, 0];
        (0..2).for_each(|_| frame.extend_from_slice(&number.to_le_bytes()));
        frame
    };
    assert_eq!(forger.inject(0, &credit(1, 0)), Ok(()));
    assert_eq!(forger.inject(0, &credit(2, u64::MAX)), Ok(()));
    assert_eq!(forger.inject(0, &credit(3, 1)), Err(DatagramError::Malformed));
    // Fragments beyond the window are dropped without ending the session.
    for number in [u64::MAX, 1 << 63, 5_000, 1_024 + 3] {
        assert_eq!(forger.inject(0, &fragment(number, 2, 0, 0, b"ab")), Ok(()));
    }
    assert_eq!(forger.sim.transport(1).counters().rx_fragments_refused, 4);
    // Lengths that contradict each other.
    for (len, offset, data) in [
        (0, 0, &b"a"[..]),
        (2, 0, b""),
        (2, 1, b"ab"),
        (2, u16::MAX, b"a"),
        (65_537, 0, b"a"),
        (u32::MAX, 0, b"a"),
    ] {
        let frame = fragment(3, len, offset, 0, data);
        assert_eq!(forger.inject(0, &frame), Err(DatagramError::Malformed), "{len} {offset}");
    }
    assert_alive(&mut forger.sim);
}

/// Two fragments that disagree about their message end the session, and the link reconnects.
#[test]
fn contradictions_end_the_session() {
    let first = fragment(4, 8, 0, 0, b"ab");
    let others = [
        fragment(4, 9, 2, 0, b"cd"),
        fragment(4, 8, 2, 1, b"cd"),
        fragment(4, 8, 2, u16::MAX, b"cd"),
        {
            let mut other_kind = fragment(4, 8, 2, 0, b"cd");
            other_kind[2] = 10;
            other_kind
        },
    ];
    for (seed, other) in others.iter().enumerate() {
        let mut forger = Forger::new(50 + seed as u64);
        assert_eq!(forger.inject(0, &first), Ok(()));
        assert_eq!(forger.inject(0, other), Err(DatagramError::Violation));
        forger.sim.drain(1);
        forger.sim.run_until(5 * SECOND, "up again", Sim::all_up);
        forger.sim.run_for(10 * MS);
        assert_alive(&mut forger.sim);
    }
}

/// Memory use is bounded regardless of the message lengths that a peer announces.
#[test]
fn announced_lengths_cannot_exhaust_memory() {
    let mut forger = Forger::new(8);
    let before = *forger.sim.transport(1).counters();
    for number in 3..1_000 {
        assert_eq!(forger.inject(0, &fragment(number, 65_536, 9, 0, b"x")), Ok(()));
    }
    let after = *forger.sim.transport(1).counters();
    // The 4 MiB window holds 64 such messages, and the pool has 48 unreserved buffers of that size.
    assert_eq!(after.rx_fragments_refused - before.rx_fragments_refused, 997 - 64);
    assert_eq!(after.buffer_misses - before.buffer_misses, 64 - 48);
}

/// Replaces the simulator's constant, so that session numbers are not consecutive.
fn random() -> u64 {
    static DRAWN: AtomicU64 = AtomicU64::new(0);
    Rng::new(DRAWN.fetch_add(1, Ordering::Relaxed)).draw()
}

/// A sender that knows both incarnations and all past session numbers, but cannot see the replies,
/// cannot open a session.
#[test]
fn a_blind_sender_cannot_open_a_session() {
    let mut sim = Sim::with(9, 2, |config| config.random = random);
    sim.net.record = Some(Vec::new());
    sim.connect();
    sim.run_for(SECOND);
    let record = sim.net.record.take().expect("recorded");
    let names_both = |d: &&(usize, usize, Vec<u8>)| {
        d.1 == 1 && d.2[5] == 1 && d.2[56..72].iter().any(|byte| *byte != 0)
    };
    let hello = record.iter().find(names_both).expect("an answer to a hello").2.clone();
    let last = u64::from_le_bytes(hello[16..24].try_into().expect("8 bytes"));
    let events = sim.events.len();
    for step in 0..100_000 {
        for number in [step, last.wrapping_add(step), !step] {
            let mut bytes = hello.clone();
            bytes[15] = 0x7f;
            bytes[16..24].copy_from_slice(&number.to_le_bytes());
            fix_header(&mut bytes);
            let now = sim.now();
            let outcome = sim.transport(1).handle_datagram(now, &bytes);
            assert_eq!(outcome, Err(DatagramError::StaleSession), "{number:#x}");
        }
    }
    assert_eq!(sim.events.len(), events);
    assert_alive(&mut sim);
}

#[test]
fn a_flood_of_forged_hellos_changes_nothing() {
    let (mut sim, record) = session(6);
    let is_hello = |d: &&(usize, usize, Vec<u8>)| d.1 == 1 && d.2[5] == 1;
    let hello = record.iter().find(is_hello).expect("one").2.clone();
    let events = sim.events.len();
    let sent = sim.net.sent;
    let mut rng = Rng::new(6);
    for _ in 0..50_000 {
        let mut bytes = hello.clone();
        bytes[40..56].fill_with(|| rng.byte());
        bytes[56..72].fill(0);
        bytes[8..16].fill(7);
        fix_header(&mut bytes);
        sim.deliver(1, &bytes);
    }
    assert!(sim.net.sent - sent <= 50_000, "an answer is never more than the question");
    sim.run_for(10 * SECOND);
    assert_eq!(sim.events.len(), events);
    assert_alive(&mut sim);
}
