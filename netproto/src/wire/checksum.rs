//! The checksum: the low 32 bits of XXH64 (specified at `xxhash.com`), which is fast without
//! special CPU instructions. It detects corruption, but not forgery.

use xxhash_rust::xxh64::{xxh64, Xxh64};
use zerocopy::{little_endian::U64, transmute_ref};

use crate::limits::PAGE_LEN;

const SEED: u64 = 0;
const PRIMES: [u64; 4] =
    [0x9e37_79b1_85eb_ca87, 0xc2b2_ae3d_27d4_eb4f, 0x1656_67b1_9e37_79f9, 0x85eb_ca77_c2b2_ae63];

/// The checksum of the concatenation of `slices`.
#[must_use]
pub fn checksum(slices: &[&[u8]]) -> u32 {
    match slices {
        [whole] => low((*whole).try_into().map_or_else(|_| xxh64(whole, SEED), xxh64_of_page)),
        _ => {
            let mut hash = Xxh64::new(SEED);
            slices.iter().for_each(|piece| hash.update(piece));
            low(hash.digest())
        }
    }
}

/// XXH64 for the length of a page. Unrolling takes a quarter off the library's instructions, and
/// hashing is the module's largest cost for each page.
#[inline(never)]
fn xxh64_of_page(page: &[u8; PAGE_LEN]) -> u64 {
    let [p1, p2, p3, p4] = PRIMES;
    let round = |lane: u64, word: u64| {
        lane.wrapping_add(word.wrapping_mul(p2)).rotate_left(31).wrapping_mul(p1)
    };
    let stripe = |[a, b, c, d]: [u64; 4], [w, x, y, z]: &[U64; 4]| {
        [round(a, w.get()), round(b, x.get()), round(c, y.get()), round(d, z.get())]
    };
    let blocks: &[[[U64; 4]; 8]; PAGE_LEN / 256] = transmute_ref!(page);
    let mut lanes = [p1.wrapping_add(p2), p2, 0, p1.wrapping_neg()];
    for [s0, s1, s2, s3, s4, s5, s6, s7] in blocks {
        lanes = stripe(stripe(stripe(stripe(lanes, s0), s1), s2), s3);
        lanes = stripe(stripe(stripe(stripe(lanes, s4), s5), s6), s7);
    }
    let [a, b, c, d] = lanes;
    let turned = [a.rotate_left(1), b.rotate_left(7), c.rotate_left(12), d.rotate_left(18)];
    let merge = |hash: u64, lane| (hash ^ round(0, lane)).wrapping_mul(p1).wrapping_add(p4);
    let hash = lanes.into_iter().fold(turned.into_iter().fold(0, u64::wrapping_add), merge);
    let hash = hash.wrapping_add(u64::try_from(PAGE_LEN).unwrap_or(0));
    let hash = (hash ^ (hash >> 33)).wrapping_mul(p2);
    let hash = (hash ^ (hash >> 29)).wrapping_mul(p3);
    hash ^ (hash >> 32)
}

fn low(hash: u64) -> u32 {
    let [b0, b1, b2, b3, ..] = hash.to_le_bytes();
    u32::from_le_bytes([b0, b1, b2, b3])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// XXH64 of these is ef46db3751d8e999, d24ec4f1a98c6e5b and 44bc2cf5ad770999.
    #[test]
    fn known_answers() {
        assert_eq!(checksum(&[]), 0x51d8_e999);
        assert_eq!(checksum(&[b""]), 0x51d8_e999);
        assert_eq!(checksum(&[b"a"]), 0xa98c_6e5b);
        assert_eq!(checksum(&[b"abc"]), 0xad77_0999);
    }

    #[test]
    fn splitting_the_input_does_not_change_the_checksum() {
        let bytes: [u8; 71] = core::array::from_fn(|i| u8::try_from(i * 7 % 251).unwrap_or(0));
        for cut in 0..=bytes.len() {
            let (front, back) = bytes.split_at(cut);
            assert_eq!(checksum(&[front, back]), checksum(&[&bytes]));
        }
    }

    #[test]
    fn a_page_has_the_hash_that_the_library_computes() {
        let mut rng = holon_simkit::Rng::new(1);
        for _ in 0..20 {
            let page = core::array::from_fn(|_| rng.byte());
            assert_eq!(xxh64_of_page(&page), xxh64(&page, SEED));
        }
    }

    #[test]
    fn any_flipped_bit_is_seen() {
        let mut bytes = [0x5a_u8; 40];
        let good = checksum(&[&bytes]);
        for bit in 0..bytes.len() * 8 {
            let mask = 1 << (bit % 8);
            if let Some(byte) = bytes.get_mut(bit / 8) {
                *byte ^= mask;
            }
            assert_ne!(checksum(&[&bytes]), good);
            if let Some(byte) = bytes.get_mut(bit / 8) {
                *byte ^= mask;
            }
        }
    }
}
