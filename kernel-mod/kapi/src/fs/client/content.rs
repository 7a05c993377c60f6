//! Lets holonfs recognize content that a node already has: versions on the home, digests, and the
//! content cache.

use spin::Once;

use crate::{
    errno::{Errno, Result},
    fs::server::Path,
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

/// The pages of the content cache that no mount is using.
pub fn cache_pages() -> u64 {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_cache_pages() }
}

/// Limits [`cache_pages`], and evicts the excess.
pub fn set_cache_limit(pages: u64) {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_cache_set_limit(pages) }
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
