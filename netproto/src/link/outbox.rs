//! The send queue of one class: fragmentation, flow control and retransmission.
//!
//! A message waits until the peer's credit covers it, and is fragmented when it is first sent. Each
//! fragment is then acknowledged, or is marked lost and retransmitted ahead of new data. If the
//! path MTU shrinks, the message is refragmented and sent again in full.
//!
//! # Invariants
//! - `messages` holds the numbers `base..base + messages.len()`, and the first is unacknowledged.
//! - A message's buffers and references are released as soon as all of it is acknowledged.
//! - `lost` counts the fragments to retransmit. None belongs to a message below `lost_from`.
//! - Every fragment below message `cursor` has been sent or marked lost, and none above it has.
//! - No collection grows beyond its initial capacity.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::Range;

use super::flight::SentFrame;
use super::frame::{After, Credit, Fragment, MessageInfo};
use super::gather::{Segment, Segments};
use super::payload::{Lists, Payload, PayloadPart, SharedBuffer, ZeroCopyCounts};
use crate::error::SendError;
use crate::event::Class;
use crate::lane::Lane;
use crate::limits::{
    LANE_COUNT, LINK_HEADER_LEN, MESSAGE_LEN_MAX, SEND_QUEUE_BYTES, SEND_QUEUE_MESSAGES,
    WINDOW_BYTES, WINDOW_MESSAGES, ZERO_COPY_MESSAGES_MAX,
};
use crate::msg::Kind;
use crate::pool::{Pool, Purpose};
use crate::wire::header::set_checksum;
use crate::wire::{pages, Header, Writer};

/// A message to be queued.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Outgoing<I> {
    pub(crate) kind: Kind,
    pub(crate) lane: Lane,
    pub(crate) purpose: Purpose,
    /// For a page reply, the request ID and first page number, which identify duplicates.
    pub(crate) reply_key: Option<(u64, u64)>,
    /// Whether it is a page reply in which every page has data.
    pub(crate) is_all_data: bool,
    pub(crate) parts: I,
}

#[derive(Debug)]
struct OutMessage<C> {
    info: MessageInfo,
    reply_key: Option<(u64, u64)>,
    is_all_data: bool,
    payload: Payload<C>,
    /// The total length of the class's messages up to and including this one, for flow control.
    end: u64,
    /// Bytes in each fragment but the last; zero before it is first sent.
    fragment_len: u16,
    /// Incremented on refragmentation, so that reports about the old fragments are ignored.
    fragmentation: u8,
    /// Fragments sent at least once.
    sent: u8,
    /// The mask of acknowledged fragments. `lost` is the mask of those to retransmit.
    acked: u64,
    lost: u64,
    is_done: bool,
}

impl<C> OutMessage<C> {
    fn len(&self) -> usize {
        usize::try_from(self.info.message_len).unwrap_or(usize::MAX)
    }

    fn fragments(&self) -> usize {
        self.len().div_ceil(usize::from(self.fragment_len).max(1)).max(1)
    }

    fn refragment(&mut self, fragment_len: u16) {
        if self.sent > 0 {
            self.fragmentation = self.fragmentation.wrapping_add(1);
        }
        (self.fragment_len, self.sent, self.acked, self.lost) = (fragment_len, 0, 0, 0);
    }
}

fn bit(index: u8) -> u64 {
    1_u64.checked_shl(u32::from(index)).unwrap_or(0)
}

/// Bits below `count`.
fn bits(count: usize) -> u64 {
    let count = u32::try_from(count).unwrap_or(u32::MAX);
    1_u64.checked_shl(count).map_or(u64::MAX, |bit| bit.saturating_sub(1))
}

#[derive(Debug)]
pub(crate) struct Outbox<C> {
    class: Class,
    messages: VecDeque<OutMessage<C>>,
    lists: Lists<C>,
    base: u64,
    /// The first message that has unsent fragments.
    cursor: u64,
    lost: u64,
    lost_from: u64,
    queued_bytes: usize,
    /// The total length of all messages queued in this session.
    end: u64,
    credit: (u64, u64),
    /// Number of the last message of each lane, and of the last strict one.
    lanes: Vec<Option<u64>>,
    strict: Option<u64>,
    /// The number of unacknowledged page replies.
    pending_replies: usize,
    was_busy: bool,
}

