//! Drives [`vm_remote::shared`], so that a page which forked processes share is sent only once.
//!
//! The cache consists of copies, which no process maps. It gives them up when they expire, when
//! their source goes down, and to a shrinker.

use alloc::{collections::VecDeque, vec::Vec};

use kapi::{
    alloc::Memory,
    clock, lock_class,
    mm::{
        cache_page::{digest, CachePage},
        page::PAGE_LEN,
        shrinker::{Reclaim, Shrinker},
    },
    thread::{self, KThread},
    wait::Mode,
    Mutex, Result, SpinLock, WaitQueue,
};
use netproto::{
    msg::page::{GetFlags, PageData, PageName},
    Duration, Slot,
};
use vm_remote::shared::{shrinker_size, Answer, PageCache, SentPages, SourcePage, SWEEP_STEPS};

use super::{fetch::to_core_duration, source::SourceSpace, stats, sysctls, Postcopy};
use crate::net::{now, page_checksum};

/// The thread that drops expired pages.
pub(super) const THREADS: usize = 1;

/// The cache uses at most this fraction of the node's memory.
const CACHE_DIVISOR: usize = 8;
const ARRIVALS_MAX: usize = 256;
const SWEEP_PERIOD: Duration = Duration::from_ms(2_000);
const SHRINKER_BATCH: u32 = 128;

/// The state of this node as a source and as a target.
pub(super) struct SharedPages {
    key: [u64; 2],
    sent: Mutex<SentPages>,
    cache: Mutex<PageCache<CachePage>>,
    /// Pages that have arrived in softirq context, where the cache cannot grow.
    arrivals: SpinLock<VecDeque<(Slot, PageName, CachePage)>>,
    /// Woken when the first page is recorded, and when `arrivals` is filling up.
    wake: WaitQueue,
}

impl SharedPages {
    #[inline(never)]
    pub(super) fn new() -> Result<Self> {
        let pages = Memory::now().total as usize / PAGE_LEN;
        let mut arrivals = VecDeque::new();
        arrivals.try_reserve_exact(ARRIVALS_MAX)?;
        Ok(Self {
            key: [clock::random(), clock::random()].map(u64::from_le_bytes),
            sent: Mutex::new(lock_class!(c"holon-sent"), SentPages::new(pages))?,
            cache: Mutex::new(lock_class!(c"holon-cache"), PageCache::new(pages / CACHE_DIVISOR))?,
            arrivals: SpinLock::new(lock_class!(c"holon-arrivals"), arrivals)?,
            wake: WaitQueue::new()?,
        })
    }

    /// Whether the reply for a page has to be decided by [`Self::answer`].
    pub(super) fn is_candidate(&self, page: &SourcePage) -> bool {
        (page.is_shared || stats::SHARED_SENT.get() != 0)
            && sysctls::shared_lifetime() != Duration::ZERO
            && self.sent.lock().is_candidate(page, now())
    }

    /// Decides how to reply for a page of `space`, of which `content` is a private copy.
    pub(super) fn answer(
        &self,
        space: &SourceSpace,
        page: &SourcePage,
        content: &[u8; PAGE_LEN],
        flags: GetFlags,
    ) -> Answer {
        let digest = digest(content, self.key);
        self.change_sent(|sent| sent.answer(page, digest, flags, &mut space.named.lock(), now()))
    }

    /// Keeps the content of a `Shared` reply, if memory allows.
    pub(super) fn keep(&self, from: Slot, data: &PageData, content: &[u8]) {
        let Ok(content) = <&[u8; PAGE_LEN]>::try_from(content) else { return };
        let mut cache = self.cache.lock();
        if let Some(mut page) = (!cache.is_full()).then(CachePage::new).flatten() {
            page.bytes_mut().copy_from_slice(content);
            cache.keep(from, data.name(), page, now());
            self.publish(&cache);
        }
    }

    /// Like [`Self::keep`], for a copy that was made in softirq context.
    pub(super) fn keep_later(&self, from: Slot, name: PageName, page: CachePage) {
        let mut arrivals = self.arrivals.lock();
        let waiting = arrivals.len();
        if waiting < ARRIVALS_MAX {
            arrivals.push_back((from, name, page));
        }
        drop(arrivals);
        if waiting == 0 || waiting == ARRIVALS_MAX / 2 {
            self.wake.wake_all();
        }
    }

