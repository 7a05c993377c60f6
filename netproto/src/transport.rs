//! The transport: one link per peer, driven by datagrams and timers.
//!
//! ```text
//! handle_datagram ─┐                      ┌─> poll_event     (first)
//! handle_timeout ──┼─> links, one a peer ─┼─> poll_message
//! send ────────────┘                      ├─> poll_transmit  (until None)
//!                                         └─> poll_timeout   (last: when to call handle_timeout)
//! ```
//!
//! After each input, drain the four outputs in this order. `now` must never decrease. Events and
//! messages may also be consumed by a separate thread; [`Transport::has_ready`] indicates when to
//! wake it. The `link` module describes the states of a session.
//!
//! # Invariants
//! - Unconsumed messages are dropped when their session ends, so none is returned after its `Down`
//!   or `Restarted` event.
//! - A new session neither accepts nor delivers messages until its `Up` event has been polled.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::config::Config;
use crate::error::{ConfigError, DatagramError, PeerError, SendError};
use crate::id::Slot;
use crate::lane::Lane;
use crate::lease::{Lease, VoterSet};
use crate::limits::{
    EVENTS_MAX, EVENTS_SPARE, MTU_PAYLOAD_MAX, MTU_PAYLOAD_MIN, PAGE_HEADER_LEN, PAGE_LEN,
    REPLY_PAGES_MAX, SLOT_COUNT,
};
use crate::link::{Agenda, Context, Link, Needs, Outgoing, PayloadPart, SharedBuffer};
use crate::msg::page::{PageData, PageStatus};
use crate::msg::Kind;
use crate::pool::{Pool, Purpose};
use crate::stats::Counters;
use crate::time::Instant;
use crate::wire::Header;

pub use crate::link::{Batching, PageBurst, Transmit};

pub use crate::event::{Class, DownReason, Event, Message, PeerInfo, PeerState};

/// A node's links to all its peers. `C` is the type of buffer that can be sent without copying.
#[derive(Debug)]
pub struct Transport<C = &'static [u8]> {
    config: Config,
    counters: Counters,
    /// The links, indexed by slot.
    links: Vec<Option<Link<C>>>,
    /// A bit for each slot that has a link.
    present: u64,
    /// What the links have to do. Every change of a link goes through `visit`, which keeps
    /// this current.
    agenda: Agenda,
    /// No link that was removed has used this session number or a higher one.
    unused_session: u64,
    events: VecDeque<Event>,
    pool: Pool,
    lease: Lease,
    is_lease_in_use: bool,
    /// The round-robin positions for transmitting and for delivering messages.
    transmit_cursor: u8,
    message_cursor: u8,
    /// The latest time passed to a `handle_*` method.
    now: Instant,
    /// The same, or that of a later `poll_transmit`. The agenda is valid as of this time.
    agenda_time: Instant,
}

impl<C: SharedBuffer> Transport<C> {
    /// Creates a transport without peers.
    ///
    /// # Errors
    /// A setting is out of range, or allocation failed.
    #[inline(never)]
    pub fn new(config: Config) -> Result<Self, ConfigError> {
        let config = config.scaled()?;
        let count = usize::from(SLOT_COUNT);
        let mut links = Vec::new();
        links.try_reserve_exact(count).map_err(|_| ConfigError::NoMemory)?;
        links.resize_with(count, || None);
        let mut events = VecDeque::new();
        events.try_reserve_exact(EVENTS_MAX).map_err(|_| ConfigError::NoMemory)?;
        Ok(Self {
            config,
            counters: Counters::default(),
            links,
            present: 0,
            agenda: Agenda::new().ok_or(ConfigError::NoMemory)?,
            unused_session: 0,
            events,
            pool: Pool::new(config.buffers, config.allocate).ok_or(ConfigError::NoMemory)?,
            lease: Lease::new(config.slot, config.silence).ok_or(ConfigError::NoMemory)?,
            is_lease_in_use: false,
            transmit_cursor: 0,
            message_cursor: 0,
            now: Instant::ZERO,
            agenda_time: Instant::ZERO,
        })
    }