impl<C: SharedBuffer> Outbox<C> {
    /// Allocates an empty queue at full capacity, or returns `None` if that fails.
    #[inline(never)]
    pub(crate) fn new(class: Class) -> Option<Self> {
        let mut messages = VecDeque::new();
        messages.try_reserve_exact(*class.of(&SEND_QUEUE_MESSAGES)).ok()?;
        let mut lanes = Vec::new();
        lanes.try_reserve_exact(LANE_COUNT).ok()?;
        lanes.resize(LANE_COUNT, None);
        let mut outbox = Self {
            class,
            messages,
            lists: Lists::new(*class.of(&ZERO_COPY_MESSAGES_MAX))?,
            base: 0,
            cursor: 0,
            lost: 0,
            lost_from: 0,
            queued_bytes: 0,
            end: 0,
            credit: (0, 0),
            lanes,
            strict: None,
            pending_replies: 0,
            was_busy: false,
        };
        outbox.credit = outbox.credit_initial();
        Some(outbox)
    }

    fn credit_initial(&self) -> (u64, u64) {
        let wide = |number: usize| u64::try_from(number).unwrap_or(u64::MAX);
        (wide(*self.class.of(&WINDOW_MESSAGES)), wide(*self.class.of(&WINDOW_BYTES)))
    }

    /// Clears the queue for a new session.
    pub(crate) fn reset(&mut self, pool: &mut Pool) {
        for message in self.messages.drain(..) {
            message.payload.release((&mut self.lists, pool));
        }
        (self.base, self.cursor, self.end) = (0, 0, 0);
        (self.lost, self.lost_from) = (0, 0);
        self.queued_bytes = 0;
        self.credit = self.credit_initial();
        self.lanes.fill(None);
        self.strict = None;
        self.pending_replies = 0;
        self.was_busy = false;
    }

