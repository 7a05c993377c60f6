//! Stores a large section as a tree of pieces, which it shares with earlier checkpoints.
//!
//! The section is cut where its content says so. An insertion therefore changes the pieces around
//! it, and does not shift the later ones. The list of the pieces is stored in the same way, until
//! it is short.

use crate::layout::Span;
use crate::read::Defect;
use crate::BLOCK;
use anyhow::{ensure, Context, Result};
use std::fs::File;
use std::os::unix::fs::FileExt;
use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// Anything longer is cut into pieces.
pub(crate) const WHOLE_LEN_MAX: usize = 2048;
/// The shortest piece except for the last one, and the bytes that decide about a cut. They span
/// more than an entry of a listing, whose constant parts would otherwise all be cut alike.
const PIECE_LEN_MIN: usize = 384;
const PIECE_LEN_MAX: usize = 8192;
/// After the minimum, one position in two to the power of this is a cut.
const CUT_BITS: u32 = 9;
/// Each level is at most 1/32 as long as the one below it.
const DEPTH_MAX: u8 = 8;

/// An element of a list: a range of the file, in bytes.
#[repr(C)]
#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
pub(crate) struct Piece {
    pub(crate) position: U64,
    pub(crate) len: U32,
}

pub(crate) fn cut(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let piece;
        (piece, rest) = rest.split_at(first_len(rest));
        (!piece.is_empty()).then_some(piece)
    })
}

/// Moves a polynomial hash over the bytes until its top bits are zeros.
fn first_len(bytes: &[u8]) -> usize {
    const FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;
    const OLDEST: u64 = FACTOR.wrapping_pow(PIECE_LEN_MIN as u32);
    let bytes = &bytes[..bytes.len().min(PIECE_LEN_MAX)];
    let Some((window, rest)) = bytes.split_at_checked(PIECE_LEN_MIN) else { return bytes.len() };
    let push = |hash: u64, byte: &u8| hash.wrapping_add((*byte).into()).wrapping_mul(FACTOR);
    let mut hash = window.iter().fold(0, push);
    for (done, (old, new)) in bytes.iter().zip(rest).enumerate() {
        if hash.leading_zeros() >= CUT_BITS {
            return PIECE_LEN_MIN + done;
        }
        hash = push(hash.wrapping_sub(OLDEST.wrapping_mul((*old).into())), new);
    }
    bytes.len()
}

/// Reads a section from the first `file_len` bytes of an untrusted file. The memory and the number
/// of reads are bounded by the length that `span` declares.
pub(crate) fn load(file: &File, file_len: u64, span: Span) -> Result<Vec<u8>> {
    let append = |all: &mut Vec<u8>, position: u64, len: u64| {
        let start = all.len();
        let fits = len <= span.len - start as u64 && position.saturating_add(len) < file_len;
        ensure!(fits, Defect::Damaged);
        all.resize(start + len as usize, 0);
        file.read_exact_at(&mut all[start..], position).context("cannot read it")
    };
    let (depth, top_len) = span.tree.unwrap_or((0, span.len));
    ensure!(depth <= DEPTH_MAX, Defect::Damaged);
    let mut bytes = Vec::new();
    append(&mut bytes, span.block.saturating_mul(BLOCK), top_len)?;
    for _ in 0..depth {
        let list = std::mem::take(&mut bytes);
        let pieces = <[Piece]>::ref_from_bytes(&list).map_err(|_| Defect::Damaged)?;
        let is_long = |it: &Piece| it.len.get() as usize >= PIECE_LEN_MIN;
        ensure!(pieces.iter().rev().skip(1).all(is_long), Defect::Damaged);
        let end = |it: &Piece| it.position.get().saturating_add(it.len.get().into());
        for run in pieces.chunk_by(|one, next| end(one) == next.position.get()) {
            let len = run.iter().map(|it| u64::from(it.len.get())).sum();
            append(&mut bytes, run[0].position.get(), len)?;
        }
    }
    ensure!(bytes.len() as u64 == span.len, Defect::Damaged);
    Ok(bytes)
}
