//! Sends the fragments of a reply of pages in one go, as [`DatagramKind::Pages`] datagrams.
//!
//! Such replies are most of a link's traffic. Nothing more urgent can become due while they are
//! written, so only the window and the pacer are checked for each datagram. Retransmissions take
//! the general path.

use core::ops::Range;

use super::gather::Batching;
use super::payload::SharedBuffer;
use super::state::{Context, Link};
use crate::config::Config;
use crate::error::DatagramError;
use crate::event::Class;
use crate::id::Slot;
use crate::limits::REPLY_PAGES_MAX;
use crate::release;
use crate::time::{Duration, Instant};
use crate::wire::pages::HEAD_LEN;
use crate::wire::{DatagramKind, Header};

/// The fallback expires, because a page that is written while it is sent fails its checksum too.
const FULL_CHECKS_TIME: Duration = Duration::from_ms(60_000);

/// Consecutive datagrams from [`crate::Transport::poll_pages`]. All but the last have the same
/// length, so they can be sent as one segmentation offload burst.
#[derive(Debug, Clone)]
pub struct PageBurst {
    pub(super) slot: Slot,
    /// The number of the message, and the part of it that is sent.
    pub(super) number: u64,
    pub(super) range: Range<usize>,
    pub(super) fragment_len: u16,
    /// The offset of the first datagram's headers in the caller's buffer.
    pub(super) heads_at: usize,
}

impl PageBurst {
    /// The maximum number of datagrams.
    pub const COUNT_MAX: usize = 64;
    /// The maximum number of slices.
    pub const PARTS_MAX: usize = 2 * (Self::COUNT_MAX + REPLY_PAGES_MAX);
    /// The size of a buffer for the headers of all datagrams.
    pub const HEADS_LEN: usize = Self::COUNT_MAX * HEAD_LEN;

    /// The destination.
    #[must_use]
    pub const fn slot(&self) -> Slot {
        self.slot
    }

    /// The number of datagrams, which is at least one.
    #[must_use]
    pub fn count(&self) -> usize {
        self.range.len().div_ceil(usize::from(self.fragment_len).max(1))
    }

    /// The length of every datagram but the last.
    #[must_use]
    pub fn segment_len(&self) -> usize {
        HEAD_LEN + usize::from(self.fragment_len)
    }

    /// The length of all datagrams together.
    #[must_use]
    pub fn total_len(&self) -> usize {
        self.count() * HEAD_LEN + self.range.len()
    }

    /// Each datagram as a burst of its own.
    pub fn singles(&self) -> impl Iterator<Item = Self> + '_ {
        let len = usize::from(self.fragment_len);
        (0..self.count()).map(move |index| {
            let start = self.range.start + index * len;
            let range = start..self.range.end.min(start + len);
            Self { range, heads_at: self.heads_at + index * HEAD_LEN, ..*self }
        })
    }
}

impl<C: SharedBuffer> Link<C> {
    fn data_max(&self) -> u16 {
        u16::try_from(usize::from(self.mtu_payload).saturating_sub(HEAD_LEN)).unwrap_or(u16::MAX)
    }

    /// Whether the bulk data that is due can be sent by [`Self::write_pages`].
    pub(crate) fn has_pages(&self, now: Instant) -> bool {
        Class::Bulk.of(&self.send).has_pages(self.data_max())
            && self.session.as_ref().is_some_and(|session| session.full_checks_until <= now)
            && self.last_peer.is_some_and(|it| it.peer.hello.module_version >= release::PAGES)
            && self.batching() == Batching::Allowed
            && !self.flight.is_probe_pending()
    }

    /// Checks all bytes of each datagram for a while, so that the link retransmits damaged ones.
    pub(crate) fn on_pages_damaged(&mut self, now: Instant, cx: &mut Context<'_>) {
        if let Some(session) = self.session.as_mut().filter(|it| it.full_checks_until <= now) {
            session.full_checks_until = now.after(FULL_CHECKS_TIME);
            cx.counters.checksum_fallbacks = cx.counters.checksum_fallbacks.saturating_add(1);
            log::debug!("peer {}: a page has failed its checksum", self.slot);
        }
    }

