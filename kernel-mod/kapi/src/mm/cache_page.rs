//! Pages that hold a copy which a shrinker may discard, and digests of pages.

use core::ptr::NonNull;

use crate::{fault_injection, mm::page::PAGE_LEN, raw};

/// A page that counts as available memory. Its owner must free it when a shrinker asks.
///
/// # Invariants
/// This value owns `raw`, which came from `kpi_cache_page_alloc`.
pub struct CachePage {
    raw: NonNull<raw::page>,
}

// SAFETY: any task may access the page and free it.
unsafe impl Send for CachePage {}

impl CachePage {
    /// Allocates a page without clearing it. Works in any context, and uses no reserves.
    pub fn new() -> Option<Self> {
        if fault_injection::should_fail_page() {
            return None;
        }
        // SAFETY: the allocator takes no arguments, and returns null or a new page.
        NonNull::new(unsafe { raw::kpi_cache_page_alloc() }).map(|raw| Self { raw })
    }

    /// The page's data.
    pub fn bytes(&self) -> &[u8; PAGE_LEN] {
        // SAFETY: the page is in the direct map, and `self` has exclusive access to its data.
        unsafe { &*raw::kpi_page_addr(self.raw.as_ptr()).cast() }
    }

    /// The page's data, for writing.
    pub fn bytes_mut(&mut self) -> &mut [u8; PAGE_LEN] {
        // SAFETY: the page is in the direct map, and `self` has exclusive access to its data.
        unsafe { &mut *raw::kpi_page_addr(self.raw.as_ptr()).cast() }
    }
}

impl Drop for CachePage {
    fn drop(&mut self) {
        // SAFETY: `self` owns the page and is not used again.
        unsafe { raw::kpi_cache_page_free(self.raw.as_ptr()) }
    }
}

/// The SipHash of a page. Nobody who lacks the key can find two pages with the same digest.
pub fn digest(page: &[u8; PAGE_LEN], key: [u64; 2]) -> u64 {
    // SAFETY: the shim reads one page from `page`.
    unsafe { raw::kpi_page_digest(page.as_ptr(), key[0], key[1]) }
}
