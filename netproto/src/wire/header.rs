//! Encodes and validates the header of every datagram.
//!
//! ```text
//!  0 magic "HOLN"   4 version   5 kind   6 source slot   7 destination slot
//!  8 source session (8)   16 destination session (8)   24 packet number (8)
//! 32 body length (2)   34 flags (2)   36 checksum (4)
//! then in a session and in fault replies:  40 tag (8)
//! and outside of one: 40 source incarnation (16)   56 destination (16, zero: not known yet)
//! ```
//!
//! All fields are little-endian. The checksum covers everything except itself and the contents of
//! pages that have their own. The tag contains 32 bits of each incarnation, which together with the
//! session numbers identify the session.

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::error::DatagramError;
use crate::id::{Incarnation, Slot};
use crate::limits::{COMMON_HEADER_LEN, DATAGRAM_LEN_MAX, HEADER_LEN, LINK_HEADER_LEN};
use crate::link::SEGMENTS_MAX;
use crate::wire::writer::Full;
use crate::wire::{checksum, pages};

/// The first four bytes of every datagram.
pub const MAGIC: [u8; 4] = *b"HOLN";

/// The protocol's version. Datagrams of another one are refused.
pub const VERSION: u8 = 7;

/// The offset of the checksum field.
pub(super) const CHECKSUM_OFFSET: usize = COMMON_HEADER_LEN - 4;

/// The flag that asks the driver to mark the packet for priority in network queues.
const URGENT: u16 = 1;

/// The type of a datagram. Numbers are never reused: 5 carried page data in version 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DatagramKind {
    /// Handshake: opens a session.
    Hello,
    /// Frames of an open session.
    Link,
    /// A goodbye, which ends the session immediately.
    Bye,
    /// Asks for pages; outside of any session.
    PageGet,
    /// Asks for a swapped page; outside of any session.
    SwapGet,
    /// A fragment of the reply to either request; outside of any session.
    FaultReply,
    /// Like `Link`, with one fragment of a reply whose pages all have data. The checksum omits
    /// their contents.
    Pages,
}

impl DatagramKind {
    /// The number on the wire.
    #[must_use]
    pub const fn number(self) -> u8 {
        match self {
            Self::Hello => 1,
            Self::Link => 2,
            Self::Bye => 3,
            Self::PageGet => 4,
            Self::SwapGet => 6,
            Self::FaultReply => 7,
            Self::Pages => 8,
        }
    }

    /// The kind with this number.
    #[must_use]
    pub const fn from_number(number: u8) -> Option<Self> {
        match number {
            1 => Some(Self::Hello),
            2 => Some(Self::Link),
            3 => Some(Self::Bye),
            4 => Some(Self::PageGet),
            6 => Some(Self::SwapGet),
            7 => Some(Self::FaultReply),
            8 => Some(Self::Pages),
            _ => None,
        }
    }

    /// Length of the header of such a datagram.
    #[must_use]
    pub const fn header_len(self) -> usize {
        match self {
            Self::Link | Self::Pages | Self::FaultReply => LINK_HEADER_LEN,
            Self::Hello | Self::Bye | Self::PageGet | Self::SwapGet => HEADER_LEN,
        }
    }

    /// Whether the header has a tag instead of the full incarnations.
    const fn is_tagged(self) -> bool {
        matches!(self, Self::Link | Self::Pages | Self::FaultReply)
    }

    /// Whether this kind bypasses the links.
    #[must_use]
    pub const fn bypasses_links(self) -> bool {
        matches!(self, Self::PageGet | Self::SwapGet | Self::FaultReply)
    }
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned, Clone, Copy)]
#[repr(C)]
struct RawHeader {
    magic: [u8; 4],
    version: u8,
    kind: u8,
    source: u8,
    destination: u8,
    source_session: U64,
    destination_session: U64,
    packet: U64,
    body_len: U16,
    flags: U16,
    checksum: U32,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned, Clone, Copy)]
#[repr(C)]
struct RawIncarnations {
    source: [u8; 16],
    destination: [u8; 16],
}

const _: () = assert!(size_of::<RawHeader>() == COMMON_HEADER_LEN);
const _: () = assert!(size_of::<RawIncarnations>() + COMMON_HEADER_LEN == HEADER_LEN);

