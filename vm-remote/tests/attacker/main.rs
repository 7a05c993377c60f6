//! Tests the state machines against a hostile peer: a swap owner, a holder or a post-copy source.
//!
//! Its messages are well-formed, since the decoder rejects all others, but any field may be false.
//! The tests check that nothing panics, memory use is bounded, the state of other peers is
//! unaffected, and rejections are counted.

mod fetches;
mod holder;
mod owner;

use holon_simkit::mutate::mutate;
use holon_simkit::Rng;
use netproto::msg::rswap::{Batch, Item, PageCheck};
use netproto::{Duration, Incarnation, Instant, Kind, Slot};
use vm_remote::rswap::Peer;

const ATTACKER: u8 = 1;
const HONEST: u8 = 2;

fn slot(number: u8) -> Slot {
    Slot::new(number).expect("a slot")
}

fn peer(number: u8) -> Peer {
    Peer { slot: slot(number), incarnation: Incarnation([number + 1; 16]) }
}

fn at(ms: u64) -> Instant {
    Instant::ZERO.after(Duration::from_ms(ms))
}

/// Derives both the checksum and the length from `number`.
fn page_check(number: u32) -> PageCheck {
    PageCheck { sum: number, len: u16::try_from(1 + number % 4096).expect("short") }
}

/// Encodes a batch with zero-filled page data.
fn encode_batch(header: &Batch, items: &[Item]) -> Vec<u8> {
    let count = u16::try_from(items.len()).expect("few");
    let mut bytes = Batch { count, ..*header }.encode().to_vec();
    items.iter().for_each(|item| bytes.extend(item.encode()));
    let contents: usize = items.iter().map(|item| usize::from(item.check.len)).sum();
    bytes.resize(bytes.len() + contents, 0);
    bytes
}

/// Applies up to two random mutations to a message. Returns `None` if it no longer decodes.
fn mutated(kind: Kind, bytes: &[u8], rng: &mut Rng) -> Option<(Batch, Vec<Item>)> {
    let mut bytes = bytes.to_vec();
    for _ in 0..rng.below(3) {
        mutate(&mut bytes, rng);
    }
    let (header, parts) = Batch::decode(kind, &bytes).ok()?;
    Some((header, parts.iter().map(|(item, _)| item).collect()))
}
