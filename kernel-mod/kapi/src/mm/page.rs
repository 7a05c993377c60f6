//! Pages in RAM, the pool of device pages, and migration from device pages to RAM.

use core::ptr::NonNull;

use rust_alloc::vec::Vec;

use crate::{
    errno::{Errno, Result},
    fault_injection,
    mm::{page_fault::PageFault, stable_page::StablePage},
    module::Unloading,
    raw, Global,
};

/// The page size in bytes.
pub const PAGE_LEN: usize = raw::KPI_PAGE_SIZE as usize;

/// The maximum number of pages in a batch, which is also the size of a huge page.
pub const BATCH_MAX: usize = raw::KPI_MM_BATCH_MAX as usize;

/// An exclusively owned page in RAM that is not mapped into any process.
///
/// # Invariants
/// This value owns a reference to `raw` and has exclusive access to its data.
#[repr(transparent)]
pub struct Page {
    raw: NonNull<raw::page>,
}

// SAFETY: any task may access the page and release the reference.
unsafe impl Send for Page {}

impl Page {
    /// Allocates a page without clearing it. May enter reclaim and invoke the OOM killer.
    pub fn new() -> Result<Self> {
        // SAFETY: the allocator takes no arguments, and returns null or a new reference.
        Self::alloc_with(|| unsafe { raw::kpi_page_alloc() }).ok_or(Errno::ENOMEM)
    }

    /// Allocates an unmovable page with `__GFP_NORETRY`, which never invokes the OOM killer.
    pub fn new_noretry() -> Result<Self> {
        // SAFETY: the allocator takes no arguments, and returns null or a new reference.
        Self::alloc_with(|| unsafe { raw::kpi_page_alloc_noretry() }).ok_or(Errno::ENOMEM)
    }

    /// Allocates a page without entering direct reclaim.
    pub fn new_nowait() -> Option<Self> {
        // SAFETY: the allocator takes no arguments, and returns null or a new reference.
        Self::alloc_with(|| unsafe { raw::kpi_page_alloc_nowait() })
    }

    /// Calls `alloc`, subject to fault injection. It must return null or a newly allocated page.
    pub(crate) fn alloc_with(alloc: impl FnOnce() -> *mut raw::page) -> Option<Self> {
        if fault_injection::should_fail_page() {
            return None;
        }
        NonNull::new(alloc()).map(|raw| Self { raw })
    }

    /// Transfers the reference to the caller.
    pub(crate) fn into_raw(self) -> *mut raw::page {
        core::mem::ManuallyDrop::new(self).raw.as_ptr()
    }

    /// # Safety
    /// `raw` must be null, or come from [`Self::into_raw`] with its reference not yet consumed.
    pub(crate) unsafe fn from_raw(raw: *mut raw::page) -> Option<Self> {
        NonNull::new(raw).map(|raw| Self { raw })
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

    /// Fills the page with zeros.
    pub fn zero(&mut self) {
        // SAFETY: the page is in the direct map, and `self` has exclusive access to its data.
        unsafe { raw::kpi_page_zero(self.raw.as_ptr()) }
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        // SAFETY: `self` owns the reference and is not used again.
        unsafe { raw::kpi_page_put(self.raw.as_ptr()) }
    }
}

/// A huge page in RAM that is not yet mapped into any process.
///
/// # Invariants
/// `raw` is the head of a folio of [`BATCH_MAX`] pages, and this value owns a reference to it. The
/// data is accessed only through the [`Page`]s from [`Self::subpages`].
pub struct HugePage {
    raw: NonNull<raw::page>,
    subpages_taken: bool,
}

// SAFETY: any task may access the page and release the reference.
unsafe impl Send for HugePage {}

impl HugePage {
    /// Allocates a huge page without clearing it. Fails if light reclaim and compaction yield none.
    pub fn new() -> Option<Self> {
        // SAFETY: the allocator takes no arguments, and returns null or a new reference.
        let raw = NonNull::new(unsafe { raw::kpi_page_alloc_huge() })?;
        Some(Self { raw, subpages_taken: false })
    }

    /// Returns the subpages in order. Later calls return none, so that no two [`Page`]s alias.
    pub fn subpages(&mut self) -> impl Iterator<Item = Page> + '_ {
        let pages =
            if core::mem::replace(&mut self.subpages_taken, true) { 0 } else { BATCH_MAX as u64 };
        // SAFETY: `index` is within the folio, which `self` keeps alive.
        let subpage =
            |index| NonNull::new(unsafe { raw::kpi_page_get_subpage(self.raw.as_ptr(), index) });
        (0..pages).filter_map(subpage).map(|raw| Page { raw })
    }
}

impl Drop for HugePage {
    fn drop(&mut self) {
        // SAFETY: `self` owns the reference and is not used again.
        unsafe { raw::kpi_page_put(self.raw.as_ptr()) }
    }
}

/// The size and usage of the device page pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PoolStat {
    /// The number of chunks.
    pub chunks: u64,
    /// The total number of device pages.
    pub pages: u64,
    /// The number of allocated device pages.
    pub used: u64,
}

