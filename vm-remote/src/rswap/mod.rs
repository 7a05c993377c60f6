//! Remote swap: an [`owner::Owner`] evicts pages to the memory of a [`holder::Holder`].
//!
//! | operation | request | reply | effect on the holder |
//! |---|---|---|---|
//! | reserve | RESERVE | GRANT | reserves frames that it has already allocated |
//! | evict | STORE | STORED | fills a frame, and verifies the checksum |
//! | fetch | FETCH, or GET for a fault | PAGES, or fragments | reads the frame, and keeps it |
//! | release | RELEASE | RELEASED | frees the frame |
//!
//! Under memory pressure or in a drain, the holder sends HAND_BACK, and the owner moves pages away.
//! Replies may be lost, duplicated or delayed. `netproto::msg::rswap` defines the messages.
//!
//! Neither state machine touches page data. When a call asks for a copy, the driver must make it
//! before the next call. Data is verified by its checksum and length.
//!
//! # Invariants
//! These rules prevent stale data from being returned:
//!
//! - The generation of an owner's entry increases with each use.
//! - A holder rejects a STORE that is older than its record of the entry.
//! - The owner accepts a page only if the request ID, the peer's incarnation, the generation and
//!   the checksum that it computed itself all match.

pub mod entry_set;
pub mod holder;
pub mod lending;
pub mod owner;

use netproto::limits::SWAP_PAGES_MAX;
use netproto::msg::rswap::{Batch, Item, Limit, PageCheck, Status, SwapGet};
use netproto::{Incarnation, Kind, Slot};

/// One incarnation of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    /// The node's slot.
    pub slot: Slot,
    /// The node's incarnation.
    pub incarnation: Incarnation,
}

const PAGES_MAX: usize = 32;

const _: () = {
    assert!(SWAP_PAGES_MAX == 32, "batches keep their pages' state in u32 masks");
};

/// Up to [`SWAP_PAGES_MAX`] items, without an allocation.
#[derive(Debug, Clone, Copy)]
pub struct Items {
    list: [Item; PAGES_MAX],
    count: u16,
}

impl Default for Items {
    fn default() -> Self {
        Self::new()
    }
}

impl Items {
    /// Creates an empty list.
    #[must_use]
    pub const fn new() -> Self {
        let (status, check) = (Status::Request, PageCheck::NONE);
        let item = Item { position: 0, status, entry: 0, check, generation: 0 };
        Self { list: [item; PAGES_MAX], count: 0 }
    }

    /// Appends an item, or drops it if the list is full.
    pub fn push(&mut self, item: Item) {
        if let Some(dest) = self.list.get_mut(usize::from(self.count)) {
            *dest = item;
            self.count = self.count.saturating_add(1);
        }
    }

    /// The number of items.
    #[must_use]
    pub const fn len(&self) -> u16 {
        self.count
    }

    /// Whether the list is empty.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Iterates over the items in order.
    pub fn iter(&self) -> impl Iterator<Item = &Item> {
        self.list.iter().take(usize::from(self.count))
    }
}

/// A message for a peer.
#[derive(Debug, Clone, Copy)]
pub struct Transmit {
    /// The destination.
    pub to: Peer,
    /// The message.
    pub body: Body,
}

/// The content of an outgoing message.
#[derive(Debug, Clone, Copy)]
#[expect(clippy::large_enum_variant, reason = "nothing may be allocated to send it")]
pub enum Body {
    /// A RESERVE request.
    Reserve(Limit),
    /// A request for the page that a task is waiting for, sent as a datagram that bypasses the
    /// link's queues. A FETCH requests the rest of its batch.
    Get(SwapGet),
    /// A STORE, FETCH or RELEASE request. For a STORE, the driver appends the data of the batch's
    /// pages at the items' positions.
    Batch {
        /// The message kind.
        kind: Kind,
        /// The batch.
        op: owner::OpId,
        /// The message header.
        header: Batch,
        /// One item for each page.
        items: Items,
    },
}

/// Iterates over the set bits of a mask in ascending order.
pub fn positions(mask: u32) -> impl Iterator<Item = u8> {
    let mut rest = mask;
    core::iter::from_fn(move || {
        let position = u8::try_from(rest.trailing_zeros()).ok().filter(|_| rest != 0)?;
        rest &= rest.wrapping_sub(1);
        Some(position)
    })
}

/// The mask with only `position` set, or zero if that is out of range.
#[must_use]
pub const fn bit(position: u8) -> u32 {
    if position < 32 {
        1 << position
    } else {
        0
    }
}

/// The mask with the first `count` positions.
#[must_use]
pub fn first_bits(count: usize) -> u32 {
    let spare = PAGES_MAX.saturating_sub(count);
    u32::try_from(spare).ok().and_then(|spare| u32::MAX.checked_shr(spare)).unwrap_or(0)
}
