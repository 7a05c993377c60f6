//! Address spaces: inserting device pages, reading pages and querying page tables.

use core::ptr::NonNull;

use rust_alloc::vec::Vec;

use crate::{
    errno::{Errno, Result},
    mm::page::{PeekedPage, BATCH_MAX, PAGE_LEN},
    raw,
};

/// A reference that keeps an address space and its mappings alive. Dropping it may sleep.
///
/// # Invariants
/// This value owns one `mm_users` reference to `raw`.
pub struct Mm {
    raw: NonNull<raw::mm_struct>,
}

// SAFETY: any task may call `mmput`.
unsafe impl Send for Mm {}
// SAFETY: the shims take the kernel's locks for every access that needs them.
unsafe impl Sync for Mm {}

/// The bounds of a VMA and the kind of memory behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VmaRange {
    /// The start address.
    pub start: u64,
    /// The end address, exclusive.
    pub end: u64,
    /// The kind of memory.
    pub kind: VmaBacking,
}

/// The kind of memory behind a VMA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VmaBacking {
    /// Private anonymous memory.
    Anon,
    /// A private file mapping that may contain copy-on-write pages.
    FileCow,
    /// A private file mapping that was never written to.
    FileClean,
    /// A shared, DAX, hugetlb or `VM_SPECIAL` mapping, which cannot hold device pages.
    Special,
}

/// A range of consecutive pages.
pub type Run = raw::kpi_run;

/// The result of [`Mm::peek`] for one page.
pub enum Peeked {
    /// The page is resident.
    Data(PeekedPage),
    /// The address maps the shared zero page, or a stable page of zeros.
    Zero,
    /// The page must first be read from a disk or another node. Retry later.
    Pending,
    /// The page is unreadable, or not in an ordinary private mapping.
    Unavailable,
}

/// The pages of a range that match a query.
pub struct PageBitmap {
    raw: raw::kpi_page_bitmap,
}

impl PageBitmap {
    /// Whether the page at `offset`, counted in pages from the start of the range, matches.
    pub fn contains(&self, offset: u64) -> bool {
        let word = self.raw.bits.get((offset / 64) as usize);
        word.is_some_and(|word| (word >> (offset % 64)) & 1 != 0)
    }

    /// The number of matching pages that are mapped as part of a huge page.
    pub fn huge_count(&self) -> u64 {
        self.raw.huge
    }
}

/// Where [`Mm::insert`] inserts device pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InsertMode {
    /// Fill holes only.
    FillHoles,
    /// Fill holes and replace anonymous pages.
    Replace,
    /// Fill an aligned hole of [`BATCH_MAX`] pages with one huge page, or insert nothing.
    Huge,
}

/// The result of [`Mm::insert`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inserted {
    /// The number of pages examined, which is less than requested if the VMA ends first.
    pub scanned: u64,
    /// The number of device pages allocated, including those that were freed again.
    pub allocated: u64,
    /// Whether the pool ran out before the end of the batch.
    pub pool_empty: bool,
}

/// Scratch arrays for [`Mm::insert`], all of the same length.
pub struct InsertBatch {
    src: Vec<u64>,
    dst: Vec<u64>,
    frames: Vec<u64>,
}

impl InsertBatch {
    /// Allocates arrays for `pages` pages, capped at [`BATCH_MAX`].
    pub fn new(pages: u64) -> Result<Self> {
        if crate::fault_injection::should_fail_page() {
            return Err(Errno::ENOMEM);
        }
        let array = || crate::alloc::default_vec(batch_len(pages).unwrap_or(BATCH_MAX));
        Ok(Self { src: array()?, dst: array()?, frames: array()? })
    }

    fn checked_len(&self, pages: u64) -> Result<usize> {
        usize::try_from(pages).ok().filter(|len| *len <= self.src.len()).ok_or(Errno::EINVAL)
    }

    /// The frame of each device page of the last insertion, or 0 where none was inserted.
    pub fn frames(&self, scanned: u64) -> &[u64] {
        let len = usize::try_from(scanned).map_or(BATCH_MAX, |len| len.min(BATCH_MAX));
        self.frames.get(..len).unwrap_or_default()
    }
}

fn batch_len(pages: u64) -> Result<usize> {
    match usize::try_from(pages) {
        Ok(len) if len <= BATCH_MAX => Ok(len),
        _ => Err(Errno::EINVAL),
    }
}

impl Mm {
    /// # Safety
    /// `raw` must be null, or the caller must transfer an `mm_users` reference to it.
    pub(crate) unsafe fn from_raw(raw: *mut raw::mm_struct) -> Option<Self> {
        NonNull::new(raw).map(|raw| Self { raw })
    }

