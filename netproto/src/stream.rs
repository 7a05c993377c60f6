//! Leases that let the only user of a TCP connection on another node read and write without
//! waiting for that node.
//!
//! The [`Holder`] pushes copies of received bytes, which stay in the socket until the [`Proxy`]
//! reports that they have been read. The proxy sends against a credit of free buffer space. Every
//! effect is in an [`Outbox`] before the program sees it, so the proxy can end a lease at any time:
//! once the holder has got the `End`, the socket is as if the program had used it directly.

use alloc::{collections::TryReserveError, vec::Vec};
use core::mem::take;

use crate::limits::{CHUNK_LEN_MAX, MESSAGE_LEN_MAX};
use crate::msg::stream::{LeaseId, Record, Verb};

/// The most bytes that are pushed and not reported as read.
pub const WINDOW: usize = CHUNK_LEN_MAX;
/// The most bytes that a proxy may send ahead.
pub const CREDIT_MAX: usize = 128 << 10;
/// A new lease usually has the credit for a send of this length.
pub const SHORT_SEND_MAX: usize = 16 << 10;
/// An outbox with more bytes than this takes no further transfers.
const OUTBOX_LEN_MAX: usize = 512 << 10;

/// The records for one node, in order. Those of many connections share a message.
#[derive(Default)]
pub struct Outbox {
    bytes: Vec<u8>,
    /// Spare capacity for the records that must not fail.
    reserved: usize,
}

impl Outbox {
    /// The number of queued bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether everything has been sent.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Whether the link is too far behind for more transfers.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.len() > OUTBOX_LEN_MAX
    }

    /// Queues a record.
    ///
    /// # Errors
    /// Allocation failed.
    pub fn push(&mut self, record: Record<'_>) -> Result<(), TryReserveError> {
        self.bytes.try_reserve(Record::LEN + record.data.len() + self.reserved)?;
        self.bytes.extend_from_slice(&record.encode());
        self.bytes.extend_from_slice(record.data);
        Ok(())
    }

    /// Sets memory aside for one [`Self::push_reserved`].
    ///
    /// # Errors
    /// Allocation failed.
    pub fn reserve(&mut self) -> Result<(), TryReserveError> {
        self.bytes.try_reserve(self.reserved + Record::LEN)?;
        self.reserved += Record::LEN;
        Ok(())
    }

    /// Undoes a [`Self::reserve`].
    pub fn unreserve(&mut self) {
        self.reserved = self.reserved.saturating_sub(Record::LEN);
    }

    /// Queues a record in memory that [`Self::reserve`] has set aside.
    pub fn push_reserved(&mut self, verb: Verb, lease: LeaseId) {
        self.unreserve();
        // This does not allocate.
        let _ = self.push(Record::new(verb, lease));
    }

    /// Passes messages to `send` until that returns false. Returns the number of bytes sent.
    pub fn flush(&mut self, mut send: impl FnMut(&[u8]) -> bool) -> usize {
        let mut sent = 0;
        while let Some(message @ [_, ..]) = self.bytes.get(sent..).map(first_message) {
            if !send(message) {
                break;
            }
            sent += message.len();
        }
        self.bytes.drain(..sent);
        sent
    }
}

fn first_message(records: &[u8]) -> &[u8] {
    let Some(most) = records.get(..MESSAGE_LEN_MAX) else { return records };
    let mut rest = most;
    while let Ok((_, after)) = Record::decode(rest) {
        rest = after;
    }
    most.split_at(most.len() - rest.len()).0
}

/// Why a proxy cannot make a transfer under its lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Miss {
    /// The connection has no data.
    Empty,
    /// The holder is about to send a push, without which the result could be wrong.
    AwaitPush,
    /// End the lease, and make a request instead.
    Request,
}

/// The proxy's side of a lease.
pub struct Proxy {
    lease: LeaseId,
    is_granted: bool,
    received: Vec<u8>,
    /// The part of `received` that the program has read.
    start: usize,
    has_more: bool,
    credit: usize,
}

impl Proxy {
    /// A lease that has not been asked for yet.
    #[must_use]
    pub fn new(lease: LeaseId) -> Self {
        let received = Vec::new();
        Self { lease, is_granted: false, received, start: 0, has_more: false, credit: 0 }
    }

    /// Asks for the lease. No request for the socket may be in flight until [`Self::end`].
    ///
    /// # Errors
    /// Allocation failed.
    pub fn begin(&self, outbox: &mut Outbox) -> Result<(), TryReserveError> {
        outbox.reserve()?;
        outbox.push(Record::new(Verb::Begin, self.lease)).inspect_err(|_| outbox.unreserve())
    }

    /// Ends the lease. The unread bytes are still in the socket.
    pub fn end(self, outbox: &mut Outbox) {
        outbox.push_reserved(Verb::End, self.lease);
    }

    /// Whether a read would find data. `None` until the holder has granted the lease.
    #[must_use]
    pub fn is_readable(&self) -> Option<bool> {
        self.is_granted.then(|| self.has_more || !self.unread().is_empty())
    }

