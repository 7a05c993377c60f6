//! The request for one page that a task waits for.

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{transmute, FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::BatchFlags;
use crate::error::DecodeError;
use crate::id::RequestId;
use crate::limits::PAGE_HEADER_LEN;
use crate::msg::{check_zero, exact};

/// Requests one page from its holder in a single datagram. See [`crate::fault_reply`] for the
/// reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SwapGet {
    /// The ID of the page's batch, which a retransmission keeps.
    pub request: RequestId,
    /// The owner's entry number.
    pub entry: u32,
    /// The entry's generation, which is never zero.
    pub generation: u64,
    /// The flags of the batch.
    pub flags: BatchFlags,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct Wire {
    request: U64,
    generation: U64,
    entry: U32,
    flags: U16,
    zero: [u8; 10],
}

impl SwapGet {
    /// The encoded length.
    pub const LEN: usize = PAGE_HEADER_LEN;

    /// Encodes the payload.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        transmute!(Wire {
            request: U64::new(self.request.0),
            generation: U64::new(self.generation),
            entry: U32::new(self.entry),
            flags: U16::new(self.flags.bits()),
            zero: [0; 10],
        })
    }

    /// Decodes and validates a request.
    ///
    /// # Errors
    /// The length or a field is invalid.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let wire: &Wire = exact(bytes)?;
        check_zero(&wire.zero)?;
        if wire.generation.get() == 0 {
            return Err(DecodeError::value("generation"));
        }
        Ok(Self {
            request: RequestId(wire.request.get()),
            entry: wire.entry.get(),
            generation: wire.generation.get(),
            flags: BatchFlags::from_bits(wire.flags.get()).ok_or(DecodeError::value("flags"))?,
        })
    }
}
