//! The global allocator, based on `kvmalloc`, and helpers for fallible allocation.
//!
//! Allocation may sleep, so it is forbidden under a spinlock. Even a small allocation can fail in
//! an OOM victim, and an infallible one such as `Box::new` then panics. Use these helpers instead,
//! and call `try_reserve` before growing a collection.

use core::{
    alloc::{AllocError, Allocator, GlobalAlloc, Layout},
    mem::ManuallyDrop,
    ptr::{self, NonNull},
};

use rust_alloc::{boxed::Box, sync::Arc, vec::Vec};

use crate::{
    errno::{Errno, Result},
    fault_injection, raw,
};

struct KernelAlloc;

#[global_allocator]
static ALLOC: KernelAlloc = KernelAlloc;

/// The kernel aligns a block to the lowest set bit of its size, so a padded size is enough.
fn padded(layout: Layout) -> usize {
    layout.pad_to_align().size()
}

// SAFETY: kvmalloc returns null or an unused block of at least the requested size, aligned as
// `padded` describes. kvfree accepts any such block.
unsafe impl GlobalAlloc for KernelAlloc {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if fault_injection::should_fail_heap() {
            return ptr::null_mut();
        }
        // SAFETY: the function has no preconditions.
        unsafe { raw::kpi_alloc(padded(layout), false) }.cast()
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if fault_injection::should_fail_heap() {
            return ptr::null_mut();
        }
        // SAFETY: as above.
        unsafe { raw::kpi_alloc(padded(layout), true) }.cast()
    }

    unsafe fn dealloc(&self, p: *mut u8, _layout: Layout) {
        // SAFETY: `p` came from this allocator, and the caller no longer uses it.
        unsafe { raw::kpi_free(p.cast()) }
    }

    unsafe fn realloc(&self, p: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let Ok(wanted) = Layout::from_size_align(size, layout.align()) else {
            return ptr::null_mut();
        };
        if size > layout.size() && fault_injection::should_fail_heap() {
            return ptr::null_mut();
        }
        // SAFETY: `p` came from this allocator. kvrealloc preserves the contents, and leaves the
        // block valid if it fails.
        unsafe { raw::kpi_realloc(p.cast(), padded(wanted)) }.cast()
    }
}

/// A fallible `Box::new`.
pub fn boxed<T>(value: T) -> Result<Box<T>> {
    Box::try_new(value).map_err(|_| Errno::ENOMEM)
}

/// A fallible `Arc::new`.
pub fn shared<T>(value: T) -> Result<Arc<T>> {
    Arc::try_new(value).map_err(|_| Errno::ENOMEM)
}

/// Allocates from the memory cgroup of the calling task. [`KernelAlloc`] can free its blocks.
struct Charged;

// SAFETY: as for `KernelAlloc`. It has no state, so a block outlives any instance.
unsafe impl Allocator for Charged {
    fn allocate(&self, layout: Layout) -> core::result::Result<NonNull<[u8]>, AllocError> {
        if fault_injection::should_fail_heap() {
            return Err(AllocError);
        }
        // SAFETY: the function has no preconditions.
        let block = unsafe { raw::kpi_alloc_charged(padded(layout).max(layout.align())) };
        let block = NonNull::new(block.cast()).ok_or(AllocError)?;
        Ok(NonNull::slice_from_raw_parts(block, layout.size()))
    }

    unsafe fn deallocate(&self, block: NonNull<u8>, _layout: Layout) {
        // SAFETY: the block came from this allocator, and the caller no longer uses it.
        unsafe { raw::kpi_free(block.as_ptr().cast()) }
    }
}

/// Like [`shared`], but charged to the caller's memory cgroup. Use it for objects that a program
/// can create in large numbers.
pub fn shared_charged<T>(value: T) -> Result<Arc<T>> {
    let charged = Arc::try_new_in(value, Charged).map_err(|_| Errno::ENOMEM)?;
    // SAFETY: an `Arc`'s own pointer. The global allocator frees with the same function.
    Ok(unsafe { Arc::from_raw(Arc::into_raw_with_allocator(charged).0) })
}

