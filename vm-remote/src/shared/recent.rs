//! A bounded map whose entries expire. It uses no memory while it is empty.

use alloc::vec::Vec;

use netproto::{Duration, Instant, Slot};

/// The most pages (4 GiB) that either side remembers.
pub const ENTRIES_MAX: usize = 1 << 20;

/// A sweep for expired entries has this many steps, between which the driver can drop its lock.
pub const SWEEP_STEPS: usize = BUCKETS;

const BUCKETS: usize = 1024;

/// Bounds the cost of an insertion, even if a process chooses addresses that share a bucket.
const BUCKET_LEN_MAX: usize = 2 * ENTRIES_MAX / BUCKETS;

/// A peer, and two numbers that identify a page.
pub(super) type Key = (Slot, u64, u64);

#[derive(Debug)]
struct Entry<V> {
    key: Key,
    used: Instant,
    value: V,
}

/// A hash table of sorted buckets, which needs neither rehashing nor large allocations.
///
/// A full map refuses new entries. Processes read their memory in the same order, so evicting the
/// oldest entry would always evict the page that is needed next.
#[derive(Debug)]
pub(super) struct Recent<V> {
    buckets: Vec<Vec<Entry<V>>>,
    len: usize,
    capacity: usize,
}

fn bucket_of((_, high, low): Key) -> usize {
    let hash = (high.rotate_left(32) ^ low).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 48;
    usize::try_from(hash).unwrap_or(0) % BUCKETS
}

impl<V> Recent<V> {
    pub(super) fn new(capacity: usize) -> Self {
        Self { buckets: Vec::new(), len: 0, capacity: capacity.min(ENTRIES_MAX) }
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) const fn is_full(&self) -> bool {
        self.len >= self.capacity
    }

    /// Looks up an entry, which counts as a use.
    pub(super) fn touch(&mut self, key: Key, now: Instant) -> Option<&mut V> {
        let bucket = self.buckets.get_mut(bucket_of(key))?;
        let at = bucket.binary_search_by_key(&key, |entry| entry.key).ok()?;
        let entry = bucket.get_mut(at)?;
        entry.used = now;
        Some(&mut entry.value)
    }

    /// Adds or replaces an entry. Returns `None` if there is no room or no memory.
    pub(super) fn insert(&mut self, key: Key, value: V, now: Instant) -> Option<()> {
        if let Some(old) = self.touch(key, now) {
            *old = value;
            return Some(());
        }
        if self.is_full() {
            return None;
        }
        if self.buckets.is_empty() {
            self.buckets.try_reserve_exact(BUCKETS).ok()?;
            self.buckets.resize_with(BUCKETS, Vec::new);
        }
        let bucket = self.buckets.get_mut(bucket_of(key))?;
        if bucket.len() == BUCKET_LEN_MAX || bucket.try_reserve(1).is_err() {
            self.free_if_empty();
            return None;
        }
        let at = bucket.partition_point(|entry| entry.key < key);
        bucket.insert(at, Entry { key, used: now, value });
        self.len += 1;
        Some(())
    }

    /// Removes the entries of one step that have not been used for `lifetime`.
    pub(super) fn expire(&mut self, step: usize, now: Instant, lifetime: Duration) {
        self.retain(step, |entry| now.since(entry.used) < lifetime);
    }

    pub(super) fn forget(&mut self, peer: Slot) {
        (0..BUCKETS).for_each(|bucket| self.retain(bucket, |entry| entry.key.0 != peer));
    }

    /// Removes up to `count` entries without allocating, and returns their number.
    pub(super) fn evict(&mut self, count: usize) -> usize {
        let mut left = count;
        for bucket in &mut self.buckets {
            let taken = left.min(bucket.len());
            bucket.truncate(bucket.len() - taken);
            left -= taken;
        }
        self.len -= count - left;
        self.free_if_empty();
        count - left
    }

    fn retain(&mut self, bucket: usize, keep: impl FnMut(&Entry<V>) -> bool) {
        let Some(bucket) = self.buckets.get_mut(bucket) else { return };
        let before = bucket.len();
        bucket.retain(keep);
        self.len -= before - bucket.len();
        if bucket.is_empty() {
            *bucket = Vec::new();
        }
        self.free_if_empty();
    }

    fn free_if_empty(&mut self) {
        if self.len == 0 {
            self.buckets = Vec::new();
        }
    }
}
