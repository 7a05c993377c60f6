//! Remembers the digests of file contents on the home.
//!
//! Each node that has its own copy of a compiler asks the home to confirm the same chunks of it. A
//! content version is never reused and names one content, so an entry needs no invalidation.

use alloc::vec::Vec;

use netproto::msg::fs::DIGEST_LEN;

/// The table has 512 KiB, and covers some hundred MiB of files.
const SLOT_BITS: u32 = 13;
const SLOTS: usize = 1 << SLOT_BITS;

type Digest = [u8; DIGEST_LEN];

/// A range of one content of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Chunk {
    /// The content version.
    pub version: u64,
    /// The position of its first byte.
    pub offset: u64,
    /// The number of bytes.
    pub len: usize,
}

impl Chunk {
    fn slot(self) -> usize {
        let mix = |value: u64| value.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let hash = mix(mix(self.version).rotate_left(32) ^ self.offset);
        usize::try_from(hash >> (u64::BITS - SLOT_BITS)).unwrap_or(0)
    }
}

/// A direct-mapped cache, which takes no memory until it is first used.
#[derive(Default)]
pub struct Digests(Vec<Option<(Chunk, Digest)>>);

impl Digests {
    /// The digest of exactly this chunk, if it is known.
    pub fn get(&self, chunk: Chunk) -> Option<Digest> {
        let (known, digest) = (*self.0.get(chunk.slot())?)?;
        (known == chunk).then_some(digest)
    }

    /// Records a digest in place of whichever had its slot, unless there is no memory.
    pub fn insert(&mut self, chunk: Chunk, digest: Digest) {
        if self.0.is_empty() && self.0.try_reserve_exact(SLOTS).is_ok() {
            self.0.resize(SLOTS, None);
        }
        if let Some(slot) = self.0.get_mut(chunk.slot()) {
            *slot = Some((chunk, digest));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::readahead::CHUNK;

    fn chunk(version: u64, number: u64) -> Chunk {
        Chunk { version, offset: number * CHUNK, len: 60 << 10 }
    }

    #[test]
    fn only_the_same_range_of_the_same_version_is_found() {
        let (mut digests, known) = (Digests::default(), chunk(7, 3));
        assert_eq!(digests.get(known), None);
        digests.insert(known, [1; DIGEST_LEN]);
        assert_eq!(digests.get(known), Some([1; DIGEST_LEN]));
        assert_eq!(digests.get(Chunk { len: 4096, ..known }), None);
        // Some of these share its slot.
        for other in 8..100_000 {
            assert_eq!(digests.get(chunk(other, 3)), None);
            assert_eq!(digests.get(chunk(7, other)), None);
        }
    }

    #[test]
    fn most_of_a_compiler_stays_and_the_size_is_bounded() {
        let mut digests = Digests::default();
        let chunks = || (1..=5).flat_map(|version| (0..200).map(move |at| chunk(version, at)));
        chunks().for_each(|it| digests.insert(it, [1; DIGEST_LEN]));
        assert!(chunks().filter_map(|it| digests.get(it)).count() > 850);
        (0..100_000).for_each(|at| digests.insert(chunk(9, at), [2; DIGEST_LEN]));
        assert_eq!(digests.0.capacity(), SLOTS);
    }
}
