//! A lock-free set of the entries whose device page has been freed.
//!
//! Entries are added in any context, and only the worker takes them. `add` sets an entry's bit
//! before its summary bit, and `take` clears them in the opposite order, so an entry that one
//! `take` misses is found by the next.

use alloc::vec::Vec;
use core::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use kapi::Result;

/// A bitmap of entry numbers, with a summary bit for each word that may be nonzero.
pub(super) struct FreedEntries {
    words: Vec<AtomicU64>,
    summary: Vec<AtomicU64>,
    count: AtomicU32,
}

fn zeros(len: usize) -> Result<Vec<AtomicU64>> {
    let mut words = Vec::new();
    words.try_reserve_exact(len)?;
    words.resize_with(len, || AtomicU64::new(0));
    Ok(words)
}

impl FreedEntries {
    /// Allocates an empty set for numbers below `end`.
    pub(super) fn new(end: u32) -> Result<Self> {
        let len = end.div_ceil(64) as usize;
        let words = zeros(len)?;
        Ok(Self { words, summary: zeros(len.div_ceil(64))?, count: AtomicU32::new(0) })
    }

    /// Adds a number, and returns how many others were added since the last `take` began.
    pub(super) fn add(&self, number: u32) -> u32 {
        let at = number as usize / 64;
        if let (Some(word), Some(summary)) = (self.words.get(at), self.summary.get(at / 64)) {
            word.fetch_or(1 << (number % 64), Ordering::AcqRel);
            summary.fetch_or(1 << (at % 64), Ordering::AcqRel);
        }
        self.count.fetch_add(1, Ordering::AcqRel)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count.load(Ordering::Acquire) == 0
    }

    /// Empties the set. Calls `each` with the first number and the bits of every nonzero word.
    pub(super) fn take(&self, mut each: impl FnMut(u32, u64)) {
        self.count.store(0, Ordering::Release);
        for (group, summary) in self.summary.iter().enumerate() {
            // Most words are zero, and a load does not take the cache line from other CPUs.
            if summary.load(Ordering::Acquire) == 0 {
                continue;
            }
            let mut nonzero = summary.swap(0, Ordering::AcqRel);
            while nonzero != 0 {
                let at = group * 64 + nonzero.trailing_zeros() as usize;
                nonzero &= nonzero - 1;
                let bits = self.words.get(at).map_or(0, |word| word.swap(0, Ordering::AcqRel));
                if bits != 0 {
                    each(at as u32 * 64, bits);
                }
            }
        }
    }
}
