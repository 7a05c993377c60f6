//! The receive queue of one class: reassembly, ordering and flow control.
//!
//! A message's entry is `Empty` until a fragment arrives, and `Partial` until all have arrived. It
//! is then `Waiting` for its predecessors, `Delivered` to the ready queue, and finally `Consumed`
//! by the caller. Only that last step frees space in the receive window.
//!
//! # Invariants
//! - The caller has consumed all messages below `base`.
//! - `ring[i]` is the state of message `base + i`. Nothing beyond the window is stored.
//! - `held_bytes` is the total announced length of the unconsumed messages in the ring.
//! - No collection grows beyond its initial capacity. Payloads use fixed-size pool buffers.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::byte_ranges::ByteRanges;
use super::frame::{After, Credit, Fragment, MessageInfo};
use crate::event::Class;
use crate::limits::{ASSEMBLIES_MAX, WINDOW_BYTES, WINDOW_MESSAGES};
use crate::msg::Kind;
use crate::pool::{Pool, Purpose};

/// A partially received message.
#[derive(Debug)]
struct Assembly {
    info: MessageInfo,
    payload: Vec<u8>,
    received: ByteRanges,
}

#[derive(Debug)]
enum Entry {
    Empty,
    /// Being reassembled, at this index of `assemblies`.
    Partial(usize),
    /// Complete, but waiting for a predecessor.
    Waiting(MessageInfo, Vec<u8>),
    /// In the ready queue.
    Delivered,
    Consumed,
}

/// The result of receiving a fragment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FragmentResult {
    /// Received for the first time.
    New,
    /// A duplicate.
    Duplicate,
    /// Dropped because it is outside the window or there is no room. The sender will retransmit it.
    Refused,
}

/// The peer's fragments contradict each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Violation;

#[derive(Debug)]
pub(crate) struct Inbox {
    class: Class,
    base: u64,
    ring: VecDeque<Entry>,
    assemblies: Vec<Option<Assembly>>,
    ready: VecDeque<(u64, Kind, Vec<u8>)>,
    waiting: usize,
    held_bytes: usize,
    consumed_bytes: u64,
    advertised: (u64, u64),
    is_credit_pending: bool,
}

fn wide(number: usize) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}

impl Inbox {
    /// Allocates an empty queue at full capacity, or returns `None` if that fails.
    #[inline(never)]
    pub(crate) fn new(class: Class) -> Option<Self> {
        let window = *class.of(&WINDOW_MESSAGES);
        let mut ring = VecDeque::new();
        ring.try_reserve_exact(window).ok()?;
        let mut ready = VecDeque::new();
        ready.try_reserve_exact(window).ok()?;
        let mut assemblies = Vec::new();
        assemblies.try_reserve_exact(*class.of(&ASSEMBLIES_MAX)).ok()?;
        assemblies.resize_with(*class.of(&ASSEMBLIES_MAX), || None);
        let mut inbox = Self {
            class,
            base: 0,
            ring,
            assemblies,
            ready,
            waiting: 0,
            held_bytes: 0,
            consumed_bytes: 0,
            advertised: (0, 0),
            is_credit_pending: false,
        };
        inbox.advertised = inbox.limit();
        Some(inbox)
    }

    /// Clears the queue for a new session, and returns the number of complete messages dropped.
    pub(crate) fn reset(&mut self, pool: &mut Pool) -> usize {
        let forgotten = self.ready.len().saturating_add(self.waiting);
        for (_, _, payload) in self.ready.drain(..) {
            pool.put(payload);
        }
        for assembly in self.assemblies.iter_mut().filter_map(Option::take) {
            pool.put(assembly.payload);
        }
        for place in self.ring.drain(..) {
            if let Entry::Waiting(_, payload) = place {
                pool.put(payload);
            }
        }
        (self.base, self.waiting, self.held_bytes, self.consumed_bytes) = (0, 0, 0, 0);
        self.advertised = self.limit();
        self.is_credit_pending = false;
        forgotten
    }

    /// The current flow-control limits, in messages and bytes.
    fn limit(&self) -> (u64, u64) {
        let messages = self.base.saturating_add(wide(*self.class.of(&WINDOW_MESSAGES)));
        (messages, self.consumed_bytes.saturating_add(wide(*self.class.of(&WINDOW_BYTES))))
    }

    /// Adds a fragment to its message, and delivers any messages that become ready.
    pub(crate) fn on_fragment(
        &mut self,
        fragment: &Fragment<'_>,
        pool: &mut Pool,
    ) -> Result<FragmentResult, Violation> {
        let Some(ahead) = fragment.number.checked_sub(self.base) else {
            return Ok(FragmentResult::Duplicate);
        };
        let window = *self.class.of(&WINDOW_MESSAGES);
        let Some(index) = usize::try_from(ahead).ok().filter(|index| *index < window) else {
            return Ok(FragmentResult::Refused);
        };
        while self.ring.len() <= index {
            self.ring.push_back(Entry::Empty);
        }
        let number = match self.ring.get(index) {
            Some(Entry::Empty) => match self.begin(index, fragment, pool) {
                Some(number) => number,
                None => return Ok(FragmentResult::Refused),
            },
            Some(Entry::Partial(number)) => *number,
            _ => return Ok(FragmentResult::Duplicate),
        };
        let Some(Some(assembly)) = self.assemblies.get_mut(number) else {
            return Err(Violation);
        };
        if assembly.info != fragment.info {
            return Err(Violation);
        }
        match assembly.add(fragment) {
            FragmentResult::New if assembly.is_complete() => {
                self.finish(index, number);
                Ok(FragmentResult::New)
            }
            taken => Ok(taken),
        }
    }

