//! signalfd(2). The signals that it would return are the pending signals of whoever reads it.

use super::{fdinfo, Description};
use crate::calls::{Program, Word::Is};
use crate::error::{DecodeError, EncodeError};
use crate::freeze::Clocks;
use crate::image::{Reader, Writer};

/// A signalfd.
#[derive(Debug, PartialEq, Eq)]
pub struct SignalFd {
    /// `O_*`.
    pub flags: u32,
    /// The signals that it accepts.
    pub mask: u64,
}

impl SignalFd {
    /// Reads the text of its `fdinfo`.
    pub fn parse(text: &str, flags: u32) -> Option<Self> {
        Some(Self { flags, mask: fdinfo::number(text, "sigmask", 16)? })
    }
}

impl Description for SignalFd {
    const IS_CREATED: bool = true;

    fn settings(&self) -> Option<(u32, Option<u64>)> {
        Some((self.flags, None))
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.u32(self.flags)?;
        out.u64(self.mask)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { flags: reader.u32()?, mask: reader.u64()? })
    }

    fn create(&self, calls: &mut Program, _fd: u32, _now: &Clocks) -> Result<(), EncodeError> {
        const SIGNALFD4: u64 = 289;
        /// The descriptor -1.
        const NEW: u64 = u64::MAX;
        let mask = calls.words(&[Is(self.mask)])?;
        calls.call(SIGNALFD4, &[Is(NEW), mask, Is(8)])
    }
}
