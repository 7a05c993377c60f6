//! The pages of shared memory that travel during the freeze.

use alloc::vec::Vec;

use super::creds::flag;
use super::fd::{inet::Inet, Description};
use crate::bytes::Bytes;
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Kind, Reader, Record, Writer};
use crate::limits::{SHARED_LEN_MAX, VMAS_MAX};

/// The most closed connections that move with an address.
const ORPHANS_MAX: usize = 1 << 16;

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

/// What belongs to a tree as a whole. Only its root has any.
#[derive(Debug, PartialEq, Eq, Default)]
pub struct Contents {
    /// The pages of shared memory that differ from the manifest's.
    pub segments: Vec<Content>,
    /// Set if the job's address moves with the tree: the connections that have been closed, and
    /// have more to send.
    pub orphans: Option<Vec<Inet>>,
}

impl Record for Contents {
    const KIND: Kind = Kind::Contents;
    const VERSION: u16 = 3;

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.list(&self.segments, VMAS_MAX, Field::Content, |content, out| {
            out.u32(content.of)?;
            out.u32(content.offset)?;
            out.string(&content.bytes, SHARED_LEN_MAX, Field::Content)
        })?;
        out.u8(self.orphans.is_some().into())?;
        self.orphans
            .iter()
            .try_for_each(|it| out.list(it, ORPHANS_MAX, Field::Content, Inet::encode))
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let segments = reader.list(VMAS_MAX, 12, Field::Content, |reader| {
            let (of, offset) = (reader.u32()?, reader.u32()?);
            Ok(Content { of, offset, bytes: reader.string(SHARED_LEN_MAX, Field::Content)? })
        })?;
        let orphans = match flag(reader)? {
            true => Some(reader.list(ORPHANS_MAX, 20, Field::Content, Inet::decode)?),
            false => None,
        };
        Ok(Self { segments, orphans })
    }
}
