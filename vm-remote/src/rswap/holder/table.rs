//! A preallocated hash table of page records, keyed by owner and entry, with linear probing.

use alloc::collections::TryReserveError;
use alloc::vec::Vec;

use netproto::msg::rswap::PageCheck;
use netproto::Slot;

/// Identifies a page by its owner and the owner's entry number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Key {
    pub(super) owner: Slot,
    /// Distinguishes the owner's incarnations, so that none finds the records of an earlier one.
    pub(super) epoch: u16,
    pub(super) entry: u32,
}

/// The driver's index of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Frame(pub u32);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// The driver is copying the data into the frame.
    Filling(Frame),
    /// The frame contains the verified data.
    Held(Frame),
    /// The page was released, and a delayed STORE must not restore it.
    Tombstone,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Record {
    pub(super) key: Key,
    pub(super) generation: u64,
    /// The ID of the STORE or RELEASE that wrote this record, for detecting stale requests.
    pub(super) request: u64,
    pub(super) check: PageCheck,
    pub(super) state: State,
}

/// The hash table. Its load factor is at most 1/2, which keeps probe sequences short.
#[derive(Debug)]
pub(super) struct Table {
    buckets: Vec<Option<Record>>,
    len: u32,
    capacity: u32,
}

fn hash(key: Key) -> u64 {
    let epoch = u64::from(key.epoch) << 40;
    let word = epoch | u64::from(key.entry) << 8 | u64::from(key.owner.get());
    let mixed = (word ^ (word >> 29)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed ^ (mixed >> 32)
}

impl Table {
    /// Allocates a table for `capacity` records.
    pub(super) fn new(capacity: u32) -> Result<Self, TryReserveError> {
        let len = usize::try_from(capacity).unwrap_or(usize::MAX / 4).saturating_mul(2);
        let len = len.max(2).checked_next_power_of_two().unwrap_or(usize::MAX);
        let mut buckets = Vec::new();
        buckets.try_reserve_exact(len)?;
        buckets.resize(len, None);
        Ok(Self { buckets, len: 0, capacity })
    }

    pub(super) const fn is_full(&self) -> bool {
        self.len >= self.capacity
    }

    fn mask(&self) -> usize {
        self.buckets.len().saturating_sub(1)
    }

    fn ideal_bucket(&self, key: Key) -> usize {
        usize::try_from(hash(key)).unwrap_or(0) & self.mask()
    }

    /// The bucket that contains `key`, or the empty bucket in which it would be inserted.
    fn find(&self, key: Key) -> usize {
        let mut at = self.ideal_bucket(key);
        while let Some(Some(record)) = self.buckets.get(at) {
            if record.key == key {
                break;
            }
            at = at.wrapping_add(1) & self.mask();
        }
        at
    }

    pub(super) fn get(&self, key: Key) -> Option<&Record> {
        self.buckets.get(self.find(key))?.as_ref()
    }

    pub(super) fn get_mut(&mut self, key: Key) -> Option<&mut Record> {
        let at = self.find(key);
        self.buckets.get_mut(at)?.as_mut()
    }

    /// Inserts or replaces a record. Returns false if the key is new and the table is full.
    pub(super) fn insert(&mut self, record: Record) -> bool {
        let at = self.find(record.key);
        let is_full = self.is_full();
        match self.buckets.get_mut(at) {
            Some(Some(old)) => {
                *old = record;
                true
            }
            Some(bucket) if !is_full => {
                *bucket = Some(record);
                self.len = self.len.saturating_add(1);
                true
            }
            _ => false,
        }
    }

    pub(super) fn remove(&mut self, key: Key) {
        let at = self.find(key);
        self.remove_at(at);
    }

    /// Empties a bucket by backward-shift deletion, so that lookups need no deletion markers.
    fn remove_at(&mut self, at: usize) {
        let mask = self.mask();
        if self.buckets.get_mut(at).and_then(Option::take).is_none() {
            return;
        }
        self.len = self.len.saturating_sub(1);
        let (mut hole, mut next) = (at, at.wrapping_add(1) & mask);
        while let Some(Some(record)) = self.buckets.get(next).copied() {
            let distance_home = next.wrapping_sub(self.ideal_bucket(record.key)) & mask;
            let distance_hole = next.wrapping_sub(hole) & mask;
            if distance_home >= distance_hole {
                if let Some(bucket) = self.buckets.get_mut(hole) {
                    *bucket = Some(record);
                }
                if let Some(bucket) = self.buckets.get_mut(next) {
                    *bucket = None;
                }
                hole = next;
            }
            next = next.wrapping_add(1) & mask;
        }
    }

    /// Removes the records that match `should_remove`, in `steps` steps starting at bucket `from`.
    /// Returns the next bucket and the number of buckets passed. A scan can miss a record that a
    /// removal between two calls shifts behind the cursor.
    pub(super) fn remove_some(
        &mut self,
        from: usize,
        steps: u32,
        mut should_remove: impl FnMut(&Record) -> bool,
    ) -> (usize, u32) {
        let (mut at, mut passed) = (from & self.mask(), 0_u32);
        for _ in 0..steps {
            let record = self.buckets.get(at).copied().flatten();
            if record.is_some_and(|record| should_remove(&record)) {
                // Do not advance: another record may shift into this bucket.
                self.remove_at(at);
            } else {
                at = at.wrapping_add(1) & self.mask();
                passed = passed.saturating_add(1);
            }
        }
        (at, passed)
    }

    /// The number of buckets.
    pub(super) fn buckets(&self) -> u32 {
        u32::try_from(self.buckets.len()).unwrap_or(u32::MAX)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Record> {
        self.buckets.iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeMap;

    fn key(owner: u8, entry: u32) -> Key {
        Key { owner: Slot::new(owner).expect("a slot"), epoch: 0, entry }
    }

    #[test]
    fn agrees_with_a_map() {
        let mut table = Table::new(64).expect("memory");
        let mut map: BTreeMap<(u8, u32), u64> = BTreeMap::new();
        let mut seed = 1_u64;
        let mut next = |below: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) % below
        };
        for generation in 1..20_000 {
            let owner = u8::try_from(next(4)).expect("small");
            let entry = u32::try_from(next(40)).expect("small");
            let state = State::Held(Frame(0));
            match next(8) {
                0..4 => {
                    let (key, check) = (key(owner, entry), PageCheck::NONE);
                    let record = Record { key, generation, request: 0, check, state };
                    let fits = map.len() < 64 || map.contains_key(&(owner, entry));
                    assert_eq!(table.insert(record), fits);
                    if fits {
                        map.insert((owner, entry), generation);
                    }
                }
                4..7 => {
                    table.remove(key(owner, entry));
                    map.remove(&(owner, entry));
                }
                _ if next(20) == 0 => {
                    let steps = 2 * table.buckets();
                    table.remove_some(77, steps, |record| record.key.owner.get() == owner);
                    map.retain(|(other, _), _| *other != owner);
                }
                _ => (),
            }
            let found = table.get(key(owner, entry)).map(|record| record.generation);
            assert_eq!(found, map.get(&(owner, entry)).copied());
            assert_eq!(table.iter().count(), map.len());
        }
        assert!(map.iter().all(|((owner, entry), _)| table.get(key(*owner, *entry)).is_some()));
    }
}
