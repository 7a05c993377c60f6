//! The fast path of page faults: requests and replies that bypass the links.
//!
//! They are unreliable datagrams, which the socket's receive hook handles in softirq context. A
//! fault therefore waits neither for the transport's lock nor for its threads.

use kapi::{
    module::Unloading,
    net::udp::{self, Packet, Scratch},
    Errno, Global, Result,
};
use netproto::{
    limits::PAGE_LEN,
    msg::{
        page::PageGet,
        rswap::{Seal, SwapGet},
    },
    page::{self, Addresses, Get, Path, GET_DATAGRAM_LEN},
    piece::{self, Part, Piece, Subject, FRONT_LEN},
    wire::Header,
    DatagramError, Incarnation, RequestId, Slot,
};

use super::{
    endpoint::urgent_of,
    transport::{Line, Net, NET},
};
use crate::base::stats;

/// The data of one reply fragment, still in its skb.
pub(crate) struct Content<'a>(&'a Packet<'a>);

impl Content<'_> {
    /// Copies the data to `out`, which must have the fragment's length. Returns false on failure.
    pub(crate) fn copy(&self, out: &mut [u8]) -> bool {
        self.0.copy(FRONT_LEN, out)
    }
}

/// The handlers of validated requests and replies. They run in softirq context and must not sleep.
pub(crate) struct Takers {
    /// A post-copy request.
    pub(crate) page_get: fn(Slot, PageGet),
    /// A fragment of a post-copy reply, or a status without data.
    pub(crate) space_piece: fn(Slot, &Piece, &Content<'_>),
    /// A remote swap request from this incarnation of the owner.
    pub(crate) swap_get: fn((Slot, Incarnation), SwapGet),
    /// A fragment or status from this incarnation of the holder.
    pub(crate) swap_piece: fn((Slot, Incarnation), &Piece, &Content<'_>),
}

static HANDLERS: Global<&Takers> = Global::new();

/// Installs the receive hook. Called once, after all subsystems are loaded.
pub(crate) fn open_inlet(handlers: &'static Takers) -> Result {
    HANDLERS.set(handlers)?;
    udp::set_inlet(take)
}

pub(super) fn clear_rx_hook(token: &Unloading) {
    udp::clear_inlet(token);
    HANDLERS.clear(token);
}

/// An outgoing reply to a page fault.
pub(crate) struct Answer<'a> {
    pub(crate) request: RequestId,
    /// The page and its status.
    pub(crate) subject: Subject,
    /// The checksum and length of `content`, or [`PageCheck::NONE`] if that is empty.
    pub(crate) seal: Seal,
    /// The request was retransmitted, so use small datagrams in case the path drops large ones.
    pub(crate) again: bool,
    /// The page's data, which may be compressed or empty.
    pub(crate) content: &'a [u8],
}

fn up(slot: Slot) -> Result<(&'static Net, Line, Addresses)> {
    let net = NET.get().ok_or(Errno::ENOTCONN)?;
    let peer = net.line(slot).ok_or(Errno::ENOENT)?;
    let addresses = peer.up.ok_or(Errno::EHOSTDOWN)?;
    Ok((net, peer, addresses))
}

/// Sends a page request without sleeping. Only the network stack allocates. The request may be
/// lost, so the caller must retransmit it with the same ID.
pub(crate) fn send_get(slot: Slot, get: &Get) -> Result {
    let (net, peer, addresses) = up(slot)?;
    let datagram = page::encode_get(&addresses, get);
    stats::TX_PAGE.add(1);
    net.send_datagram(true, peer.address, &[&datagram]);
    Ok(())
}

/// Sends a reply without sleeping. Only the network stack allocates. If the reply is lost, the peer
/// retransmits its request.
pub(crate) fn send_answer(slot: Slot, reply: &Answer<'_>, scratch: &mut Scratch) -> Result {
    let (net, peer, addresses) = up(slot)?;
    let header_bytes = |part| {
        let &Answer { request, subject, seal: check, .. } = reply;
        piece::encode(&addresses, &Piece { request, subject, seal: check, part })
    };
    stats::TX_PAGE.add(1);
    let len = reply.content.len();
    if len == 0 || len > PAGE_LEN {
        net.send_datagram(true, peer.address, &[&header_bytes(Part::NONE)]);
        return Ok(());
    }
    let payload = if reply.again { 0 } else { usize::from(peer.payload) };
    let mut headers = [[0; FRONT_LEN]; PARTS_MAX];
    let mut parts: [&[u8]; 2 * PARTS_MAX] = [&[]; 2 * PARTS_MAX];
    let mut count = 0;
    for (entry, part) in headers.iter_mut().zip(Part::all(len, payload)) {
        *entry = header_bytes(part);
        count += 1;
    }
    let all = Part::all(len, payload);
    for ((pair, header_bytes), part) in parts.chunks_exact_mut(2).zip(&headers).zip(all) {
        pair[0] = header_bytes;
        pair[1] = reply.content.get(part.range(len)).unwrap_or_default();
    }
    send_parts(net, &peer, &parts[..2 * count], scratch);
    Ok(())
}

const PARTS_MAX: usize = netproto::limits::PARTS_MAX;

const _: () = assert!(2 * PARTS_MAX <= udp::PARTS_MAX);

/// Sends pairs of header and data, as one burst if the route supports that.
fn send_parts(net: &Net, peer: &Line, parts: &[&[u8]], scratch: &mut Scratch) {
    let segment_len: usize = parts.iter().take(2).map(|part| part.len()).sum();
    if let Ok(segment_len) = u16::try_from(segment_len) {
        let (socket, to) = net.way(true, peer.address);
        if parts.len() > 2
            && socket.send_burst(scratch, to, parts.iter().copied(), segment_len).is_ok()
        {
            return stats::TX_BURSTS.add(1);
        }
    }
    for datagram in parts.chunks(2) {
        net.send_datagram(true, peer.address, datagram);
    }
}

/// The receive hook. It consumes all page requests and fault replies, even invalid ones.
fn take(packet: &Packet<'_>) -> bool {
    let (Some(net), Some(handlers)) = (NET.get(), HANDLERS.get()) else { return false };
    let mut bytes = [0; GET_DATAGRAM_LEN];
    let bytes = &mut bytes[..packet.len().min(GET_DATAGRAM_LEN)];
    if !packet.copy(0, bytes) {
        return false;
    }
    let result = match page::classify(bytes) {
        Path::Get => take_get(net, handlers, packet, bytes),
        Path::Piece => take_piece(net, handlers, packet, bytes),
        Path::Link | Path::Bad => return false,
    };
    match result {
        Ok(()) => stats::RX_PAGE.add(1),
        Err(error) => {
            stats::RX_PAGE_BAD.add(1);
            log::debug!("rejected a page request or reply: {error}");
        }
    }
    true
}

type Taken = core::result::Result<(), DatagramError>;

fn take_get(net: &Net, handlers: &Takers, packet: &Packet<'_>, bytes: &[u8]) -> Taken {
    if packet.len() != bytes.len() {
        return Err(DatagramError::TooLong);
    }
    let (header, get) = page::decode_get(bytes)?;
    let from = sender(net, packet, &header)?;
    match get {
        Get::Page(get) => (handlers.page_get)(from.0, get),
        Get::Swap(get) => (handlers.swap_get)(from, get),
    }
    Ok(())
}

fn take_piece(net: &Net, handlers: &Takers, packet: &Packet<'_>, bytes: &[u8]) -> Taken {
    let header_bytes = bytes.first_chunk().ok_or(DatagramError::TooShort)?;
    let content_len = packet.len().saturating_sub(FRONT_LEN);
    let (header, piece) = piece::decode(header_bytes, content_len)?;
    let from = sender(net, packet, &header)?;
    match piece.subject {
        Subject::Space { .. } => (handlers.space_piece)(from.0, &piece, &Content(packet)),
        Subject::Swapped { .. } => (handlers.swap_piece)(from, &piece, &Content(packet)),
    }
    Ok(())
}

/// Checks that the packet comes from the address and incarnation of a peer that is up.
fn sender(
    net: &Net,
    packet: &Packet<'_>,
    header: &Header,
) -> core::result::Result<(Slot, Incarnation), DatagramError> {
    let peer = net.line(header.source).ok_or(DatagramError::UnknownPeer)?;
    if packet.from() != urgent_of(peer.address) && packet.from() != peer.address {
        stats::RX_WRONG_ADDRESS.add(1);
        return Err(DatagramError::UnknownPeer);
    }
    let ours = peer.up.ok_or(DatagramError::StaleIncarnation)?;
    page::check_addresses(header, &ours)?;
    Ok((header.source, ours.destination_incarnation))
}