    /// Whether the peer has sent pages whose contents only their own checksums cover.
    pub(crate) fn receives_pages(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.receives_pages)
    }

    /// Like [`Self::on_datagram`], but also returns whether the needs are known to be the same.
    pub(crate) fn receive(
        &mut self,
        now: Instant,
        (header, body): (&Header, &[u8]),
        cx: &mut Context<'_>,
    ) -> (Result<(), DatagramError>, bool) {
        let is_amid = header.kind == DatagramKind::Pages && self.is_amid_arrivals(now);
        let needs = (cfg!(debug_assertions) && is_amid).then(|| self.needs(now, cx.config));
        let before = (cx.counters.rx_messages, cx.events.len());
        let outcome = self.on_datagram(now, header, body, cx);
        let is_unchanged = is_amid && before == (cx.counters.rx_messages, cx.events.len());
        debug_assert!(!is_unchanged || needs == Some(self.needs(now, cx.config)));
        (outcome, is_unchanged)
    }

    /// Whether an acknowledgement is due at once, for datagrams that arrived at `now`. A further
    /// fragment then changes the link's needs only if it completes a message or ends the session.
    fn is_amid_arrivals(&self, now: Instant) -> bool {
        self.session.as_ref().is_some_and(|it| it.last_heard == now && it.received.is_immediate())
    }

    /// Writes the headers of up to `len_max` bytes of datagrams. The link's urgency must be
    /// [`Class::Bulk`], and [`Self::has_pages`] must hold.
    pub(crate) fn write_pages(
        &mut self,
        now: Instant,
        (heads, len_max): (&mut [u8], usize),
        config: &Config,
    ) -> Option<PageBurst> {
        let header = Header { kind: DatagramKind::Pages, ..self.link_header(config, 0, false)? };
        let data_max = self.data_max();
        let Self { slot, session, flight, send, .. } = self;
        let (session, outbox) = (session.as_mut()?, Class::Bulk.of_mut(send));
        let (number, start, fragment_len) = outbox.begin_pages(data_max)?;
        let mut burst =
            PageBurst { slot: *slot, number, range: start..start, fragment_len, heads_at: 0 };
        let segment_len = burst.segment_len();
        let full_spacing = session.copa.spacing(u64::try_from(segment_len).ok()?);
        let horizon = now.after(session.copa.pacing_allowance());
        let mut room = len_max;
        for head in heads.chunks_exact_mut(HEAD_LEN).take(PageBurst::COUNT_MAX) {
            let header = Header { packet: flight.next(), ..header };
            let Some((frame, len)) = outbox.write_page_fragment(number, &header, head, room) else {
                break;
            };
            room = room.saturating_sub(len);
            burst.range.end += len.saturating_sub(HEAD_LEN);
            let bytes = u16::try_from(len).unwrap_or(u16::MAX);
            flight.on_sent(now, bytes, Class::Bulk, &[frame]);
            let is_waited_for = outbox.can_send()
                && flight.has_room()
                && flight.bytes_down_to(Class::Bulk) < session.copa.window();
            let spacing =
                if len == segment_len { full_spacing } else { session.copa.spacing(bytes.into()) };
            session.pacer.on_sent(now, spacing, is_waited_for);
            session.recent_packets = session.recent_packets.saturating_add(1);
            if !is_waited_for || !session.pacer.is_open(horizon) {
                break;
            }
        }
        Some(burst).filter(|burst| !burst.range.is_empty())
    }

    /// Iterates over the slices of a burst, whose headers are in `heads`.
    pub(crate) fn page_parts<'a>(
        &'a self,
        burst: &PageBurst,
        heads: &'a [u8],
    ) -> Option<impl Iterator<Item = &'a [u8]>> {
        let mut slices = Class::Bulk.of(&self.send).slices(burst.number, burst.range.clone())?;
        let mut heads = heads.get(burst.heads_at..)?.chunks_exact(HEAD_LEN);
        let fragment_len = usize::from(burst.fragment_len);
        // The rest of the current slice, and the room in the current datagram.
        let (mut rest, mut room): (&[u8], usize) = (&[], 0);
        Some(core::iter::from_fn(move || {
            if rest.is_empty() {
                rest = slices.next()?;
            }
            if room == 0 {
                room = fragment_len;
                return heads.next();
            }
            let part;
            (part, rest) = rest.split_at_checked(room.min(rest.len()))?;
            room -= part.len();
            Some(part)
        }))
    }
}