    pub(crate) fn as_raw(&self) -> *mut raw::mm_struct {
        self.raw.as_ptr()
    }

    /// The current task's address space, or `None` if it has none.
    pub fn current() -> Option<Self> {
        // SAFETY: this only reads `current->mm`.
        let raw = NonNull::new(unsafe { raw::kpi_mm_current() })?;
        // SAFETY: the current task keeps `mm_users` above zero.
        unsafe { raw::kpi_mm_get(raw.as_ptr()) };
        Some(Self { raw })
    }

    /// An identifier that is unique for as long as the address space is referenced.
    pub fn id(&self) -> usize {
        self.raw.as_ptr() as usize
    }

    /// Takes another reference.
    pub fn clone_ref(&self) -> Self {
        // SAFETY: `self` holds an `mm_users` reference.
        unsafe { raw::kpi_mm_get(self.raw.as_ptr()) };
        Self { raw: self.raw }
    }

    /// Inserts up to `pages` device pages at `start`, stopping at the end of the VMA. Page `i` gets
    /// `tag + i`. Fails with `EINVAL` if the range cannot hold device pages, and with `EINTR` on a
    /// fatal signal.
    pub fn insert(
        &self,
        batch: &mut InsertBatch,
        start: u64,
        pages: u64,
        tag: u64,
        mode: InsertMode,
    ) -> Result<Inserted> {
        batch.checked_len(pages)?;
        let mut insert = raw::kpi_insert {
            mm: self.raw.as_ptr(),
            start,
            pages,
            tag_first: tag,
            replace: u32::from(mode == InsertMode::Replace),
            huge: u32::from(mode == InsertMode::Huge),
            pool_empty: 0,
            src: batch.src.as_mut_ptr(),
            dst: batch.dst.as_mut_ptr(),
            pfn: batch.frames.as_mut_ptr(),
            allocated: 0,
        };
        // SAFETY: `self` keeps the mm alive, and the array lengths were checked against `pages`.
        let scanned = Errno::check_len(unsafe { raw::kpi_mm_insert(&raw mut insert) })? as u64;
        Ok(Inserted { scanned, allocated: insert.allocated, pool_empty: insert.pool_empty != 0 })
    }

    /// Whether [`Self::insert`] accepts a private file mapping on this kernel.
    pub fn has_file_device_pages() -> bool {
        // SAFETY: the shim returns a constant.
        unsafe { raw::kpi_mm_has_file_device_pages() }
    }

    /// Must return true before [`InsertMode::Huge`] is used. Fails unless this is the current
    /// task's address space and the kernel can give it a huge page.
    pub fn prepare_huge(&self) -> bool {
        // SAFETY: `self` holds an `mm_users` reference.
        unsafe { raw::kpi_mm_prepare_huge(self.raw.as_ptr()) }
    }

    /// Breaks copy-on-write in a private file mapping. The new pages may be zero-filled, so the
    /// caller must replace them.
    pub fn unshare(&self, start: u64, pages: u64) -> Result {
        // SAFETY: `self` holds an `mm_users` reference.
        Errno::check_len(unsafe { raw::kpi_mm_unshare(self.raw.as_ptr(), start, pages) }).map(drop)
    }

    /// Looks up at most `N` pages at `start` without waiting for I/O, and calls `visit` with the
    /// index and result of each.
    pub fn peek<const N: usize>(
        &self,
        start: u64,
        pages: u64,
        mut visit: impl FnMut(u64, Peeked),
    ) -> Result {
        let mut found = [core::ptr::null_mut(); N];
        let mut kind = [0; N];
        if usize::try_from(pages).map_or(true, |pages| pages > N) {
            return Err(Errno::EINVAL);
        }
        // SAFETY: `self` keeps the mm alive, and the array lengths were checked against `pages`.
        Errno::check(unsafe {
            raw::kpi_mm_peek(self.raw.as_ptr(), start, pages, found.as_mut_ptr(), kind.as_mut_ptr())
        })?;
        for ((offset, page), kind) in (0..pages).zip(found).zip(kind) {
            let kind = u32::from(kind);
            let is_stable = kind == raw::KPI_PEEK_STABLE;
            let peeked = match kind {
                raw::KPI_PEEK_DATA | raw::KPI_PEEK_STABLE => {
                    // SAFETY: for these results the shim returns a page reference. It reports
                    // STABLE only for anonymous pages that are not pinned.
                    let page = unsafe { PeekedPage::from_raw(page, is_stable) };
                    page.map_or(Peeked::Unavailable, Peeked::Data)
                }
                raw::KPI_PEEK_ZERO => Peeked::Zero,
                raw::KPI_PEEK_PENDING => Peeked::Pending,
                _ => Peeked::Unavailable,
            };
            visit(offset, peeked);
        }
        Ok(())
    }

