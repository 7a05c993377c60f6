//! Generates random valid messages from the reference formats.

use holon_simkit::mutate::put;
use holon_simkit::Rng;

use crate::reference::{number, sum, Field, Format, Rule};

fn value(field: &Field, rng: &mut Rng) -> u64 {
    match field.rule {
        Rule::Any | Rule::NotZero if rng.coin() => rng.draw() | 1,
        Rule::Any => rng.below(300),
        Rule::NotZero => 1 + rng.below(200),
        Rule::Zero => 0,
        Rule::From(low, high) => rng.between(low, high),
        Rule::Signed(..) => rng.below(5000),
        Rule::Bits(mask) => rng.draw() & mask,
    }
}

fn noise(len: usize, rng: &mut Rng) -> Vec<u8> {
    (0..len).map(|_| rng.byte()).collect()
}

pub(crate) fn message(kind: u16, format: &Format, rng: &mut Rng) -> Vec<u8> {
    let mut header = vec![0; format.len];
    for field in format.fields {
        put(&mut header, field.at, field.width, value(field, rng));
    }
    let rest = match format.name {
        "MIGRATE_PREPARE" => chunk(&mut header, 24, rng),
        "MIGRATE_FREEZE_CHUNK" => chunk(&mut header, 8, rng),
        "SURROGATE_EXITED" => {
            let status = if rng.coin() { rng.below(256) << 8 } else { rng.between(1, 64) };
            put(&mut header, 32, 4, status);
            Vec::new()
        }
        "fault reply" => {
            let (sort, status) = [(1, 1), (1, 3), (1, 6), (2, 1), (2, 4)][rng.index(5)];
            let count = if [1, 6].contains(&status) { 1 + rng.below(4) } else { 0 };
            // With at least 16 bytes, no fragment is empty.
            let len = [4096, 16 + rng.below(4000)][if sort == 1 { 0 } else { rng.index(2) }];
            put(&mut header, 24, 2, if count == 0 { 0 } else { len });
            put(&mut header, 0, 8, rng.below(1 << 32));
            put(&mut header, 8, 8, 1 + rng.below(1 << 40));
            put(&mut header, 16, 4, if count == 0 { 0 } else { rng.below(1 << 32) });
            put(&mut header, 20, 1, sort);
            put(&mut header, 21, 1, status);
            put(&mut header, 22, 1, if count == 0 { 0 } else { rng.below(count) });
            put(&mut header, 23, 1, count);
            Vec::new()
        }
        "page get" => {
            let index = rng.below((1 << 52) - 32);
            put(&mut header, 16, 8, index);
            Vec::new()
        }
        "PAGE_DATA" if [1, 6].contains(&header[28]) => noise(4096, rng),
        "PAGE_DATA" if [5, 7].contains(&header[28]) => noise(16, rng),
        "PAGE_DATA" => {
            put(&mut header, 24, 4, 0);
            Vec::new()
        }
        "FS_REQUEST" => {
            let len = 4 * number(&header, 100, 2) + number(&header, 102, 2) + rng.below(9);
            noise(usize::try_from(len).expect("small"), rng)
        }
        "FILE_STREAMS" => {
            header[21] = 0;
            noise(header[20].into(), rng)
        }
        "FILE_REQUEST" | "FILE_REPLY" | "FS_REPLY" | "file status" => {
            let len = rng.index(90);
            noise(len, rng)
        }
        _ if (0x0603..=0x0608).contains(&kind) => items(kind, &mut header, rng),
        _ => Vec::new(),
    };
    header.extend(rest);
    header
}

fn chunk(header: &mut [u8], total_at: usize, rng: &mut Rng) -> Vec<u8> {
    let (offset, len) = (rng.below(1000), rng.index(60));
    let end = offset + u64::try_from(len).expect("small");
    let (total, offset) = if len == 0 { (0, 0) } else { (end + rng.below(9), offset) };
    put(header, total_at, 4, total);
    put(header, total_at + 4, 4, offset);
    noise(len, rng)
}

fn items(kind: u16, header: &mut [u8], rng: &mut Rng) -> Vec<u8> {
    let is_request = kind % 2 == 1;
    let data_status = match kind {
        0x0603 => Some(0_u64),
        0x0606 => Some(1),
        _ => None,
    };
    // At most 14 items, so that their data fits in one message.
    let mut positions: Vec<u8> = (0..32).filter(|_| rng.below(3) == 0).take(14).collect();
    if positions.is_empty() {
        positions.push(7);
    }
    put(header, 16, 2, u64::try_from(positions.len()).expect("few"));
    let (mut rest, mut contents) = (Vec::new(), Vec::new());
    for position in positions {
        let status = if is_request { 0 } else { 1 + rng.below(6) };
        let has_data = data_status == Some(status);
        let mut item = [0; 24];
        (item[0], item[1]) = (position, u8::try_from(status).expect("small"));
        put(&mut item, 4, 4, rng.draw());
        put(&mut item, 8, 4, if has_data { rng.draw() } else { 0 });
        put(&mut item, 16, 8, 1 + rng.below(1 << 40));
        if has_data {
            let len = [4096, 1 + rng.index(4095)][rng.index(2)];
            put(&mut item, 2, 2, u64::try_from(len).expect("short"));
            contents.resize(contents.len() + len, position);
        }
        rest.extend(item);
    }
    rest.extend(contents);
    rest
}

fn header_len(kind: u64) -> usize {
    if [2, 7].contains(&kind) {
        48
    } else {
        72
    }
}

/// A datagram of any kind.
pub(crate) fn datagram(rng: &mut Rng) -> Vec<u8> {
    let kind = [1, 2, 3, 4, 6, 7][rng.index(6)];
    let (header_len, body_len) = (header_len(kind), rng.index(200));
    let mut bytes = noise(header_len + body_len, rng);
    bytes[..5].copy_from_slice(b"HOLN\x07");
    let source = rng.below(64);
    put(&mut bytes, 5, 1, kind);
    put(&mut bytes, 6, 1, source);
    put(&mut bytes, 7, 1, (source + 1 + rng.below(63)) % 64);
    put(&mut bytes, 34, 2, rng.below(2));
    fix_checksum(&mut bytes, true);
    bytes
}

/// Recomputes the checksum, and optionally the length field.
pub(crate) fn fix_checksum(bytes: &mut [u8], and_length: bool) {
    if bytes.len() < 48 {
        return;
    }
    let header_len = header_len(number(bytes, 5, 1));
    if let Some(body_len) = bytes.len().checked_sub(header_len).filter(|_| and_length) {
        put(bytes, 32, 2, u64::try_from(body_len).expect("small"));
    }
    let sum = sum(&[&bytes[..36], &bytes[40..]]);
    put(bytes, 36, 4, sum.into());
}
