//! The container of a checkpoint: a header, then blocks of data, and a trailer after each
//! checkpoint. A block that the file already has is not written again, so every checkpoint after
//! the first is incremental, yet none has to be replayed on top of another. See
//! `docs/internals/checkpoints.md`.

#![allow(clippy::len_without_is_empty, reason = "these are lengths of files, not of collections")]

mod buffer;
mod content;
mod layout;
mod pieces;
mod read;
#[cfg(test)]
mod tests;
mod transfer;
mod write;

pub use buffer::Buffer;
pub use content::{Content, Extent};
pub use layout::Format;
pub use read::Reader;
pub use transfer::{pack, unpack, Pipeline, Receiver};
pub use write::{Sink, Writer};

use serde::{Deserialize, Serialize};
use std::fs::File;
use std::os::unix::fs::FileExt;

/// The unit in which data is stored and compared.
pub const BLOCK_LEN: usize = 4096;
const BLOCK: u64 = BLOCK_LEN as u64;
/// The most data that is read or written at once.
pub const BUFFER_LEN: usize = 1 << 20;

/// Identifies a checkpoint. The first `len` bytes of its file are a complete checkpoint file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    /// The end of its trailer.
    pub len: u64,
    /// The digest in that trailer, in hexadecimal.
    pub digest: String,
}

impl Commit {
    fn new(len: u64, digest: u128) -> Self {
        Self { len, digest: format!("{digest:032x}") }
    }
}

/// Whether a file begins like a checkpoint.
pub fn is_checkpoint(file: &File) -> bool {
    let mut magic = [0; layout::HEADER_MAGIC.len()];
    file.read_exact_at(&mut magic, 0).is_ok() && magic == layout::HEADER_MAGIC
}
