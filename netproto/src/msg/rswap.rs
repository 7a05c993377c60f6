//! The messages of remote swap, between the owner of pages and their holder.
//!
//! The protocol tolerates lost, duplicated and delayed messages. A request is retransmitted with
//! the same ID until it gets a reply, and each duplicate gets a reply too. A page is identified by
//! the owner's entry number and a generation, which increases whenever the entry is reused. The
//! [`Horizon`] limits how long a holder must guard against duplicates.

use bitflags::bitflags;
use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{transmute, FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::{check_zero, split, Kind};
use crate::error::DecodeError;
use crate::id::RequestId;
use crate::limits::{PAGE_LEN, SWAP_CONTENTS_LEN_MAX, SWAP_PAGES_MAX};
use crate::wire::checksum;

mod get;
mod limit;

pub use get::SwapGet;
pub use limit::{HandBack, HandBackReason, Limit, Offer};

bitflags! {
    /// The flags of a fetch.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct BatchFlags: u16 {
        /// A task is waiting for the first page, which is requested with a [`SwapGet`].
        const FAULT = 1;
        /// A retransmission. The path may be dropping large datagrams.
        const RETRY = 2;
    }
}

/// All STORE requests with a lower ID have finished, so any that still arrives is a duplicate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Horizon(pub u64);

/// One page of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Item {
    /// The page's index in the batch, `0..`[`SWAP_PAGES_MAX`].
    pub position: u8,
    /// The result for this page, or [`Status::Request`].
    pub status: Status,
    /// The owner's entry number.
    pub entry: u32,
    /// Describes the item's data, or is [`PageCheck::NONE`] if it has none.
    pub check: PageCheck,
    /// The entry's generation, which is never zero.
    pub generation: u64,
}

/// The checksum and length of a page as it is stored. The owner may have compressed the page, and
/// holders never interpret the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageCheck {
    /// The checksum, which the owner computes.
    pub sum: u32,
    /// The length, `1..=`[`PAGE_LEN`]. Only an uncompressed page has [`PAGE_LEN`] bytes.
    pub len: u16,
}

impl PageCheck {
    /// The value for an item without data.
    pub const NONE: Self = Self { sum: 0, len: 0 };

    /// Computes the check. Returns [`Self::NONE`] if `content` is empty or longer than a page.
    #[must_use]
    pub fn of(content: &[u8]) -> Self {
        match u16::try_from(content.len()) {
            Ok(len) if (1..=PAGE_LEN).contains(&content.len()) => {
                Self { sum: checksum(&[content]), len }
            }
            _ => Self::NONE,
        }
    }

    /// Whether the length is valid for a stored page.
    pub(crate) fn is_some(self) -> bool {
        (1..=PAGE_LEN).contains(&usize::from(self.len))
    }
}

/// The result for one page of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// The item is part of a request.
    Request,
    /// Success. In a PAGES message, the data follows.
    Done,
    /// There is no room within the owner's limit.
    NoRoom,
    /// The data did not match its checksum.
    Corrupt,
    /// The holder does not have this generation of the page.
    Gone,
    /// A newer generation is known, or the request is from before the horizon.
    Stale,
    /// A temporary failure. The owner should retry.
    Busy,
}

impl Status {
    pub(crate) const fn number(self) -> u8 {
        match self {
            Self::Request => 0,
            Self::Done => 1,
            Self::NoRoom => 2,
            Self::Corrupt => 3,
            Self::Gone => 4,
            Self::Stale => 5,
            Self::Busy => 6,
        }
    }

    pub(crate) const fn from_number(number: u8) -> Option<Self> {
        Some(match number {
            0 => Self::Request,
            1 => Self::Done,
            2 => Self::NoRoom,
            3 => Self::Corrupt,
            4 => Self::Gone,
            5 => Self::Stale,
            6 => Self::Busy,
            _ => return None,
        })
    }
}

#[derive(Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct ItemWire {
    position: u8,
    status: u8,
    len: U16,
    entry: U32,
    page_sum: U32,
    zero: U32,
    generation: U64,
}

/// The encoded length of an [`Item`].
pub const ITEM_LEN: usize = 24;

impl Item {
    /// Encodes the payload.
    #[must_use]
    pub fn encode(&self) -> [u8; ITEM_LEN] {
        transmute!(ItemWire {
            position: self.position,
            status: self.status.number(),
            len: U16::new(self.check.len),
            entry: U32::new(self.entry),
            page_sum: U32::new(self.check.sum),
            zero: U32::new(0),
            generation: U64::new(self.generation),
        })
    }

    fn decode(wire: &ItemWire) -> Result<Self, DecodeError> {
        if wire.zero.get() != 0 {
            return Err(DecodeError::value("padding"));
        }
        if u16::from(wire.position) >= SWAP_PAGES_MAX {
            return Err(DecodeError::value("position"));
        }
        if wire.generation.get() == 0 {
            return Err(DecodeError::value("generation"));
        }
        Ok(Self {
            position: wire.position,
            status: Status::from_number(wire.status).ok_or(DecodeError::value("status"))?,
            entry: wire.entry.get(),
            check: PageCheck { sum: wire.page_sum.get(), len: wire.len.get() },
            generation: wire.generation.get(),
        })
    }
}