    /// Adds the peer in a slot and begins to connect to it.
    ///
    /// # Errors
    /// The slot is taken or this node's own, or there is no memory.
    pub fn add_peer(&mut self, now: Instant, slot: Slot) -> Result<(), PeerError> {
        if slot == self.config.slot {
            return Err(PeerError::OwnSlot);
        }
        let place = self.links.get_mut(slot.index()).ok_or(PeerError::Unknown)?;
        if place.is_some() {
            return Err(PeerError::Exists);
        }
        Link::init_in(place, now, slot, &self.config).ok_or(PeerError::NoMemory)?;
        if let Some(link) = place {
            link.skip_sessions(self.unused_session);
            // The events of a removed peer in this slot may still be queued.
            let is_up = |event: &&Event| event.slot() == slot && matches!(event, Event::Up { .. });
            self.events.iter().filter(is_up).for_each(|_| link.on_up_queued());
        }
        self.present |= slot.bit();
        self.with_link(slot, |_, _| ());
        Ok(())
    }

    /// Removes a peer. Its session ends as if it had fallen silent. It gets no goodbye, from which
    /// it could conclude that this node is off.
    ///
    /// # Errors
    /// There is no such peer.
    #[inline(never)]
    pub fn remove_peer(&mut self, now: Instant, slot: Slot) -> Result<(), PeerError> {
        self.reset_session(now, slot)?;
        let unused = self.link(slot).map_or(0, Link::unused_session);
        self.unused_session = self.unused_session.max(unused);
        *self.links.get_mut(slot.index()).ok_or(PeerError::Unknown)? = None;
        self.present &= !slot.bit();
        self.agenda.file(slot, &Needs::default());
        Ok(())
    }

    /// This node's lease, as of the last input.
    #[must_use]
    pub const fn lease(&self) -> &Lease {
        &self.lease
    }

    /// See [`Lease::set_voters`].
    pub fn set_voters(&mut self, now: Instant, sets: &[VoterSet], departed: u64) {
        self.lease.set_voters(now, sets, departed);
    }

    /// While jobs depend on the lease, it is renewed more often and so outlasts longer outages.
    pub fn set_lease_in_use(&mut self, is_in_use: bool) {
        if !core::mem::replace(&mut self.is_lease_in_use, is_in_use) && is_in_use {
            self.ping_voters();
        }
    }

    fn ping_voters(&mut self) {
        for slot in Slot::each(self.present) {
            if self.lease.depends_on(slot) {
                self.with_link(slot, |link, _| link.ping());
            }
        }
    }

    /// Ends the session with a peer that cannot keep up. The link reconnects automatically.
    ///
    /// # Errors
    /// There is no such peer.
    pub fn reset_session(&mut self, now: Instant, slot: Slot) -> Result<(), PeerError> {
        self.with_link(slot, |link, cx| link.reset_session(now, cx)).ok_or(PeerError::Unknown)
    }

    /// Closes all links before the module is unloaded. Drain `poll_transmit` to send the goodbyes.
    pub fn shutdown(&mut self, now: Instant) {
        for slot in Slot::each(self.present) {
            self.with_link(slot, |link, cx| link.close(now, cx));
        }
    }

    /// Handles a received datagram.
    ///
    /// # Errors
    /// The reason for rejecting it. The error has been counted, and the caller may ignore it.
    pub fn handle_datagram(&mut self, now: Instant, datagram: &[u8]) -> Result<(), DatagramError> {
        self.detect_stall(now);
        let sessions = self.counters.peer_up;
        let outcome = self.dispatch(now, datagram);
        if self.counters.peer_up != sessions {
            // The new session upholds the lease only after the other voters' next answers.
            self.ping_voters();
        }
        match outcome {
            Ok(()) => {
                let len = u64::try_from(datagram.len()).unwrap_or(u64::MAX);
                self.counters.rx_datagrams = self.counters.rx_datagrams.saturating_add(1);
                self.counters.rx_bytes = self.counters.rx_bytes.saturating_add(len);
            }
            Err(error) => self.counters.count_bad(error),
        }
        outcome
    }

