//! Sizes the pool of frames, which grows in chunks and is freed only when the module is unloaded.
//!
//! Growing allocates memory under [`GROW_LOCK`], and that allocation may wait for the evictor. The
//! evictor must therefore never grow the pool: another thread calls [`refill`] ahead of demand.

use core::sync::atomic::{AtomicU64, Ordering};

use kapi::{
    alloc::Memory,
    lock_class,
    mm::page::{pool_grow, pool_release, pool_stat, PoolStat},
    module::Unloading,
    Errno, Global, Mutex, Result,
};

/// The remote memory that the smallest chunk represents. Its page descriptors take 2 MiB.
const CHUNK_MB: u64 = 128;
/// The same for the largest. The kernel's search for free physical addresses takes a time that is
/// quadratic in the number of chunks, so those for a large process double in size up to this.
const LARGE_CHUNK_MB: u64 = 4096;
/// The least room for swapped-out pages that the default of [`MAX_MB`] leaves.
const SWAP_ROOM_MB: u64 = 16 * 1024;
/// The error if [`MAX_MB`] is reached. No other step of a restore can fail with it.
pub(crate) const FULL: Errno = Errno::EXFULL;
/// The number of frames to keep free for the eviction path, which must not allocate. Half a chunk
/// lets eviction continue while the next chunk is allocated under memory pressure.
pub(crate) const LOW_WATERMARK: u64 = CHUNK_MB << 20 >> 13;

/// Maximum memory, in MiB, that this node's processes may have on other nodes in total, whether
/// swapped out or not yet fetched after a move. It starts as twice the node's memory, but at least
/// 16384 more than that memory. The pool of page descriptors grows on demand and never shrinks.
/// It takes 18 MiB of local memory for each GiB.
pub(crate) static MAX_MB: AtomicU64 = AtomicU64::new(0);

/// Prevents tasks that see the same shortage from adding a chunk each.
static GROW_LOCK: Global<Mutex<()>> = Global::new();

pub(super) fn load() -> Result {
    // Arriving processes can fill the memory, in addition to what has been swapped out.
    let memory_mb = Memory::now().total >> 20;
    MAX_MB.store(memory_mb + memory_mb.max(SWAP_ROOM_MB), Ordering::Relaxed);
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

/// By how much the pool may grow, as a multiple of [`CHUNK_MB`]. Fails with [`FULL`] instead of 0.
fn room_mb(stat: PoolStat) -> Result<u64> {
    let room = MAX_MB.load(Ordering::Relaxed).saturating_sub(stat.pages >> 8);
    Some(room - room % CHUNK_MB).filter(|room| *room != 0).ok_or(FULL)
}

/// Fails with [`FULL`] if this many more frames in use would exceed [`MAX_MB`].
pub(crate) fn check_room(frames: u64) -> Result {
    let fits = pool_stat().used.saturating_add(frames) <= MAX_MB.load(Ordering::Relaxed) << 8;
    fits.then_some(()).ok_or(FULL)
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
    room_mb(stat).and_then(|_| pool_grow(CHUNK_MB << 20))
}

/// Adds one chunk, unless at least `frames` frames are free once the lock has been taken.
pub(crate) fn grow(frames: u64) -> Result {
    let _guard = GROW_LOCK.get().ok_or(Errno::ENODEV)?.lock_killable()?;
    let stat = pool_stat();
    if free_frames(stat) >= frames {
        return Ok(());
    }
    let large_mb = (stat.pages >> 8).min(LARGE_CHUNK_MB).min(room_mb(stat)?);
    if large_mb > CHUNK_MB && pool_grow(large_mb << 20).is_ok() {
        return Ok(());
    }
    pool_grow(CHUNK_MB << 20)
        .inspect_err(|errno| log::error!("cannot grow the device page pool: {errno}"))
}
