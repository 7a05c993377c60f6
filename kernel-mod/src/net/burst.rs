//! Batches outgoing datagrams for UDP segmentation offload.
//!
//! Consecutive datagrams of equal length to one peer pass through the network stack as one *burst*.
//! Long data stays in the send queue, or in the page that a message references, until it is copied
//! into the socket buffer.

use alloc::vec::Vec;
use core::{
    net::SocketAddrV4,
    ops::ControlFlow,
    sync::atomic::{AtomicU64, Ordering},
};

use kapi::{
    alloc::zeroed_vec,
    net::udp::{Scratch, UdpSocket, GATHERED_MAX},
    Errno, Result,
};
use netproto::{
    limits::DATAGRAM_LEN_MAX,
    transport::{Batching, PageBurst, Transmit},
    wire::header::is_urgent,
    Slot,
};

use super::transport::{now, Net, Transport};
use crate::base::stats;

/// A burst must fit in one IP packet. With an MTU of 1420 or more, this holds a full reply of
/// pages.
const BURST_LEN_MAX: usize = 65_400;
/// The segment limit of older kernels.
const BURST_COUNT_MAX: usize = 64;
/// The size of the header buffer. Short data is copied there too, so one datagram can need up to
/// `DATAGRAM_LEN_MAX` bytes of it.
const HEADERS_LEN: usize = 4 * DATAGRAM_LEN_MAX;

const _: () = assert!(Transmit::PARTS_MAX <= GATHERED_MAX);
const _: () = assert!(PageBurst::PARTS_MAX <= GATHERED_MAX);
const _: () = assert!(PageBurst::COUNT_MAX <= BURST_COUNT_MAX);

/// A bit for each peer that bursts do not reach, for senders without the transport's lock.
static UNBATCHED: AtomicU64 = AtomicU64::new(0);
/// A bit for each peer that has repeated a page request since the last [`poll`].
static SUSPECTED: AtomicU64 = AtomicU64::new(0);

/// Whether bursts reach a peer, as far as its link knows. Never sleeps.
pub(super) fn reaches(slot: Slot) -> bool {
    UNBATCHED.load(Ordering::Relaxed) & (1 << slot.index()) == 0
}

/// Has the link to a peer check whether bursts still arrive. Never sleeps.
pub(super) fn suspect(net: &Net, slot: Slot) {
    SUSPECTED.fetch_or(1 << slot.index(), Ordering::Relaxed);
    net.wake_receiver();
}

/// Passes the suspicions of the fault path to the links, and their verdicts back.
pub(super) fn poll(transport: &mut Transport) {
    if SUSPECTED.load(Ordering::Relaxed) != 0 {
        let suspected = SUSPECTED.swap(0, Ordering::Relaxed);
        for slot in Slot::all().filter(|slot| suspected & (1 << slot.index()) != 0) {
            transport.suspect_bursts(now(), slot);
        }
    }
    let unbatched = transport.unbatched_peers();
    if UNBATCHED.load(Ordering::Relaxed) != unbatched {
        UNBATCHED.store(unbatched, Ordering::Relaxed);
    }
}

/// The properties that all datagrams of a burst share.
#[derive(Clone, Copy, PartialEq, Eq)]
struct BurstKey {
    slot: Slot,
    is_urgent: bool,
    is_paging: bool,
    batching: Batching,
    segment_len: usize,
}

/// The burst that is being assembled.
pub(super) struct Burst {
    /// The bytes that `poll_transmit` wrote for each datagram, concatenated.
    headers: Vec<u8>,
    headers_len: usize,
    /// The headers that `poll_pages` wrote.
    page_heads: Vec<u8>,
    datagrams: Vec<Transmit>,
    scratch: Scratch,
    kind: Option<BurstKey>,
    /// The total length in bytes. `parts` is an upper bound on the number of slices.
    len: usize,
    parts: usize,
}

impl Burst {
    /// Preallocates all buffers, so that only the network stack allocates during a send.
    pub(super) fn new() -> Result<Self> {
        let mut datagrams = Vec::new();
        datagrams.try_reserve_exact(BURST_COUNT_MAX)?;
        Ok(Self {
            headers: zeroed_vec(HEADERS_LEN)?,
            headers_len: 0,
            page_heads: zeroed_vec(PageBurst::HEADS_LEN)?,
            datagrams,
            scratch: Scratch::new()?,
            kind: None,
            len: 0,
            parts: 0,
        })
    }

