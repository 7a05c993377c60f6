//! Replies to page faults, which are sent as datagrams outside the links.
//!
//! The requester retransmits until it has the page, so replies need no acknowledgement, ordering or
//! queue. The data is split into [`Fragment`]s that fit the path MTU, each with a header that
//! identifies it. The datagram checksum covers only the headers. The data has its own checksum
//! ([`FaultReply::check`]), which the receiver verifies after reassembly.

use core::ops::Range;

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{transmute, FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::error::{DatagramError, DecodeError};
use crate::id::{RequestId, SpaceId};
use crate::limits::{FRAGMENTS_MAX, LINK_HEADER_LEN, PAGE_LEN};
use crate::msg::page::{PageStatus, INDEX_END};
use crate::msg::rswap::{PageCheck, Status};
use crate::msg::{check_zero, exact};
use crate::page::Addresses;
use crate::wire::header::{tag, DatagramKind, Header, Incarnations};

/// The length of the reply header, which follows the datagram header.
const REPLY_HEADER_LEN: usize = 32;

/// The length of both headers, which precede the data.
pub const DATA_OFFSET: usize = LINK_HEADER_LEN + REPLY_HEADER_LEN;

// A fragment must fit the minimum MTU, less the IP and UDP headers.
const _: () = assert!(DATA_OFFSET + PAGE_LEN.div_ceil(FRAGMENTS_MAX) <= 1280 - 48);

/// One fragment of a page's data. All fragments except the last have the same length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fragment {
    /// The index in `0..count`, or zero if there is no data.
    pub number: u8,
    /// The number of fragments, or zero if there is no data.
    pub count: u8,
}

impl Fragment {
    /// The value for a reply without data.
    pub const NONE: Self = Self { number: 0, count: 0 };

    /// Splits `len` bytes into nonempty fragments for datagrams of at most `payload_max` bytes.
    pub fn all(len: usize, payload_max: usize) -> impl Iterator<Item = Self> {
        let most = FRAGMENTS_MAX.min(len);
        let fits = |count: &usize| DATA_OFFSET.saturating_add(len.div_ceil(*count)) <= payload_max;
        let count = (1..=most).find(fits).unwrap_or(most);
        // Recompute the count, because rounding the fragment length up may leave the last fragment
        // empty.
        let count = len.div_ceil(len.div_ceil(count.max(1)).max(1));
        let count = u8::try_from(count).unwrap_or(u8::MAX);
        (0..count).map(move |number| Self { number, count })
    }

    /// This fragment's byte range within data of `len` bytes. It is empty for [`Self::NONE`].
    #[must_use]
    pub fn range(self, len: usize) -> Range<usize> {
        let part_len = match usize::from(self.count) {
            0 => return 0..0,
            count => len.div_ceil(count),
        };
        let start = part_len.saturating_mul(self.number.into()).min(len);
        start..start.saturating_add(part_len).min(len)
    }

    /// This fragment's bit in a mask of received fragments.
    #[must_use]
    pub const fn bit(self) -> u8 {
        if self.number < 8 {
            1 << self.number
        } else {
            0
        }
    }
}

/// The page to which a reply refers, and its status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    /// A page of a space, in answer to a [`crate::msg::page::PageGet`].
    PostCopy {
        /// The address space.
        space: SpaceId,
        /// The page's number.
        index: u64,
        /// The result. Data follows only if [`PageStatus::has_data`].
        status: PageStatus,
    },
    /// A swapped page, in answer to a [`crate::msg::rswap::SwapGet`].
    Swapped {
        /// The owner's entry number.
        entry: u32,
        /// The entry's generation, which is never zero.
        generation: u64,
        /// The result. Data follows only for [`Status::Done`].
        status: Status,
    },
}

impl Subject {
    const fn has_content(self) -> bool {
        match self {
            Self::PostCopy { status, .. } => status.has_data(),
            Self::Swapped { status, .. } => matches!(status, Status::Done),
        }
    }
}

/// The header of one reply datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FaultReply {
    /// The request that is answered.
    pub request: RequestId,
    /// The page.
    pub subject: Subject,
    /// The checksum and length of the complete data, or [`PageCheck::NONE`] if there is none.
    pub check: PageCheck,
    /// The fragment that this datagram carries.
    pub fragment: Fragment,
}

