//! The private pages that a process has used shortly before its freeze.

use alloc::vec::Vec;

use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Kind, Reader, Record, Writer};
use crate::limits::{ADDRESS_MAX, PAGE_LEN};

/// The most pages in a list.
pub const PAGES_MAX: usize = 512;

/// A hint about what the target should fetch before the process resumes: ascending page numbers.
#[derive(Debug, PartialEq, Eq, Default)]
pub struct HotPages(pub Vec<u64>);

impl Record for HotPages {
    const KIND: Kind = Kind::HotPages;
    const VERSION: u16 = 1;

    fn check(&self) -> Result<(), Field> {
        let is_in_range = self.0.last().is_none_or(|last| *last < ADDRESS_MAX / PAGE_LEN);
        match is_in_range && self.0.is_sorted_by(|low, high| low < high) {
            true => Ok(()),
            false => Err(Field::Pagemap),
        }
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.count(self.0.len(), PAGES_MAX, Field::Pagemap)?;
        self.0.iter().try_for_each(|page| out.u64(*page))
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.list(PAGES_MAX, 8, Field::Pagemap, |reader| reader.u64()).map(Self)
    }
}
