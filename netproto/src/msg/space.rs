//! Releases the address space that a moved process left on its source.

use zerocopy::little_endian::U64;

use super::{exact, Kind};
use crate::error::DecodeError;
use crate::id::SpaceId;

/// All pages were fetched or the body has exited, so the source may free them. Target to source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Done {
    /// The source's ID for the address space.
    pub space: SpaceId,
}

impl Done {
    /// The message kind.
    pub const KIND: Kind = Kind::SPACE_DONE;
    /// The encoded length.
    pub const LEN: usize = 8;

    /// Encodes the payload.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        self.space.0.to_le_bytes()
    }

    /// Decodes and validates the payload.
    ///
    /// # Errors
    /// Wrong length.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let space: &U64 = exact(bytes)?;
        Ok(Self { space: SpaceId(space.get()) })
    }
}
