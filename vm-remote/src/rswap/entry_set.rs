//! A bitmap of entry numbers with a round-robin cursor.

use alloc::collections::TryReserveError;
use alloc::vec::Vec;

/// A set of entry numbers with a fixed capacity.
#[derive(Debug)]
pub struct EntrySet {
    words: Vec<u64>,
    /// One bit for each nonzero word, to find a few members among millions quickly.
    summary: Vec<u64>,
    count: u32,
    cursor: usize,
}

fn word_and_bit(number: u32) -> (usize, u64) {
    (usize::try_from(number / 64).unwrap_or(usize::MAX), 1 << (number % 64))
}

fn zeros(len: usize) -> Result<Vec<u64>, TryReserveError> {
    let mut words = Vec::new();
    words.try_reserve_exact(len)?;
    words.resize(len, 0);
    Ok(words)
}

impl EntrySet {
    /// Allocates an empty set for numbers below `end`.
    ///
    /// # Errors
    /// Allocation failed.
    pub fn new(end: u32) -> Result<Self, TryReserveError> {
        let len = usize::try_from(end.div_ceil(64)).unwrap_or(usize::MAX);
        Ok(Self { words: zeros(len)?, summary: zeros(len.div_ceil(64))?, count: 0, cursor: 0 })
    }

    /// The number of members.
    #[must_use]
    pub const fn len(&self) -> u32 {
        self.count
    }

    /// Whether the set is empty.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Adds a number.
    pub fn insert(&mut self, number: u32) {
        let (at, bit) = word_and_bit(number);
        if let Some(word) = self.words.get_mut(at).filter(|word| **word & bit == 0) {
            *word |= bit;
            self.count = self.count.saturating_add(1);
            if let Some(group) = self.summary.get_mut(at / 64) {
                *group |= 1 << (at % 64);
            }
        }
    }

    /// Removes a number.
    pub fn remove(&mut self, number: u32) {
        let (at, bit) = word_and_bit(number);
        if let Some(word) = self.words.get_mut(at).filter(|word| **word & bit != 0) {
            *word &= !bit;
            let is_empty = *word == 0;
            self.count = self.count.saturating_sub(1);
            if let Some(group) = self.summary.get_mut(at / 64).filter(|_| is_empty) {
                *group &= !(1 << (at % 64));
            }
        }
    }

    /// Whether the set contains `number`.
    #[must_use]
    pub fn contains(&self, number: u32) -> bool {
        let (at, bit) = word_and_bit(number);
        self.words.get(at).is_some_and(|word| word & bit != 0)
    }

    /// The index of the first nonzero word at or after `from`.
    fn next_word(&self, from: usize) -> Option<usize> {
        let first = from / 64;
        for (group, nonzero) in self.summary.iter().enumerate().skip(first) {
            let before = if group == first { (1_u64 << (from % 64)).wrapping_sub(1) } else { 0 };
            let nonzero = nonzero & !before;
            if nonzero != 0 {
                let at = usize::try_from(nonzero.trailing_zeros()).ok()?;
                return Some(group.saturating_mul(64).saturating_add(at));
            }
        }
        None
    }

    /// Calls `visit` for about `max` members, each at most once, or until it returns false. The
    /// next call resumes at the first word that was not completed. No member is removed.
    pub fn visit(&mut self, max: u32, mut visit: impl FnMut(u32) -> bool) {
        let mut left = max.min(self.count);
        let start = self.cursor;
        for (from, end) in [(start, self.words.len()), (0, start)] {
            let mut next = from;
            while let Some(at) = self.next_word(next).filter(|at| *at < end && left > 0) {
                let mut word = self.words.get(at).copied().unwrap_or(0);
                // The cursor counts whole words, so finish this one. That exceeds `max` by up to
                // 63.
                while word != 0 {
                    let number = u32::try_from(at).unwrap_or(u32::MAX).saturating_mul(64);
                    left = left.saturating_sub(1);
                    if !visit(number.saturating_add(word.trailing_zeros())) {
                        self.cursor = at;
                        return;
                    }
                    word &= word.wrapping_sub(1);
                }
                next = at.saturating_add(1);
                self.cursor = next;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(set: &mut EntrySet, max: u32) -> Vec<u32> {
        let mut seen = Vec::new();
        set.visit(max, |number| {
            seen.push(number);
            true
        });
        seen
    }

    #[test]
    fn the_cursor_wraps_around() {
        let mut set = EntrySet::new(300).expect("memory");
        for number in [0, 63, 64, 200, 299] {
            set.insert(number);
            set.insert(number);
        }
        assert_eq!(set.len(), 5);
        assert_eq!(seen(&mut set, 2), [0, 63]);
        assert_eq!(seen(&mut set, 2), [64, 200]);
        assert_eq!(seen(&mut set, 9), [299, 0, 63, 64, 200]);
        set.remove(64);
        set.remove(64);
        assert!(!set.contains(64) && set.contains(200));
        assert_eq!(set.len(), 4);
    }

    #[test]
    fn a_sparse_set_is_visited_in_order() {
        let mut set = EntrySet::new(1 << 20).expect("memory");
        for number in [5, 1 << 12, (1 << 20) - 1] {
            set.insert(number);
        }
        assert_eq!(seen(&mut set, 2), [5, 1 << 12]);
        assert_eq!(seen(&mut set, 1), [(1 << 20) - 1]);
        assert_eq!(seen(&mut set, 9), [5, 1 << 12, (1 << 20) - 1]);
        set.remove(1 << 12);
        assert_eq!(seen(&mut set, 9), [5, (1 << 20) - 1]);
    }

    #[test]
    fn out_of_range_numbers_are_ignored() {
        let mut set = EntrySet::new(10).expect("memory");
        set.insert(1000);
        set.remove(1000);
        assert!(set.is_empty());
        assert_eq!(seen(&mut set, 9), []);
        let mut none = EntrySet::new(0).expect("memory");
        assert_eq!(seen(&mut none, 9), []);
    }
}
