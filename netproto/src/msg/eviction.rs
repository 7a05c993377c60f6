//! Ends a job on a home whose module works but whose daemon does not.

use zerocopy::little_endian::{U32, U64};
use zerocopy::{transmute, FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::{check_zero, exact};
use crate::error::DecodeError;
use crate::id::JobId;

/// The payload of [`super::Kind::EVICT`], which [`super::Kind::EVICTED`] repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Eviction {
    /// Identifies the request, because an earlier reply says nothing about a later run.
    pub token: u64,
    /// The job.
    pub job: JobId,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct Wire {
    token: U64,
    job: U32,
    reserved: [u8; 4],
}

impl Eviction {
    /// The encoded length.
    pub const LEN: usize = 16;

    /// Encodes the payload.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        transmute!(Wire {
            token: U64::new(self.token),
            job: U32::new(self.job.0),
            reserved: [0; 4],
        })
    }

    /// Decodes and validates the payload.
    ///
    /// # Errors
    /// Wrong length, or a reserved byte is not zero.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let wire: &Wire = exact(bytes)?;
        check_zero(&wire.reserved)?;
        Ok(Self { token: wire.token.get(), job: JobId(wire.job.get()) })
    }
}
