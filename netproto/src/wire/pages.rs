//! The checksum of a [`Pages`](super::DatagramKind::Pages) datagram.
//!
//! Its body is one fragment of a reply in which every page has data, so page headers and contents
//! alternate at fixed offsets. The checksum omits the contents. Each has its own checksum in its
//! page header, which [`crate::page::decode_data`] verifies.

use core::ops::Range;

use super::header::CHECKSUM_OFFSET;
use super::{checksum, Writer};
use crate::limits::{
    COMMON_HEADER_LEN, DATAGRAM_LEN_MAX, FRAGMENT_HEADER_LEN, LINK_HEADER_LEN, PAGE_HEADER_LEN,
    PAGE_LEN,
};

/// The length of the datagram header and the fragment header.
pub(crate) const HEAD_LEN: usize = LINK_HEADER_LEN + FRAGMENT_HEADER_LEN;
/// The distance between two page headers in the reply.
pub(crate) const STRIDE: usize = PAGE_HEADER_LEN + PAGE_LEN;

/// The position of the fragment's `offset` field in the datagram.
const OFFSET_AT: usize = LINK_HEADER_LEN + 16;
const COVERED_MAX: usize = HEAD_LEN + DATAGRAM_LEN_MAX.div_ceil(STRIDE) * PAGE_HEADER_LEN;

/// The checksum of a datagram with this `head`, which carries the range `fragment` of a reply.
/// `read` returns the slices of a part of that range.
pub(crate) fn checksum_of<'a, I: IntoIterator<Item = &'a [u8]>>(
    head: &[u8; HEAD_LEN],
    fragment: Range<usize>,
    read: impl Fn(Range<usize>) -> I,
) -> Option<u32> {
    // Hashing a few short slices one by one takes longer than copying them together.
    let mut covered = [0; COVERED_MAX];
    let mut w = Writer::new(&mut covered);
    w.bytes(head.get(..CHECKSUM_OFFSET)?).ok()?;
    w.bytes(head.get(COMMON_HEADER_LEN..)?).ok()?;
    let mut at = fragment.start / STRIDE * STRIDE;
    while at < fragment.end {
        let header = at.max(fragment.start)..(at + PAGE_HEADER_LEN).min(fragment.end);
        if !header.is_empty() {
            read(header).into_iter().try_for_each(|slice| w.bytes(slice)).ok()?;
        }
        at += STRIDE;
    }
    let len = w.len();
    Some(checksum(&[covered.get(..len)?]))
}

/// The checksum of a received datagram, or `None` if it is too short for a fragment.
pub(super) fn checksum_of_whole(datagram: &[u8]) -> Option<u32> {
    let (head, data) = datagram.split_first_chunk()?;
    let start = usize::from(u16::from_le_bytes(*datagram.get(OFFSET_AT..)?.first_chunk()?));
    checksum_of(head, start..start + data.len(), |it| data.get(it.start - start..it.end - start))
}