/// The incarnations of a datagram's sender and receiver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Incarnations {
    /// Both in full.
    Full {
        /// The sender's incarnation, never none.
        source: Incarnation,
        /// The receiver's incarnation as the sender knows it; none in a first hello.
        destination: Incarnation,
    },
    /// Both abbreviated by [`tag`].
    Tag(u64),
}

/// Abbreviates a pair of incarnations to 32 bits of each.
#[must_use]
pub fn tag(source: Incarnation, destination: Incarnation) -> u64 {
    u64::from(part(source)) | u64::from(part(destination)) << 32
}

/// Whether the destination half of a tag matches `destination`.
#[must_use]
pub fn is_to(tag: u64, destination: Incarnation) -> bool {
    tag >> 32 == u64::from(part(destination))
}

fn part(incarnation: Incarnation) -> u32 {
    let [b0, b1, b2, b3, ..] = incarnation.0;
    u32::from_le_bytes([b0, b1, b2, b3])
}

/// A checked header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// The type of the datagram.
    pub kind: DatagramKind,
    /// The sender.
    pub source: Slot,
    /// The receiver.
    pub destination: Slot,
    /// A tag in a session and for [`DatagramKind::FaultReply`], and otherwise both in full.
    pub incarnations: Incarnations,
    /// The sender's session number; zero in page datagrams.
    pub source_session: u64,
    /// The receiver's session number as the sender knows it; zero if it does not.
    pub destination_session: u64,
    /// In a link datagram, the packet number, or zero if no acknowledgement is needed. In a page
    /// request or reply, the request ID.
    pub packet: u64,
    /// Whether the datagram should have priority in network queues.
    pub is_urgent: bool,
}

/// Whether an encoded datagram is urgent. The driver marks such datagrams so that they can overtake
/// other traffic in network queues.
#[must_use]
pub fn is_urgent(datagram: &[u8]) -> bool {
    RawHeader::ref_from_prefix(datagram).is_ok_and(|(front, _)| front.flags.get() & URGENT != 0)
}

impl Header {
    /// Validates a datagram's header and checksum, and returns the header and the body.
    ///
    /// # Errors
    /// The first check that fails, in the order of [`DatagramError`].
    pub fn decode(datagram: &[u8]) -> Result<(Self, &[u8]), DatagramError> {
        if datagram.len() > DATAGRAM_LEN_MAX {
            return Err(DatagramError::TooLong);
        }
        if datagram.len() < LINK_HEADER_LEN {
            return Err(DatagramError::TooShort);
        }
        let (raw, rest) =
            RawHeader::ref_from_prefix(datagram).map_err(|_| DatagramError::TooShort)?;
        if raw.magic != MAGIC {
            return Err(DatagramError::BadMagic);
        }
        if raw.version != VERSION {
            return Err(DatagramError::BadVersion);
        }
        let kind = DatagramKind::from_number(raw.kind);
        // Report an unknown kind only after the checksum, since corruption could be its cause.
        let header_len = kind.map_or(LINK_HEADER_LEN, DatagramKind::header_len);
        let body_len = datagram.len().checked_sub(header_len).ok_or(DatagramError::TooShort)?;
        if usize::from(raw.body_len.get()) != body_len {
            return Err(DatagramError::BadLength);
        }
        let sum = match kind {
            Some(DatagramKind::Pages) => pages::checksum_of_whole(datagram),
            _ => checksum_of(datagram, &[]),
        };
        if sum != Some(raw.checksum.get()) {
            return Err(DatagramError::BadChecksum);
        }
        let kind = kind.ok_or(DatagramError::BadKind)?;
        let source = Slot::new(raw.source).ok_or(DatagramError::BadField)?;
        let destination = Slot::new(raw.destination).ok_or(DatagramError::BadField)?;
        let (incarnations, body) = decode_incarnations(kind, rest)?;
        if source == destination || raw.flags.get() & !URGENT != 0 {
            return Err(DatagramError::BadField);
        }
        let header = Self {
            kind,
            source,
            destination,
            incarnations,
            source_session: raw.source_session.get(),
            destination_session: raw.destination_session.get(),
            packet: raw.packet.get(),
            is_urgent: raw.flags.get() & URGENT != 0,
        };
        Ok((header, body))
    }

