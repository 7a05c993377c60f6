//! The payload of a queued message: copied bytes interleaved with zero-copy buffers.
//!
//! # Invariants
//! - The buffers in `held` are in message order, and do not overlap.
//! - `len` is the total length of the copied bytes and these buffers.

use alloc::vec::Vec;
use core::fmt::Debug;
use core::ops::Range;

use crate::limits::ZERO_COPY_BUFFERS_MAX;
use crate::pool::{Pool, Purpose};

/// A shorter buffer is copied, which is cheaper than holding a reference.
const ZERO_COPY_LEN_MIN: usize = 1024;

/// A shared buffer that a message can reference until it is acknowledged.
///
/// A clone must refer to the same bytes, whose length and contents must not change while a
/// reference exists. If they change while a packet is being sent, the packet or the page fails its
/// checksum, and is sent again.
pub trait SharedBuffer: AsRef<[u8]> + Clone + Debug {}

impl<T: AsRef<[u8]> + Clone + Debug> SharedBuffer for T {}

/// A part of a message that is to be queued.
#[derive(Debug)]
pub enum PayloadPart<'a, C> {
    /// Bytes to copy.
    Bytes(&'a [u8]),
    /// A buffer to reference. It is copied if it is short or too many are referenced.
    Held(&'a C),
}

impl<C> Clone for PayloadPart<'_, C> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<C> Copy for PayloadPart<'_, C> {}

impl<'a, C: SharedBuffer> PayloadPart<'a, C> {
    /// The data of this part.
    #[must_use]
    pub fn bytes(self) -> &'a [u8] {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Held(content) => content.as_ref(),
        }
    }

    /// The buffer and its length, if it qualifies for zero-copy.
    fn zero_copy_buffer(self) -> Option<(&'a C, usize)> {
        match self {
            Self::Bytes(_) => None,
            Self::Held(content) => {
                Some((content, content.as_ref().len())).filter(|(_, len)| *len >= ZERO_COPY_LEN_MIN)
            }
        }
    }
}

#[derive(Debug)]
struct Held<C> {
    content: C,
    /// The buffer's offset in the message.
    at: usize,
    len: usize,
    /// The number of copied bytes that precede the buffer.
    copied: usize,
}

impl<C> Held<C> {
    fn end(&self) -> usize {
        self.at.saturating_add(self.len)
    }
}

#[derive(Debug)]
pub(super) struct Payload<C> {
    copied: Vec<u8>,
    held: Vec<Held<C>>,
    len: usize,
}

/// Preallocated reference lists, one per message. Their number limits the zero-copy messages.
#[derive(Debug)]
pub(super) struct Lists<C>(Vec<Vec<Held<C>>>);

impl<C: SharedBuffer> Lists<C> {
    /// Allocates lists for `count` messages, or returns `None` if that fails.
    pub(super) fn new(count: usize) -> Option<Self> {
        let mut lists = Vec::new();
        lists.try_reserve_exact(count).ok()?;
        for _ in 0..count {
            let mut list = Vec::new();
            list.try_reserve_exact(ZERO_COPY_BUFFERS_MAX).ok()?;
            lists.push(list);
        }
        Some(Self(lists))
    }
}

/// How many of a message's zero-copy candidates were referenced, and how many had to be copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ZeroCopyCounts {
    pub(crate) held: u64,
    pub(crate) copied: u64,
}

impl<C: SharedBuffer> Payload<C> {
    /// An empty payload.
    pub(super) const fn empty() -> Self {
        Self { copied: Vec::new(), held: Vec::new(), len: 0 }
    }

