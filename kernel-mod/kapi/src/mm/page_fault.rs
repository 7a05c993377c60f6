//! Faults on device pages, and fault-around.

use crate::{
    errno::{Errno, Result},
    mm::page::Page,
    raw,
};

/// The identity of a process that uses an address space.
pub use crate::raw::kpi_mm_owner as Owner;

/// The maximum number of pages that one fault-around call inspects or installs.
pub const FAULT_AROUND_MAX: usize = raw::KPI_SWAP_MAX as usize;

/// A fault on a device page that is being handled.
///
/// # Invariants
/// `raw` describes the current task's fault. The task holds the mmap read lock and the lock of the
/// device page.
pub struct PageFault<'a> {
    raw: &'a mut raw::kpi_fault,
}

/// A fault after [`PageFault::unlock`]. The task may wait for the data, and will then fault again.
pub struct UnlockedFault(());

/// The result of [`PageFault::install`]. On failure, the caller gets its page back.
pub enum InstallResult {
    /// The page has replaced the device page.
    Done,
    /// The address no longer maps the device page.
    Stale(Page),
    /// Migration failed, usually because of a transient reference to the device page.
    Busy(Page),
}

impl<'a> PageFault<'a> {
    /// Wraps the current task's fault, whose locks must still be held.
    pub(crate) fn new(raw: &'a mut raw::kpi_fault) -> Self {
        Self { raw }
    }

    fn raw(&self) -> *const raw::kpi_fault {
        &raw const *self.raw
    }

    /// The tag of the device page.
    pub fn tag(&self) -> u64 {
        self.raw.tag
    }

    /// The faulting address, rounded down to a page boundary.
    pub fn address(&self) -> u64 {
        self.raw.addr
    }

    /// The identifier of the address space, equal to [`crate::mm::evict::WeakMm::id`].
    pub fn mm_id(&self) -> u64 {
        self.raw.mm
    }

    /// The process that uses the address space, or zeros if it has exited. If it is not the
    /// faulting process, this searches all tasks.
    pub fn owner(&self) -> Owner {
        let mut owner = Owner::default();
        // SAFETY: `owner` is valid for writes, and the identifier is never dereferenced.
        unsafe { raw::kpi_mm_find_owner(self.raw.mm, &raw mut owner) };
        owner
    }

    /// Whether the task may wait for the page. If not, the handler returns `EAGAIN` instead.
    pub fn may_wait(&self) -> bool {
        self.raw.nowait == 0
    }

    /// Whether the task is killed, exiting or dumping core. It must not wait for free memory then,
    /// because it may be the OOM victim whose exit would provide it.
    pub fn is_dying(&self) -> bool {
        // SAFETY: this only reads the state of the current task.
        unsafe { raw::kpi_fault_is_dying() }
    }

    /// Allocates a page under the VMA's NUMA policy. Enters direct reclaim only if the fault is a
    /// retry and may wait.
    pub fn alloc_page(&self) -> Option<Page> {
        // SAFETY: the mmap lock is held by the type invariant, so the VMA is valid.
        Page::alloc_with(|| unsafe { raw::kpi_fault_alloc_page(self.raw()) })
    }

    /// Replaces the device page with `page`, which must contain its data.
    pub fn install(&self, page: Page) -> InstallResult {
        let raw = page.into_raw();
        // SAFETY: both locks are held by the type invariant, and we own the page's reference.
        let result = unsafe { raw::kpi_fault_install(self.raw(), raw) } as u32;
        if result == raw::KPI_INSTALL_DONE {
            return InstallResult::Done;
        }
        // SAFETY: `raw` comes from `into_raw`, and the shim consumes it only on success.
        match unsafe { Page::from_raw(raw) } {
            Some(page) if result == raw::KPI_INSTALL_BUSY => InstallResult::Busy(page),
            Some(page) => InstallResult::Stale(page),
            None => InstallResult::Done,
        }
    }

    /// Unlocks the device page before a wait, and drops the mmap lock if the fault allows a retry.
    /// Call this only if [`Self::may_wait`] is true.
    pub fn unlock(self) -> UnlockedFault {
        // SAFETY: both locks are held by the type invariant, and this consumes `self`.
        unsafe { raw::kpi_fault_unlock(self.raw) }
        UnlockedFault(())
    }

