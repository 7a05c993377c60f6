//! Finds the pages that a process uses, and maps pages ahead of their use.

use super::{page::BATCH_MAX, Mm};
use crate::{
    errno::{Errno, Result},
    raw,
    task::current::CurrentTask,
};

/// The anonymous pages of a range whose accessed bits are set.
pub struct Accessed {
    /// One bit for each page that a PTE maps.
    pub bits: [u64; BATCH_MAX / 64],
    /// Whether a huge page is among them.
    pub has_huge: bool,
}

impl Mm {
    /// Reads the accessed bits of up to [`BATCH_MAX`] pages, and optionally clears them. The CPU
    /// does not set a bit again while the page is in its TLB: see [`Self::try_flush_tlb`].
    pub fn accessed(&self, start: u64, pages: u64, clear: bool) -> Result<Accessed> {
        let mut out = raw::kpi_page_bitmap { bits: [0; BATCH_MAX / 64], huge: 0 };
        // SAFETY: `self` keeps the mm alive, and the shim checks `pages` against the output's size.
        let rc = unsafe { raw::kpi_mm_accessed(self.as_raw(), start, pages, clear, &raw mut out) };
        Errno::check(rc).map(|_| Accessed { bits: out.bits, has_huge: out.huge != 0 })
    }

    /// Flushes the TLB, unless the address space has no vDSO or has a secondary MMU.
    pub fn try_flush_tlb(&self) {
        // SAFETY: `self` keeps the mm alive, and the second call follows a successful first one.
        unsafe {
            if raw::kpi_snapshot_begin(self.as_raw()) == 0 {
                raw::kpi_snapshot_end(self.as_raw());
            }
        }
    }

    /// Maps the anonymous huge page at `address`, if there is one, with PTEs.
    pub fn split_pmd(&self, address: u64) {
        // SAFETY: `self` holds an `mm_users` reference.
        unsafe { raw::kpi_mm_split_pmd(self.as_raw(), address) }
    }
}

impl CurrentTask {
    /// Takes the read faults of a range of the caller's memory, up to the first that fails.
    pub fn prefault(&self, start: u64, len: u64) {
        // SAFETY: own context. The kernel checks that the range is in user memory.
        unsafe { raw::kpi_mm_prefault(start, len) }
    }
}
