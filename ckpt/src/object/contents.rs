//! Bytes that travel in the stop.

use alloc::vec::Vec;

use crate::bytes::Bytes;
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Kind, Reader, Record, Writer};
use crate::limits::{SHARED_LEN_MAX, VMAS_MAX};

/// Bytes of a pipe or of a segment of shared memory.
#[derive(Debug, PartialEq, Eq)]
pub struct Content {
    /// The pipe's description, or the segment's number.
    pub of: u32,
    /// Where in the segment.
    pub offset: u32,
    /// They.
    pub bytes: Bytes,
}

/// Bytes that travel in the stop.
#[derive(Debug, PartialEq, Eq, Default)]
pub struct Contents {
    /// What was not read yet.
    pub pipes: Vec<Content>,
    /// Pages that differ from the manifest's.
    pub segments: Vec<Content>,
}

impl Record for Contents {
    const KIND: Kind = Kind::Contents;
    const VERSION: u16 = 1;

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        [&self.pipes, &self.segments].into_iter().try_for_each(|list| {
            out.list(list, VMAS_MAX, Field::Content, |content, out| {
                out.u32(content.of)?;
                out.u32(content.offset)?;
                out.string(&content.bytes, SHARED_LEN_MAX, Field::Content)
            })
        })
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut list = || {
            reader.list(VMAS_MAX, 12, Field::Content, |reader| {
                let (of, offset) = (reader.u32()?, reader.u32()?);
                Ok(Content { of, offset, bytes: reader.string(SHARED_LEN_MAX, Field::Content)? })
            })
        };
        Ok(Self { pipes: list()?, segments: list()? })
    }
}
