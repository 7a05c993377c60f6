//! References to pages of a stopped process, which can be sent without a copy.

use core::{
    ptr::NonNull,
    sync::atomic::{AtomicU64, Ordering},
};

use crate::{mm::page::PAGE_LEN, raw};

/// The number of live [`StablePage`] values, including clones.
static COUNT: AtomicU64 = AtomicU64::new(0);

/// An anonymous page that does not change, because the only process that can write to it is
/// stopped.
///
/// A debugger can still write to it, and so can the kernel when the process is killed. A reader may
/// then see a mix of old and new data. The bytes are only copied and checksummed, so the effect is
/// a mismatch with any checksum computed earlier.
///
/// # Invariants
/// This value owns a reference to the anonymous page `raw`, and is counted in [`COUNT`].
#[derive(Debug)]
pub struct StablePage {
    raw: NonNull<raw::page>,
}

// SAFETY: any task may read the page and release the reference.
unsafe impl Send for StablePage {}

impl StablePage {
    /// Takes over a reference to an anonymous page of a stopped process.
    pub(crate) fn new(raw: NonNull<raw::page>) -> Self {
        COUNT.fetch_add(1, Ordering::Relaxed);
        Self { raw }
    }

    /// The page's data.
    pub fn bytes(&self) -> &[u8; PAGE_LEN] {
        // SAFETY: the page is referenced and in the direct map. See the type's documentation for
        // why it does not change.
        unsafe { &*raw::kpi_page_addr(self.raw.as_ptr()).cast() }
    }
}

/// The counter of live [`StablePage`] values.
pub fn count() -> &'static AtomicU64 {
    &COUNT
}

impl AsRef<[u8]> for StablePage {
    fn as_ref(&self) -> &[u8] {
        self.bytes()
    }
}

impl Clone for StablePage {
    fn clone(&self) -> Self {
        // SAFETY: `self` holds a reference to the page.
        unsafe { raw::kpi_page_get(self.raw.as_ptr()) };
        COUNT.fetch_add(1, Ordering::Relaxed);
        Self { raw: self.raw }
    }
}

impl Drop for StablePage {
    fn drop(&mut self) {
        // SAFETY: `self` owns the reference and is not used again.
        unsafe { raw::kpi_page_put(self.raw.as_ptr()) }
        COUNT.fetch_sub(1, Ordering::Relaxed);
    }
}
