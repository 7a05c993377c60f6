//! A small ordered map whose growth may fail.

use alloc::collections::TryReserveError;
use alloc::vec::Vec;

/// A map in one sorted vector: for the tens to thousands of entries that a node has.
#[derive(Debug)]
pub struct Table<K, V> {
    entries: Vec<(K, V)>,
}

impl<K: Ord + Copy, V> Table<K, V> {
    /// An empty table.
    pub const fn new() -> Self {
        Self { entries: Vec::new() }
    }

    fn find(&self, key: K) -> Result<usize, usize> {
        self.entries.binary_search_by_key(&key, |(key, _)| *key)
    }

    /// How many entries there are.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Makes room for `more` entries, so that as many inserts can't fail.
    pub fn reserve(&mut self, more: usize) -> Result<(), TryReserveError> {
        self.entries.try_reserve(more)
    }

    /// The entry of `key`.
    pub fn get(&self, key: K) -> Option<&V> {
        let index = self.find(key).ok()?;
        self.entries.get(index).map(|(_, value)| value)
    }

    /// The entry of `key`, to change.
    pub fn get_mut(&mut self, key: K) -> Option<&mut V> {
        let index = self.find(key).ok()?;
        self.entries.get_mut(index).map(|(_, value)| value)
    }

    /// Sets the entry of `key`.
    pub fn insert(&mut self, key: K, value: V) -> Result<(), TryReserveError> {
        match self.find(key) {
            Ok(index) => {
                if let Some(entry) = self.entries.get_mut(index) {
                    entry.1 = value;
                }
            }
            Err(index) => {
                self.entries.try_reserve(1)?;
                self.entries.insert(index, (key, value));
            }
        }
        Ok(())
    }

    /// Takes the entry of `key` out.
    pub fn remove(&mut self, key: K) -> Option<V> {
        let index = self.find(key).ok()?;
        Some(self.entries.remove(index).1)
    }

    /// All entries in order.
    pub fn iter(&self) -> impl Iterator<Item = (K, &V)> {
        self.entries.iter().map(|(key, value)| (*key, value))
    }

    /// The entries after `key`, for callers that release their lock between entries.
    pub fn after(&self, key: K) -> impl Iterator<Item = (K, &V)> {
        let first = self.entries.partition_point(|(other, _)| *other <= key);
        let rest = self.entries.get(first..).unwrap_or_default();
        rest.iter().map(|(key, value)| (*key, value))
    }

    /// The last key below one.
    pub fn before(&self, key: K) -> Option<K> {
        let end = self.entries.partition_point(|(other, _)| *other < key);
        self.entries.get(end.checked_sub(1)?).map(|(key, _)| *key)
    }

    /// All entries in order, to change.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (K, &mut V)> {
        self.entries.iter_mut().map(|(key, value)| (*key, value))
    }

    /// Keeps only the entries for which `keep` returns true.
    pub fn retain(&mut self, mut keep: impl FnMut(K, &V) -> bool) {
        self.entries.retain(|(key, value)| keep(*key, value));
    }
}

impl<K: Ord + Copy, V> Default for Table<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn goes_on_after_any_key() {
        let mut table = Table::new();
        for key in [30, 10, 20] {
            table.insert(key, ()).expect("memory");
        }
        let after = |key| table.after(key).map(|(key, ())| key).collect::<Vec<_>>();
        assert_eq!(after(0), [10, 20, 30]);
        assert_eq!(after(10), [20, 30], "one that is there");
        assert_eq!(after(15), [20, 30], "one that has gone");
        assert!(after(30).is_empty());
        assert_eq!([10, 20, 31].map(|key| table.before(key)), [None, Some(10), Some(30)]);
    }
}
