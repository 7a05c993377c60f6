//! The pages of mapped files that a process has in its page tables.

use alloc::vec::Vec;

use super::pagemap::{self, PageRange};
use super::vma::{VmaKind, Vmas};
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Kind, Reader, Record, Writer};
use crate::limits::{ADDRESS_MAX, PAGE_LEN};

/// The most ranges in a list. Any further ones are left out.
pub const RANGES_MAX: usize = 4096;

/// A hint about what the target should read before the freeze: ascending ranges of page numbers in
/// the address space. The process may have changed its mappings while they were listed.
#[derive(Debug, PartialEq, Eq, Default)]
pub struct FilePages(pub Vec<PageRange>);

impl FilePages {
    /// The parts that lie in mappings of files, each as the index of the mapping and a range of
    /// pages of its file.
    pub fn in_files<'a>(&'a self, vmas: &'a Vmas) -> impl Iterator<Item = (usize, PageRange)> + 'a {
        let mapped = vmas.0.iter().enumerate().filter_map(|(index, vma)| match &vma.kind {
            VmaKind::FilePrivate(file) | VmaKind::FileShared(file) => Some((index, vma, file)),
            _ => None,
        });
        mapped.flat_map(|(index, vma, file)| {
            let first = vma.start / PAGE_LEN;
            pagemap::cut(&self.0, first, vma.end / PAGE_LEN).map(move |range| {
                let start = file.page_offset.saturating_add(range.start - first);
                (index, PageRange { start, ..range })
            })
        })
    }
}

impl Record for FilePages {
    const KIND: Kind = Kind::FilePages;
    const VERSION: u16 = 1;

    fn check(&self) -> Result<(), Field> {
        pagemap::check(&self.0, ADDRESS_MAX / PAGE_LEN)
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        pagemap::encode(&self.0, RANGES_MAX, out)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        pagemap::decode(reader, RANGES_MAX).map(Self)
    }
}
