//! Differential tests of every wire format: the crate's decoders against [`reference`], which
//! shares no code with them. Both must accept the same inputs and read the same values, and an
//! accepted message must re-encode to the same bytes.

mod decoders;
#[path = "../reference/mod.rs"]
mod reference;
mod valid;

use holon_simkit::mutate::{mutate, put, rounds, EDGES};
use holon_simkit::Rng;
use netproto::wire::header::Incarnations;
use netproto::wire::{checksum, Header};
use netproto::Kind;
use reference::{Format, Rule, MESSAGES};

/// Asserts that both decoders agree, and returns whether they accept the input.
fn compare(kind: u16, format: &Format, bytes: &[u8]) -> bool {
    let ours = decoders::read(kind, bytes);
    let name = format.name;
    assert_eq!(ours.is_some(), format.accepts(bytes), "{name}: {:02x?}", start(bytes));
    if let Some((values, encoded)) = &ours {
        assert_eq!(*values, format.values(bytes), "{name}: {:02x?}", start(bytes));
        assert!(encoded == bytes, "{name} is written differently: {:02x?}", start(bytes));
    }
    ours.is_some()
}

fn start(bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.len().min(160)]
}

#[test]
fn every_message_has_a_format() {
    // Messages between daemons are opaque, and the other two have no payload.
    let unstructured = [Kind::DAEMON, Kind::LEASE_LAPSED, Kind::PAGE_DAMAGED];
    let kinds = Kind::ALL.iter().filter(|kind| !unstructured.contains(kind));
    for kind in kinds.clone() {
        let format = MESSAGES.iter().find(|(number, _)| *number == kind.0);
        let name = format.map(|(_, format)| format.name.to_owned());
        assert_eq!(name, Some(format!("{kind:?}")), "the format of {:#06x}", kind.0);
    }
    let formats = MESSAGES.iter().filter(|(number, _)| *number >= 0x0100);
    assert_eq!(formats.count(), kinds.count(), "a format has no kind");
}

#[test]
fn good_messages_are_read_the_same() {
    let mut rng = Rng::new(1);
    for (kind, format) in MESSAGES {
        for _ in 0..100 {
            let bytes = valid::message(*kind, format, &mut rng);
            assert!(compare(*kind, format, &bytes), "{}: {:02x?}", format.name, start(&bytes));
        }
    }
}

#[test]
fn every_length() {
    let mut rng = Rng::new(2);
    for (kind, format) in MESSAGES {
        let valid = valid::message(*kind, format, &mut rng);
        for len in (0..valid.len().min(600)).chain([valid.len() - 1]) {
            compare(*kind, format, &valid[..len]);
        }
        for more in [1, 2, 24, 4095, 4096, 60 * 1024, 60 * 1024 + 1, 65_536] {
            for byte in [0, 0xff] {
                let mut longer = valid.clone();
                longer.resize(valid.len() + more, byte);
                compare(*kind, format, &longer);
            }
        }
    }
}

/// Sets each field to boundary values, to each single bit, and to the neighbours of a valid value.
#[test]
fn every_field_at_every_edge() {
    let mut rng = Rng::new(3);
    for (kind, format) in MESSAGES {
        let (mut accepted, mut refused) = (0, 0);
        for _ in 0..4 {
            let valid = valid::message(*kind, format, &mut rng);
            for field in format.fields {
                let bits = (0..8 * field.width).map(|bit| 1 << bit);
                let old = reference::number(&valid, field.at, field.width);
                let near = [old.wrapping_sub(1), old.wrapping_add(1)];
                for value in EDGES.into_iter().chain(bits).chain(near) {
                    let mut bytes = valid.clone();
                    put(&mut bytes, field.at, field.width, value);
                    let is_accepted = compare(*kind, format, &bytes);
                    *(if is_accepted { &mut accepted } else { &mut refused }) += 1;
                }
            }
        }
        let is_free = |rule: &Rule| matches!(rule, Rule::Any);
        let can_fail = !format.fields.iter().all(|field| is_free(&field.rule));
        assert!(
            accepted > 0 && (refused > 0) >= can_fail,
            "{}: {accepted}, {refused}",
            format.name
        );
    }
}

#[test]
fn mutated_messages_are_read_the_same() {
    let mut accepted = 0;
    let all = rounds(400);
    for seed in 0..all {
        let mut rng = Rng::new(seed);
        for (kind, format) in MESSAGES {
            let mut bytes = valid::message(*kind, format, &mut rng);
            for _ in 0..8 {
                mutate(&mut bytes, &mut rng);
                accepted += u64::from(compare(*kind, format, &bytes));
            }
        }
    }
    // The test is only meaningful if both acceptance and rejection are common.
    let share = accepted * 100 / (all * 8 * MESSAGES.len() as u64);
    assert!((5..60).contains(&share), "{share} % taken");
}

/// Decodes a message of each kind as every other kind.
#[test]
fn decoders_agree_on_messages_of_another_kind() {
    let mut rng = Rng::new(4);
    for (from, of) in MESSAGES {
        let bytes = valid::message(*from, of, &mut rng);
        for (kind, format) in MESSAGES {
            compare(*kind, format, &bytes);
        }
    }
}

fn compare_header(bytes: &[u8]) -> bool {
    let reference = reference::header(bytes);
    let ours = Header::decode(bytes);
    assert_eq!(ours.is_ok(), reference.is_some(), "{:02x?}", start(bytes));
    let (Ok((header, body)), Some(reference)) = (ours, reference) else {
        return false;
    };
    let incarnations = match header.incarnations {
        Incarnations::Tag(tag) => tag.to_le_bytes().to_vec(),
        Incarnations::Full { source, destination } => [source.0, destination.0].concat(),
    };
    let read = reference::HeaderFields {
        kind: header.kind.number().into(),
        slots: (header.source.get().into(), header.destination.get().into()),
        sessions: (header.source_session, header.destination_session),
        packet: header.packet,
        is_urgent: header.is_urgent,
        incarnations,
        body: body.to_vec(),
    };
    assert_eq!(read, reference);
    let mut encoded = bytes.to_vec();
    encoded[..bytes.len() - body.len()].fill(0);
    header.encode(&mut encoded).expect("fits");
    assert_eq!(encoded, bytes, "it is written differently");
    true
}

#[test]
fn headers_are_read_the_same() {
    let mut accepted = 0;
    let all = rounds(2_000);
    for seed in 0..all {
        let mut rng = Rng::new(seed);
        let mut bytes = valid::datagram(&mut rng);
        assert!(compare_header(&bytes));
        for _ in 0..6 {
            mutate(&mut bytes, &mut rng);
            compare_header(&bytes);
            valid::fix_checksum(&mut bytes, rng.below(4) > 0);
            accepted += u64::from(compare_header(&bytes));
        }
    }
    let share = accepted * 100 / (all * 6);
    assert!((5..80).contains(&share), "{share} % taken");
}

#[test]
fn every_byte_of_a_header() {
    let mut rng = Rng::new(5);
    for _ in 0..12 {
        let valid = valid::datagram(&mut rng);
        for at in 0..valid.len().min(72) {
            for value in 0..=255 {
                let mut bytes = valid.clone();
                bytes[at] = value;
                compare_header(&bytes);
                valid::fix_checksum(&mut bytes, false);
                compare_header(&bytes);
            }
        }
    }
}

#[test]
fn checksums_are_the_same() {
    let mut rng = Rng::new(6);
    for len in 0..300 {
        let bytes: Vec<u8> = (0..len).map(|_| rng.byte()).collect();
        assert_eq!(checksum(&[&bytes]), reference::sum(&[&bytes]));
    }
}
