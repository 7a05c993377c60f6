//! The headers of post-copy page requests and replies.

use bitflags::bitflags;
use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{transmute, FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::{check_zero, exact, split};
use crate::error::DecodeError;
use crate::id::{RequestId, SpaceId};
use crate::limits::{PAGE_COUNT_MAX, PAGE_HEADER_LEN, PAGE_LEN};

bitflags! {
    /// The flags of a [`PageGet`].
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct GetFlags: u16 {
        /// A task is waiting for the first page.
        const FAULT = 1;
        /// The request belongs to the background stream.
        const STREAM = 2;
        /// A retransmission. The path may be dropping large datagrams.
        const RETRY = 4;
        /// The data is required, because the requester could not use its own copy.
        const DATA_REQUIRED = 8;
    }
}

/// Requests `count` pages starting at `index`. Each page gets its own [`PageData`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageGet {
    /// The request ID, which a retransmission keeps.
    pub request: RequestId,
    /// The address space.
    pub space: SpaceId,
    /// First page, as a page number (address / 4096).
    pub index: u64,
    /// The number of pages, `1..=`[`PAGE_COUNT_MAX`].
    pub count: u16,
    /// The purpose of the request.
    pub flags: GetFlags,
    /// Bit `n` is set if the page `index + n` is not wanted and must not be answered.
    pub skipped: u32,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct GetWire {
    request: U64,
    space: U64,
    index: U64,
    count: U16,
    flags: U16,
    skipped: U32,
}

/// The number of pages in a 64-bit address space.
pub(crate) const INDEX_END: u64 = 1 << 52;

impl PageGet {
    /// The encoded length.
    pub const LEN: usize = PAGE_HEADER_LEN;

    /// Encodes the payload.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        transmute!(GetWire {
            request: U64::new(self.request.0),
            space: U64::new(self.space.0),
            index: U64::new(self.index),
            count: U16::new(self.count),
            flags: U16::new(self.flags.bits()),
            skipped: U32::new(self.skipped),
        })
    }

    /// Decodes and validates a request.
    ///
    /// # Errors
    /// The length or a field is invalid.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let wire: &GetWire = exact(bytes)?;
        let count = wire.count.get();
        if count == 0 || count > PAGE_COUNT_MAX {
            return Err(DecodeError::value("count"));
        }
        match wire.index.get().checked_add(u64::from(count)) {
            Some(end) if end <= INDEX_END => (),
            _ => return Err(DecodeError::value("index")),
        }
        Ok(Self {
            request: RequestId(wire.request.get()),
            space: SpaceId(wire.space.get()),
            index: wire.index.get(),
            count,
            flags: GetFlags::from_bits(wire.flags.get()).ok_or(DecodeError::value("flags"))?,
            skipped: wire.skipped.get(),
        })
    }
}

/// The result of a request for one page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PageStatus {
    /// The page's data follows.
    Data,
    /// The page contains only zeros.
    Zero,
    /// The address space is unknown, or the page is not mapped.
    Gone,
    /// A temporary failure. The requester should retry.
    Busy,
    /// The source has swapped the page out to the requester, and a [`HeldPage`] follows. Never sent
    /// for a request with [`GetFlags::DATA_REQUIRED`].
    Held,
    /// Like `Data`, but other processes share the page, so the requester should keep a copy under
    /// [`PageData::name`]. Since cluster version 10.
    Shared,
    /// The page equals one that was sent as `Shared`, whose [`PageName`] follows. Never sent for a
    /// request with [`GetFlags::DATA_REQUIRED`]. Since cluster version 10.
    Cached,
}

impl PageStatus {
    /// Whether the page's data follows.
    #[must_use]
    pub const fn has_data(self) -> bool {
        matches!(self, Self::Data | Self::Shared)
    }

    /// Whether the reply refers to a copy on the requester. Such a reply always uses the link.
    #[must_use]
    pub const fn is_reference(self) -> bool {
        matches!(self, Self::Held | Self::Cached)
    }

    /// The number of bytes that follow the header.
    #[must_use]
    pub const fn content_len(self) -> usize {
        match self {
            Self::Data | Self::Shared => PAGE_LEN,
            Self::Cached => PageName::LEN,
            Self::Held => HeldPage::LEN,
            Self::Zero | Self::Gone | Self::Busy => 0,
        }
    }

    pub(crate) const fn number(self) -> u8 {
        match self {
            Self::Data => 1,
            Self::Zero => 2,
            Self::Gone => 3,
            Self::Busy => 4,
            Self::Held => 5,
            Self::Shared => 6,
            Self::Cached => 7,
        }
    }

