//! Changes of the layout between the manifest and the freeze.

use alloc::vec::Vec;

use super::vma::{are_ascending, check_vmas, decode_vmas, encode_vmas, Vma};
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Kind, Reader, Record, Writer};
use crate::limits::{ADDRESS_MAX, VMAS_MAX};

/// A part of the address space, from `start` to before `end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    /// Its first byte.
    pub start: u64,
    /// The first byte after it.
    pub end: u64,
}

/// The changes to a prepared address space. The target first unmaps, then maps, and then inserts
/// the pages of the freeze image.
#[derive(Debug, PartialEq, Eq, Default)]
pub struct Change {
    /// What to unmap, ascending.
    pub unmap: Vec<Span>,
    /// What to map, ascending; anonymous memory only.
    pub map: Vec<Vma>,
    /// The end of the heap.
    pub brk: u64,
}

impl Record for Change {
    const KIND: Kind = Kind::Change;
    const VERSION: u16 = 1;

    fn check(&self) -> Result<(), Field> {
        check_vmas(&self.map)?;
        let unmap_fits = are_ascending(self.unmap.iter().map(|span| (span.start, span.end)));
        match unmap_fits && self.map.iter().all(Vma::is_anon) && self.brk <= ADDRESS_MAX {
            true => Ok(()),
            false => Err(Field::Change),
        }
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        encode_spans(&self.unmap, out)?;
        encode_vmas(&self.map, out)?;
        out.u64(self.brk)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let unmap = decode_spans(reader)?;
        Ok(Self { unmap, map: decode_vmas(reader)?, brk: reader.u64()? })
    }
}

pub(super) fn encode_spans(spans: &[Span], out: &mut Writer) -> Result<(), EncodeError> {
    out.list(spans, VMAS_MAX, Field::Change, |span, out| {
        out.u64(span.start)?;
        out.u64(span.end)
    })
}

pub(super) fn decode_spans(reader: &mut Reader<'_>) -> Result<Vec<Span>, DecodeError> {
    reader.list(VMAS_MAX, 16, Field::Change, |reader| {
        Ok(Span { start: reader.u64()?, end: reader.u64()? })
    })
}
