//! A batch: one operation on up to 32 pages, each identified by its *position*.
//!
//! A batch that stores or releases has one *lane* for each destination. A batch that reads uses a
//! single lane, with a source for each page. A position is *open* in a lane until it succeeds,
//! fails or is discarded, and only open positions are sent or accept replies.
//!
//! When no position is open, an eviction or fetch waits for the driver to collect the result. A
//! `RepairRead` becomes a `RepairStore`, and the other kinds are removed.

use netproto::limits::SWAP_PAGES_MAX;
use netproto::msg::rswap::BatchFlags;
use netproto::{Instant, RequestId, Slot};

use crate::retry::{Policy, Retry};
use crate::rswap::owner::entry::EntryId;
use crate::rswap::{bit, first_bits, PAGES_MAX};

/// The index of a batch. It is reused after the batch has been removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(pub u16);

/// The operation that a batch performs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpKind {
    /// Stores resident pages.
    Evict,
    /// Reads pages for the driver.
    Fetch,
    /// Reads pages in order to store them elsewhere.
    RepairRead,
    /// Stores the pages of a `RepairRead` on their new holder.
    RepairStore,
    /// Releases copies on one holder.
    Release,
}

/// The maximum number of holders to which a batch stores.
pub(super) const LANES: usize = 2;

/// The positions that await a reply from a destination, and the subset that is due to be sent.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Lane {
    pub(super) holder: Option<Slot>,
    pub(super) open: u32,
    pub(super) unsent: u32,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Op {
    pub(super) kind: OpKind,
    pub(super) request: RequestId,
    /// Whether a task waits for the first page.
    pub(super) flags: BatchFlags,
    pub(super) entries: [Option<EntryId>; PAGES_MAX],
    /// The holder from which each page is currently being read.
    pub(super) sources: [Option<Slot>; PAGES_MAX],
    pub(super) lanes: [Lane; LANES],
    /// Positions that did not succeed.
    pub(super) failed: u32,
    /// Positions that were read.
    pub(super) done: u32,
    pub(super) retry: Retry,
    pub(super) is_finished: bool,
    /// Whether `poll_finished` has reported the batch.
    pub(super) is_reported: bool,
}

impl Op {
    pub(super) fn new(
        kind: OpKind,
        request: RequestId,
        entries: &[EntryId],
        (policy, now): (Policy, Instant),
    ) -> Self {
        let mut op = Self {
            kind,
            request,
            flags: BatchFlags::empty(),
            entries: [None; PAGES_MAX],
            sources: [None; PAGES_MAX],
            lanes: [Lane::default(); LANES],
            failed: 0,
            done: 0,
            retry: Retry::new(policy, now),
            is_finished: false,
            is_reported: false,
        };
        let max = usize::from(SWAP_PAGES_MAX);
        for (dest, entry) in op.entries.iter_mut().zip(entries.iter().take(max)) {
            *dest = Some(*entry);
        }
        op
    }

    /// Opens all positions in a lane. Without a `holder`, each page uses its own source.
    pub(super) fn open_lane(&mut self, lane: usize, holder: Option<Slot>) {
        let all = first_bits(self.entries.iter().flatten().count());
        if let Some(lane) = self.lanes.get_mut(lane) {
            *lane = Lane { holder, open: all, unsent: 0 };
        }
    }

    pub(super) fn entry(&self, position: u8) -> Option<EntryId> {
        self.entries.get(usize::from(position)).copied().flatten()
    }

    pub(super) fn position_of(&self, entry: EntryId) -> Option<u8> {
        let at = self.entries.iter().position(|other| *other == Some(entry))?;
        u8::try_from(at).ok()
    }

    pub(super) fn source(&self, position: u8) -> Option<Slot> {
        self.sources.get(usize::from(position)).copied().flatten()
    }

    pub(super) fn set_source(&mut self, position: u8, source: Option<Slot>) {
        if let Some(dest) = self.sources.get_mut(usize::from(position)) {
            *dest = source;
        }
    }

    pub(super) fn open(&self) -> u32 {
        self.lanes.iter().fold(0, |open, lane| open | lane.open)
    }

    pub(super) fn is_reading(&self) -> bool {
        matches!(self.kind, OpKind::Fetch | OpKind::RepairRead)
    }

    /// Flags a retransmitted read, because the path may be dropping large datagrams.
    pub(super) fn retransmit_flag(&self) -> BatchFlags {
        if self.is_reading() && self.retry.transmissions() > 1 {
            BatchFlags::RETRY
        } else {
            BatchFlags::empty()
        }
    }

    pub(super) fn is_storing(&self) -> bool {
        matches!(self.kind, OpKind::Evict | OpKind::RepairStore)
    }

    /// The lane that awaits a reply from `from` for `position`.
    pub(super) fn lane_for(&self, from: Slot, position: u8) -> Option<usize> {
        if self.is_reading() && self.source(position) != Some(from) {
            return None;
        }
        self.lanes.iter().position(|lane| {
            lane.open & bit(position) != 0 && lane.holder.is_none_or(|holder| holder == from)
        })
    }

    pub(super) fn close(&mut self, lane: usize, position: u8) {
        if let Some(lane) = self.lanes.get_mut(lane) {
            lane.open &= !bit(position);
            lane.unsent &= !bit(position);
        }
    }

    /// Marks a position as failed, and closes it in all lanes.
    pub(super) fn fail(&mut self, position: u8) {
        self.failed |= bit(position);
        (0..LANES).for_each(|lane| self.close(lane, position));
    }

    /// Removes a position from the batch, so that its entry can be reused.
    pub(super) fn forget(&mut self, position: u8) {
        (0..LANES).for_each(|lane| self.close(lane, position));
        self.done &= !bit(position);
        if let Some(dest) = self.entries.get_mut(usize::from(position)) {
            *dest = None;
        }
    }

    /// Schedules all open positions for transmission.
    pub(super) fn send_open(&mut self) {
        for lane in &mut self.lanes {
            lane.unsent = lane.open;
        }
    }

    pub(super) fn send_again(&mut self, position: u8) {
        for lane in &mut self.lanes {
            lane.unsent |= lane.open & bit(position);
        }
    }
}