/// Like [`copied_vec`], but charged to the caller's memory cgroup.
pub fn copied_vec_charged(bytes: &[u8]) -> Result<Vec<u8>> {
    let mut copy = Vec::new_in(Charged);
    copy.try_reserve_exact(bytes.len())?;
    copy.extend_from_slice(bytes);
    let mut copy = ManuallyDrop::new(copy);
    // SAFETY: a vector's own parts. The global allocator resizes and frees the same blocks.
    Ok(unsafe { Vec::from_raw_parts(copy.as_mut_ptr(), copy.len(), copy.capacity()) })
}

/// A vector of `len` zero bytes, or `ENOMEM`.
pub fn zeroed_vec(len: usize) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    bytes.try_reserve_exact(len)?;
    bytes.resize(len, 0);
    Ok(bytes)
}

/// Allocates an empty vector of capacity `len`, without sleeping or using the emergency reserves.
pub fn vec_nowait(len: usize) -> Option<Vec<u8>> {
    if len == 0 {
        return Some(Vec::new());
    }
    // SAFETY: the function has no preconditions.
    let block = unsafe { raw::kpi_alloc_nowait(len) }.cast::<u8>();
    if block.is_null() {
        return None;
    }
    // SAFETY: we own this block of `len` bytes, and the global allocator can free it.
    Some(unsafe { Vec::from_raw_parts(block, 0, len) })
}

/// A vector with a copy of `bytes`, or `ENOMEM`.
pub fn copied_vec(bytes: &[u8]) -> Result<Vec<u8>> {
    let mut copy = Vec::new();
    copy.try_reserve_exact(bytes.len())?;
    copy.extend_from_slice(bytes);
    Ok(copy)
}

/// A snapshot of this node's memory statistics.
#[derive(Clone, Copy, Debug)]
pub struct Memory {
    /// The bytes available to programs without swapping.
    pub available: u64,
    /// Total RAM in bytes.
    pub total: u64,
    /// The number of pages on the file LRU lists.
    pub file_pages: u64,
    /// The number of file page refaults since boot.
    pub file_refaults: u64,
}

impl Memory {
    /// Reads the current values.
    pub fn now() -> Self {
        // SAFETY: the function has no preconditions.
        unsafe {
            Self {
                available: raw::kpi_memory_available(),
                total: raw::kpi_memory_total(),
                file_pages: raw::kpi_memory_file_pages(),
                file_refaults: raw::kpi_memory_file_refaults(),
            }
        }
    }
}

/// A `PF_MEMALLOC` scope, in which allocations may use the emergency reserves. Only for page-out.
pub struct NoReclaim {
    cookie: u32,
    // Not `Send`, because the flag belongs to the current task.
    _task: core::marker::PhantomData<*mut ()>,
}

impl NoReclaim {
    /// Begins the scope.
    pub fn enter() -> Self {
        // SAFETY: the function has no preconditions.
        let cookie = unsafe { raw::kpi_noreclaim_enter() };
        Self { cookie, _task: core::marker::PhantomData }
    }
}

impl Drop for NoReclaim {
    fn drop(&mut self) {
        // SAFETY: this task obtained the cookie in `enter`.
        unsafe { raw::kpi_noreclaim_exit(self.cookie) }
    }
}

/// A vector of `len` default values, or `ENOMEM`.
pub fn default_vec<T: Default>(len: usize) -> Result<Vec<T>> {
    collected((0..len).map(|_| Ok(T::default())))
}

/// Collects the items into a vector. Fails with the first error, or with `ENOMEM`.
pub fn collected<T>(items: impl IntoIterator<Item = Result<T>>) -> Result<Vec<T>> {
    let (items, mut list) = (items.into_iter(), Vec::new());
    list.try_reserve_exact(items.size_hint().0)?;
    for item in items {
        list.try_reserve(1)?;
        list.push(item?);
    }
    Ok(list)
}
