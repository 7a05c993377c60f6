//! The messages that negotiate how many pages an owner may store on a holder.

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{transmute, FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::error::DecodeError;
use crate::msg::{check_zero, exact, Kind};

/// The page limit that an owner requests (RESERVE) or a holder allows (GRANT). It is absolute, so
/// duplicates are harmless. A message with an older `sequence` is ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limit {
    /// Counts the owner's RESERVEs; never zero.
    pub sequence: u64,
    /// The total number of pages.
    pub limit: u32,
    /// In a GRANT, the number of further pages available.
    pub spare: u32,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct LimitWire {
    sequence: U64,
    limit: U32,
    spare: U32,
}

impl Limit {
    /// The encoded length.
    pub const LEN: usize = 16;

    /// Encodes the payload.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        transmute!(LimitWire {
            sequence: U64::new(self.sequence),
            limit: U32::new(self.limit),
            spare: U32::new(self.spare),
        })
    }

    /// Decodes and validates the payload.
    ///
    /// # Errors
    /// The length or a field is invalid.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let wire: &LimitWire = exact(bytes)?;
        if wire.sequence.get() == 0 {
            return Err(DecodeError::value("sequence"));
        }
        Ok(Self { sequence: wire.sequence.get(), limit: wire.limit.get(), spare: wire.spare.get() })
    }
}

/// Why a holder asks for its memory back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HandBackReason {
    /// The holder is short of memory.
    Pressure,
    /// The holder is being drained. All pages must leave, and it accepts no new ones.
    Drain,
}

/// Asks an owner to lower its limit, first by returning unused reservations and then by fetching or
/// moving pages. There is no reply, so the holder repeats it for as long as necessary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HandBack {
    /// The number of pages by which to lower the limit.
    pub pages: u32,
    /// The cause.
    pub reason: HandBackReason,
    /// The owner's limit as the holder has recorded it. This reveals a reservation that the owner
    /// no longer knows about.
    pub limit: u32,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct HandBackWire {
    pages: U32,
    limit: U32,
    reason: U16,
    zero: [u8; 6],
}

impl HandBack {
    /// The message kind.
    pub const KIND: Kind = Kind::SWAP_HAND_BACK;
    /// The encoded length.
    pub const LEN: usize = 16;

    /// Encodes the payload.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        transmute!(HandBackWire {
            pages: U32::new(self.pages),
            limit: U32::new(self.limit),
            reason: U16::new(match self.reason {
                HandBackReason::Pressure => 1,
                HandBackReason::Drain => 2,
            }),
            zero: [0; 6],
        })
    }

    /// Decodes and validates the payload.
    ///
    /// # Errors
    /// The length or a field is invalid.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let wire: &HandBackWire = exact(bytes)?;
        check_zero(&wire.zero)?;
        Ok(Self {
            pages: wire.pages.get(),
            limit: wire.limit.get(),
            reason: match wire.reason.get() {
                1 => HandBackReason::Pressure,
                2 => HandBackReason::Drain,
                _ => return Err(DecodeError::value("reason")),
            },
        })
    }
}

/// Advertises a holder's spare capacity, when a session starts and after a large change. It
/// reserves nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Offer {
    /// The number of pages available.
    pub spare: u32,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct OfferWire {
    spare: U32,
    zero: [u8; 4],
}

impl Offer {
    /// The message kind.
    pub const KIND: Kind = Kind::SWAP_OFFER;
    /// The encoded length.
    pub const LEN: usize = 8;

    /// Encodes the payload.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        transmute!(OfferWire { spare: U32::new(self.spare), zero: [0; 4] })
    }

    /// Decodes and validates the payload.
    ///
    /// # Errors
    /// The length or a field is invalid.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let wire: &OfferWire = exact(bytes)?;
        check_zero(&wire.zero)?;
        Ok(Self { spare: wire.spare.get() })
    }
}
