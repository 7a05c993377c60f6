//! Page requests, which are sent as single datagrams outside the links.
//!
//! A fault must not wait for the transport's lock, so requests need no [`crate::Transport`]. The
//! caller saves each peer's [`Addresses`] at [`crate::Event::Up`], sends the datagram from
//! [`encode_get`] itself, and retransmits it with the same request ID.
//!
//! The page that a task is waiting for also bypasses the links ([`crate::fault_reply`]). Other
//! post-copy pages arrive as [`Kind::PAGE_DATA`] messages ([`crate::Transport::send_pages`]), which
//! are fragmented, paced and reliable, but unordered.

use crate::error::{DatagramError, DecodeError};
use crate::id::{Incarnation, RequestId, Slot};
use crate::limits::{HEADER_LEN, LINK_HEADER_LEN, PAGE_HEADER_LEN};
use crate::msg::page::{PageData, PageGet};
use crate::msg::rswap::SwapGet;
#[cfg(doc)]
use crate::msg::Kind;
use crate::wire::checksum;
use crate::wire::header::{tag, DatagramKind, Header, Incarnations, MAGIC, VERSION};

/// Length of a request's datagram.
pub const GET_DATAGRAM_LEN: usize = HEADER_LEN + PAGE_HEADER_LEN;

/// The source and destination of an outgoing datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addresses {
    /// This node's slot.
    pub source: Slot,
    /// This node's incarnation.
    pub source_incarnation: Incarnation,
    /// The peer.
    pub destination: Slot,
    /// The peer's incarnation as in [`crate::Event::Up`].
    pub destination_incarnation: Incarnation,
}

/// The decoder to which a received datagram belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Path {
    /// For [`decode_get`].
    Get,
    /// For [`crate::fault_reply::decode`].
    FaultReply,
    /// For [`crate::Transport::handle_datagram`].
    Link,
    /// Invalid. The transport counts the error if it is given the datagram.
    Bad,
}

/// Selects the decoder for a datagram. Checks only the magic, version, kind and minimum length.
#[must_use]
pub fn classify(datagram: &[u8]) -> Path {
    let Some(([m0, m1, m2, m3, version, kind], _)) = datagram.split_first_chunk::<6>() else {
        return Path::Bad;
    };
    let is_ours = [*m0, *m1, *m2, *m3] == MAGIC && *version == VERSION;
    if !is_ours || datagram.len() < LINK_HEADER_LEN {
        return Path::Bad;
    }
    match DatagramKind::from_number(*kind) {
        Some(DatagramKind::PageGet | DatagramKind::SwapGet) => Path::Get,
        Some(DatagramKind::FaultReply) => Path::FaultReply,
        Some(
            DatagramKind::Hello | DatagramKind::Link | DatagramKind::Pages | DatagramKind::Bye,
        ) => Path::Link,
        None => Path::Bad,
    }
}

/// A request for pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Get {
    /// A post-copy request.
    Page(PageGet),
    /// For a swapped page that a task waits for.
    Swap(SwapGet),
}

impl Get {
    const fn request(&self) -> RequestId {
        match self {
            Self::Page(get) => get.request,
            Self::Swap(get) => get.request,
        }
    }
}

/// Encodes a complete request datagram.
#[must_use]
pub fn encode_get(addresses: &Addresses, get: &Get) -> [u8; GET_DATAGRAM_LEN] {
    let mut datagram = [0; GET_DATAGRAM_LEN];
    let (kind, head) = match get {
        Get::Page(get) => (DatagramKind::PageGet, get.encode()),
        Get::Swap(get) => (DatagramKind::SwapGet, get.encode()),
    };
    if let Some(place) = datagram.last_chunk_mut::<PAGE_HEADER_LEN>() {
        *place = head;
    }
    let header = Header {
        kind,
        source: addresses.source,
        destination: addresses.destination,
        incarnations: Incarnations::Full {
            source: addresses.source_incarnation,
            destination: addresses.destination_incarnation,
        },
        source_session: 0,
        destination_session: 0,
        packet: get.request().0,
        is_urgent: true,
    };
    // This cannot fail: the buffer has a constant size that fits both headers.
    let encoded = header.encode(&mut datagram);
    debug_assert!(encoded.is_ok());
    datagram
}

/// Decodes a request, and validates its format, checksum and fields.
///
/// The caller must still verify the sender and recipient with [`check_addresses`].
///
/// # Errors
/// The first check that fails, or [`DatagramError::WrongPath`] if the datagram is not a request.
pub fn decode_get(datagram: &[u8]) -> Result<(Header, Get), DatagramError> {
    let (header, body) = Header::decode(datagram)?;
    let get = match header.kind {
        DatagramKind::PageGet => PageGet::decode(body).map(Get::Page),
        DatagramKind::SwapGet => SwapGet::decode(body).map(Get::Swap),
        _ => return Err(DatagramError::WrongPath),
    };
    let get = get.map_err(|_| DatagramError::Malformed)?;
    let is_for_nobody = matches!(
        header.incarnations,
        Incarnations::Full { destination, .. } if destination.is_none()
    );
    if is_for_nobody
        || header.source_session != 0
        || header.destination_session != 0
        || header.packet != get.request().0
    {
        return Err(DatagramError::BadField);
    }
    Ok((header, get))
}

/// Whether a request or reply came from the peer that `ours` addresses, and is for this
/// incarnation of this node.
///
/// # Errors
/// [`DatagramError::NotForUs`], [`DatagramError::UnknownPeer`] or
/// [`DatagramError::StaleIncarnation`].
pub fn check_addresses(header: &Header, ours: &Addresses) -> Result<(), DatagramError> {
    if header.destination != ours.source {
        return Err(DatagramError::NotForUs);
    }
    if header.source != ours.destination {
        return Err(DatagramError::UnknownPeer);
    }
    let (source, destination) = (ours.destination_incarnation, ours.source_incarnation);
    let expected = match header.incarnations {
        Incarnations::Full { .. } => Incarnations::Full { source, destination },
        Incarnations::Tag(_) => Incarnations::Tag(tag(source, destination)),
    };
    if header.incarnations != expected {
        return Err(DatagramError::StaleIncarnation);
    }
    Ok(())
}

/// Decodes and verifies the first page of a [`Kind::PAGE_DATA`] payload, and also returns the rest
/// of the payload. The length of the content matches the status.
///
/// # Errors
/// The first check of the format, the fields or the page checksum that fails.
pub fn decode_data(payload: &[u8]) -> Result<DecodedPage<'_>, DecodeError> {
    let (data, content, rest) = PageData::decode_first(payload)?;
    let is_whole = !data.status.has_data() || checksum(&[content]) == data.page_sum;
    if !is_whole {
        return Err(DecodeError::value("page_sum"));
    }
    Ok((data, content, rest))
}

/// A page's header and content, and the rest of the payload.
pub type DecodedPage<'a> = (PageData, &'a [u8], &'a [u8]);