    pub(crate) const fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Queues a message, and returns its zero-copy counts. Returns `Ok(None)` for a duplicate of an
    /// unacknowledged reply, because the link will deliver the original.
    pub(crate) fn push<'a, I>(
        &mut self,
        out: Outgoing<I>,
        pool: &mut Pool,
    ) -> Result<Option<ZeroCopyCounts>, SendError>
    where
        C: 'a,
        I: Iterator<Item = PayloadPart<'a, C>> + Clone,
    {
        let lens = out.parts.clone().map(|piece| piece.bytes().len());
        let len = lens.fold(0_usize, usize::saturating_add);
        if len > MESSAGE_LEN_MAX {
            return Err(SendError::TooLong);
        }
        if out.reply_key.is_some_and(|reply_key| self.has_reply(reply_key)) {
            return Ok(None);
        }
        let queued_bytes = self.queued_bytes.saturating_add(len);
        let is_full = self.messages.len() >= *self.class.of(&SEND_QUEUE_MESSAGES)
            || queued_bytes > *self.class.of(&SEND_QUEUE_BYTES);
        if is_full {
            self.was_busy = true;
            return Err(SendError::Busy);
        }
        let message_len = u32::try_from(len).map_err(|_| SendError::TooLong)?;
        let made = Payload::new(out.parts, out.purpose, (&mut self.lists, pool));
        let (payload, taken) = made.ok_or(SendError::NoMemory)?;
        self.end = self.end.saturating_add(u64::from(message_len));
        let after = self.append_to_lane(out.lane);
        self.messages.push_back(OutMessage {
            info: MessageInfo { kind: out.kind, message_len, after },
            reply_key: out.reply_key,
            is_all_data: out.is_all_data,
            payload,
            end: self.end,
            fragment_len: 0,
            fragmentation: 0,
            sent: 0,
            acked: 0,
            lost: 0,
            is_done: false,
        });
        self.pending_replies =
            self.pending_replies.saturating_add(usize::from(out.reply_key.is_some()));
        self.queued_bytes = queued_bytes;
        Ok(Some(taken))
    }

    fn has_reply(&self, reply_key: (u64, u64)) -> bool {
        self.pending_replies > 0
            && self.messages.iter().any(|one| one.reply_key == Some(reply_key) && !one.is_done)
    }

    /// Appends the next message to its lane, and returns its ordering constraint.
    fn append_to_lane(&mut self, lane: Lane) -> After {
        let number = self.next_number();
        let before = match lane {
            Lane::Free => return After::Nothing,
            Lane::Strict => {
                self.strict = Some(number);
                return After::All;
            }
            Lane::Keyed(key) => {
                let place = self.lanes.get_mut(usize::from(key) % LANE_COUNT);
                place.and_then(|place| place.replace(number)).max(self.strict)
            }
        };
        // A predecessor that is a full window behind is consumed before this message can be sent.
        let distance = before.and_then(|before| number.checked_sub(before));
        match distance.and_then(|distance| u16::try_from(distance).ok()) {
            Some(distance) if usize::from(distance) < *self.class.of(&WINDOW_MESSAGES) => {
                After::Distance(distance)
            }
            _ => After::Nothing,
        }
    }

    fn next_number(&self) -> u64 {
        self.base.saturating_add(u64::try_from(self.messages.len()).unwrap_or(u64::MAX))
    }

    fn index(&self, number: u64) -> Option<usize> {
        usize::try_from(number.checked_sub(self.base)?).ok()
    }

    /// Raises the flow-control limits. A stale credit never lowers them.
    pub(crate) fn on_credit(&mut self, credit: &Credit) {
        self.credit.0 = self.credit.0.max(credit.messages);
        self.credit.1 = self.credit.1.max(credit.bytes);
    }

    /// Whether there is a fragment that the peer has room for.
    pub(crate) fn can_send(&self) -> bool {
        self.lost > 0 || self.can_begin()
    }

    fn can_begin(&self) -> bool {
        let message = self.index(self.cursor).and_then(|index| self.messages.get(index));
        message.is_some_and(|message| self.cursor < self.credit.0 && message.end <= self.credit.1)
    }

    /// Writes the oldest lost fragment, or else a new one, with up to `data_max` bytes. Long data
    /// is referenced in `out`. Returns the frame's record, and whether it is a retransmission.
    pub(crate) fn write_next(
        &mut self,
        data_max: u16,
        (w, out): (&mut Writer<'_>, &mut Segments),
    ) -> Option<(SentFrame, bool)> {
        if self.lost > 0 {
            if let Some(written) = self.write_lost(data_max, (w, out)) {
                return Some((written, true));
            }
            if self.lost > 0 {
                return None;
            }
        }
        self.write_new(data_max, (w, out)).map(|written| (written, false))
    }

    fn write_lost(
        &mut self,
        data_max: u16,
        (w, out): (&mut Writer<'_>, &mut Segments),
    ) -> Option<SentFrame> {
        let start = self.index(self.lost_from).unwrap_or(0);
        let found = self.messages.iter().skip(start).position(|message| message.lost != 0);
        let Some(index) = found.and_then(|found| found.checked_add(start)) else {
            debug_assert_eq!(self.lost, 0, "lost fragments are counted");
            self.lost = 0;
            return None;
        };
        self.lost_from = self.base.saturating_add(u64::try_from(index).ok()?);
        self.fit(index, data_max);
        let message = self.messages.get(index)?;
        let fragment = u8::try_from(message.lost.trailing_zeros()).ok()?;
        let carried = self.write(index, fragment, (w, out))?;
        let message = self.messages.get_mut(index)?;
        message.lost &= !bit(fragment);
        self.lost = self.lost.saturating_sub(1);
        Some(carried)
    }

    fn write_new(
        &mut self,
        data_max: u16,
        (w, out): (&mut Writer<'_>, &mut Segments),
    ) -> Option<SentFrame> {
        if !self.can_begin() {
            return None;
        }
        let index = self.index(self.cursor)?;
        let message = self.messages.get_mut(index)?;
        if message.sent == 0 {
            message.refragment(data_max);
        } else if message.fragment_len > data_max {
            self.fit(index, data_max);
            return self.write_lost(data_max, (w, out));
        }
        let fragment = self.messages.get(index)?.sent;
        let carried = self.write(index, fragment, (w, out))?;
        let message = self.messages.get_mut(index)?;
        message.sent = message.sent.saturating_add(1);
        if usize::from(message.sent) >= message.fragments() {
            self.cursor = self.cursor.saturating_add(1);
        }
        Some(carried)
    }

    /// Refragments a message whose fragments exceed `data_max`, and marks all of them as lost.
    fn fit(&mut self, index: usize, data_max: u16) {
        let number = self.base.saturating_add(u64::try_from(index).unwrap_or(u64::MAX));
        let Some(message) = self.messages.get_mut(index).filter(|one| one.fragment_len > data_max)
        else {
            return;
        };
        self.lost = self.lost.saturating_sub(u64::from(message.lost.count_ones()));
        message.refragment(data_max);
        let fragments = message.fragments();
        message.sent = u8::try_from(fragments).unwrap_or(u8::MAX);
        message.lost = bits(fragments);
        self.lost = self.lost.saturating_add(u64::from(message.lost.count_ones()));
        self.lost_from = self.lost_from.min(number);
        if number == self.cursor {
            self.cursor = self.cursor.saturating_add(1);
        }
    }

    fn write(
        &self,
        index: usize,
        fragment: u8,
        (w, out): (&mut Writer<'_>, &mut Segments),
    ) -> Option<SentFrame> {
        let message = self.messages.get(index)?;
        let number = self.base.checked_add(u64::try_from(index).ok()?)?;
        let offset = usize::from(fragment).checked_mul(usize::from(message.fragment_len))?;
        let end =
            offset.saturating_add(usize::from(message.fragment_len)).min(message.payload.len());
        let (class, len) = (self.class, end.checked_sub(offset)?);
        let mut from = offset;
        let offset = u16::try_from(offset).ok()?;
        let frame = Fragment { class, number, info: message.info, offset, data: &[] };
        frame.encode_header(len, w).ok()?;
        out.is_paging |= message.info.kind.is_paging();
        for data in message.payload.slices(from..end) {
            let offset = u16::try_from(from).ok()?;
            let len = u16::try_from(data.len()).ok()?;
            if out.accepts(data.len()) {
                w.shrink(data.len()).ok()?;
                out.add(Segment { class, at: u16::try_from(w.len()).ok()?, number, offset, len });
            } else {
                w.bytes(data).ok()?;
            }
            from = from.saturating_add(data.len());
        }
        let fragmentation = message.fragmentation;
        Some(SentFrame::Fragment { class: self.class, number, index: fragment, fragmentation })
    }

    /// Whether the next fragment is a new one, of a reply with data that fills several datagrams.
    pub(crate) fn has_pages(&self, data_max: u16) -> bool {
        let message = self.index(self.cursor).and_then(|index| self.messages.get(index));
        self.lost == 0
            && message.is_some_and(|it| {
                it.is_all_data && it.fragment_len <= data_max && it.len() > usize::from(data_max)
            })
    }

    /// Returns the number of that reply, the offset of its next fragment, and the fragment length.
    pub(crate) fn begin_pages(&mut self, data_max: u16) -> Option<(u64, usize, u16)> {
        let message = self.index(self.cursor).and_then(|index| self.messages.get_mut(index))?;
        if message.sent == 0 {
            message.refragment(data_max);
        }
        let offset = usize::from(message.sent) * usize::from(message.fragment_len);
        Some((self.cursor, offset, message.fragment_len))
    }

    /// Writes the headers of a `Pages` datagram with the next fragment of reply `number`, if it has
    /// one and the datagram fits in `room`. Returns the frame's record and the datagram's length.
    #[inline]
    pub(crate) fn write_page_fragment(
        &mut self,
        number: u64,
        header: &Header,
        head: &mut [u8],
        room: usize,
    ) -> Option<(SentFrame, usize)> {
        let index = self.index(number).filter(|_| number == self.cursor)?;
        let (class, message) = (self.class, self.messages.get_mut(index)?);
        let start = usize::from(message.sent) * usize::from(message.fragment_len);
        let range = start..message.len().min(start + usize::from(message.fragment_len));
        let len = Some(pages::HEAD_LEN + range.len()).filter(|len| *len <= room)?;
        let head = head.first_chunk_mut::<{ pages::HEAD_LEN }>()?;
        header.encode_fields(head, len).ok()?;
        let offset = u16::try_from(start).ok()?;
        let frame = Fragment { class, number, info: message.info, offset, data: &[] };
        frame
            .encode_fields(range.len(), &mut Writer::new(head.get_mut(LINK_HEADER_LEN..)?))
            .ok()?;
        let sum = pages::checksum_of(head, range.clone(), |part| message.payload.slices(part))?;
        set_checksum(head, sum).ok()?;
        let (index, fragmentation) = (message.sent, message.fragmentation);
        message.sent = index.saturating_add(1);
        if range.end == message.len() {
            self.cursor = number.saturating_add(1);
        }
        Some((SentFrame::Fragment { class, number, index, fragmentation }, len))
    }

    /// Iterates over the contiguous slices of a part of a queued message.
    pub(crate) fn slices(
        &self,
        number: u64,
        range: Range<usize>,
    ) -> Option<impl Iterator<Item = &[u8]>> {
        Some(self.messages.get(self.index(number)?)?.payload.slices(range))
    }

    /// Resolves a datagram's reference to a segment of a queued message.
    pub(crate) fn segment(&self, content: &Segment) -> &[u8] {
        let start = usize::from(content.offset);
        let range = start..start.saturating_add(content.len.into());
        self.slices(content.number, range).and_then(|mut slices| slices.next()).unwrap_or_default()
    }

    /// Records an acknowledged fragment, and returns whether a `Writable` event is due.
    pub(crate) fn on_acked(
        &mut self,
        number: u64,
        fragment: u8,
        fragmentation: u8,
        pool: &mut Pool,
    ) -> bool {
        let Some(message) = self.index(number).and_then(|index| self.messages.get_mut(index))
        else {
            return false;
        };
        if message.is_done
            || message.fragmentation != fragmentation
            || message.acked & bit(fragment) != 0
        {
            return false;
        }
        message.acked |= bit(fragment);
        if message.lost & bit(fragment) != 0 {
            message.lost &= !bit(fragment);
            self.lost = self.lost.saturating_sub(1);
        }
        if message.acked != bits(message.fragments()) {
            return false;
        }
        message.is_done = true;
        self.queued_bytes = self.queued_bytes.saturating_sub(message.payload.len());
        self.pending_replies =
            self.pending_replies.saturating_sub(usize::from(message.reply_key.is_some()));
        let payload = core::mem::replace(&mut message.payload, Payload::empty());
        payload.release((&mut self.lists, pool));
        while self.messages.front().is_some_and(|front| front.is_done) {
            self.messages.pop_front();
            self.base = self.base.saturating_add(1);
        }
        self.take_writable()
    }

    /// Schedules a fragment for retransmission.
    pub(crate) fn on_lost(&mut self, number: u64, fragment: u8, fragmentation: u8) {
        let Some(message) = self.index(number).and_then(|index| self.messages.get_mut(index))
        else {
            return;
        };
        let is_settled = (message.acked | message.lost) & bit(fragment) != 0;
        if message.is_done || message.fragmentation != fragmentation || is_settled {
            return;
        }
        message.lost |= bit(fragment);
        self.lost_from = if self.lost == 0 { number } else { self.lost_from.min(number) };
        self.lost = self.lost.saturating_add(1);
    }

    fn take_writable(&mut self) -> bool {
        let is_free = self.messages.len() <= self.class.of(&SEND_QUEUE_MESSAGES) / 2
            && self.queued_bytes <= self.class.of(&SEND_QUEUE_BYTES) / 2;
        is_free && core::mem::take(&mut self.was_busy)
    }
}

#[cfg(test)]
mod tests;