    /// Sends every datagram that is due.
    pub(super) fn drain(&mut self, net: &Net, transport: &mut Transport) {
        // Read the clock only once: some clock sources need a slow device access.
        let now = now();
        loop {
            if let Some(pages) = transport.poll_pages(now, &mut self.page_heads, BURST_LEN_MAX) {
                self.flush(net, transport);
                self.send_pages(net, transport, &pages);
                continue;
            }
            if self.headers.len() - self.headers_len < DATAGRAM_LEN_MAX {
                self.flush(net, transport);
            }
            let room = self.headers.get_mut(self.headers_len..).unwrap_or_default();
            let Some(next) = transport.poll_transmit(now, room) else {
                break;
            };
            let kind = BurstKey {
                slot: next.slot(),
                is_urgent: is_urgent(room),
                is_paging: next.is_paging(),
                batching: next.batching(),
                segment_len: next.len(),
            };
            if !self.can_append(kind, &next) {
                let start = self.headers_len;
                self.flush(net, transport);
                self.headers.copy_within(start..start + next.inline_len(), 0);
            }
            self.add(kind, next);
            if self.is_full() {
                self.flush(net, transport);
            }
        }
        self.flush(net, transport);
    }

    fn can_append(&self, next: BurstKey, datagram: &Transmit) -> bool {
        self.kind.is_none_or(|kind| {
            next.segment_len <= kind.segment_len
                && BurstKey { segment_len: kind.segment_len, ..next } == kind
                && self.len + next.segment_len <= BURST_LEN_MAX
                && self.parts + datagram.parts_count() <= GATHERED_MAX
        })
    }

    /// Appends the datagram whose header was just written at `headers_len`.
    fn add(&mut self, kind: BurstKey, datagram: Transmit) {
        self.kind.get_or_insert(kind);
        self.len += kind.segment_len;
        self.headers_len += datagram.inline_len();
        self.parts += datagram.parts_count();
        self.datagrams.push(datagram);
    }

    fn is_full(&self) -> bool {
        let count = self.datagrams.len();
        // Only the last segment of a burst may be shorter.
        let is_last = self.kind.is_some_and(|kind| self.len < count * kind.segment_len);
        let is_alone = self.kind.is_some_and(|kind| kind.batching == Batching::Alone);
        is_last || is_alone || count == BURST_COUNT_MAX
    }

    fn flush(&mut self, net: &Net, transport: &Transport) {
        if let Some(kind) = self.kind.take() {
            self.send(net, transport, kind);
        }
        self.datagrams.clear();
        (self.headers_len, self.len, self.parts) = (0, 0, 0);
    }

    fn send_pages(&mut self, net: &Net, transport: &Transport, pages: &PageBurst) {
        let Some(peer) = net.route(pages.slot()) else { return };
        let (socket, to) = net.select_socket(false, peer.address);
        socket.use_reserves(false);
        let Self { page_heads, scratch, .. } = self;
        if pages.count() > 1 {
            let Some(parts) = transport.page_parts(pages, page_heads) else { return };
            if burst((socket, to), scratch, parts, pages.segment_len()).is_break() {
                return;
            }
        }
        for datagram in pages.singles() {
            let parts = transport.page_parts(&datagram, page_heads);
            if parts.is_none_or(|parts| socket.send_gathered(scratch, to, parts).is_err()) {
                stats::TX_FAILED.add(1);
            }
        }
    }

    fn send(&mut self, net: &Net, transport: &Transport, kind: BurstKey) {
        let Some(peer) = net.route(kind.slot) else { return };
        let (socket, to) = net.select_socket(kind.is_urgent, peer.address);
        if !kind.is_urgent {
            // All sends on this socket hold the transport's lock, so the setting cannot race.
            socket.use_reserves(kind.is_paging);
        }
        let Self { headers, datagrams, scratch, .. } = self;
        if datagrams.len() > 1 {
            let parts = with_headers(headers, datagrams)
                .flat_map(|(datagram, head)| transport.parts(datagram, head));
            if burst((socket, to), scratch, parts, kind.segment_len).is_break() {
                return;
            }
        }
        for (datagram, head) in with_headers(headers, datagrams) {
            if socket.send_gathered(scratch, to, transport.parts(datagram, head)).is_err() {
                stats::TX_FAILED.add(1);
            }
        }
    }
}

/// Pairs each datagram with its part of the header buffer.
fn with_headers<'a>(
    mut headers: &'a [u8],
    datagrams: &'a [Transmit],
) -> impl Iterator<Item = (&'a Transmit, &'a [u8])> {
    datagrams.iter().map(move |datagram| {
        let (head, rest) = headers.split_at_checked(datagram.inline_len()).unwrap_or_default();
        headers = rest;
        (datagram, head)
    })
}

/// Sends a burst. Returns `Continue` if its datagrams have to be sent singly instead.
fn burst<'a>(
    (socket, to): (&UdpSocket, SocketAddrV4),
    scratch: &mut Scratch,
    parts: impl Iterator<Item = &'a [u8]>,
    segment_len: usize,
) -> ControlFlow<()> {
    let Ok(segment_len) = u16::try_from(segment_len) else { return ControlFlow::Continue(()) };
    match socket.send_burst(scratch, to, parts, segment_len) {
        Ok(()) => stats::TX_BURSTS.add(1),
        // The socket buffer is full, so single datagrams would fail too.
        Err(Errno::EAGAIN) => stats::TX_FAILED.add(1),
        Err(_) => return ControlFlow::Continue(()),
    }
    ControlFlow::Break(())
}
