//! The pool's size. It grows by chunks, and is given back when the module goes.

use core::sync::atomic::{AtomicU64, Ordering};

use kapi::{
    lock_class,
    mm::page::{pool_grow, pool_release, pool_stat, PoolStat},
    module::Unloading,
    Errno, Global, Mutex, Result,
};

/// A chunk of the pool: its page descriptors are 2 MiB.
const CHUNK_MB: u64 = 128;
/// Frames that are kept free for pages that go out, where nothing may be allocated: half a chunk,
/// so that there is time to make another although memory is gone.
pub(crate) const AHEAD: u64 = CHUNK_MB << 20 >> 13;

/// Maximum memory, in MiB, that this node's processes may have on other nodes in total, whether
/// swapped out or not yet fetched after a move. The page descriptors for it take 1/64 of that size
/// in local memory.
pub(crate) static MAX_MB: AtomicU64 = AtomicU64::new(16 * 1024);

/// Whoever grows the pool has it.
static GROWING: Global<Mutex<()>> = Global::new();

pub(super) fn load() -> Result {
    GROWING.set(Mutex::new(lock_class!(c"holon-pool"), ())?).map(drop)
}

pub(super) fn unload(token: &Unloading) {
    GROWING.clear(token);
}

/// Gives the pool back. Waits for those who are giving up a frame: whom they tell must outlast it.
pub(crate) fn release(token: &Unloading) {
    if let Err(errno) = pool_release(token) {
        log::error!("cannot release the device page pool: {errno}");
    }
}

/// Bytes of the next chunk; `ENOMEM` at the pool's limit.
fn next_chunk(stat: PoolStat) -> Result<u64> {
    let max = MAX_MB.load(Ordering::Relaxed);
    let have = stat.pages >> 8;
    (have + CHUNK_MB <= max).then_some(CHUNK_MB << 20).ok_or(Errno::ENOMEM)
}

fn free(stat: PoolStat) -> u64 {
    stat.pages.saturating_sub(stat.used)
}

/// Whether the pool is to grow before it is empty.
pub(crate) fn is_short() -> bool {
    free(pool_stat()) < AHEAD
}

/// Has the pool grow before it is empty. May sleep and allocate, so it may wait for pages to go:
/// not for the thread that has them go.
pub(crate) fn grow_ahead() -> Result {
    let _one_at_a_time = GROWING.get().ok_or(Errno::ENODEV)?.lock();
    let stat = pool_stat();
    if free(stat) >= AHEAD {
        return Ok(());
    }
    pool_grow(next_chunk(stat)?)
}

/// Adds a chunk, unless there are so many free frames by now.
pub(crate) fn grow(frames: u64) -> Result {
    let _one_at_a_time = GROWING.get().ok_or(Errno::ENODEV)?.lock_killable()?;
    let stat = pool_stat();
    if free(stat) >= frames {
        return Ok(());
    }
    let bytes = next_chunk(stat)?;
    pool_grow(bytes).inspect_err(|errno| log::error!("cannot grow the device page pool: {errno}"))
}
