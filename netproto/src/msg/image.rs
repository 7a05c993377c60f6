//! The messages that carry a process image from source to target.

use zerocopy::little_endian::{U32, U64};
use zerocopy::{transmute, FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::{check_chunk, check_zero, split, Kind, ProcessWire};
use crate::error::DecodeError;
use crate::id::{AttemptId, Epoch, GlobalPid, Slot};

/// The type of a process image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImageKind {
    /// A running process.
    Live,
    /// A process that is about to execute a file.
    Exec,
}

impl ImageKind {
    /// The number on the wire.
    #[must_use]
    pub const fn number(self) -> u8 {
        match self {
            Self::Live => 1,
            Self::Exec => 2,
        }
    }

    /// The kind with this number.
    ///
    /// # Errors
    /// An unknown number.
    pub const fn from_number(number: u8) -> Result<Self, DecodeError> {
        match number {
            1 => Ok(Self::Live),
            2 => Ok(Self::Exec),
            _ => Err(DecodeError::value("image kind")),
        }
    }
}

/// The header of one chunk of the manifest. Source to target. Chunks arrive in order, and an empty
/// image is sent as one empty chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Prepare {
    /// The attempt.
    pub attempt: AttemptId,
    /// The process.
    pub process: GlobalPid,
    /// The node that has the process's directory entry.
    pub origin: Slot,
    /// The type of the image.
    pub kind: ImageKind,
    /// The epoch at which the process runs on the source.
    pub epoch: Epoch,
    /// The image's length in bytes.
    pub total_len: u32,
    /// The chunk's offset in the image.
    pub offset: u32,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct PrepareWire {
    attempt: U64,
    process: ProcessWire,
    epoch: U64,
    total_len: U32,
    offset: U32,
    origin: u8,
    kind: u8,
    zero: [u8; 6],
}

impl Prepare {
    /// The message kind.
    pub const KIND: Kind = Kind::MIGRATE_PREPARE;
    /// The encoded length of the header.
    pub const LEN: usize = 40;

    /// Encodes the header.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        transmute!(PrepareWire {
            attempt: U64::new(self.attempt.0),
            process: self.process.into(),
            epoch: U64::new(self.epoch.0),
            total_len: U32::new(self.total_len),
            offset: U32::new(self.offset),
            origin: self.origin.get(),
            kind: self.kind.number(),
            zero: [0; 6],
        })
    }

    /// Decodes and validates the header, and returns the chunk too.
    ///
    /// # Errors
    /// The length or a field is invalid.
    pub fn decode(bytes: &[u8]) -> Result<(Self, &[u8]), DecodeError> {
        let (wire, chunk): (&PrepareWire, _) = split(bytes)?;
        check_zero(&wire.zero)?;
        check_chunk(wire.total_len.get(), wire.offset.get(), chunk)?;
        let header = Self {
            attempt: AttemptId(wire.attempt.get()),
            process: wire.process.into(),
            origin: Slot::new(wire.origin).ok_or(DecodeError::value("origin"))?,
            kind: ImageKind::from_number(wire.kind)?,
            epoch: Epoch(wire.epoch.get()),
            total_len: wire.total_len.get(),
            offset: wire.offset.get(),
        };
        Ok((header, chunk))
    }
}

/// The header of one chunk of the freeze image. Source to target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FreezeChunk {
    /// The attempt.
    pub attempt: AttemptId,
    /// The image's length in bytes.
    pub total_len: u32,
    /// The chunk's offset in the image.
    pub offset: u32,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct FreezeChunkWire {
    attempt: U64,
    total_len: U32,
    offset: U32,
}

impl FreezeChunk {
    /// The message kind.
    pub const KIND: Kind = Kind::MIGRATE_FREEZE_CHUNK;
    /// The encoded length of the header.
    pub const LEN: usize = 16;

    /// Encodes the header.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        transmute!(FreezeChunkWire {
            attempt: U64::new(self.attempt.0),
            total_len: U32::new(self.total_len),
            offset: U32::new(self.offset),
        })
    }

    /// Decodes and validates the header, and returns the chunk too.
    ///
    /// # Errors
    /// The length or a field is invalid.
    pub fn decode(bytes: &[u8]) -> Result<(Self, &[u8]), DecodeError> {
        let (wire, chunk): (&FreezeChunkWire, _) = split(bytes)?;
        check_chunk(wire.total_len.get(), wire.offset.get(), chunk)?;
        let header = Self {
            attempt: AttemptId(wire.attempt.get()),
            total_len: wire.total_len.get(),
            offset: wire.offset.get(),
        };
        Ok((header, chunk))
    }
}