    /// Starts reassembling a message, and returns the assembly's index if there is room.
    fn begin(&mut self, index: usize, fragment: &Fragment<'_>, pool: &mut Pool) -> Option<usize> {
        let len = usize::try_from(fragment.info.message_len).ok()?;
        let held_bytes = self.held_bytes.saturating_add(len);
        let number = self.assemblies.iter().position(Option::is_none)?;
        if held_bytes > *self.class.of(&WINDOW_BYTES) {
            return None;
        }
        let purpose =
            if fragment.info.kind == Kind::PAGE_DATA { Purpose::Page } else { Purpose::Other };
        let payload = pool.take(len, purpose)?;
        let assembly = Assembly { info: fragment.info, payload, received: ByteRanges::new() };
        *self.assemblies.get_mut(number)? = Some(assembly);
        *self.ring.get_mut(index)? = Entry::Partial(number);
        self.held_bytes = held_bytes;
        Some(number)
    }

    fn finish(&mut self, index: usize, number: usize) {
        let whole = self.assemblies.get_mut(number).and_then(Option::take);
        if let (Some(place), Some(whole)) = (self.ring.get_mut(index), whole) {
            *place = Entry::Waiting(whole.info, whole.payload);
            self.waiting = self.waiting.saturating_add(1);
        }
        self.deliver(index);
    }

    /// Moves messages whose predecessors are delivered to the ready queue. The scan starts at the
    /// newly completed message `from`, because no earlier message can depend on it.
    fn deliver(&mut self, from: usize) {
        let is_done = |place: &Entry| matches!(place, Entry::Delivered | Entry::Consumed);
        let mut all_before = self.ring.iter().take(from).all(is_done);
        for index in from..self.ring.len() {
            if self.waiting == 0 {
                return;
            }
            let info = match self.ring.get(index) {
                Some(Entry::Waiting(info, _)) => *info,
                Some(place) => {
                    all_before &= is_done(place);
                    continue;
                }
                None => return,
            };
            let may_be = match info.after {
                After::Nothing => true,
                After::All => all_before,
                After::Distance(distance) => {
                    let before = index.checked_sub(usize::from(distance));
                    before.is_none_or(|before| self.ring.get(before).is_some_and(is_done))
                }
            };
            if !may_be {
                all_before = false;
                continue;
            }
            if let Some(place) = self.ring.get_mut(index) {
                if let Entry::Waiting(info, payload) = core::mem::replace(place, Entry::Delivered) {
                    let number = self.base.saturating_add(wide(index));
                    self.ready.push_back((number, info.kind, payload));
                    self.waiting = self.waiting.saturating_sub(1);
                }
            }
        }
    }

    /// Whether a message is ready for the caller.
    pub(crate) fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// The number of ready messages.
    pub(crate) fn ready_len(&self) -> usize {
        self.ready.len()
    }

    /// Removes the next ready message. Freeing a quarter of the window makes a credit due.
    pub(crate) fn pop(&mut self) -> Option<(Kind, Vec<u8>)> {
        let (number, kind, payload) = self.ready.pop_front()?;
        self.held_bytes = self.held_bytes.saturating_sub(payload.len());
        self.consumed_bytes = self.consumed_bytes.saturating_add(wide(payload.len()));
        let index = number.checked_sub(self.base).and_then(|index| usize::try_from(index).ok());
        if let Some(place) = index.and_then(|index| self.ring.get_mut(index)) {
            *place = Entry::Consumed;
        }
        while matches!(self.ring.front(), Some(Entry::Consumed)) {
            self.ring.pop_front();
            self.base = self.base.saturating_add(1);
        }
        let limit = self.limit();
        let window = wide(*self.class.of(&WINDOW_MESSAGES));
        let bytes = wide(*self.class.of(&WINDOW_BYTES));
        self.is_credit_pending |= limit.0.saturating_sub(self.advertised.0) >= window / 4
            || limit.1.saturating_sub(self.advertised.1) >= bytes / 4;
        Some((kind, payload))
    }

    /// Whether a credit frame is due.
    pub(crate) const fn is_credit_pending(&self) -> bool {
        self.is_credit_pending
    }

    /// The flow-control credit to advertise.
    pub(crate) fn credit(&self) -> Credit {
        let (messages, bytes) = self.limit();
        Credit { class: self.class, messages, bytes }
    }

    /// Records that the current credit was sent.
    pub(crate) fn on_credit_sent(&mut self) {
        self.advertised = self.limit();
        self.is_credit_pending = false;
    }

    /// Schedules a new credit frame to replace a lost one.
    pub(crate) fn on_credit_lost(&mut self) {
        self.is_credit_pending = true;
    }
}

impl Assembly {
    /// Copies a fragment unless it is a duplicate. The payload grows to the highest offset seen.
    fn add(&mut self, fragment: &Fragment<'_>) -> FragmentResult {
        let start = usize::from(fragment.offset);
        let end = start.saturating_add(fragment.data.len());
        if end > self.len() {
            return FragmentResult::Refused;
        }
        if start == end {
            return FragmentResult::New;
        }
        let taken = self.received.add(start, end);
        if taken == FragmentResult::New {
            if self.payload.len() < start {
                self.payload.resize(start, 0);
            }
            let known = self.payload.len().min(end).saturating_sub(start);
            let (over, behind) = fragment.data.split_at(known.min(fragment.data.len()));
            if let Some(place) = self.payload.get_mut(start..start.saturating_add(over.len())) {
                place.copy_from_slice(over);
            }
            self.payload.extend_from_slice(behind);
        }
        taken
    }

    fn len(&self) -> usize {
        usize::try_from(self.info.message_len).unwrap_or(usize::MAX)
    }

    fn is_complete(&self) -> bool {
        self.received.covers(self.len())
    }
}

#[cfg(test)]
mod tests;