    /// The tags at up to [`FAULT_AROUND_MAX`] addresses, with 0 where the faulting VMA has no PTE
    /// for a device page.
    pub fn tags(&self, addresses: &[u64]) -> [u64; FAULT_AROUND_MAX] {
        let mut tags = [0; FAULT_AROUND_MAX];
        let count = addresses.len().min(FAULT_AROUND_MAX) as u64;
        // SAFETY: the mmap lock is held, and both arrays have at least `count` entries.
        unsafe { raw::kpi_fault_tags(self.raw(), addresses.as_ptr(), tags.as_mut_ptr(), count) };
        tags
    }

    /// Returns the present bits and the accessed bits of the PTEs at `addresses`, as two masks.
    pub fn accessed(&self, addresses: &[u64]) -> (u32, u32) {
        let (mut present, mut accessed) = (0, 0);
        let count = addresses.len().min(FAULT_AROUND_MAX) as u64;
        // SAFETY: the mmap lock is held, and `addresses` has at least `count` entries.
        unsafe {
            raw::kpi_fault_accessed(
                self.raw(),
                addresses.as_ptr(),
                count,
                &raw mut present,
                &raw mut accessed,
            );
        }
        (present, accessed)
    }

    /// Replaces device pages in the faulting VMA, and returns their number. Pages that could not be
    /// installed remain in `around`.
    pub fn install_around(&self, around: &mut FaultAround) -> Result<usize> {
        // SAFETY: the mmap lock is held, and `around` owns a reference to each of its pages. The
        // shim stores null for each reference that it consumes.
        Errno::check_len(unsafe { raw::kpi_fault_install_around(self.raw(), &raw mut around.raw) })
    }
}

/// Sleeps killably for one jiffy, to wait for free memory.
pub fn sleep_tick() {
    // SAFETY: the call only requires a context that may sleep.
    unsafe { raw::kpi_fault_sleep_tick() }
}

/// Sleeps for 50 to 100 µs, so that other tasks can drop their references to a device page.
pub fn backoff() {
    // SAFETY: the call only requires a context that may sleep.
    unsafe { raw::kpi_fault_backoff() }
}

/// Pages to install near a faulting address. The shim does not accept null entries, so a batch must
/// be installed at most once, and before any call of [`Self::take`].
///
/// # Invariants
/// `raw.pages` is at most [`FAULT_AROUND_MAX`]. That many entries of `raw.page` are either null or
/// owned pointers from `Page::into_raw`.
pub struct FaultAround {
    raw: raw::kpi_fault_around,
}

impl Default for FaultAround {
    fn default() -> Self {
        Self::new()
    }
}

impl FaultAround {
    /// Creates an empty batch.
    pub fn new() -> Self {
        Self { raw: raw::kpi_fault_around::default() }
    }

    /// Adds a page. Returns it if the batch is full or `address` is not above the last address.
    pub fn push(&mut self, address: u64, tag: u64, page: Page) -> Option<Page> {
        let index = self.raw.pages as usize;
        if index >= FAULT_AROUND_MAX || self.addresses().last().is_some_and(|last| *last >= address)
        {
            return Some(page);
        }
        (self.raw.addr[index], self.raw.tag[index]) = (address, tag);
        self.raw.page[index] = page.into_raw();
        self.raw.pages += 1;
        None
    }

    /// Removes the page at `index`. Returns `None` if it has been installed or taken.
    pub fn take(&mut self, index: usize) -> Option<Page> {
        let pages = self.raw.page.get_mut(..self.raw.pages as usize)?;
        let raw = core::mem::replace(pages.get_mut(index)?, core::ptr::null_mut());
        // SAFETY: the entry was null or owned by the type invariant, and has been cleared.
        unsafe { Page::from_raw(raw) }
    }

    /// The addresses of all pages that were added.
    pub fn addresses(&self) -> &[u64] {
        &self.raw.addr[..self.raw.pages as usize]
    }

    /// Whether no page was added.
    pub fn is_empty(&self) -> bool {
        self.raw.pages == 0
    }
}

impl Drop for FaultAround {
    fn drop(&mut self) {
        for page in &self.raw.page[..self.raw.pages as usize] {
            // SAFETY: the entry is null or owned by the type invariant, and is not used again.
            drop(unsafe { Page::from_raw(*page) });
        }
    }
}
