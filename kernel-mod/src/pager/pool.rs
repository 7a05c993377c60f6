//! Sizes the pool of frames, which grows in chunks and is freed only when the module is unloaded.
//!
//! Growing allocates memory under [`GROW_LOCK`], and that allocation may wait for the evictor. The
//! evictor must therefore never grow the pool: another thread calls [`refill`] ahead of demand.

use core::sync::atomic::{AtomicU64, Ordering};

use kapi::{
    lock_class,
    mm::page::{pool_grow, pool_release, pool_stat, PoolStat},
    module::Unloading,
    Errno, Global, Mutex, Result,
};

/// The remote memory that one chunk represents. Its page descriptors take 2 MiB.
const CHUNK_MB: u64 = 128;
/// The number of frames to keep free for the eviction path, which must not allocate. Half a chunk
/// lets eviction continue while the next chunk is allocated under memory pressure.
pub(crate) const LOW_WATERMARK: u64 = CHUNK_MB << 20 >> 13;

/// Maximum memory, in MiB, that this node's processes may have on other nodes in total, whether
/// swapped out or not yet fetched after a move. The page descriptors for it take 1/64 of that size
/// in local memory.
pub(crate) static MAX_MB: AtomicU64 = AtomicU64::new(16 * 1024);

/// Prevents tasks that see the same shortage from adding a chunk each.
static GROW_LOCK: Global<Mutex<()>> = Global::new();

pub(super) fn load() -> Result {
    GROW_LOCK.set(Mutex::new(lock_class!(c"holon-pool"), ())?).map(drop)
}

pub(super) fn unload(token: &Unloading) {
    GROW_LOCK.clear(token);
}

/// Frees the pool. This waits for running `pages_freed` callbacks, so the state that they use must
/// be dropped only afterwards.
pub(crate) fn release(token: &Unloading) {
    if let Err(errno) = pool_release(token) {
        log::error!("cannot release the device page pool: {errno}");
    }
}

/// Returns the size of the next chunk in bytes, or `ENOMEM` if it would exceed [`MAX_MB`].
fn next_chunk(stat: PoolStat) -> Result<u64> {
    let max = MAX_MB.load(Ordering::Relaxed);
    let size_mb = stat.pages >> 8;
    (size_mb + CHUNK_MB <= max).then_some(CHUNK_MB << 20).ok_or(Errno::ENOMEM)
}

fn free_frames(stat: PoolStat) -> u64 {
    stat.pages.saturating_sub(stat.used)
}

/// Whether the pool needs a [`refill`].
pub(crate) fn is_low() -> bool {
    free_frames(pool_stat()) < LOW_WATERMARK
}

/// Adds a chunk if fewer than [`LOW_WATERMARK`] frames are free. The evictor must not call this.
pub(crate) fn refill() -> Result {
    let _guard = GROW_LOCK.get().ok_or(Errno::ENODEV)?.lock();
    let stat = pool_stat();
    if free_frames(stat) >= LOW_WATERMARK {
        return Ok(());
    }
    pool_grow(next_chunk(stat)?)
}

/// Adds one chunk, unless at least `frames` frames are free once the lock has been taken.
pub(crate) fn grow(frames: u64) -> Result {
    let _guard = GROW_LOCK.get().ok_or(Errno::ENODEV)?.lock_killable()?;
    let stat = pool_stat();
    if free_frames(stat) >= frames {
        return Ok(());
    }
    let bytes = next_chunk(stat)?;
    pool_grow(bytes).inspect_err(|errno| log::error!("cannot grow the device page pool: {errno}"))
}