    /// Writes the header at the start of `datagram`, which must already contain the body.
    ///
    /// # Errors
    /// [`Full`] if the header does not fit, the body is too long, or the form of `incarnations`
    /// does not match the kind.
    pub fn encode(&self, datagram: &mut [u8]) -> Result<(), Full> {
        self.encode_gathered(datagram, &[])
    }

    /// Like [`Header::encode`], for a scattered body. `segments` lists the external segments, each
    /// with the offset in `datagram` at which it is inserted.
    pub(crate) fn encode_gathered(
        &self,
        datagram: &mut [u8],
        segments: &[(usize, &[u8])],
    ) -> Result<(), Full> {
        let segments_len = segments.iter().map(|(_, part)| part.len());
        let len = segments_len.fold(datagram.len(), usize::saturating_add);
        self.encode_fields(datagram, len)?;
        let sum = checksum_of(datagram, segments).ok_or(Full)?;
        set_checksum(datagram, sum)
    }

    /// Writes the header of a datagram of `len` bytes, except for the checksum.
    #[inline]
    pub(crate) fn encode_fields(&self, datagram: &mut [u8], len: usize) -> Result<(), Full> {
        let body_len = len.checked_sub(self.kind.header_len()).ok_or(Full)?;
        let raw = RawHeader {
            magic: MAGIC,
            version: VERSION,
            kind: self.kind.number(),
            source: self.source.get(),
            destination: self.destination.get(),
            source_session: U64::new(self.source_session),
            destination_session: U64::new(self.destination_session),
            packet: U64::new(self.packet),
            body_len: U16::new(u16::try_from(body_len).map_err(|_| Full)?),
            flags: U16::new(if self.is_urgent { URGENT } else { 0 }),
            checksum: U32::ZERO,
        };
        raw.write_to_prefix(datagram).map_err(|_| Full)?;
        let place = datagram.get_mut(COMMON_HEADER_LEN..).ok_or(Full)?;
        match (self.incarnations, self.kind) {
            (Incarnations::Tag(tag), kind) if kind.is_tagged() => {
                U64::new(tag).write_to_prefix(place).map_err(|_| Full)?;
            }
            (Incarnations::Full { source, destination }, kind) if !kind.is_tagged() => {
                let names = RawIncarnations { source: source.0, destination: destination.0 };
                names.write_to_prefix(place).map_err(|_| Full)?;
            }
            _ => return Err(Full),
        }
        Ok(())
    }
}

/// Completes a header from [`Header::encode_fields`].
pub(crate) fn set_checksum(datagram: &mut [u8], sum: u32) -> Result<(), Full> {
    let place = datagram.get_mut(CHECKSUM_OFFSET..COMMON_HEADER_LEN).ok_or(Full)?;
    place.copy_from_slice(&sum.to_le_bytes());
    Ok(())
}

fn decode_incarnations(
    kind: DatagramKind,
    rest: &[u8],
) -> Result<(Incarnations, &[u8]), DatagramError> {
    if kind.is_tagged() {
        let (tag, body) = U64::ref_from_prefix(rest).map_err(|_| DatagramError::TooShort)?;
        return Ok((Incarnations::Tag(tag.get()), body));
    }
    let (names, body) =
        RawIncarnations::ref_from_prefix(rest).map_err(|_| DatagramError::TooShort)?;
    let source = Incarnation(names.source);
    if source.is_none() {
        return Err(DatagramError::BadField);
    }
    Ok((Incarnations::Full { source, destination: Incarnation(names.destination) }, body))
}

/// Computes the checksum of a datagram and its external segments, or `None` if it is too short.
fn checksum_of(datagram: &[u8], segments: &[(usize, &[u8])]) -> Option<u32> {
    let mut parts: [&[u8]; 2 + 2 * SEGMENTS_MAX] = [&[]; 2 + 2 * SEGMENTS_MAX];
    let (front, more) = parts.split_first_mut()?;
    *front = datagram.get(..CHECKSUM_OFFSET)?;
    let mut start = COMMON_HEADER_LEN;
    let mut count = 2_usize;
    for ((at, part), pair) in segments.iter().zip(more.chunks_exact_mut(2)) {
        if let [here, there] = pair {
            (*here, *there) = (datagram.get(start..*at)?, part);
        }
        start = *at;
        count = count.checked_add(2)?;
    }
    *parts.get_mut(count.checked_sub(1)?)? = datagram.get(start..)?;
    Some(checksum(parts.get(..count)?))
}
