//! Lets holonfs recognize content that a node already has: versions on the home, digests, and the
//! pages of the content cache.

use core::{ptr::NonNull, slice};

use spin::Once;

use crate::{
    errno::{Errno, Result},
    fs::server::Path,
    mm::page::PAGE_LEN,
    raw,
};

/// A SHA-256 digest.
pub type Digest = [u8; raw::KPI_DIGEST_LEN as usize];

/// Computes a digest, unless the kernel lacks SHA-256.
pub fn digest(data: &[u8]) -> Option<Digest> {
    let mut out = Digest::default();
    // SAFETY: `data` is readable for its length, and `out` has the length of a digest.
    unsafe { raw::kpi_digest(data.as_ptr(), data.len(), out.as_mut_ptr()) }.then_some(out)
}

/// An immutable page that the kernel counts as reclaimable.
///
/// # Invariants
/// It owns `PAGE_LEN` initialized bytes from `kpi_cache_page_new`.
pub struct CachePage(NonNull<u8>);

// SAFETY: plain memory that is never written after `new`.
unsafe impl Send for CachePage {}
// SAFETY: as above.
unsafe impl Sync for CachePage {}

impl CachePage {
    /// Copies up to a page of data and pads it with zeros, if a page is free without reclaim.
    pub fn new(data: &[u8]) -> Option<Self> {
        let padding = PAGE_LEN.checked_sub(data.len())?;
        // SAFETY: no condition on the caller.
        let page = NonNull::new(unsafe { raw::kpi_cache_page_new() })?;
        // SAFETY: the two ranges cover the new page, which has at least `PAGE_LEN` bytes.
        unsafe {
            page.as_ptr().copy_from_nonoverlapping(data.as_ptr(), data.len());
            page.as_ptr().add(data.len()).write_bytes(0, padding);
        }
        Some(Self(page))
    }

    /// Its content.
    pub fn bytes(&self) -> &[u8] {
        // SAFETY: by the invariant.
        unsafe { slice::from_raw_parts(self.0.as_ptr(), PAGE_LEN) }
    }
}

impl Drop for CachePage {
    fn drop(&mut self) {
        // SAFETY: by the invariant, and it is freed only here.
        unsafe { raw::kpi_cache_page_free(self.0.as_ptr()) }
    }
}

/// The content versions of this machine's files.
pub struct Versions(());

impl Versions {
    /// Can be called once in the module's life.
    pub fn new() -> Result<Self> {
        static CREATED: Once = Once::new();
        if CREATED.is_completed() {
            return Err(Errno::EEXIST);
        }
        CREATED.call_once(|| ());
        // SAFETY: for the first time.
        Errno::check(unsafe { raw::kpi_versions_init() }).map(|_| Self(()))
    }

    /// The version of a regular file, or 0 if there is no memory. It is meaningful only if a lease
    /// that was taken before this call is still unbroken afterwards.
    pub fn of(&self, path: &Path) -> u64 {
        // SAFETY: a live path, and `self` proves that the shim is initialized.
        unsafe { raw::kpi_path_version(&path.0) }
    }
}

impl Drop for Versions {
    fn drop(&mut self) {
        // SAFETY: initialized by `new`, and no call of `of` is running.
        unsafe { raw::kpi_versions_exit() }
    }
}
