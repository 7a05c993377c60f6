//! The module's memory: `kvmalloc` behind Rust's allocator.
//!
//! May sleep: never allocate with a spin lock held. Any allocation can fail, however small, in a
//! task that the OOM killer has chosen; one that can't say so ends in the panic handler. So use
//! what is here, and `try_reserve` before a list grows.

use core::{
    alloc::{AllocError, Allocator, GlobalAlloc, Layout},
    fmt,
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

// SAFETY: kvmalloc gives null or an unused block of at least the size asked for, aligned as
// `padded` says; kvfree takes what kvmalloc gave.
unsafe impl GlobalAlloc for KernelAlloc {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if fault_injection::is_due_in_program() {
            return ptr::null_mut();
        }
        // SAFETY: no condition on the caller.
        unsafe { raw::kpi_alloc(padded(layout), false) }.cast()
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if fault_injection::is_due_in_program() {
            return ptr::null_mut();
        }
        // SAFETY: as above.
        unsafe { raw::kpi_alloc(padded(layout), true) }.cast()
    }

    unsafe fn dealloc(&self, p: *mut u8, _layout: Layout) {
        // SAFETY: the caller got `p` from us and gives it up.
        unsafe { raw::kpi_free(p.cast()) }
    }

    unsafe fn realloc(&self, p: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let Ok(wanted) = Layout::from_size_align(size, layout.align()) else {
            return ptr::null_mut();
        };
        if size > layout.size() && fault_injection::is_due_in_program() {
            return ptr::null_mut();
        }
        // SAFETY: the caller got `p` from us; kvrealloc keeps its content and, if it fails, it.
        unsafe { raw::kpi_realloc(p.cast(), padded(wanted)) }.cast()
    }
}

/// A value in a box, or `ENOMEM`.
pub fn boxed<T>(value: T) -> Result<Box<T>> {
    Box::try_new(value).map_err(|_| Errno::ENOMEM)
}

/// A value that can be shared, or `ENOMEM`.
pub fn shared<T>(value: T) -> Result<Arc<T>> {
    Arc::try_new(value).map_err(|_| Errno::ENOMEM)
}

/// Allocates from the memory cgroup of the calling task. [`KernelAlloc`] can free its blocks.
struct Charged;

// SAFETY: as for `KernelAlloc`. It has no state, so a block outlives any instance.
unsafe impl Allocator for Charged {
    fn allocate(&self, layout: Layout) -> core::result::Result<NonNull<[u8]>, AllocError> {
        if fault_injection::is_due_in_program() {
            return Err(AllocError);
        }
        // SAFETY: no condition on the caller.
        let block = unsafe { raw::kpi_alloc_charged(padded(layout).max(layout.align())) };
        let block = NonNull::new(block.cast()).ok_or(AllocError)?;
        Ok(NonNull::slice_from_raw_parts(block, layout.size()))
    }

    unsafe fn deallocate(&self, block: NonNull<u8>, _layout: Layout) {
        // SAFETY: the caller got the block from us and gives it up.
        unsafe { raw::kpi_free(block.as_ptr().cast()) }
    }
}

/// As [`shared`], charged to the caller's memory cgroup: for objects that a program can pile up.
pub fn shared_charged<T>(value: T) -> Result<Arc<T>> {
    let charged = Arc::try_new_in(value, Charged).map_err(|_| Errno::ENOMEM)?;
    // SAFETY: an `Arc`'s own pointer. The global allocator frees with the same function.
    Ok(unsafe { Arc::from_raw(Arc::into_raw_with_allocator(charged).0) })
}

/// As [`copied_vec`], charged to the caller's memory cgroup.
pub fn copied_vec_charged(bytes: &[u8]) -> Result<Vec<u8>> {
    let mut copy = Vec::new_in(Charged);
    copy.try_reserve_exact(bytes.len())?;
    copy.extend_from_slice(bytes);
    let mut copy = ManuallyDrop::new(copy);
    // SAFETY: a vector's own parts. The global allocator resizes and frees the same blocks.
    Ok(unsafe { Vec::from_raw_parts(copy.as_mut_ptr(), copy.len(), copy.capacity()) })
}

/// Text that is written piece by piece; without memory for more, writing fails.
#[derive(Default)]
pub struct Text(Vec<u8>);

impl Text {
    /// What was written.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Write for Text {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.try_reserve(text.len()).map_err(|_| fmt::Error)?;
        self.0.extend_from_slice(text.as_bytes());
        Ok(())
    }
}

/// A vector of `len` zero bytes, or `ENOMEM`.
pub fn zeroed_vec(len: usize) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    bytes.try_reserve_exact(len)?;
    bytes.resize(len, 0);
    Ok(bytes)
}

/// An empty vector with room for `len` bytes, if there is memory: without waiting for it, and
/// leaving the reserves alone.
pub fn vec_now(len: usize) -> Option<Vec<u8>> {
    if len == 0 {
        return Some(Vec::new());
    }
    // SAFETY: no condition on the caller.
    let block = unsafe { raw::kpi_alloc_now(len) }.cast::<u8>();
    if block.is_null() {
        return None;
    }
    // SAFETY: a block of `len` bytes that is ours, which this module's allocator can free.
    Some(unsafe { Vec::from_raw_parts(block, 0, len) })
}

/// A vector with a copy of `bytes`, or `ENOMEM`.
pub fn copied_vec(bytes: &[u8]) -> Result<Vec<u8>> {
    let mut copy = Vec::new();
    copy.try_reserve_exact(bytes.len())?;
    copy.extend_from_slice(bytes);
    Ok(copy)
}

/// The machine's memory, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Memory {
    /// What programs could still be given without paging out.
    pub available: u64,
    /// All of it.
    pub total: u64,
    /// Pages of files.
    pub files: u64,
    /// Pages of files that came back soon after the kernel threw them out: a counter.
    pub files_back: u64,
}

impl Memory {
    /// As it is now.
    pub fn now() -> Self {
        // SAFETY: no condition on the caller.
        unsafe {
            Self {
                available: raw::kpi_memory_available(),
                total: raw::kpi_memory_total(),
                files: raw::kpi_memory_files(),
                files_back: raw::kpi_memory_files_back(),
            }
        }
    }
}

/// While it lives, the calling task's allocations may use the kernel's reserves: for page-out only.
pub struct NoReclaim {
    cookie: u32,
    // Not to be sent: it belongs to the calling task.
    _task: core::marker::PhantomData<*mut ()>,
}

impl NoReclaim {
    /// Begins the scope.
    pub fn enter() -> Self {
        // SAFETY: no condition on the caller.
        let cookie = unsafe { raw::kpi_noreclaim_enter() };
        Self { cookie, _task: core::marker::PhantomData }
    }
}

impl Drop for NoReclaim {
    fn drop(&mut self) {
        // SAFETY: the cookie is from this task's enter.
        unsafe { raw::kpi_noreclaim_exit(self.cookie) }
    }
}

/// A list of so many default values, or `ENOMEM`.
pub fn default_vec<T: Default>(len: usize) -> Result<Vec<T>> {
    collected((0..len).map(|_| Ok(T::default())))
}

/// A list of all, or the first error, or `ENOMEM`.
pub fn collected<T>(items: impl IntoIterator<Item = Result<T>>) -> Result<Vec<T>> {
    let (items, mut list) = (items.into_iter(), Vec::new());
    list.try_reserve_exact(items.size_hint().0)?;
    for item in items {
        list.try_reserve(1)?;
        list.push(item?);
    }
    Ok(list)
}
