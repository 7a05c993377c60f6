//! Preallocated message buffers, so that pages can be sent and received without allocating.
//!
//! There are three size classes. A message gets the smallest that fits, so a peer cannot choose an
//! allocation size. A quarter of each class is reserved for [`Purpose::Page`]. When a class is
//! exhausted, the pool uses the caller's allocator, which may fail but must not block.
//! [`Pool::shortage`] tells the caller to replace the buffers that it has kept.

use alloc::vec::Vec;

use crate::limits::BUFFER_LEN;

/// Allocates an empty buffer with the given capacity, or returns `None`.
pub type AllocateFn = fn(usize) -> Option<Vec<u8>>;

/// An [`AllocateFn`] that uses the global allocator.
#[must_use]
pub fn allocate(len: usize) -> Option<Vec<u8>> {
    let mut buffer = Vec::new();
    buffer.try_reserve_exact(len).ok()?;
    Some(buffer)
}

#[derive(Debug)]
struct SizeClass {
    buffer_len: usize,
    target: usize,
    buffers: Vec<Vec<u8>>,
    /// The number of buffers that the links are using.
    in_use: usize,
}

/// Determines whether a message may use the reserved buffers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A `PAGE_DATA` message, which may use them.
    Page,
    /// Any other message.
    Other,
}

#[derive(Debug)]
pub(crate) struct Pool {
    classes: [SizeClass; BUFFER_LEN.len()],
    allocate: AllocateFn,
    misses: u64,
}

impl Pool {
    /// Allocates `targets` buffers for each size class, or returns `None` if that fails.
    pub(crate) fn new(targets: [usize; BUFFER_LEN.len()], fallback: AllocateFn) -> Option<Self> {
        let [small, page, large] = BUFFER_LEN;
        let [small_count, page_count, large_count] = targets;
        let class = |buffer_len: usize, target: usize| {
            let mut buffers = Vec::new();
            buffers.try_reserve_exact(target).ok()?;
            while buffers.len() < target {
                buffers.push(allocate(buffer_len)?);
            }
            Some(SizeClass { buffer_len, target, buffers, in_use: 0 })
        };
        let classes =
            [class(small, small_count)?, class(page, page_count)?, class(large, large_count)?];
        Some(Self { classes, allocate: fallback, misses: 0 })
    }

    /// The buffer size of a class that is below its target because the caller has kept buffers.
    pub(crate) fn shortage(&self) -> Option<usize> {
        let is_short =
            |class: &&SizeClass| class.buffers.len().saturating_add(class.in_use) < class.target;
        self.classes.iter().find(is_short).map(|class| class.buffer_len)
    }

    /// Whether a class lacks more than an eighth of its buffers.
    pub(crate) fn is_low(&self) -> bool {
        self.classes.iter().any(|class| {
            let owned = class.buffers.len().saturating_add(class.in_use);
            class.target.saturating_sub(owned) > class.target / 8
        })
    }

    /// An empty buffer with room for `len` bytes.
    pub(crate) fn take(&mut self, len: usize, purpose: Purpose) -> Option<Vec<u8>> {
        if len == 0 {
            return Some(Vec::new());
        }
        let class = self.classes.iter_mut().find(|class| class.buffer_len >= len)?;
        let reserved = match purpose {
            Purpose::Page => 0,
            Purpose::Other => class.target / 4,
        };
        let taken = if class.buffers.len() > reserved {
            class.buffers.pop()
        } else {
            self.misses = self.misses.saturating_add(1);
            (self.allocate)(class.buffer_len)
        };
        class.in_use = class.in_use.saturating_add(usize::from(taken.is_some()));
        taken
    }

    /// Returns a buffer from [`Self::take`] to the pool.
    pub(crate) fn put(&mut self, buffer: Vec<u8>) {
        self.detach(&buffer);
        self.refill(buffer);
    }

    /// Records that a buffer from [`Self::take`] now belongs to the caller.
    pub(crate) fn detach(&mut self, buffer: &Vec<u8>) {
        if let Some(class) = self.class_of(buffer) {
            class.in_use = class.in_use.saturating_sub(1);
        }
    }

    /// Adds a buffer if its capacity matches a class that has room, and otherwise frees it.
    pub(crate) fn refill(&mut self, mut buffer: Vec<u8>) {
        buffer.clear();
        let class = self.class_of(&buffer);
        if let Some(class) = class.filter(|class| class.buffers.len() < class.target) {
            class.buffers.push(buffer);
        }
    }

    fn class_of(&mut self, buffer: &Vec<u8>) -> Option<&mut SizeClass> {
        self.classes.iter_mut().find(|class| class.buffer_len == buffer.capacity())
    }

    /// The number of calls to the fallback allocator.
    pub(crate) const fn misses(&self) -> u64 {
        self.misses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_up_to_a_size_class_and_reserves_buffers_for_pages() {
        let mut pool = Pool::new([4, 4, 4], allocate).expect("memory");
        let buffer = pool.take(513, Purpose::Other).expect("memory");
        assert_eq!(buffer.capacity(), 4352);
        pool.put(buffer);
        let others = [(); 3].map(|()| pool.take(4128, Purpose::Other).expect("memory"));
        assert_eq!(pool.misses(), 0);
        assert!(pool.take(4128, Purpose::Other).is_some());
        assert_eq!(pool.misses(), 1);
        assert!(pool.take(4128, Purpose::Page).is_some());
        assert_eq!(pool.misses(), 1);
        assert_eq!(pool.shortage(), None, "what is out comes back");
        others.iter().for_each(|buffer| pool.detach(buffer));
        let [first, ..] = others;
        assert_eq!(pool.shortage(), Some(4352));
        pool.refill(Vec::with_capacity(77));
        pool.refill(first);
        pool.refill(allocate(4352).expect("memory"));
        assert_eq!(pool.shortage(), None);
        assert!(pool.take(65_537, Purpose::Page).is_none());
        assert_eq!(pool.take(0, Purpose::Page).map(|buffer| buffer.capacity()), Some(0));
    }

    #[test]
    fn a_few_kept_buffers_do_not_make_the_pool_low() {
        let mut pool = Pool::new([16, 0, 0], allocate).expect("memory");
        for kept in 1..=3 {
            let buffer = pool.take(1, Purpose::Other).expect("memory");
            pool.detach(&buffer);
            assert_eq!((pool.shortage(), pool.is_low()), (Some(512), kept == 3));
        }
    }

    #[test]
    fn an_empty_class_tries_the_allocator_once() {
        let mut pool = Pool::new([1, 0, 0], |_| None).expect("memory");
        assert!(pool.take(1, Purpose::Page).is_some());
        assert!(pool.take(1, Purpose::Page).is_none() && pool.take(513, Purpose::Page).is_none());
        assert_eq!((pool.misses(), pool.shortage()), (2, None));
    }
}