/// The header of STORE, FETCH and RELEASE, and of their replies STORED, PAGES and RELEASED. It is
/// followed by `count` items in ascending position, and then by their data in the same order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Batch {
    /// The request ID, which the reply repeats.
    pub request: RequestId,
    /// The owner's horizon in a request, and zero in a reply.
    pub horizon: Horizon,
    /// The number of items, `1..=`[`SWAP_PAGES_MAX`].
    pub count: u16,
    /// Empty except in FETCH.
    pub flags: BatchFlags,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct BatchWire {
    request: U64,
    horizon: U64,
    count: U16,
    flags: U16,
    zero: [u8; 4],
}

/// The items and data of a validated batch.
#[derive(Debug, Clone, Copy)]
pub struct Parts<'a> {
    items: &'a [ItemWire],
    contents: &'a [u8],
}

impl<'a> Parts<'a> {
    /// Iterates over the items, each with its data if it has any.
    pub fn iter(&self) -> impl Iterator<Item = (Item, Option<&'a [u8]>)> + 'a {
        let mut contents = self.contents;
        let has_contents = !self.contents.is_empty();
        // `Batch::decode` has validated each item and the total length of the data.
        self.items.iter().filter_map(|wire| Item::decode(wire).ok()).map(move |item| {
            let has_data = has_contents && matches!(item.status, Status::Request | Status::Done);
            let split = contents.split_at_checked(item.check.len.into()).filter(|_| has_data);
            let content = split.map(|(content, rest)| {
                contents = rest;
                content
            });
            (item, content)
        })
    }
}

impl Batch {
    /// The encoded length of the header.
    pub const LEN: usize = 24;

    /// Encodes the header.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        transmute!(BatchWire {
            request: U64::new(self.request.0),
            horizon: U64::new(self.horizon.0),
            count: U16::new(self.count),
            flags: U16::new(self.flags.bits()),
            zero: [0; 4],
        })
    }

    /// Decodes and validates a whole message. `kind` determines which statuses are allowed, and
    /// which items must have data.
    ///
    /// # Errors
    /// The length or a field is invalid.
    pub fn decode(kind: Kind, bytes: &[u8]) -> Result<(Self, Parts<'_>), DecodeError> {
        let (wire, rest): (&BatchWire, _) = split(bytes)?;
        check_zero(&wire.zero)?;
        let count = wire.count.get();
        if count == 0 || count > SWAP_PAGES_MAX {
            return Err(DecodeError::value("count"));
        }
        let (items, contents) = <[ItemWire]>::ref_from_prefix_with_elems(rest, usize::from(count))
            .map_err(|_| DecodeError::Truncated)?;
        let (mut expected, mut last) = (0_usize, None);
        for item in items {
            let item = Item::decode(item)?;
            if last.is_some_and(|last| last >= item.position) {
                return Err(DecodeError::value("position"));
            }
            last = Some(item.position);
            check(kind, &item)?;
            // The length is zero for an item without data.
            expected = expected.saturating_add(item.check.len.into());
        }
        if expected > SWAP_CONTENTS_LEN_MAX {
            return Err(DecodeError::value("len"));
        }
        if contents.len() < expected {
            return Err(DecodeError::Truncated);
        }
        if contents.len() > expected {
            return Err(DecodeError::Trailing);
        }
        let header = Self {
            request: RequestId(wire.request.get()),
            horizon: Horizon(wire.horizon.get()),
            count,
            flags: BatchFlags::from_bits(wire.flags.get()).ok_or(DecodeError::value("flags"))?,
        };
        if kind != Kind::SWAP_FETCH && !header.flags.is_empty() {
            return Err(DecodeError::value("flags"));
        }
        if !is_request(kind) && header.horizon != Horizon(0) {
            return Err(DecodeError::value("horizon"));
        }
        Ok((header, Parts { items, contents }))
    }
}

fn is_request(kind: Kind) -> bool {
    matches!(kind, Kind::SWAP_STORE | Kind::SWAP_FETCH | Kind::SWAP_RELEASE)
}

/// Checks that an item's status and data length are valid for this kind of message.
fn check(kind: Kind, item: &Item) -> Result<(), DecodeError> {
    let (is_legal, has_content) = match kind {
        Kind::SWAP_STORE => (item.status == Status::Request, true),
        Kind::SWAP_FETCH | Kind::SWAP_RELEASE => (item.status == Status::Request, false),
        Kind::SWAP_PAGES => (item.status != Status::Request, item.status == Status::Done),
        Kind::SWAP_STORED | Kind::SWAP_RELEASED => (item.status != Status::Request, false),
        _ => return Err(DecodeError::value("kind")),
    };
    if !is_legal {
        return Err(DecodeError::value("status"));
    }
    if has_content && !item.check.is_some() {
        return Err(DecodeError::value("len"));
    }
    if !has_content && item.check != PageCheck::NONE {
        return Err(DecodeError::value("page_sum"));
    }
    Ok(())
}
