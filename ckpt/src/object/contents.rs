//! The pages of shared memory that travel during the freeze.

use alloc::vec::Vec;

use crate::bytes::Bytes;
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Kind, Reader, Record, Writer};
use crate::limits::{SHARED_LEN_MAX, VMAS_MAX};

/// A part of a segment of shared memory.
#[derive(Debug, PartialEq, Eq)]
pub struct Content {
    /// The index of the segment.
    pub of: u32,
    /// Where in the segment it begins.
    pub offset: u32,
    /// The data.
    pub bytes: Bytes,
}

/// The changes to shared memory since the manifest.
#[derive(Debug, PartialEq, Eq, Default)]
pub struct Contents {
    /// The pages that differ from the manifest's.
    pub segments: Vec<Content>,
}

impl Record for Contents {
    const KIND: Kind = Kind::Contents;
    const VERSION: u16 = 2;

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.list(&self.segments, VMAS_MAX, Field::Content, |content, out| {
            out.u32(content.of)?;
            out.u32(content.offset)?;
            out.string(&content.bytes, SHARED_LEN_MAX, Field::Content)
        })
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let segments = reader.list(VMAS_MAX, 12, Field::Content, |reader| {
            let (of, offset) = (reader.u32()?, reader.u32()?);
            Ok(Content { of, offset, bytes: reader.string(SHARED_LEN_MAX, Field::Content)? })
        })?;
        Ok(Self { segments })
    }
}
