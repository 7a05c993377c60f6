//! The arguments of [`Op::MEMORY`] and [`Op::FUTEX`], which operate on shared memory at home.
//!
//! [`Op::MEMORY`]: super::Op::MEMORY
//! [`Op::FUTEX`]: super::Op::FUTEX

/// What an [`Access`] does with its operand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Update {
    /// Nothing: the memory is only read.
    Load,
    /// Stores it.
    Swap,
    /// Stores it if the memory has this value.
    CompareSwap(u64),
    /// Adds it.
    Add,
    /// Clears the bits that it lacks.
    And,
    /// Sets its bits.
    Or,
    /// Inverts its bits.
    Xor,
}

/// An atomic access within one aligned 64-bit word. Its result is the previous value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Access {
    offset: u64,
    len: u8,
    /// The operation.
    pub update: Update,
    /// Its operand. The bits beyond the access's length are ignored.
    pub operand: u64,
}

impl Access {
    /// An access to `len` bytes at this offset in a file. `None` if they are not in one word.
    #[must_use]
    pub fn new(offset: u64, len: u8, update: Update, operand: u64) -> Option<Self> {
        let fits = len.is_power_of_two() && offset % 8 + u64::from(len) <= 8;
        if !fits || i64::try_from(offset).is_err() {
            return None;
        }
        Some(Self { offset, len, update, operand })
    }

    /// The flags and arguments of its request.
    #[must_use]
    pub fn encode(&self) -> (u32, [u64; 4]) {
        let (flags, expected) = match self.update {
            Update::Load => (0, 0),
            Update::Swap => (1, 0),
            Update::CompareSwap(expected) => (2, expected),
            Update::Add => (3, 0),
            Update::And => (4, 0),
            Update::Or => (5, 0),
            Update::Xor => (6, 0),
        };
        (flags, [self.offset, self.len.into(), self.operand, expected])
    }

    /// The inverse of [`Self::encode`].
    #[must_use]
    pub fn decode(flags: u32, [offset, len, operand, expected]: [u64; 4]) -> Option<Self> {
        let update = match flags {
            0 => Update::Load,
            1 => Update::Swap,
            2 => Update::CompareSwap(expected),
            3 => Update::Add,
            4 => Update::And,
            5 => Update::Or,
            6 => Update::Xor,
            _ => return None,
        };
        Self::new(offset, len.try_into().ok()?, update, operand)
    }

    /// The offset of the word that it lies in.
    #[must_use]
    pub fn word_offset(&self) -> u64 {
        self.offset & !7
    }

    /// The value that it reads from its word.
    #[must_use]
    pub fn value_in(&self, word: u64) -> u64 {
        (word >> self.shift()) & self.mask()
    }

    /// Its word after the access, or `None` if nothing is stored.
    #[must_use]
    pub fn apply(&self, word: u64) -> Option<u64> {
        let old = self.value_in(word);
        let new = match self.update {
            Update::Load => return None,
            Update::CompareSwap(expected) if expected & self.mask() != old => return None,
            Update::Swap | Update::CompareSwap(_) => self.operand,
            Update::Add => old.wrapping_add(self.operand),
            Update::And => old & self.operand,
            Update::Or => old | self.operand,
            Update::Xor => old ^ self.operand,
        };
        Some(word ^ (((old ^ new) & self.mask()) << self.shift()))
    }

    fn shift(&self) -> u64 {
        self.offset % 8 * 8
    }

    fn mask(&self) -> u64 {
        u64::MAX >> (64 - 8 * self.len)
    }
}

/// An operation on a shared futex.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Futex {
    /// The offset of its word in the file.
    pub offset: u64,
    /// The value that a wait expects, or the most waiters to wake.
    pub value: u32,
    /// As for `FUTEX_WAIT_BITSET` and `FUTEX_WAKE_BITSET`.
    pub bitset: u32,
    /// The operation.
    pub op: FutexOp,
}

/// What a [`Futex`] request does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FutexOp {
    /// Waits, for at most this many nanoseconds. The nodes have no common clock for a deadline.
    Wait(Option<u64>),
    /// Wakes waiters, and returns their number.
    Wake,
}

impl Futex {
    /// The flags and arguments of its request.
    #[must_use]
    pub fn encode(&self) -> (u32, [u64; 4]) {
        let (flags, timeout_ns) = match self.op {
            FutexOp::Wake => (0, 0),
            FutexOp::Wait(None) => (1, 0),
            FutexOp::Wait(Some(timeout_ns)) => (2, timeout_ns),
        };
        (flags, [self.offset, self.value.into(), self.bitset.into(), timeout_ns])
    }

    /// The inverse of [`Self::encode`].
    #[must_use]
    pub fn decode(flags: u32, [offset, value, bitset, timeout_ns]: [u64; 4]) -> Option<Self> {
        let op = match flags {
            0 => FutexOp::Wake,
            1 => FutexOp::Wait(None),
            2 => FutexOp::Wait(Some(timeout_ns)),
            _ => return None,
        };
        let (value, bitset) = (value.try_into().ok()?, bitset.try_into().ok()?);
        if offset % 4 != 0 || i64::try_from(offset).is_err() || bitset == 0 {
            return None;
        }
        Some(Self { offset, value, bitset, op })
    }

    /// Whether it is a wait.
    #[must_use]
    pub fn waits(self) -> bool {
        self.op != FutexOp::Wake
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_access_changes_only_its_own_bytes() {
        let cases = [
            (Update::Load, None),
            (Update::Swap, Some(0x0ff1)),
            (Update::CompareSwap(0x7_ff0f), Some(0x0ff1)),
            (Update::CompareSwap(0xff0e), None),
            (Update::Add, Some(0x0f00)),
            (Update::And, Some(0x0f01)),
            (Update::Or, Some(0xffff)),
            (Update::Xor, Some(0xf0fe)),
        ];
        let word = |value: u64| 0x1111_2222_0000_3333 | (value << 16);
        for (update, new) in cases {
            let access = Access::new(10, 2, update, 0x5555_0ff1).expect("within a word");
            assert_eq!((access.word_offset(), access.value_in(word(0xff0f))), (8, 0xff0f));
            assert_eq!(access.apply(word(0xff0f)), new.map(word), "{update:?}");
            let (flags, args) = access.encode();
            assert_eq!(Access::decode(flags, args), Some(access));
        }
    }

    #[test]
    fn rejects_accesses_beyond_a_word() {
        for (offset, len) in [(0, 0), (0, 3), (0, 16), (0, 264), (4, 8), (7, 2), (1 << 63, 1)] {
            assert_eq!(Access::decode(0, [offset, len, 0, 0]), None, "{len} at {offset}");
        }
        assert_eq!(Access::decode(7, [0, 1, 0, 0]), None);
    }

    #[test]
    fn decodes_only_valid_futex_requests() {
        for op in [FutexOp::Wake, FutexOp::Wait(None), FutexOp::Wait(Some(0))] {
            let futex = Futex { offset: 4, value: 5, bitset: 6, op };
            let (flags, args) = futex.encode();
            assert_eq!(Futex::decode(flags, args), Some(futex));
        }
        for args in [[2, 0, 1, 0], [0, 0, 0, 0], [0, 1 << 32, 1, 0], [1 << 63, 0, 1, 0]] {
            assert_eq!(Futex::decode(1, args), None, "{args:?}");
        }
    }
}
