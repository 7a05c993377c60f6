//! Shrinkers, and queries about reclaim, memory cgroups and NUMA nodes.

use core::{
    ffi::{c_void, CStr},
    ptr::NonNull,
};

use rust_alloc::boxed::Box;

use crate::{
    alloc::boxed,
    errno::{Errno, Result},
    mm::page::Page,
    raw,
};

/// The callbacks of a shrinker. They run in kswapd or in any allocating task, which may hold
/// arbitrary locks, so they must not block on a lock whose holder may allocate. Other short waits
/// are acceptable, except in kswapd.
pub trait Reclaim: Sync {
    /// The number of reclaimable pages on a NUMA node.
    fn count(&self, node: u32) -> u64;
    /// Tries to free `pages` pages, and returns the number freed on `node`, or `None` if this
    /// context cannot reclaim. `None` or a short count ends the current scan of this shrinker.
    fn scan(&self, node: u32, pages: u64) -> Option<u64>;
}

type Data = &'static (dyn Reclaim + Send);

/// A registered shrinker. Dropping it waits for running callbacks.
///
/// # Invariants
/// This value owns the shrinker `raw` and the box `data`, which is the shrinker's private data.
pub struct Shrinker {
    raw: NonNull<raw::kpi_shrinker>,
    data: *mut Data,
}

// SAFETY: any task may free a shrinker, and the callbacks are `Sync`.
unsafe impl Send for Shrinker {}

impl Shrinker {
    /// Registers a shrinker that is asked for up to `batch` pages per call.
    pub fn new(name: &'static CStr, reclaim: Data, batch: u32) -> Result<Self> {
        let data: *mut Data = Box::into_raw(boxed(reclaim)?);
        // SAFETY: `name` is a C string, and `data` stays valid until the shrinker is freed.
        let raw = unsafe { raw::kpi_shrinker_new(name.as_ptr(), data.cast(), batch) };
        match NonNull::new(raw) {
            Some(raw) => Ok(Self { raw, data }),
            None => {
                // SAFETY: registration failed, so this is the only pointer to the box.
                drop(unsafe { Box::from_raw(data) });
                Err(Errno::ENOMEM)
            }
        }
    }
}

/// Whether the current task may wait for eviction. Kernel threads and `PF_MEMALLOC` tasks may not,
/// because eviction could depend on them.
pub fn may_wait_for_eviction() -> bool {
    // SAFETY: this only reads the state of the current task.
    unsafe { raw::kpi_may_wait_for_eviction() }
}

/// Whether shrinkers have freed enough pages for the current task's reclaim pass.
pub fn is_reclaim_done() -> bool {
    // SAFETY: this only reads the state of the current task.
    unsafe { raw::kpi_reclaim_is_done() }
}

/// Whether the current task is kswapd. Blocking it forces other tasks into direct reclaim.
pub fn is_kswapd() -> bool {
    // SAFETY: this only reads the state of the current task.
    unsafe { raw::kpi_is_kswapd() }
}

/// The lowest `memory.max` of the current task's cgroup and its ancestors, in pages. Device pages
/// are charged against it too.
pub fn memcg_max_pages() -> u64 {
    // SAFETY: the shim reads the current task's cgroup under RCU.
    unsafe { raw::kpi_memcg_max_pages() }
}

/// A mask of the NUMA nodes that have no zone above its high watermark. Nodes 63 and higher share
/// the top bit. All bits are set if only one node has memory.
pub fn low_numa_nodes() -> u64 {
    // SAFETY: this only reads zone counters.
    unsafe { raw::kpi_numa_low_nodes() }
}

/// The NUMA node of a page.
pub fn numa_node_of(page: &Page) -> u32 {
    // SAFETY: `Page::bytes` returns an address in the direct map.
    unsafe { raw::kpi_virt_to_nid(page.bytes().as_ptr().cast()) }
}

impl Drop for Shrinker {
    fn drop(&mut self) {
        // SAFETY: `self` owns both. `shrinker_free` waits for running callbacks, so the box is
        // unused when it is freed.
        unsafe {
            raw::kpi_shrinker_free(self.raw.as_ptr());
            drop(Box::from_raw(self.data));
        }
    }
}

/// # Safety
/// `data` must be the private data of a registered [`Shrinker`].
unsafe fn reclaim<'a>(data: *mut c_void) -> &'a (dyn Reclaim + Send) {
    // SAFETY: the caller guarantees that `data` points to a live `Data`.
    unsafe { *data.cast::<Data>() }
}

/// # Safety
/// `data` must be the private data of a registered [`Shrinker`].
#[no_mangle]
unsafe extern "C" fn kapi_shrinker_count(data: *mut c_void, node: u32) -> u64 {
    // SAFETY: the shrinker stays registered while its callback runs.
    unsafe { reclaim(data) }.count(node)
}

/// # Safety
/// `data` must be the private data of a registered [`Shrinker`].
#[no_mangle]
unsafe extern "C" fn kapi_shrinker_scan(data: *mut c_void, node: u32, pages: u64) -> i64 {
    // SAFETY: the shrinker stays registered while its callback runs.
    let freed = unsafe { reclaim(data) }.scan(node, pages);
    freed.and_then(|freed| i64::try_from(freed).ok()).unwrap_or(-1)
}
