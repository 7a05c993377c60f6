//! Page compression in the LZ4 block format, with the kernel's library.

use rust_alloc::vec::Vec;

use crate::{errno::Result, mm::page::PAGE_LEN, raw};

/// The maximum size of a compressed page. Saving less than a quarter is not worth the time that
/// decompression takes.
pub const COMPRESSED_MAX: usize = PAGE_LEN / 4 * 3;

/// A page compressor with a preallocated workspace, for use on the eviction path.
pub struct Compressor {
    workspace: Vec<u64>,
}

impl Compressor {
    /// Allocates the workspace.
    pub fn new() -> Result<Self> {
        let words = (raw::KPI_LZ4_WORKSPACE_LEN as usize).div_ceil(size_of::<u64>());
        let mut work = Vec::new();
        work.try_reserve_exact(words)?;
        work.resize(words, 0);
        Ok(Self { workspace: work })
    }

    /// Compresses `page` into `out` and returns the length. Returns `None`, with garbage in `out`,
    /// if the result does not fit or the kernel lacks LZ4.
    pub fn compress(
        &mut self,
        page: &[u8; PAGE_LEN],
        out: &mut [u8; COMPRESSED_MAX],
    ) -> Option<usize> {
        let work = self.workspace.as_mut_ptr().cast();
        // SAFETY: the array types guarantee the buffer sizes. The workspace has
        // `KPI_LZ4_WORKSPACE_LEN` bytes and the alignment of a `u64`.
        let len = unsafe {
            raw::kpi_page_compress(page.as_ptr(), out.as_mut_ptr(), COMPRESSED_MAX, work)
        };
        (1..=COMPRESSED_MAX).contains(&len).then_some(len)
    }
}

/// Reverses [`Compressor::compress`]. The input may be untrusted. Returns false unless it
/// decompresses to exactly one page.
pub fn decompress(compressed: &[u8], page: &mut [u8; PAGE_LEN]) -> bool {
    // This also keeps the length within the `int` that LZ4 takes.
    if compressed.len() > COMPRESSED_MAX {
        return false;
    }
    // SAFETY: both buffers are valid for their lengths, and `LZ4_decompress_safe` stays within them
    // for any input.
    unsafe { raw::kpi_page_decompress(compressed.as_ptr(), compressed.len(), page.as_mut_ptr()) }
}
