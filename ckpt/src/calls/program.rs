//! Lists of calls with their data, as the restorer reads them: each entry is a number and five
//! arguments, and the first that fails ends its list.

use alloc::vec::Vec;

use crate::error::{EncodeError, Field};
use crate::image::Writer;

/// A pseudo-call that ends the list, and reports its first argument to the module.
pub const END: u64 = u64::MAX;
/// Not a call: the vector state is loaded from the first argument, by `FXRSTOR` if the second is 1.
pub const LOAD_VECTORS: u64 = u64::MAX - 1;
/// Not a call: the first argument is read as an address, for the page fault that this causes.
pub const TOUCH: u64 = u64::MAX - 2;
/// In the number of a call: its result is ignored.
pub const MAY_FAIL: u64 = 1 << 32;
/// The alignment that `XRSTOR` requires.
const ALIGN: usize = 64;

/// An argument.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Word {
    Is(u64),
    /// The address of the data at this offset.
    At(u64),
}

/// Lists of calls that have not been relocated yet.
#[derive(Debug, Default)]
pub struct Program {
    data: Writer,
    /// The offset of each pointer in the data, and the offset that it points to.
    pointers: Vec<(usize, u64)>,
    entries: Vec<Word>,
    /// The effective UID of the process, if the restorer runs as root.
    pub(super) own_user: Option<u32>,
    /// Instances of io_uring get no polling thread, whose requests would bypass the guard.
    pub omits_pollers: bool,
    /// Tells whether the restorer may run on a CPU. A polling thread is not bound to any other.
    pub has_cpu: Option<fn(u32) -> bool>,
}

/// Where a list begins.
#[derive(Debug, Clone, Copy)]
pub struct Start(u64);

/// Where a program's lists are.
#[derive(Debug, Clone, Copy)]
pub struct Placed(u64);

impl Placed {
    /// The address of a list.
    pub fn address(self, start: Start) -> u64 {
        self.0 + start.0
    }
}

pub(crate) fn wide(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}

impl Program {
    /// Where the next entry goes.
    pub fn here(&self) -> Start {
        Start(wide(self.entries.len()) * 8)
    }

    /// Its size in bytes.
    pub fn size(&self) -> u64 {
        wide(self.data.len()) + self.here().0
    }

    /// Ends a list.
    pub fn end(&mut self, code: u64) -> Result<(), EncodeError> {
        self.call(END, &[Word::Is(code)])
    }

    /// Relocates it to the page-aligned address `base`, and returns its bytes.
    pub fn place(mut self, base: u64) -> Result<(Vec<u8>, Placed), EncodeError> {
        let placed = Placed(base + wide(self.data.len()));
        for (at, to) in self.pointers {
            self.data.patch(at, &(base + to).to_le_bytes())?;
        }
        for word in self.entries {
            self.data.u64(match word {
                Word::Is(value) => value,
                Word::At(offset) => base + offset,
            })?;
        }
        Ok((self.data.into_bytes(), placed))
    }

    pub(crate) fn call(&mut self, number: u64, args: &[Word]) -> Result<(), EncodeError> {
        self.entries.try_reserve(6)?;
        self.entries.push(Word::Is(number));
        self.entries.extend(args.iter().copied().chain([Word::Is(0); 5]).take(5));
        Ok(())
    }

    /// Adds a structure.
    pub(crate) fn words(&mut self, words: &[Word]) -> Result<Word, EncodeError> {
        let start = Word::At(wide(self.data.len()));
        for word in words {
            let (Word::Is(value) | Word::At(value)) = *word;
            if let Word::At(to) = *word {
                self.pointers.try_reserve(1)?;
                self.pointers.push((self.data.len(), to));
            }
            self.data.u64(value)?;
        }
        Ok(start)
    }

    /// Adds bytes, and zeros up to `len`.
    pub(crate) fn block(&mut self, bytes: &[u8], len: usize) -> Result<Word, EncodeError> {
        if bytes.len() > len {
            return Err(EncodeError::Bound(Field::Xstate));
        }
        let start = self.data.len().next_multiple_of(ALIGN);
        self.fill_to(start)?;
        self.data.raw(bytes)?;
        self.fill_to(start + len.next_multiple_of(ALIGN))?;
        Ok(Word::At(wide(start)))
    }

    fn fill_to(&mut self, end: usize) -> Result<(), EncodeError> {
        while self.data.len() < end {
            self.data.raw([0; ALIGN].get(..end - self.data.len()).unwrap_or(&[0; ALIGN]))?;
        }
        Ok(())
    }
}
