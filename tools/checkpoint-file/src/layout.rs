//! The header, the trailer and the digest. Every later release has to read these.

use crate::BLOCK_LEN;
use anyhow::{ensure, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use twox_hash::XxHash3_128;
use zerocopy::little_endian::{U128, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes};

pub(crate) const HEADER_MAGIC: [u8; 16] = *b"\x89HolonCheckpoint";
pub(crate) const TRAILER_MAGIC: [u8; 16] = *b"\x89HolonCkptCommit";
/// The newest format. Add one if an older release would misread a file instead of refusing it.
pub(crate) const VERSION: u32 = Format::Pieces as u32;
/// The total size of the sections that every node accepts, even one of cluster version 9.
pub(crate) const SECTIONS_LEN_PORTABLE: u64 = 256 << 20;

/// How a file stores its sections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// In consecutive blocks. Every release reads this.
    Whole = 1,
    /// Large ones in pieces, so that an increment has only those that have changed.
    Pieces = 2,
}

/// The start of the first block.
#[repr(C)]
#[derive(FromBytes, IntoBytes, Immutable)]
pub(crate) struct Header {
    pub(crate) magic: [u8; 16],
    pub(crate) version: U32,
    /// Random, so that a job's input cannot be chosen to have two blocks with the same hash.
    pub(crate) secret: [u8; 192],
}

impl Header {
    pub(crate) fn hash(&self, bytes: &[u8]) -> u128 {
        XxHash3_128::oneshot_with_secret(&self.secret, bytes).expect("the secret is long enough")
    }
}

/// The start of the last block of a checkpoint.
#[repr(C)]
#[derive(FromBytes, IntoBytes, Immutable)]
pub(crate) struct Trailer {
    pub(crate) magic: [u8; 16],
    /// The number of this block.
    pub(crate) block: U64,
    /// The length of the [`Index`], which fills the blocks just before this one.
    pub(crate) index_len: U64,
    /// The digest of all earlier blocks.
    pub(crate) digest: U128,
}

/// Where `len` bytes of JSON are. Without a `tree`, they fill consecutive blocks.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Span {
    pub(crate) block: u64,
    pub(crate) len: u64,
    /// The number of levels of lists, and the length of the top one, which is at `block`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tree: Option<(u8, u64)>,
}

/// The sections of a checkpoint, by name.
pub(crate) type Index = BTreeMap<String, Span>;

pub(crate) fn sections_len(index: &Index) -> u64 {
    index.values().fold(0, |sum, span| span.len.saturating_add(sum))
}

/// The daemon parses sections in its own memory, so their total size is limited. In the worst case
/// they have a run for each page, so the limit grows by 32 bytes for each page of the node.
pub(crate) fn sections_len_max(memory_bytes: u64) -> u64 {
    SECTIONS_LEN_PORTABLE + memory_bytes / 128
}

/// Fails if the sections are too large for this node.
pub(crate) fn check_sections(index: &Index) -> Result<()> {
    let len = sections_len(index);
    if len > SECTIONS_LEN_PORTABLE {
        let max = sections_len_max(nix::sys::sysinfo::sysinfo()?.ram_total());
        ensure!(
            len <= max,
            "the list of its files and pages takes {} MiB, and this node's memory allows {} MiB",
            len.div_ceil(1 << 20),
            max >> 20
        );
    }
    Ok(())
}

/// Extends a digest, which starts as 0, with the hash of the next block.
pub(crate) fn chain(digest: u128, hash: u128) -> u128 {
    XxHash3_128::oneshot([digest.to_le_bytes(), hash.to_le_bytes()].as_flattened())
}

/// Whether at most one block consists of zeros.
pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    static ZEROS: [u8; BLOCK_LEN] = [0; BLOCK_LEN];
    ZEROS.starts_with(bytes)
}