    /// Builds a payload, and copies the buffers that exceed the zero-copy limits. If no pool buffer
    /// is available, it returns `None` and retains nothing.
    pub(super) fn new<'a>(
        parts: impl Iterator<Item = PayloadPart<'a, C>> + Clone,
        purpose: Purpose,
        (lists, pool): (&mut Lists<C>, &mut Pool),
    ) -> Option<(Self, ZeroCopyCounts)>
    where
        C: 'a,
    {
        let candidates = parts.clone().filter_map(PayloadPart::zero_copy_buffer);
        let list = if candidates.clone().next().is_some() { lists.0.pop() } else { None };
        let held_max = list.as_ref().map_or(0, |_| ZERO_COPY_BUFFERS_MAX);
        let not_copied = candidates.take(held_max).map(|(_, len)| len);
        let not_copied = not_copied.fold(0_usize, usize::saturating_add);
        let len = parts.clone().fold(0_usize, |len, one| len.saturating_add(one.bytes().len()));
        let Some(copied) = pool.take(len.saturating_sub(not_copied), purpose) else {
            lists.0.extend(list);
            return None;
        };
        let mut payload = Self { copied, held: list.unwrap_or_default(), len: 0 };
        let mut counts = ZeroCopyCounts::default();
        for part in parts {
            payload.add(part, held_max, &mut counts);
        }
        debug_assert_eq!(payload.len, len);
        Some((payload, counts))
    }

    fn add(&mut self, part: PayloadPart<'_, C>, held_max: usize, counts: &mut ZeroCopyCounts) {
        let len = match part.zero_copy_buffer() {
            Some((content, len)) if self.held.len() < held_max => {
                let (at, copied) = (self.len, self.copied.len());
                self.held.push(Held { content: content.clone(), at, len, copied });
                counts.held = counts.held.saturating_add(1);
                len
            }
            candidates => {
                let bytes = part.bytes();
                self.copied.extend_from_slice(bytes);
                counts.copied = counts.copied.saturating_add(u64::from(candidates.is_some()));
                bytes.len()
            }
        };
        self.len = self.len.saturating_add(len);
    }

    /// Drops the references, and returns the buffer and the list to their pools.
    pub(super) fn release(mut self, (lists, pool): (&mut Lists<C>, &mut Pool)) {
        pool.put(self.copied);
        if self.held.capacity() > 0 {
            self.held.clear();
            lists.0.push(self.held);
        }
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// Iterates over the contiguous slices of `range`, clamped to the payload's length.
    pub(super) fn slices(&self, range: Range<usize>) -> impl Iterator<Item = &[u8]> {
        let (mut at, end) = (range.start, range.end.min(self.len));
        let mut next = self.held.partition_point(|held| held.end() <= at);
        core::iter::from_fn(move || {
            let start = Some(at).filter(|at| *at < end)?;
            let held = self.held.get(next);
            let (bytes, from) = match held.filter(|held| held.at <= start) {
                Some(held) => {
                    next = next.saturating_add(1);
                    at = held.end().min(end);
                    (held.content.as_ref(), start.saturating_sub(held.at))
                }
                None => {
                    at = held.map_or(end, |held| held.at.min(end));
                    let before = next.checked_sub(1).and_then(|last| self.held.get(last));
                    let from = before.map_or(start, |last| {
                        start.saturating_sub(last.end()).saturating_add(last.copied)
                    });
                    (self.copied.as_slice(), from)
                }
            };
            let to = from.saturating_add(at.saturating_sub(start));
            let bytes = bytes.get(from..to);
            debug_assert!(bytes.is_some(), "a content is as long as it was");
            Some(bytes.unwrap_or_default())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pool::allocate;
    use alloc::sync::Arc;
    use alloc::vec;

    type Shared = Arc<[u8]>;

    fn shared(byte: u8, len: usize) -> Shared {
        vec![byte; len].into()
    }

    fn bytes(payload: &Payload<Shared>, range: Range<usize>) -> Vec<u8> {
        payload.slices(range).collect::<Vec<_>>().concat()
    }

    #[test]
    fn any_range_reads_as_if_all_were_copied() {
        let mut pool = Pool::new([4, 4, 4], allocate).expect("memory");
        let mut lists = Lists::new(1).expect("memory");
        let (one, two, short) = (shared(1, 1024), shared(2, 1500), shared(3, 1023));
        let parts = [
            PayloadPart::Held(&one),
            PayloadPart::Held(&two),
            PayloadPart::Bytes(&[4; 32]),
            PayloadPart::Held(&short),
            PayloadPart::Held(&two),
            PayloadPart::Bytes(&[]),
            PayloadPart::Bytes(&[5; 700]),
        ];
        let whole = parts.iter().map(|part| part.bytes()).collect::<Vec<_>>().concat();
        let made = Payload::new(parts.iter().copied(), Purpose::Other, (&mut lists, &mut pool));
        let (payload, counts) = made.expect("memory");
        assert_eq!(counts, ZeroCopyCounts { held: 3, copied: 0 });
        assert_eq!((payload.len(), payload.copied.len()), (whole.len(), 32 + 1023 + 700));
        let edges = [0, 1, 1023, 1024, 1025, 2523, 2524, 2556, 3579, 3580, 5079, 5080, 5778, 5779];
        for start in edges {
            for end in edges.into_iter().chain([9000]) {
                let expected = whole.get(start..end.min(whole.len())).unwrap_or_default();
                assert!(bytes(&payload, start..end) == expected, "{start}..{end}");
            }
        }
        assert_eq!(payload.slices(0..whole.len()).count(), 5);
        assert_eq!((Arc::strong_count(&one), Arc::strong_count(&two)), (2, 3));
        assert!(lists.0.is_empty());
        payload.release((&mut lists, &mut pool));
        assert_eq!((Arc::strong_count(&one), Arc::strong_count(&two)), (1, 1));
        assert_eq!((lists.0.len(), pool.shortage()), (1, None));
    }

    #[test]
    fn copies_beyond_the_zero_copy_limits() {
        let mut pool = Pool::new([4, 4, 4], allocate).expect("memory");
        let mut lists = Lists::new(1).expect("memory");
        let page = shared(1, 4096);
        let many = [PayloadPart::Held(&page); ZERO_COPY_BUFFERS_MAX + 1];
        let mut make = |lists: &mut _, count| {
            let parts = many.iter().take(count).copied();
            Payload::new(parts, Purpose::Page, (lists, &mut pool)).expect("memory")
        };
        let (first, counts) = make(&mut lists, ZERO_COPY_BUFFERS_MAX + 1);
        assert_eq!(counts, ZeroCopyCounts { held: 15, copied: 1 });
        let (second, counts) = make(&mut lists, 2);
        assert_eq!((counts, second.len()), (ZeroCopyCounts { held: 0, copied: 2 }, 8192));
        assert!(bytes(&second, 0..8192) == [1; 8192]);
        for payload in [second, first] {
            payload.release((&mut lists, &mut pool));
        }
        assert_eq!((lists.0.len(), Arc::strong_count(&page)), (1, 1));
    }

    #[test]
    fn a_failed_allocation_retains_nothing() {
        let mut pool = Pool::new([0, 0, 0], |_| None).expect("memory");
        let mut lists = Lists::new(1).expect("memory");
        let page = shared(1, 4096);
        let parts = [PayloadPart::Bytes(&[1][..]), PayloadPart::Held(&page)];
        let made = Payload::new(parts.iter().copied(), Purpose::Page, (&mut lists, &mut pool));
        assert!(made.is_none());
        assert_eq!((lists.0.len(), Arc::strong_count(&page)), (1, 1));
        let made =
            Payload::new(parts.iter().skip(1).copied(), Purpose::Page, (&mut lists, &mut pool));
        assert_eq!(made.expect("no bytes are copied").1, ZeroCopyCounts { held: 1, copied: 0 });
    }
}
