//! Tracks pending post-copy requests, and matches replies to their pages.
//!
//! A [`Fetch`] requests pages from a range of up to [`FETCH_PAGES_MAX`]. Each page is *open* until
//! a reply delivers its data, or reports it as zero or gone. The fetch is finished when no page is
//! open. Replies may be reordered, duplicated or late.
//!
//! # Invariants
//! - A page is accepted at most once. Replies that match no open page are rejected.
//! - Request IDs are not reused, so a late reply cannot match a newer request in the same entry.

use alloc::collections::TryReserveError;
use alloc::vec::Vec;

use netproto::msg::page::{GetFlags, PageData, PageGet, PageStatus};
use netproto::{RequestId, Slot, SpaceId};

use crate::limits::FETCH_PAGES_MAX;

/// The pages to request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageRequest {
    /// The node that has the pages.
    pub source: Slot,
    /// The address space on that node.
    pub space: SpaceId,
    /// The first page's number.
    pub first: u64,
    /// The length of the range in pages, `1..=`[`FETCH_PAGES_MAX`].
    pub count: u16,
    /// Bit `n` is set if the page `first + n` is not wanted. At least one page must be left.
    pub skipped: u32,
}

/// A pending request.
#[derive(Debug, Clone, Copy)]
pub struct Fetch {
    range: PageRequest,
    request: RequestId,
    open: u32,
    gone: u32,
    needs_data: bool,
    /// The pages whose reply referred to an unusable copy, and that were not requested again yet.
    missed: u32,
    /// The flags of the latest transmission.
    flags: GetFlags,
}

impl Fetch {
    fn new(range: PageRequest, request: RequestId) -> Option<Self> {
        if range.count == 0 || range.count > FETCH_PAGES_MAX {
            return None;
        }
        range.first.checked_add(u64::from(range.count))?;
        let open = (u32::MAX >> (FETCH_PAGES_MAX - range.count)) & !range.skipped;
        if open == 0 {
            return None;
        }
        let flags = GetFlags::empty();
        Some(Self { range, request, open, gone: 0, needs_data: false, missed: 0, flags })
    }

    /// The requested pages.
    #[must_use]
    pub const fn range(&self) -> &PageRequest {
        &self.range
    }

    /// The request ID.
    #[must_use]
    pub const fn request(&self) -> RequestId {
        self.request
    }

    /// Whether every page was answered.
    #[must_use]
    pub const fn is_finished(&self) -> bool {
        self.open == 0
    }

    /// The number of pages that still await a reply.
    #[must_use]
    pub const fn open_pages(&self) -> u32 {
        self.open.count_ones()
    }

    /// Whether the source reported that it does not have the page at `offset`.
    #[must_use]
    pub const fn is_gone(&self, offset: u16) -> bool {
        offset < FETCH_PAGES_MAX && self.gone & (1 << offset) != 0
    }

    /// The request to send, for the pages that are still open.
    #[must_use]
    pub fn to_message(&self, mut flags: GetFlags) -> PageGet {
        flags.set(GetFlags::DATA_REQUIRED, self.needs_data);
        let skipped = if self.open == 0 { 0 } else { self.open.trailing_zeros() };
        let width = u32::BITS.saturating_sub(self.open.leading_zeros()).saturating_sub(skipped);
        PageGet {
            request: self.request,
            space: self.range.space,
            index: self.range.first.saturating_add(u64::from(skipped)),
            count: u16::try_from(width.max(1)).unwrap_or(1),
            flags,
            skipped: !(self.open >> skipped) & (u32::MAX >> u32::BITS.saturating_sub(width.max(1))),
        }
    }

    /// The offset of the open page that a reply matches, if any.
    fn offset_of(&self, from: Slot, data: &PageData) -> Option<u16> {
        if from != self.range.source
            || data.space != self.range.space
            || data.request != self.request
        {
            return None;
        }
        let offset = u16::try_from(data.index.checked_sub(self.range.first)?).ok()?;
        (offset < self.range.count && self.open & (1 << offset) != 0).then_some(offset)
    }

    fn close(&mut self, offset: u16, gone: bool) {
        self.open &= !(1 << offset);
        if gone {
            self.gone |= 1 << offset;
        }
    }
}

/// The outcome that a reply reports for its page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PageOutcome {
    /// The reply carries data, which the caller must copy now.
    Data,
    /// The page contains only zeros.
    Zero,
    /// The source does not have the page.
    Gone,
}

/// A reply that matched an open page.
#[derive(Debug)]
pub struct Accepted<'a, P> {
    /// The caller's context for the request.
    pub payload: &'a mut P,
    /// The page's offset within the request.
    pub offset: u16,
    /// The outcome for the page.
    pub outcome: PageOutcome,
    /// Whether this was the last open page.
    pub finished: bool,
}

#[derive(Debug)]
struct Entry<P> {
    fetch: Fetch,
    payload: P,
}

/// The pending requests of one shard, each with a caller's context of type `P`.
#[derive(Debug)]
pub struct Table<P> {
    entries: Vec<Option<Entry<P>>>,
    shard: u8,
    sequence: u64,
}

const SHARD_BITS: u32 = 8;
const ENTRY_BITS: u32 = 8;

/// Extracts the shard from a request ID.
#[must_use]
pub fn shard_of(request: RequestId) -> u8 {
    let [shard, ..] = request.0.to_le_bytes();
    shard
}

/// Extracts the index in its table from a request ID. No two pending requests share one.
#[must_use]
pub fn entry_of(request: RequestId) -> usize {
    let [_, entry, ..] = request.0.to_le_bytes();
    usize::from(entry)
}

