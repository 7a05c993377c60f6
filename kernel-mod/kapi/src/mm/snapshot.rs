//! Holds the private pages of a frozen process, so that they can be read after it has resumed.

use core::{mem::ManuallyDrop, ops::Range, ptr};

use rust_alloc::vec::Vec;

use super::{
    page::{BATCH_MAX, PAGE_LEN},
    Mm,
};
use crate::{
    errno::{Errno, Result},
    raw,
    task::Task,
    uaccess::UserSlice,
};

/// The private pages of a range that lies in one VMA and one page table. Dropping it may sleep.
///
/// # Invariants
/// Each entry of `pages` is null or owns a reference to a page of RAM.
pub struct HeldPages {
    start: u64,
    pages: Vec<*mut raw::page>,
    /// The number of entries that have been read.
    consumed: usize,
    copied: usize,
    /// A bit for each entry that [`Self::compare`] has found in an earlier snapshot.
    unchanged: [u64; BATCH_MAX.div_ceil(64)],
}

/// Consecutive pages that have been read.
pub struct Piece {
    /// The address of the first.
    pub address: u64,
    /// Their length in bytes.
    pub len: usize,
    /// They were not copied, because an earlier snapshot has them.
    pub is_unchanged: bool,
}

// SAFETY: any task may read a referenced page and drop the reference.
unsafe impl Send for HeldPages {}

impl HeldPages {
    /// Holds the pages without protecting them, so the process has to stay frozen until they have
    /// been read. Fails with `EIO` if one is lost.
    pub fn of_frozen(mm: &Mm, start: u64, count: usize) -> Result<Self> {
        Self::new(mm, start, count, false)
    }

    fn new(mm: &Mm, start: u64, count: usize, protect: bool) -> Result<Self> {
        if count > BATCH_MAX {
            return Err(Errno::EINVAL);
        }
        let unchanged = Default::default();
        let mut held = Self { start, pages: Vec::new(), consumed: 0, copied: 0, unchanged };
        held.pages.try_reserve_exact(count)?;
        held.pages.resize(count, ptr::null_mut());
        let mut missed = raw::kpi_page_bitmap::default();
        let (mm, pages) = (mm.as_raw(), held.pages.as_mut_ptr());
        // SAFETY: the caller keeps the mm alive, and `pages` has `count` null entries. Only a
        // `Protector` sets `protect`, and flushes the TLB afterwards.
        Errno::check(unsafe {
            raw::kpi_snapshot_hold(mm, start, count as u64, protect, pages, &raw mut missed)
        })?;
        let words = missed.bits.into_iter().zip(held.pages.chunks_mut(64));
        for (first, (word, pages)) in (0u64..).step_by(64).zip(words).filter(|it| it.1 .0 != 0) {
            for (bit, page) in (0u64..).zip(pages).filter(|(bit, _)| (word >> *bit) & 1 != 0) {
                let address = start + (first + bit) * Mm::PAGE;
                // SAFETY: the mm is alive, and the entry of a missed page is still null.
                Errno::check(unsafe { raw::kpi_snapshot_copy(mm, address, page) })?;
                held.copied += 1;
            }
        }
        Ok(held)
    }

    /// How many of the pages were swapped out or pinned, and had to be copied.
    pub fn copied(&self) -> usize {
        self.copied
    }

    /// The addresses that it covers.
    pub fn range(&self) -> Range<u64> {
        self.start..self.start + self.pages.len() as u64 * Mm::PAGE
    }

    /// Notes the pages that `earlier`, which comes from a [`Protector`], has at the same address.
    /// Its references have kept them from being written or reused, so their content is the same.
    pub fn compare(&mut self, earlier: &Self) {
        let skipped = |from: u64, to: u64| (to.saturating_sub(from) / Mm::PAGE) as usize;
        let own = self.pages.iter().enumerate().skip(skipped(self.start, earlier.start));
        let others = earlier.pages.iter().skip(skipped(earlier.start, self.start));
        for ((index, page), other) in own.zip(others) {
            self.unchanged[index / 64] |= u64::from(page == other) << (index % 64);
        }
    }

    fn is_unchanged(&self, index: usize) -> bool {
        (self.unchanged[index / 64] >> (index % 64)) & 1 != 0
    }

    /// Copies the next run of changed pages, as far as it fits, or skips a run of unchanged ones.
    /// Returns `None` if no page is left.
    pub fn read(&mut self, to: UserSlice) -> Result<Option<Piece>> {
        self.consumed +=
            self.pages.iter().skip(self.consumed).take_while(|it| it.is_null()).count();
        if self.consumed == self.pages.len() {
            return Ok(None);
        }
        let is_unchanged = self.is_unchanged(self.consumed);
        let rest = self.pages.iter().enumerate().skip(self.consumed);
        let run =
            rest.take_while(|(at, it)| !it.is_null() && self.is_unchanged(*at) == is_unchanged);
        let (address, mut len) = (self.start + self.consumed as u64 * Mm::PAGE, 0);
        for (_, page) in run.take(if is_unchanged { BATCH_MAX } else { to.len() / PAGE_LEN }) {
            if !is_unchanged {
                // SAFETY: `self` owns a reference to the page; the kernel checks the user address.
                Errno::check(unsafe { raw::kpi_snapshot_read(*page, to.skip(len).address()) })?;
            }
            len += PAGE_LEN;
        }
        self.consumed += len / PAGE_LEN;
        Ok(Some(Piece { address, len, is_unchanged }))
    }
}

impl Drop for HeldPages {
    fn drop(&mut self) {
        // SAFETY: `self` owns the references.
        unsafe { raw::kpi_snapshot_release(self.pages.as_mut_ptr(), self.pages.len() as u64) }
    }
}

/// Write-protects pages of a frozen process, which must not resume while this value exists.
///
/// # Invariants
/// `kpi_snapshot_begin` has succeeded for the address space, and the matching end is outstanding.
pub struct Protector<'a>(&'a Mm);

impl<'a> Protector<'a> {
    /// Fails with `EOPNOTSUPP` if the address space cannot be protected.
    pub fn new(mm: &'a Mm) -> Result<Self> {
        // SAFETY: the reference keeps the mm alive.
        Errno::check(unsafe { raw::kpi_snapshot_begin(mm.as_raw()) }).map(|_| Self(mm))
    }

    /// Holds pages, whose content stays as it is once [`Self::finish`] has succeeded.
    pub fn hold(&self, start: u64, count: usize) -> Result<HeldPages> {
        HeldPages::new(self.0, start, count, true)
    }

    /// Puts the protection into effect on all CPUs.
    pub fn finish(self) -> Result {
        // SAFETY: this is the matching end, because the destructor does not run.
        Errno::check(unsafe { raw::kpi_snapshot_end(ManuallyDrop::new(self).0.as_raw()) }).map(drop)
    }
}

impl Drop for Protector<'_> {
    fn drop(&mut self) {
        // SAFETY: this is the matching end.
        unsafe { raw::kpi_snapshot_end(self.0.as_raw()) };
    }
}

impl Mm {
    /// The number of private pages, including those that are swapped out.
    pub fn private_pages(&self) -> u64 {
        // SAFETY: `self` keeps the mm alive.
        unsafe { raw::kpi_snapshot_size(self.as_raw()) }
    }
}

impl Task {
    /// Whether its process has been told to exit. This holds before any of its threads does so.
    pub fn is_killed(&self) -> bool {
        // SAFETY: `self` holds a reference to the task.
        unsafe { raw::kpi_snapshot_is_killed(self.as_raw()) }
    }
}