/// Returns the pool's current size and usage.
pub fn pool_stat() -> PoolStat {
    let mut stat = raw::kpi_pool_stat { chunks: 0, pages: 0, used: 0 };
    // SAFETY: `stat` is valid for writes.
    unsafe { raw::kpi_pool_stat(&raw mut stat) };
    PoolStat { chunks: stat.chunks, pages: stat.pages, used: stat.used }
}

/// Allocates a scratch array of [`BATCH_MAX`] entries.
pub(crate) fn scratch_array() -> Result<Vec<u64>> {
    if fault_injection::should_fail_page() {
        return Err(Errno::ENOMEM);
    }
    let mut words = Vec::new();
    words.try_reserve_exact(BATCH_MAX)?;
    words.resize(BATCH_MAX, 0);
    Ok(words)
}

/// Adds device pages that represent `bytes` of memory, a multiple of 2 MiB. May sleep.
pub fn pool_grow(bytes: u64) -> Result {
    if fault_injection::should_fail_page() {
        return Err(Errno::ENOMEM);
    }
    // SAFETY: the call only requires a context that may sleep.
    Errno::check(unsafe { raw::kpi_pool_grow(bytes) }).map(drop)
}

/// Frees the pool. Fails with `EBUSY` if a device page is still in use.
pub fn pool_release(_token: &Unloading) -> Result {
    // SAFETY: the module is unloading, so no other task uses the pool.
    Errno::check(unsafe { raw::kpi_pool_exit() }).map(drop)
}

/// The current tag of a frame, or 0 if it is free or outside the pool.
pub fn frame_tag(frame: u64) -> u64 {
    // SAFETY: the shim checks that the frame belongs to the pool.
    unsafe { raw::kpi_frame_tag(frame) }
}

/// The kind of device page that starts at a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameKind {
    /// Not the head of a huge page.
    Single,
    /// A huge page that is mapped only by PMDs.
    Huge,
    /// A huge page with at least one PTE mapping.
    PteMapped,
}

/// Classifies a frame. The result is only a hint, because the page is not locked.
pub fn frame_kind(frame: u64) -> FrameKind {
    // SAFETY: the shim checks that the frame belongs to the pool.
    match unsafe { raw::kpi_frame_kind(frame) } {
        raw::KPI_FRAME_HUGE => FrameKind::Huge,
        raw::KPI_FRAME_PTE_MAPPED => FrameKind::PteMapped,
        _ => FrameKind::Single,
    }
}

/// Scratch arrays for migrating device pages to RAM without a fault.
pub struct SwapInBatch {
    src: Vec<u64>,
    dst: Vec<u64>,
}

impl SwapInBatch {
    /// Allocates arrays for [`BATCH_MAX`] pages.
    pub fn new() -> Result<Self> {
        Ok(Self { src: scratch_array()?, dst: scratch_array()? })
    }

    /// Replaces the device page at `frames[i]` with `pages[i]` in all its mappings, if its tag is
    /// still `tags[i]`. Sets the consumed entries of `pages` to `None`, and returns their number.
    pub fn swap_in(
        &mut self,
        frames: &[u64],
        tags: &[u64],
        pages: &mut [Option<Page>],
    ) -> Result<usize> {
        let count = frames.len();
        let is_complete =
            tags.len() == count && pages.len() == count && pages.iter().all(Option::is_some);
        if count > BATCH_MAX || !is_complete {
            return Err(Errno::EINVAL);
        }
        let mut args = raw::kpi_swap_in {
            pages: count as u64,
            pfn: frames.as_ptr(),
            tag: tags.as_ptr(),
            // `Option<Page>` has the layout of a nullable page pointer.
            page: pages.as_mut_ptr().cast(),
            src: self.src.as_mut_ptr(),
            dst: self.dst.as_mut_ptr(),
        };
        // SAFETY: every array has at least `count` entries, and no page is null. The shim stores
        // null, which is `None`, for each reference that it consumes.
        Errno::check_len(unsafe { raw::kpi_mm_swap_in(&raw mut args) })
    }

    fn huge_args(&mut self, frame: u64, tag: u64, page: *mut raw::page) -> raw::kpi_huge_args {
        let (src, dst) = (self.src.as_mut_ptr(), self.dst.as_mut_ptr());
        raw::kpi_huge_args { pfn: frame, tag, page, src, dst }
    }

    /// Replaces the huge device page at `frame` with `page`, if its tag is still `tag`. All
    /// subpages must have been dropped. Returns the page on failure.
    pub fn swap_in_huge(
        &mut self,
        frame: u64,
        tag: u64,
        page: HugePage,
    ) -> core::result::Result<(), HugePage> {
        let page = core::mem::ManuallyDrop::new(page);
        let mut args = self.huge_args(frame, tag, page.raw.as_ptr());
        // SAFETY: the arrays have `BATCH_MAX` entries. The shim validates the frame, and checks by
        // the reference count that no subpage is still in use.
        let rc = unsafe { raw::kpi_mm_swap_in_huge(&raw mut args) };
        if rc == 1 {
            return Ok(()); // The shim has consumed the reference.
        }
        let mut page = core::mem::ManuallyDrop::into_inner(page);
        // The subpages may be handed out again unless the shim found other references.
        page.subpages_taken = rc == 2;
        Err(page)
    }