impl FaultReply {
    /// The byte range of this fragment within the complete data.
    #[must_use]
    pub fn range(&self) -> Range<usize> {
        self.fragment.range(self.check.len.into())
    }
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct Wire {
    name: U64,
    number: U64,
    page_sum: U32,
    subject_type: u8,
    status: u8,
    fragment: u8,
    count: u8,
    len: U16,
    zero: [u8; 6],
}

const _: () = assert!(size_of::<Wire>() == REPLY_HEADER_LEN);

const POST_COPY: u8 = 1;
const SWAPPED: u8 = 2;

/// Encodes the headers that precede a fragment's data.
#[must_use]
pub fn encode(addresses: &Addresses, reply: &FaultReply) -> [u8; DATA_OFFSET] {
    let (name, number, subject_type, status) = match reply.subject {
        Subject::PostCopy { space, index, status } => (space.0, index, POST_COPY, status.number()),
        Subject::Swapped { entry, generation, status } => {
            (u64::from(entry), generation, SWAPPED, status.number())
        }
    };
    let head: [u8; REPLY_HEADER_LEN] = transmute!(Wire {
        name: U64::new(name),
        number: U64::new(number),
        page_sum: U32::new(reply.check.sum),
        subject_type,
        status,
        fragment: reply.fragment.number,
        count: reply.fragment.count,
        len: U16::new(reply.check.len),
        zero: [0; 6],
    });
    let mut front = [0; DATA_OFFSET];
    if let Some(place) = front.last_chunk_mut::<REPLY_HEADER_LEN>() {
        *place = head;
    }
    let header = Header {
        kind: DatagramKind::FaultReply,
        source: addresses.source,
        destination: addresses.destination,
        incarnations: Incarnations::Tag(tag(
            addresses.source_incarnation,
            addresses.destination_incarnation,
        )),
        source_session: 0,
        destination_session: 0,
        packet: reply.request.0,
        is_urgent: true,
    };
    // This cannot fail: the buffer has a constant size that fits both headers.
    let encoded = header.encode(&mut front);
    debug_assert!(encoded.is_ok());
    front
}

/// Decodes the headers of a fragment, and validates their format, checksum and fields.
/// `content_len` is the length of the data that follows, which must match the header.
///
/// # Errors
/// The first check that fails, or [`DatagramError::WrongPath`] if the datagram is not a reply.
pub fn decode(
    front: &[u8; DATA_OFFSET],
    content_len: usize,
) -> Result<(Header, FaultReply), DatagramError> {
    let (header, body) = Header::decode(front)?;
    if header.kind != DatagramKind::FaultReply {
        return Err(DatagramError::WrongPath);
    }
    if header.source_session != 0 || header.destination_session != 0 {
        return Err(DatagramError::BadField);
    }
    let request = RequestId(header.packet);
    let reply = decode_header(request, body).map_err(|_| DatagramError::Malformed)?;
    if reply.range().len() != content_len {
        return Err(DatagramError::BadLength);
    }
    Ok((header, reply))
}

fn decode_header(request: RequestId, body: &[u8]) -> Result<FaultReply, DecodeError> {
    let wire: &Wire = exact(body)?;
    check_zero(&wire.zero)?;
    let (name, number) = (wire.name.get(), wire.number.get());
    let subject = match wire.subject_type {
        POST_COPY if number < INDEX_END => Subject::PostCopy {
            space: SpaceId(name),
            index: number,
            status: PageStatus::from_number(wire.status)
                .filter(|status| !status.is_reference())
                .ok_or(DecodeError::value("status"))?,
        },
        SWAPPED if number != 0 => Subject::Swapped {
            entry: u32::try_from(name).map_err(|_| DecodeError::value("entry"))?,
            generation: number,
            status: Status::from_number(wire.status)
                .filter(|status| *status != Status::Request)
                .ok_or(DecodeError::value("status"))?,
        },
        POST_COPY | SWAPPED => return Err(DecodeError::value("number")),
        _ => return Err(DecodeError::value("sort")),
    };
    let fragment = Fragment { number: wire.fragment, count: wire.count };
    let check = PageCheck { sum: wire.page_sum.get(), len: wire.len.get() };
    let reply = FaultReply { request, subject, check, fragment };
    if !subject.has_content() {
        return match (fragment, check) {
            (Fragment::NONE, PageCheck::NONE) => Ok(reply),
            (Fragment::NONE, _) => Err(DecodeError::value("page_sum")),
            _ => Err(DecodeError::value("part")),
        };
    }
    // Only the data of a swapped-out page, if compressed, may be shorter than a page.
    let is_whole = usize::from(check.len) == PAGE_LEN;
    if !is_whole && (wire.subject_type == POST_COPY || !check.is_some()) {
        return Err(DecodeError::value("len"));
    }
    let is_part = fragment.number < fragment.count && usize::from(fragment.count) <= FRAGMENTS_MAX;
    if !is_part || reply.range().is_empty() {
        return Err(DecodeError::value("part"));
    }
    Ok(reply)
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::id::{Incarnation, Slot};

    fn addresses() -> Addresses {
        Addresses {
            source: Slot::new(1).expect("slot"),
            source_incarnation: Incarnation([3; 16]),
            destination: Slot::new(2).expect("slot"),
            destination_incarnation: Incarnation([5; 16]),
        }
    }

    fn reply() -> FaultReply {
        let subject = Subject::Swapped { entry: 7, generation: 9, status: Status::Done };
        let fragment = Fragment { number: 1, count: 3 };
        let check = PageCheck { sum: 0xdead_beef, len: 4096 };
        FaultReply { request: RequestId(77), subject, check, fragment }
    }

    #[test]
    fn parts_cover_the_page_once_and_fit() {
        // The last size is below the minimum MTU.
        let paths =
            [(8952, 1), (4176, 1), (4175, 2), (1472, 3), (1392, 4), (1232, 4), (0, FRAGMENTS_MAX)];
        for (payload, count) in paths {
            assert_eq!(Fragment::all(PAGE_LEN, payload).count(), count, "{payload}");
            for len in 1..=PAGE_LEN {
                let mut end = 0;
                for fragment in Fragment::all(len, payload) {
                    let range = fragment.range(len);
                    assert_eq!(range.start, end);
                    assert!(DATA_OFFSET + range.len() <= payload || payload == 0);
                    assert!(!range.is_empty(), "{len} {payload}");
                    end = range.end;
                }
                assert_eq!(end, len);
            }
        }
        assert_eq!(Fragment::all(0, 1472).count(), 0);
    }

    #[test]
    fn round_trips() {
        let space = |status| Subject::PostCopy { space: SpaceId(4), index: INDEX_END - 1, status };
        let swapped = |status| Subject::Swapped { entry: u32::MAX, generation: 1, status };
        let mut replies = vec![reply()];
        for status in [PageStatus::Zero, PageStatus::Gone, PageStatus::Busy] {
            let (check, fragment) = (PageCheck::NONE, Fragment::NONE);
            replies.push(FaultReply { subject: space(status), check, fragment, ..reply() });
        }
        for status in [Status::Gone, Status::Stale, Status::Busy, Status::NoRoom] {
            replies.push(FaultReply {
                subject: swapped(status),
                check: PageCheck::NONE,
                fragment: Fragment::NONE,
                ..reply()
            });
        }
        replies.push(FaultReply { subject: space(PageStatus::Data), ..reply() });
        replies.push(FaultReply { check: PageCheck { sum: 1, len: 100 }, ..reply() });
        for reply in replies {
            let front = encode(&addresses(), &reply);
            let len = reply.range().len();
            let (header, back) = decode(&front, len).expect("good");
            assert_eq!(back, reply);
            assert_eq!(
                (header.source, header.destination),
                (addresses().source, addresses().destination)
            );
            assert_eq!(decode(&front, len + 1), Err(DatagramError::BadLength));
        }
    }

    #[test]
    fn detects_each_corrupted_byte() {
        let front = encode(&addresses(), &reply());
        let len = reply().range().len();
        for at in 0..front.len() {
            let mut bad = front;
            if let Some(byte) = bad.get_mut(at) {
                *byte ^= 0x20;
            }
            assert!(decode(&bad, len).is_err(), "byte {at}");
        }
    }

    /// Invalid fields are rejected even if the checksum is correct.
    #[test]
    fn wrong_values_are_refused() {
        let is_good = |reply: FaultReply| {
            let front = encode(&addresses(), &reply);
            decode(&front, reply.range().len()).is_ok()
        };
        assert!(is_good(reply()));
        for (number, count) in [(0, 0), (3, 3), (255, 3), (0, 5), (4, 5), (1, 0), (255, 255)] {
            assert!(
                !is_good(FaultReply { fragment: Fragment { number, count }, ..reply() }),
                "{number} {count}"
            );
        }
        let swapped = |generation, status| FaultReply {
            subject: Subject::Swapped { entry: 7, generation, status },
            ..reply()
        };
        assert!(!is_good(swapped(0, Status::Done)));
        assert!(!is_good(swapped(1, Status::Request)));
        assert!(!is_good(swapped(1, Status::Gone)), "a content that can't be");
        let gone = FaultReply { fragment: Fragment::NONE, ..swapped(1, Status::Gone) };
        assert!(!is_good(gone), "a checksum of nothing");
        assert!(is_good(FaultReply { check: PageCheck::NONE, ..gone }));
        let far =
            Subject::PostCopy { space: SpaceId(1), index: INDEX_END, status: PageStatus::Data };
        assert!(!is_good(FaultReply { subject: far, ..reply() }));
        let long = |len| FaultReply { check: PageCheck { sum: 1, len }, ..reply() };
        assert!(is_good(long(3)) && is_good(long(4095)));
        assert!(!is_good(long(0)) && !is_good(long(4097)) && !is_good(long(u16::MAX)));
        assert!(!is_good(long(1)), "the second part of one byte");
        let near = Subject::PostCopy { space: SpaceId(1), index: 0, status: PageStatus::Data };
        assert!(!is_good(FaultReply { subject: near, ..long(4095) }), "a page of a space is whole");
    }
}