    /// The first VMA that ends above `addr`.
    pub fn find_vma(&self, addr: u64) -> Result<Option<VmaRange>> {
        let mut vma = raw::kpi_vma_range { start: 0, end: 0, anon: 0, cow: 0, special: 0, pad: 0 };
        // SAFETY: `self` keeps the mm alive, and the output pointer is valid for writes.
        let rc = unsafe { raw::kpi_mm_find_vma(self.raw.as_ptr(), addr, &raw mut vma) };
        let found = Errno::check(rc)?;
        let kind = match (vma.special, vma.anon, vma.cow) {
            (0, 0, 0) => VmaBacking::FileClean,
            (0, 0, _) => VmaBacking::FileCow,
            (0, _, _) => VmaBacking::Anon,
            (_, _, _) => VmaBacking::Special,
        };
        Ok((found != 0).then(|| VmaRange { start: vma.start, end: vma.end, kind }))
    }

    /// Fills `out` with the runs in `[start, end)` whose PMD entries are not empty, within the VMA
    /// at `start`. Returns their number and the address at which to resume.
    pub fn populated(&self, start: u64, end: u64, out: &mut [Run]) -> Result<(usize, u64)> {
        let mut next = end;
        // SAFETY: `self` keeps the mm alive, and the shim writes at most `out.len()` entries.
        let count = Errno::check_len(unsafe {
            raw::kpi_mm_populated(
                self.raw.as_ptr(),
                start,
                end,
                out.as_mut_ptr(),
                out.len() as u64,
                &raw mut next,
            )
        })?;
        Ok((count, next))
    }

    /// Finds the anonymous pages, resident or not, in a range of up to [`BATCH_MAX`] pages.
    pub fn anon_pages(&self, start: u64, pages: u64) -> Result<PageBitmap> {
        batch_len(pages)?;
        let mut raw = raw::kpi_page_bitmap { bits: [0; BATCH_MAX / 64], huge: 0 };
        // SAFETY: `self` keeps the mm alive, and the output pointer is valid for writes.
        let rc = unsafe { raw::kpi_mm_anon_pages(self.raw.as_ptr(), start, pages, &raw mut raw) };
        Errno::check(rc)?;
        Ok(PageBitmap { raw })
    }

    /// Finds the PTEs that map the page cache in a range of up to [`BATCH_MAX`] pages.
    pub fn file_pages(&self, start: u64, pages: u64) -> Result<PageBitmap> {
        batch_len(pages)?;
        let mut raw = raw::kpi_page_bitmap { bits: [0; BATCH_MAX / 64], huge: 0 };
        // SAFETY: `self` keeps the mm alive, and the output pointer is valid for writes.
        let rc = unsafe { raw::kpi_mm_file_pages(self.raw.as_ptr(), start, pages, &raw mut raw) };
        Errno::check(rc).map(|_| PageBitmap { raw })
    }

    /// Returns the tags of up to `N` pages at `start`, with 0 for all but device pages.
    pub fn tags<const N: usize>(&self, start: u64, pages: u64) -> Result<[u64; N]> {
        let mut tags = [0; N];
        if usize::try_from(pages).map_or(true, |pages| pages > N) {
            return Err(Errno::EINVAL);
        }
        // SAFETY: `self` keeps the mm alive, and the array length was checked against `pages`.
        Errno::check(unsafe {
            raw::kpi_mm_tags(self.raw.as_ptr(), start, pages, tags.as_mut_ptr())
        })?;
        Ok(tags)
    }

    /// Like [`Self::tags`], but stores the result in `batch` instead of on the stack.
    pub fn tags_into<'a>(
        &self,
        batch: &'a mut InsertBatch,
        start: u64,
        pages: u64,
    ) -> Result<&'a [u64]> {
        let len = batch.checked_len(pages)?;
        // SAFETY: `self` keeps the mm alive, and the array length was checked against `pages`.
        Errno::check(unsafe {
            raw::kpi_mm_tags(self.raw.as_ptr(), start, pages, batch.src.as_mut_ptr())
        })?;
        Ok(batch.src.get(..len).unwrap_or_default())
    }

    /// The page size as a `u64`, for address arithmetic.
    pub const PAGE: u64 = PAGE_LEN as u64;
}

impl Drop for Mm {
    fn drop(&mut self) {
        // SAFETY: `self` owns the reference. `mmput` may sleep, so an `Mm` is never dropped in
        // atomic context.
        unsafe { raw::kpi_mm_put(self.raw.as_ptr()) }
    }
}