    fn dispatch(&mut self, now: Instant, datagram: &[u8]) -> Result<(), DatagramError> {
        let (header, body) = Header::decode(datagram)?;
        if header.destination != self.config.slot {
            return Err(DatagramError::NotForUs);
        }
        if header.kind.bypasses_links() {
            return Err(DatagramError::WrongPath);
        }
        if self.events.len().saturating_add(EVENTS_SPARE) > EVENTS_MAX {
            return Err(DatagramError::Overrun);
        }
        self.visit(header.source, |link, cx| link.receive(now, (&header, body), cx))
            .unwrap_or(Err(DatagramError::UnknownPeer))
    }

    /// Runs the timers. Call it at or after [`Transport::poll_timeout`]; an early call is harmless.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.detect_stall(now);
        self.lease.on_time(now);
        for slot in Slot::each(self.agenda.timers_due(now)) {
            self.with_link(slot, |link, cx| link.on_time(now, cx));
        }
    }

    /// Detects stalls of this node, such as a paused VM or a starved driver, so that they are not
    /// mistaken for its peers' silence. A stall is the time by which a timer is overdue.
    fn detect_stall(&mut self, now: Instant) {
        let before = self.now;
        self.now = before.max(now);
        self.agenda_time = self.agenda_time.max(now);
        if before == Instant::ZERO || now.since(before) <= self.config.heartbeat {
            return;
        }
        let stall = now.since(self.poll_timeout().unwrap_or(now).max(before));
        if stall > self.config.heartbeat {
            self.counters.stalls = self.counters.stalls.saturating_add(1);
            for slot in Slot::each(self.present) {
                self.with_link(slot, |link, _| link.extend_deadline(now, stall));
            }
        }
    }

    /// Queues the concatenation of `pieces` as a message for `poll_transmit`. It is delivered in
    /// order within its class ([`Lane::Strict`]).
    ///
    /// # Errors
    /// Nothing was queued; see [`SendError`].
    pub fn send(
        &mut self,
        now: Instant,
        slot: Slot,
        class: Class,
        kind: Kind,
        pieces: &[&[u8]],
    ) -> Result<(), SendError> {
        self.send_in(now, slot, (class, Lane::Strict), kind, pieces)
    }

    /// Like [`Transport::send`], but with the ordering of the given lane.
    ///
    /// # Errors
    /// Nothing was queued; see [`SendError`].
    pub fn send_in(
        &mut self,
        _now: Instant,
        slot: Slot,
        (class, lane): (Class, Lane),
        kind: Kind,
        pieces: &[&[u8]],
    ) -> Result<(), SendError> {
        let pieces = pieces.iter().copied().map(PayloadPart::Bytes);
        let out = Outgoing {
            kind,
            lane,
            purpose: Purpose::Other,
            reply_key: None,
            is_all_data: false,
            parts: pieces,
        };
        self.queue(slot, class, out)
    }

    /// Like [`Transport::send_in`], but pieces may be sent without copying.
    ///
    /// # Errors
    /// Nothing was queued; see [`SendError`].
    pub fn send_parts(
        &mut self,
        slot: Slot,
        (class, lane): (Class, Lane),
        kind: Kind,
        pieces: &[PayloadPart<'_, C>],
    ) -> Result<(), SendError> {
        let pieces = pieces.iter().copied();
        let out = Outgoing {
            kind,
            lane,
            purpose: Purpose::Other,
            reply_key: None,
            is_all_data: false,
            parts: pieces,
        };
        self.queue(slot, class, out)
    }

    /// Queues a reply with up to [`REPLY_PAGES_MAX`] pages of one request. It is unordered, except
    /// that a bulk reply with a [`PageStatus::Cached`] page follows the data that it refers to.
    ///
    /// The reply is skipped if one with the same request ID and first page is unacknowledged, so a
    /// retransmitted request adds no traffic. Copied data uses the buffer pool. Zero-copy buffers
    /// are released when the reply is acknowledged or the session ends.
    ///
    /// # Errors
    /// Nothing was queued; see [`SendError`].
    pub fn send_pages(
        &mut self,
        slot: Slot,
        class: Class,
        pages: &[(PageData, PayloadPart<'_, C>)],
    ) -> Result<(), SendError> {
        let Some((first, _)) = pages.first() else {
            return Ok(());
        };
        if pages.len() > REPLY_PAGES_MAX {
            return Err(SendError::TooLong);
        }
        let mut headers = [[0; PAGE_HEADER_LEN]; REPLY_PAGES_MAX];
        for (head, (data, _)) in headers.iter_mut().zip(pages) {
            *head = data.encode();
        }
        let pieces = headers.iter().zip(pages);
        let pieces = pieces.flat_map(|(head, (_, content))| [PayloadPart::Bytes(head), *content]);
        let is_ordered =
            class == Class::Bulk && pages.iter().any(|(data, _)| data.status == PageStatus::Cached);
        // If a reference was unusable, the data that replaces it is not a duplicate.
        let reference_bit = u64::from(first.status.is_reference()) << 63;
        let out = Outgoing {
            kind: Kind::PAGE_DATA,
            lane: if is_ordered { Lane::Strict } else { Lane::Free },
            purpose: Purpose::Page,
            reply_key: Some((first.request.0, first.index | reference_bit)),
            is_all_data: pages
                .iter()
                .all(|(data, content)| data.status.has_data() && content.bytes().len() == PAGE_LEN),
            parts: pieces,
        };
        self.queue(slot, class, out)
    }

    fn queue<'a, I>(&mut self, slot: Slot, class: Class, out: Outgoing<I>) -> Result<(), SendError>
    where
        C: 'a,
        I: Iterator<Item = PayloadPart<'a, C>> + Clone,
    {
        let outcome = self
            .with_link(slot, |link, cx| link.send(class, out, cx))
            .unwrap_or(Err(SendError::UnknownPeer));
        let counters = &mut self.counters;
        match outcome {
            Ok(Some(taken)) => {
                counters.tx_messages = counters.tx_messages.saturating_add(1);
                let (held, copied) =
                    (&mut counters.tx_contents_held, &mut counters.tx_contents_copied);
                *held = held.saturating_add(taken.held);
                *copied = copied.saturating_add(taken.copied);
            }
            Ok(None) => counters.tx_answers_spared = counters.tx_answers_spared.saturating_add(1),
            Err(SendError::Busy) => counters.tx_busy = counters.tx_busy.saturating_add(1),
            Err(_) => (),
        }
        outcome.map(drop)
    }

    /// Refills the pool with a consumed payload, or with a buffer that [`Transport::shortage`]
    /// requested, so that a later message needs no allocation.
    pub fn recycle(&mut self, payload: Vec<u8>) {
        self.pool.refill(payload);
    }

    /// The capacity of a buffer that the pool lacks because a payload was not recycled. Allocate
    /// one in a context where that is safe, and pass it to [`Transport::recycle`].
    #[must_use]
    pub fn shortage(&self) -> Option<usize> {
        self.pool.shortage()
    }

    /// Whether the [shortage](Self::shortage) is large enough to be worth waking a thread for.
    #[must_use]
    pub fn is_pool_low(&self) -> bool {
        self.pool.is_low()
    }

    /// Sets the maximum UDP payload for the path to one peer.
    ///
    /// # Errors
    /// The length is out of range, or there is no such peer.
    pub fn set_mtu(&mut self, slot: Slot, mtu_payload: u16) -> Result<(), PeerError> {
        if !(MTU_PAYLOAD_MIN..=MTU_PAYLOAD_MAX).contains(&mtu_payload) {
            return Err(PeerError::MtuPayload);
        }
        let set = |link: &mut Link<C>, cx: &mut Context<'_>| link.set_mtu(mtu_payload, cx.config);
        self.with_link(slot, set).ok_or(PeerError::Unknown)
    }

    /// A bit for each peer that bursts seem not to reach. Datagrams that bypass the links must be
    /// sent to it singly too.
    #[must_use]
    pub const fn unbatched_peers(&self) -> u64 {
        self.agenda.losing_bursts()
    }

    /// Reports the loss of a burst that bypassed the link, which then checks the path.
    pub fn suspect_bursts(&mut self, now: Instant, slot: Slot) {
        self.with_link(slot, |link, _| link.suspect_bursts(now));
    }

    /// Produces the next datagram, by urgency and then round-robin among peers.
    ///
    /// `buffer` must fit the peer's maximum datagram. Long data is not copied into it, so use
    /// [`Transport::parts`] to obtain the complete datagram.
    pub fn poll_transmit(&mut self, now: Instant, buffer: &mut [u8]) -> Option<Transmit> {
        let now = self.advance_agenda(now);
        let (_, slot) = self.agenda.next_sender(self.transmit_cursor)?;
        self.transmit_cursor = slot.get().saturating_add(1);
        let (transmit, is_amid_probe) = self.with_link(slot, |link, cx| {
            Some((link.write(now, buffer, cx)?, link.is_amid_probe()))
        })??;
        if is_amid_probe {
            self.transmit_cursor = slot.get();
        }
        self.counters.tx_datagrams = self.counters.tx_datagrams.saturating_add(1);
        let bytes = u64::try_from(transmit.len()).unwrap_or(u64::MAX);
        self.counters.tx_bytes = self.counters.tx_bytes.saturating_add(bytes);
        Some(transmit)
    }

    /// Like [`Transport::poll_transmit`], but produces up to `len_max` bytes of datagrams at once,
    /// and only if the next ones are new fragments of a reply of pages. That is much cheaper, so
    /// call it first. `heads` should have [`PageBurst::HEADS_LEN`] bytes.
    pub fn poll_pages(
        &mut self,
        now: Instant,
        heads: &mut [u8],
        len_max: usize,
    ) -> Option<PageBurst> {
        let now = self.advance_agenda(now);
        let (class, slot) = self.agenda.next_sender(self.transmit_cursor)?;
        if class != Class::Bulk || !self.link(slot)?.has_pages(now) {
            return None;
        }
        let burst =
            self.with_link(slot, |link, cx| link.write_pages(now, (heads, len_max), cx.config))??;
        self.transmit_cursor = slot.get().saturating_add(1);
        let wide = |number| u64::try_from(number).unwrap_or(u64::MAX);
        self.counters.tx_datagrams = self.counters.tx_datagrams.saturating_add(wide(burst.count()));
        self.counters.tx_bytes = self.counters.tx_bytes.saturating_add(wide(burst.total_len()));
        Some(burst)
    }

    /// Like [`Transport::parts`], for all datagrams of a burst.
    pub fn page_parts<'a>(
        &'a self,
        burst: &'a PageBurst,
        heads: &'a [u8],
    ) -> Option<impl Iterator<Item = &'a [u8]>> {
        self.link(burst.slot())?.page_parts(burst, heads)
    }

    /// Reports that [`crate::page::decode_data`] has rejected a page. The link has acknowledged it,
    /// so it has to be requested again, which is slow. The peer therefore suspends the datagrams
    /// whose checksums omit the pages. If the queue is full, the next damaged page tells it.
    pub fn report_damaged_page(&mut self, now: Instant, from: Slot) {
        if self.link(from).is_some_and(Link::receives_pages) {
            let kind = Kind::PAGE_DAMAGED;
            let _ = self.send_in(now, from, (kind.class(), Lane::Free), kind, &[]);
        }
    }

    /// Updates the needs that time has changed. Returns the time at which to ask the links for
    /// datagrams, which must not be earlier than one for which they have announced any.
    fn advance_agenda(&mut self, now: Instant) -> Instant {
        self.agenda_time = self.agenda_time.max(now);
        for slot in Slot::each(self.agenda.outdated(self.agenda_time)) {
            self.with_link(slot, |_, _| ());
        }
        self.agenda_time
    }

    /// Iterates over a datagram's slices, at most [`Transmit::PARTS_MAX`]. `head` is the buffer
    /// that [`Transport::poll_transmit`] filled. Call this before any further input, which could
    /// free the data. Polling more datagrams in between is allowed.
    pub fn parts<'a>(
        &'a self,
        transmit: &'a Transmit,
        head: &'a [u8],
    ) -> impl Iterator<Item = &'a [u8]> {
        let link = self.link(transmit.slot);
        transmit.parts(head, move |content| link.map_or(&[], |link| link.segment(content)))
    }

    /// Returns the next message, by class and then round-robin among peers. The pages in a
    /// [`Kind::PAGE_DATA`] may be damaged, so only [`crate::page::decode_data`] may read them.
    pub fn poll_message(&mut self) -> Option<Message> {
        loop {
            let (class, slot) = self.agenda.next_message(self.message_cursor)?;
            self.message_cursor = slot.get().saturating_add(1);
            let message = self.with_link(slot, |link, cx| link.pop_message(class, cx))??;
            if message.kind != Kind::PAGE_DAMAGED {
                return Some(message);
            }
            let now = self.agenda_time;
            self.with_link(slot, |link, cx| link.on_pages_damaged(now, cx));
            self.recycle(message.payload);
        }
    }

    /// The next event.
    pub fn poll_event(&mut self) -> Option<Event> {
        let event = self.events.pop_front()?;
        self.with_link(event.slot(), |link, _| link.on_event_polled(&event));
        Some(event)
    }

    /// Whether an event or a message is ready to be polled.
    #[must_use]
    pub fn has_ready(&self) -> bool {
        !self.events.is_empty() || self.agenda.next_message(0).is_some()
    }

    /// When to call [`Transport::handle_timeout`] next; may be in the past.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.agenda.deadline()
    }

    /// The status of the link to a peer.
    #[must_use]
    pub fn peer(&self, slot: Slot) -> Option<PeerInfo> {
        self.link(slot).map(Link::info)
    }

    /// The cumulative counters.
    #[must_use]
    pub const fn counters(&self) -> &Counters {
        &self.counters
    }

    fn link(&self, slot: Slot) -> Option<&Link<C>> {
        self.links.get(slot.index())?.as_ref()
    }

    /// Visits a link, and files what it has to do afterwards.
    fn with_link<T>(
        &mut self,
        slot: Slot,
        act: impl FnOnce(&mut Link<C>, &mut Context<'_>) -> T,
    ) -> Option<T> {
        self.visit(slot, |link, cx| (act(link, cx), false))
    }

    /// Like [`Self::with_link`], but `act` also returns whether the needs are known to be the same.
    fn visit<T>(
        &mut self,
        slot: Slot,
        act: impl FnOnce(&mut Link<C>, &mut Context<'_>) -> (T, bool),
    ) -> Option<T> {
        let link = self.links.get_mut(slot.index())?.as_mut()?;
        let mut cx = Context {
            config: &self.config,
            counters: &mut self.counters,
            events: &mut self.events,
            pool: &mut self.pool,
            lease: &mut self.lease,
            is_lease_in_use: self.is_lease_in_use,
        };
        let (result, is_unchanged) = act(link, &mut cx);
        if !is_unchanged {
            self.agenda.file(slot, &link.needs(self.agenda_time, &self.config));
        }
        self.counters.link_visits = self.counters.link_visits.saturating_add(1);
        self.counters.buffer_misses = self.pool.misses();
        Some(result)
    }
}
