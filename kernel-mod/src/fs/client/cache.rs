//! The content cache: file pages that this node keeps from one job to the next.
//!
//! Pages are found by their home and content version, never by a name. The home gives a version
//! only to a mount that may read the file and holds a lease on it, and never reuses one. So the
//! cache needs no invalidation and no permission checks of its own. Old versions simply age out.
//!
//! A file is cached in segments, which a clock algorithm evicts when the cache is full or the
//! kernel needs memory. A new segment starts unreferenced, so a large file that is read once goes
//! before the compiler that every job uses.

use alloc::{sync::Arc, vec::Vec};
use core::{
    ops::Range,
    sync::atomic::{AtomicBool, Ordering},
};

use kapi::{
    alloc::{default_vec, shared, Memory},
    fd::proxy::Buffers,
    fs::client::content::CachePage,
    lock_class,
    mm::{
        page::PAGE_LEN,
        shrinker::{Reclaim, Shrinker},
    },
    module::Unloading,
    Global, Mutex, Result,
};
use netproto::Slot;
use sched_migrate::table::Table;

use crate::fs::{
    counters,
    sysctls::{self, CACHE_PAGES},
};

const PAGE: u64 = PAGE_LEN as u64;
const SEGMENT_PAGES: u64 = 256;
/// Bounds the time that an insertion into the sorted table takes.
const SEGMENTS_MAX: usize = 1 << 15;
/// Nothing is added while less than this fraction of the memory is available, because the kernel
/// would make room by paging programs out.
const AVAILABLE_DIVISOR: u64 = 8;

/// One version of a regular file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) home: Slot,
    pub(super) version: u64,
    pub(super) size: u64,
}

/// The home, the version, and the number of the segment.
type Key = (u8, u64, u64);

struct Segment {
    is_referenced: AtomicBool,
    pages: Mutex<Vec<Option<Counted>>>,
}

struct Counted(CachePage);

impl Counted {
    fn new(data: &[u8]) -> Option<Self> {
        let page = CachePage::new(data)?;
        CACHE_PAGES.fetch_add(1, Ordering::Relaxed);
        Some(Self(page))
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        CACHE_PAGES.fetch_sub(1, Ordering::Relaxed);
    }
}

#[derive(Default)]
struct Segments {
    table: Table<Key, Arc<Segment>>,
    /// The segment that the clock has looked at last.
    hand: Key,
}

impl Segments {
    /// Removes the next segment that has not been read since the clock last passed it.
    fn evict(&mut self) -> Option<Arc<Segment>> {
        for _ in 0..self.table.len() {
            let (key, segment) = self.table.after(self.hand).chain(self.table.iter()).next()?;
            self.hand = key;
            if !segment.is_referenced.swap(false, Ordering::Relaxed) {
                return self.table.remove(key);
            }
        }
        let (key, _) = self.table.after(self.hand).chain(self.table.iter()).next()?;
        self.table.remove(key)
    }
}

struct Cache {
    segments: Mutex<Segments>,
    shrinker: Mutex<Option<Shrinker>>,
}

static CACHE: Global<Cache> = Global::new();

pub(super) fn load() -> Result {
    let cache = CACHE.set(Cache {
        segments: Mutex::new(lock_class!(c"holon-tree-cache"), Segments::default())?,
        shrinker: Mutex::new(lock_class!(c"holon-tree-shrinker"), None)?,
    })?;
    let shrinker = Shrinker::new(c"holon-content", cache, SEGMENT_PAGES as u32 / 2)?;
    *cache.shrinker.lock() = Some(shrinker);
    Ok(())
}

pub(super) fn unload(token: &Unloading) {
    drop(CACHE.get().map(|cache| cache.shrinker.lock().take()));
    CACHE.clear(token);
}

/// Evicts segments until the cache is within its limits.
pub(crate) fn trim() {
    let Some(cache) = CACHE.get() else { return };
    let next = || {
        let mut segments = cache.segments.lock();
        let is_over = CACHE_PAGES.load(Ordering::Relaxed) > sysctls::cache_pages_max()
            || segments.table.len() > SEGMENTS_MAX;
        is_over.then(|| segments.evict())?
    };
    while next().is_some() {
        kapi::thread::cond_resched();
    }
}