impl<P> Table<P> {
    /// Allocates a table for `capacity` requests. `start` should be random, so that IDs differ from
    /// those of this node's earlier incarnations.
    ///
    /// # Errors
    /// Allocation failed.
    pub fn new(shard: u8, capacity: u8, start: u64) -> Result<Self, TryReserveError> {
        let mut entries = Vec::new();
        entries.try_reserve_exact(usize::from(capacity))?;
        entries.resize_with(usize::from(capacity), || None);
        Ok(Self { entries, shard, sequence: start })
    }

    fn request(&mut self, entry: u8) -> RequestId {
        self.sequence = self.sequence.wrapping_add(1);
        let low = u64::from(entry) << SHARD_BITS | u64::from(self.shard);
        RequestId(self.sequence << (SHARD_BITS + ENTRY_BITS) | low)
    }

    /// Registers a request, and returns its ID.
    ///
    /// # Errors
    /// Returns the payload if the table is full or `range` is invalid.
    pub fn begin(&mut self, range: PageRequest, payload: P) -> Result<RequestId, P> {
        let free = self.entries.iter().position(Option::is_none);
        let Some(entry) = free.and_then(|entry| u8::try_from(entry).ok()) else {
            return Err(payload);
        };
        let request = self.request(entry);
        let (Some(fetch), Some(vacant)) =
            (Fetch::new(range, request), self.entries.get_mut(usize::from(entry)))
        else {
            return Err(payload);
        };
        *vacant = Some(Entry { fetch, payload });
        Ok(request)
    }

    fn entry(&self, request: RequestId) -> Option<&Entry<P>> {
        let entry = self.entries.get(entry_of(request))?.as_ref()?;
        (entry.fetch.request == request).then_some(entry)
    }

    /// Looks up a pending request.
    #[must_use]
    pub fn fetch(&self, request: RequestId) -> Option<&Fetch> {
        self.entry(request).map(|entry| &entry.fetch)
    }

    /// Looks up a pending request and its payload.
    pub fn get_mut(&mut self, request: RequestId) -> Option<(&Fetch, &mut P)> {
        let entry = self.entries.get_mut(entry_of(request))?.as_mut()?;
        (entry.fetch.request == request).then_some((&entry.fetch, &mut entry.payload))
    }

    /// Iterates over the pending requests and their payloads.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&Fetch, &mut P)> {
        self.entries.iter_mut().flatten().map(|entry| (&entry.fetch, &mut entry.payload))
    }

    /// Makes a request ask for page data from now on. Call this if a reply refers to a local copy
    /// that cannot be read.
    pub fn require_data(&mut self, from: Slot, data: &PageData) {
        let Some(fetch) = self.fetch_mut(data.request) else { return };
        if let Some(offset) = fetch.offset_of(from, data) {
            fetch.needs_data = true;
            fetch.missed |= 1 << offset;
        }
    }

    /// Returns the message for a request, and records its flags for [`Self::take_repeat`].
    pub fn transmit(&mut self, request: RequestId, flags: GetFlags) -> Option<PageGet> {
        let fetch = self.fetch_mut(request)?;
        fetch.flags = flags;
        Some(fetch.to_message(flags))
    }

    /// Returns the message for a request, once, when all its open pages have had
    /// [`Self::require_data`]. No further reply is coming then, so waiting for a timer is useless.
    pub fn take_repeat(&mut self, from: Slot, request: RequestId) -> Option<PageGet> {
        let fetch = self.fetch_mut(request).filter(|fetch| fetch.range.source == from)?;
        if fetch.is_finished() || fetch.open & !fetch.missed != 0 {
            return None;
        }
        fetch.missed = 0;
        Some(fetch.to_message(fetch.flags))
    }

    fn fetch_mut(&mut self, request: RequestId) -> Option<&mut Fetch> {
        let entry = self.entries.get_mut(entry_of(request))?.as_mut()?;
        Some(&mut entry.fetch).filter(|fetch| fetch.request == request)
    }

    /// Returns the payload and page offset that a reply matches, but leaves the page open. This is
    /// for replies that arrive in fragments.
    pub fn open_page(&mut self, from: Slot, data: &PageData) -> Option<(&mut P, u16)> {
        let entry = self.entries.get_mut(entry_of(data.request))?.as_mut()?;
        let offset = entry.fetch.offset_of(from, data)?;
        Some((&mut entry.payload, offset))
    }

    /// Matches a reply to an open page, and closes the page. For [`PageOutcome::Data`], the caller
    /// must copy the data before it unlocks the table.
    pub fn accept(&mut self, from: Slot, data: &PageData) -> Option<Accepted<'_, P>> {
        let entry = self.entries.get_mut(entry_of(data.request))?.as_mut()?;
        let offset = entry.fetch.offset_of(from, data)?;
        let outcome = match data.status {
            PageStatus::Data | PageStatus::Shared => PageOutcome::Data,
            PageStatus::Zero => PageOutcome::Zero,
            PageStatus::Gone => PageOutcome::Gone,
            // A page that this node holds is accepted as `Data` once the caller has read it.
            PageStatus::Busy | PageStatus::Held | PageStatus::Cached => return None,
        };
        entry.fetch.close(offset, outcome == PageOutcome::Gone);
        let finished = entry.fetch.is_finished();
        Some(Accepted { payload: &mut entry.payload, offset, outcome, finished })
    }

    /// Removes a request, finished or not. Later replies to it are rejected.
    pub fn end(&mut self, request: RequestId) -> Option<(Fetch, P)> {
        self.entry(request)?;
        let entry = self.entries.get_mut(entry_of(request))?.take()?;
        Some((entry.fetch, entry.payload))
    }

    /// The number of pending requests.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.iter().flatten().count()
    }

    /// Whether no request is pending.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