    /// The size of its buffer.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.received.capacity()
    }

    fn unread(&self) -> &[u8] {
        self.received.get(self.start..).unwrap_or_default()
    }

    /// Takes a `Push`. If this returns false, the lease has to end.
    #[must_use]
    pub fn handle_push(&mut self, push: Record<'_>) -> bool {
        self.received.drain(..take(&mut self.start));
        if self.received.len() + push.data.len() > WINDOW
            || self.received.try_reserve(push.data.len()).is_err()
        {
            return false;
        }
        self.received.extend_from_slice(push.data);
        self.credit = self.credit.saturating_add(push.count);
        (self.is_granted, self.has_more) = (true, push.has_more);
        true
    }

    /// Reads up to `room` bytes, and fewer only if the connection has no more.
    ///
    /// # Errors
    /// Nothing has been read.
    pub fn receive(&mut self, room: usize, outbox: &mut Outbox) -> Result<Vec<u8>, Miss> {
        let count = self.unread().len().min(room);
        match () {
            () if room == 0 || room > WINDOW || outbox.is_full() => return Err(Miss::Request),
            () if !self.is_granted || self.has_more && count < room => return Err(Miss::AwaitPush),
            () if count == 0 => return Err(Miss::Empty),
            () => {}
        }
        let (mut data, is_all) = (Vec::new(), count == self.unread().len());
        data.try_reserve_exact(if is_all { 0 } else { count })
            .and_then(|()| outbox.push(Record { count, ..Record::new(Verb::Use, self.lease) }))
            .map_err(|_| Miss::Request)?;
        if is_all {
            data = take(&mut self.received);
            data.drain(..take(&mut self.start));
        } else {
            data.extend_from_slice(self.unread().split_at(count).0);
            self.start += count;
        }
        Ok(data)
    }

    /// Sends all of `data`. A request decides about any send that might block or be partial.
    ///
    /// # Errors
    /// Nothing has been sent.
    pub fn send(&mut self, data: &[u8], outbox: &mut Outbox) -> Result<(), Miss> {
        if !self.is_granted && data.len() <= SHORT_SEND_MAX {
            return Err(Miss::AwaitPush);
        }
        if data.len() > self.credit.min(CHUNK_LEN_MAX) || outbox.is_full() {
            return Err(Miss::Request);
        }
        let record = Record { data, ..Record::new(Verb::Use, self.lease) };
        outbox.push(record).map_err(|_| Miss::Request)?;
        self.credit -= data.len();
        Ok(())
    }
}

/// The queues of a connection, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct Queues {
    /// The received data.
    pub unread: usize,
    /// The free space for data to send.
    pub room: usize,
}

/// The real socket of a lease.
pub trait Connection {
    /// `None` if a plain read or write might do anything but transfer bytes, or it is not writable.
    fn queues(&self) -> Option<Queues>;
    /// Copies received bytes without removing them. Returns false if they are not all there.
    fn peek(&self, offset: usize, to: &mut [u8]) -> bool;
    /// Removes received bytes.
    fn consume(&self, count: usize);
    /// Sends all of the data, or leaves the connection broken.
    fn send(&self, data: &[u8]);
}

/// The holder's side of a lease.
pub struct Holder {
    lease: LeaseId,
    /// The bytes at the start of the receive queue of which the proxy has got a copy.
    pushed: usize,
    has_more: bool,
    credit: usize,
    /// The credit is renewed once it is no more than this.
    low_credit: usize,
    is_recalled: bool,
}

impl Holder {
    /// Accepts a `Begin`. The first [`Self::update`] answers it.
    ///
    /// # Errors
    /// Allocation failed.
    pub fn begin(lease: LeaseId, outbox: &mut Outbox) -> Result<Self, TryReserveError> {
        outbox.reserve()?;
        Ok(Self { lease, pushed: 0, has_more: false, credit: 0, low_credit: 0, is_recalled: false })
    }

    /// The lease.
    #[must_use]
    pub fn lease(&self) -> LeaseId {
        self.lease
    }

    /// Whether the program has yet to read what was pushed.
    #[must_use]
    pub fn has_unread(&self) -> bool {
        self.pushed != 0
    }

    /// Asks the proxy to end the lease. It may go on using it until then.
    pub fn recall(&mut self, outbox: &mut Outbox) {
        if !core::mem::replace(&mut self.is_recalled, true) {
            outbox.push_reserved(Verb::Recall, self.lease);
        }
    }

    /// Takes the `End`.
    pub fn end(self, outbox: &mut Outbox) {
        if !self.is_recalled {
            outbox.unreserve();
        }
    }

    /// Applies a `Use`. Returns whether an [`Self::update`] is due, or `None` if the proxy has
    /// exceeded its lease.
    pub fn handle_use(&mut self, used: Record<'_>, socket: &impl Connection) -> Option<bool> {
        (self.pushed, self.credit) =
            (self.pushed.checked_sub(used.count)?, self.credit.checked_sub(used.data.len())?);
        if used.count != 0 {
            socket.consume(used.count);
        }
        if !used.data.is_empty() {
            socket.send(used.data);
        }
        Some(self.has_more || self.credit <= self.low_credit)
    }

    /// Tells the proxy what has changed. `buffer` has [`WINDOW`] bytes.
    pub fn update(&mut self, socket: &impl Connection, buffer: &mut [u8], outbox: &mut Outbox) {
        if !self.is_recalled && self.push(socket, buffer, outbox).is_none() {
            self.recall(outbox);
        }
    }

    fn push(&mut self, socket: &impl Connection, buffer: &mut [u8], to: &mut Outbox) -> Option<()> {
        let Queues { unread, room } = socket.queues().filter(|it| it.room != 0 && !to.is_full())?;
        let data = buffer.get_mut(..unread.min(WINDOW).checked_sub(self.pushed)?)?;
        if !data.is_empty() && !socket.peek(self.pushed, data) {
            return None;
        }
        let (mut count, has_more) = (0, unread > WINDOW);
        if self.credit <= self.low_credit {
            count = room.min(CREDIT_MAX).saturating_sub(self.credit);
            self.low_credit = (self.credit + count) / 4 * 3;
        }
        if count != 0 || !data.is_empty() || has_more != self.has_more {
            to.push(Record { verb: Verb::Push, lease: self.lease, count, has_more, data }).ok()?;
        }
        self.pushed += data.len();
        self.credit += count;
        self.has_more = has_more;
        Some(())
    }
}
