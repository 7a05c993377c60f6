//! eventfd(2).

use super::{fdinfo, Description};
use crate::calls::{Program, Word::Is};
use crate::error::{DecodeError, EncodeError, Field};
use crate::freeze::Clocks;
use crate::image::{Reader, Writer};
use crate::object::creds::flag;

/// An eventfd.
#[derive(Debug, PartialEq, Eq)]
pub struct EventFd {
    /// `O_*`.
    pub flags: u32,
    /// Its counter.
    pub count: u64,
    /// Whether a read takes one from the counter instead of everything.
    pub is_semaphore: bool,
}

impl EventFd {
    /// Reads the text of its `fdinfo`.
    pub fn parse(text: &str, flags: u32) -> Option<Self> {
        let count = fdinfo::number(text, "eventfd-count", 16)?;
        let is_semaphore = fdinfo::number(text, "eventfd-semaphore", 10)? != 0;
        Some(Self { flags, count, is_semaphore })
    }
}

impl Description for EventFd {
    const IS_CREATED: bool = true;

    fn settings(&self) -> Option<(u32, Option<u64>)> {
        Some((self.flags, None))
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        if self.count == u64::MAX {
            return Err(EncodeError::Bound(Field::Content));
        }
        out.u32(self.flags)?;
        out.u64(self.count)?;
        out.u8(self.is_semaphore.into())
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match (reader.u32()?, reader.u64()?, flag(reader)?) {
            // No write can set this value.
            (_, u64::MAX, _) => Err(DecodeError::Bound(Field::Content)),
            (flags, count, is_semaphore) => Ok(Self { flags, count, is_semaphore }),
        }
    }

    /// The initial value of `eventfd2` has only 32 bits, so the counter is written.
    fn create(&self, calls: &mut Program, fd: u32, _now: &Clocks) -> Result<(), EncodeError> {
        const WRITE: u64 = 1;
        const EVENTFD2: u64 = 290;
        calls.call(EVENTFD2, &[Is(0), Is(self.is_semaphore.into())])?;
        let count = calls.words(&[Is(self.count)])?;
        calls.call(WRITE, &[Is(fd.into()), count, Is(8)])
    }
}