    /// Splits the huge device page at `frame`, if `mm` maps it and its tag is still `tag`.
    pub fn split(&mut self, mm: &crate::mm::Mm, frame: u64, tag: u64) -> Result {
        let mut huge = self.huge_args(frame, tag, core::ptr::null_mut());
        // SAFETY: `mm` is referenced, the arrays have `BATCH_MAX` entries, and the shim validates
        // the frame.
        Errno::check(unsafe { raw::kpi_mm_split(mm.as_raw(), &raw mut huge) }).map(drop)
    }
}

/// The callbacks for device pages. The module registers one implementation.
pub trait Pager: Sync {
    /// Installs the page, or unlocks the fault and waits for the data. `Ok` repeats the access. Any
    /// wait must be bounded and killable.
    ///
    /// Returns `EAGAIN` if the fault may not wait, and `ENOMEM` if a dying task finds no memory.
    /// Other errors raise `SIGBUS`. If [`PageFault::unlock`] has dropped the mmap lock, the fault
    /// is retried whatever the result.
    fn page_fault(&self, fault: PageFault<'_>) -> Result;
    /// Reports that the device pages with tags `tag..tag + pages` were freed. May be called in
    /// atomic context.
    fn pages_freed(&self, tag: u64, pages: u64);
}

static PAGER: Global<&'static (dyn Pager + Send)> = Global::new();

/// Registers the pager. This must precede any use of the pool.
pub fn set_pager(pager: &'static (dyn Pager + Send)) -> Result {
    PAGER.set(pager).map(drop)
}

/// Unregisters the pager.
pub fn clear_pager(token: &Unloading) {
    PAGER.clear(token);
}

/// # Safety
/// `fault` must describe the current task's fault, with its locks held, and outlive the call.
#[no_mangle]
unsafe extern "C" fn kapi_mm_page_fault(fault: *mut raw::kpi_fault) -> i32 {
    // SAFETY: the caller lends `fault` exclusively for the duration of the call.
    let fault = unsafe { fault.as_mut() };
    let (Some(pager), Some(fault)) = (PAGER.get(), fault) else { return Errno::EIO.code() };
    crate::errno::to_code(pager.page_fault(PageFault::new(fault)))
}

#[no_mangle]
extern "C" fn kapi_mm_pages_freed(tag: u64, pages: u64) {
    if let Some(pager) = PAGER.get() {
        pager.pages_freed(tag, pages);
    }
}

/// A read-only reference to a page of a process.
///
/// # Invariants
/// This value owns a reference to `raw`. If `is_stable`, only that process can write to the page.
pub struct PeekedPage {
    raw: NonNull<raw::page>,
    is_stable: bool,
}

impl PeekedPage {
    /// # Safety
    /// The caller must transfer a reference to `raw`, unless it is null. If `is_stable`, the page
    /// must be anonymous, and writable only by its process.
    pub(crate) unsafe fn from_raw(raw: *mut raw::page, is_stable: bool) -> Option<Self> {
        NonNull::new(raw).map(|raw| Self { raw, is_stable })
    }

    /// Converts the reference for use without a copy, if only the page's process can write to it.
    /// The caller must ensure that the process does not run.
    pub fn into_stable(self) -> core::result::Result<StablePage, Self> {
        if !self.is_stable {
            return Err(self);
        }
        Ok(StablePage::new(core::mem::ManuallyDrop::new(self).raw))
    }

    /// The number of the page's physical frame.
    pub fn frame(&self) -> u64 {
        // SAFETY: the page is referenced.
        unsafe { raw::kpi_page_frame(self.raw.as_ptr()) }
    }

    /// Whether the page is anonymous, and probably mapped by several address spaces.
    pub fn is_shared(&self) -> bool {
        // SAFETY: the page is referenced.
        unsafe { raw::kpi_page_is_shared(self.raw.as_ptr()) }
    }

    /// Copies the data. It cannot be borrowed, because DMA or a write to the file may change it.
    pub fn copy_to(&self, to: &mut [u8; PAGE_LEN]) {
        // SAFETY: the page is referenced and in the direct map, and `to` is a separate buffer of
        // the same size.
        unsafe {
            let from: *const u8 = raw::kpi_page_addr(self.raw.as_ptr()).cast();
            core::ptr::copy_nonoverlapping(from, to.as_mut_ptr(), PAGE_LEN);
        }
    }
}

impl Drop for PeekedPage {
    fn drop(&mut self) {
        // SAFETY: `self` owns the reference and is not used again.
        unsafe { raw::kpi_page_put(self.raw.as_ptr()) }
    }
}