/// The cache does not track memory nodes, so a shortage on any of them evicts from all.
impl Reclaim for Cache {
    fn count(&self, _node: u32) -> u64 {
        CACHE_PAGES.load(Ordering::Relaxed)
    }

    fn scan(&self, _node: u32, pages: u64) -> Option<u64> {
        let (mut segments, mut freed) = (self.segments.try_lock()?, 0);
        while freed < pages {
            let Some(segment) = segments.evict() else { break };
            // A segment that is in use is freed by its last user.
            let held = segment.pages.try_lock().map(|all| all.iter().flatten().count());
            freed += held.unwrap_or(0) as u64;
        }
        Some(freed)
    }
}

impl Content {
    fn key(&self, offset: u64) -> Key {
        (self.home.get(), self.version, offset / PAGE / SEGMENT_PAGES)
    }

    fn segment(&self, offset: u64) -> Option<Arc<Segment>> {
        CACHE.get()?.segments.lock().table.get(self.key(offset)).cloned()
    }

    fn segment_or_new(&self, offset: u64) -> Option<Arc<Segment>> {
        self.segment(offset).or_else(|| {
            let first = offset / PAGE / SEGMENT_PAGES * SEGMENT_PAGES;
            let len = self.size.div_ceil(PAGE).checked_sub(first)?.min(SEGMENT_PAGES);
            let pages = default_vec(len as usize).ok()?;
            let pages = Mutex::new(lock_class!(c"holon-tree-segment"), pages).ok()?;
            let new = shared(Segment { is_referenced: false.into(), pages }).ok()?;
            let table = &mut CACHE.get()?.segments.lock().table;
            if table.get(self.key(offset)).is_none() {
                table.insert(self.key(offset), new).ok()?;
            }
            table.get(self.key(offset)).cloned()
        })
    }

    /// Copies the cached pages at the beginning of a range, and returns the offset after them. The
    /// range starts at a page boundary, and ends at one or at the end of the file.
    pub(super) fn read(&self, range: Range<u64>, to: &mut Buffers<'_>) -> u64 {
        let mut offset = range.start;
        while let Some(segment) = (offset < range.end).then(|| self.segment(offset)).flatten() {
            let (pages, before) = (segment.pages.lock(), offset);
            for page in pages.iter().skip(index(offset)).map_while(Option::as_ref) {
                let len = (range.end - offset).min(PAGE) as usize;
                offset += to.put(&page.0.bytes()[..len]) as u64;
                if offset == range.end {
                    break;
                }
            }
            if offset == before {
                break;
            }
            segment.is_referenced.store(true, Ordering::Relaxed);
        }
        counters::CACHED_BYTES.add(offset - range.start);
        offset
    }

    /// Where the cached pages at the end of a range begin, within the range's last segment.
    pub(super) fn cached_from(&self, range: Range<u64>) -> u64 {
        let Some(last) = range.clone().next_back() else { return range.end };
        let Some(segment) = self.segment(last) else { return range.end };
        let pages = segment.pages.lock();
        let before = pages.get(..=index(last)).unwrap_or_default();
        let cached = before.iter().rev().take_while(|page| page.is_some()).count() as u64;
        ((last / PAGE + 1 - cached) * PAGE).clamp(range.start, range.end)
    }

    /// Adds the whole pages among data that was read at a page boundary, as far as memory allows.
    pub(super) fn store(&self, start: u64, data: &[u8]) {
        let memory = Memory::now();
        if sysctls::cache_pages_max() == 0 || memory.available < memory.total / AVAILABLE_DIVISOR {
            return;
        }
        for (offset, page) in (start..self.size).step_by(PAGE_LEN).zip(data.chunks(PAGE_LEN)) {
            let is_whole = page.len() as u64 == (self.size - offset).min(PAGE);
            let Some(segment) = is_whole.then(|| self.segment_or_new(offset)).flatten() else {
                break;
            };
            let mut pages = segment.pages.lock();
            if let Some(place @ None) = pages.get_mut(index(offset)) {
                *place = Counted::new(page);
            }
        }
        trim();
    }
}

/// The place of a page within its segment.
fn index(offset: u64) -> usize {
    (offset / PAGE % SEGMENT_PAGES) as usize
}
