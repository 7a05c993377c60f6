//! Locked memory and guard regions.

use alloc::vec::Vec;

use super::change::{decode_spans, encode_spans, Span};
use super::vma::are_ascending;
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Kind, Reader, Record, Writer};

/// Locked memory and guard regions.
#[derive(Debug, PartialEq, Eq, Default)]
pub struct Regions {
    /// `mlock(2)`.
    pub locked: Vec<Span>,
    /// The parts of `locked` that were locked without `MLOCK_ONFAULT`.
    pub fully_locked: Vec<Span>,
    /// `MADV_GUARD_INSTALL`.
    pub guards: Vec<Span>,
    /// `MCL_FUTURE` and `MCL_ONFAULT`.
    pub lock_future: u8,
}

impl Record for Regions {
    const KIND: Kind = Kind::Regions;
    const VERSION: u16 = 2;

    fn check(&self) -> Result<(), Field> {
        let fit = |spans: &[Span]| are_ascending(spans.iter().map(|span| (span.start, span.end)));
        let all_fit = fit(&self.locked) && fit(&self.fully_locked) && fit(&self.guards);
        match all_fit && [0, 2, 6].contains(&self.lock_future) {
            true => Ok(()),
            false => Err(Field::Vma),
        }
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        encode_spans(&self.locked, out)?;
        encode_spans(&self.guards, out)?;
        out.u8(self.lock_future)?;
        encode_spans(&self.fully_locked, out)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            locked: decode_spans(reader)?,
            guards: decode_spans(reader)?,
            lock_future: reader.u8()?,
            fully_locked: decode_spans(reader)?,
        })
    }
}