    pub(crate) const fn from_number(number: u8) -> Option<Self> {
        Some(match number {
            1 => Self::Data,
            2 => Self::Zero,
            3 => Self::Gone,
            4 => Self::Busy,
            5 => Self::Held,
            6 => Self::Shared,
            7 => Self::Cached,
            _ => return None,
        })
    }
}

/// The header of one page in a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageData {
    /// The request that is answered.
    pub request: RequestId,
    /// The address space.
    pub space: SpaceId,
    /// The page number.
    pub index: u64,
    /// The result, which determines the data that follows.
    pub status: PageStatus,
    /// Checksum of the page's content; zero when there is none.
    pub page_sum: u32,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct DataWire {
    request: U64,
    space: U64,
    index: U64,
    page_sum: U32,
    status: u8,
    zero: [u8; 3],
}

impl PageData {
    /// The encoded length of the header.
    pub const LEN: usize = PAGE_HEADER_LEN;

    /// The name under which the page of a [`PageStatus::Shared`] reply is kept.
    #[must_use]
    pub const fn name(&self) -> PageName {
        PageName { space: self.space, index: self.index }
    }

    /// Encodes the header.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        transmute!(DataWire {
            request: U64::new(self.request.0),
            space: U64::new(self.space.0),
            index: U64::new(self.index),
            page_sum: U32::new(self.page_sum),
            status: self.status.number(),
            zero: [0; 3],
        })
    }

    /// Decodes a payload of exactly one page, and returns its header and data. The data's length
    /// matches the status, but its checksum is not verified here.
    ///
    /// # Errors
    /// The length or a field is invalid.
    pub fn decode(bytes: &[u8]) -> Result<(Self, &[u8]), DecodeError> {
        let (header, content, rest) = Self::decode_first(bytes)?;
        if rest.is_empty() {
            Ok((header, content))
        } else {
            Err(DecodeError::Trailing)
        }
    }

    /// Like [`Self::decode`], but decodes the first of several pages and also returns the rest.
    ///
    /// # Errors
    /// The length or a field is invalid.
    pub fn decode_first(bytes: &[u8]) -> Result<(Self, &[u8], &[u8]), DecodeError> {
        let (wire, rest): (&DataWire, _) = split(bytes)?;
        check_zero(&wire.zero)?;
        let status = PageStatus::from_number(wire.status).ok_or(DecodeError::value("status"))?;
        let len = status.content_len();
        let (content, rest) = rest.split_at_checked(len).ok_or(DecodeError::Truncated)?;
        if wire.index.get() >= INDEX_END {
            return Err(DecodeError::value("index"));
        }
        if len == 0 && wire.page_sum.get() != 0 {
            return Err(DecodeError::value("page_sum"));
        }
        let header = Self {
            request: RequestId(wire.request.get()),
            space: SpaceId(wire.space.get()),
            index: wire.index.get(),
            status,
            page_sum: wire.page_sum.get(),
        };
        Ok((header, content, rest))
    }
}

/// Identifies a page that was sent as [`PageStatus::Shared`], by the header of that reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageName {
    /// The address space, which may have been released since.
    pub space: SpaceId,
    /// The page number.
    pub index: u64,
}

impl PageName {
    /// The encoded length.
    pub const LEN: usize = 16;

    /// Encodes the payload.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        transmute!([U64::new(self.space.0), U64::new(self.index)])
    }

    /// Decodes the name.
    ///
    /// # Errors
    /// The length is invalid.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let [space, index]: &[U64; 2] = exact(bytes)?;
        Ok(Self { space: SpaceId(space.get()), index: index.get() })
    }
}

/// Identifies a swapped page that the requester itself holds. See [`PageStatus::Held`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeldPage {
    /// The page's swap entry on the replying node.
    pub entry: u32,
    /// The entry's generation, which is never zero.
    pub generation: u64,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct HeldWire {
    generation: U64,
    entry: U32,
    zero: [u8; 4],
}

impl HeldPage {
    /// The encoded length.
    pub const LEN: usize = 16;

    /// Encodes the payload.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        transmute!(HeldWire {
            generation: U64::new(self.generation),
            entry: U32::new(self.entry),
            zero: [0; 4],
        })
    }

    /// Decodes and validates the reference.
    ///
    /// # Errors
    /// The length or a field is invalid.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let wire: &HeldWire = exact(bytes)?;
        check_zero(&wire.zero)?;
        if wire.generation.get() == 0 {
            return Err(DecodeError::value("generation"));
        }
        Ok(Self { entry: wire.entry.get(), generation: wire.generation.get() })
    }
}