    /// Passes a cached page to `take`. Returns false if it is absent or has another checksum.
    pub(super) fn with_cached(
        &self,
        from: Slot,
        (name, page_sum): (PageName, u32),
        take: impl FnOnce(&[u8; PAGE_LEN]),
    ) -> bool {
        self.change_cache(|cache| {
            let page = cache.get(from, name, now()).map(CachePage::bytes);
            page.filter(|page| page_checksum(*page) == page_sum).map(take).is_some()
        })
    }

    pub(super) fn peer_down(&self, slot: Slot) {
        self.change_sent(|sent| sent.forget(slot));
        self.change_cache(|cache| cache.forget(slot));
    }

    fn change_sent<R>(&self, change: impl FnOnce(&mut SentPages) -> R) -> R {
        let mut sent = self.sent.lock();
        let was_empty = sent.pages() == 0;
        let result = change(&mut sent);
        stats::SHARED_SENT.set(sent.pages() as u64);
        if was_empty && sent.pages() != 0 {
            self.wake.wake_all();
        }
        result
    }

    /// Moves the arrivals into the cache, and then calls `change`.
    fn change_cache<R>(&self, change: impl FnOnce(&mut PageCache<CachePage>) -> R) -> R {
        let mut cache = self.cache.lock();
        let next = || self.arrivals.lock().pop_front();
        for (from, name, page) in core::iter::from_fn(next).take(ARRIVALS_MAX) {
            cache.keep(from, name, page, now());
        }
        let result = change(&mut cache);
        self.publish(&cache);
        result
    }

    fn publish(&self, cache: &PageCache<CachePage>) {
        let was_empty = stats::SHARED_CACHED.get() == 0;
        stats::SHARED_CACHED.set(cache.pages() as u64);
        if was_empty && cache.pages() != 0 {
            self.wake.wake_all();
        }
    }

    fn is_empty(&self) -> bool {
        // Pages move from the arrivals to the cache, whose first page causes another wake-up.
        self.arrivals.lock().is_empty()
            && stats::SHARED_CACHED.get() == 0
            && stats::SHARED_SENT.get() == 0
    }

    fn run(&self) {
        let mut swept = now();
        // The loop checks all conditions again, so the reason for a wake-up does not matter.
        while !thread::should_stop() {
            let _ = self.wake.wait(Mode::Idle, None, || thread::should_stop() || !self.is_empty());
            let ready = || thread::should_stop() || self.arrivals.lock().len() > ARRIVALS_MAX / 2;
            let _ = self.wake.wait(Mode::Idle, Some(to_core_duration(SWEEP_PERIOD)), ready);
            self.change_cache(|_| ());
            if now().since(swept) >= SWEEP_PERIOD {
                swept = now();
                let lifetime = sysctls::shared_lifetime();
                for step in 0..SWEEP_STEPS {
                    self.change_sent(|sent| sent.expire(step, swept, lifetime));
                    self.change_cache(|cache| cache.expire(step, swept, lifetime));
                    thread::cond_resched();
                }
            }
        }
    }
}

/// The cache does not track NUMA nodes, so pressure on any of them shrinks it.
impl Reclaim for SharedPages {
    fn count(&self, _node: u32) -> u64 {
        let cached = stats::SHARED_CACHED.get();
        if cached == 0 {
            return 0;
        }
        let Memory { available, total, .. } = Memory::now();
        shrinker_size(cached, available / PAGE_LEN as u64, total / PAGE_LEN as u64)
    }

    fn scan(&self, _node: u32, pages: u64) -> Option<u64> {
        // The holder of the lock may be the task that is allocating.
        let mut cache = self.cache.try_lock()?;
        let freed = cache.evict(pages as usize);
        self.publish(&cache);
        Some(freed as u64)
    }
}

/// Starts the thread, which also owns the shrinker. `threads` must have spare capacity for it.
pub(super) fn start(postcopy: &'static Postcopy, threads: &mut Vec<KThread>) -> Result {
    let shrinker = Shrinker::new(c"holon-shared", &postcopy.shared, SHRINKER_BATCH)?;
    threads.push(KThread::spawn(c"holon-shared", move || {
        postcopy.shared.run();
        drop(shrinker);
    })?);
    Ok(())
}
