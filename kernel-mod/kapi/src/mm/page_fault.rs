//! A fault on a page of the pool, and fault-around.

use crate::{
    errno::{Errno, Result},
    mm::page::Page,
    raw,
};

/// The identity of the process that has an address space.
pub use crate::raw::kpi_mm_owner as Owner;

/// Most pages that are looked at, or put in, in one call.
pub const AROUND_MAX: usize = raw::KPI_SWAP_MAX as usize;

/// A fault on a page of the pool, while it is being answered: the address space is locked, and so
/// is the pool's page.
///
/// # Invariants
/// `raw` is the fault that the calling task is in, and the locks were not let go.
pub struct PageFault<'a> {
    raw: &'a mut raw::kpi_fault,
}

/// The same after its locks were let go: all that may be done is to wait. The access faults again.
pub struct Apart(());

/// What came of putting a page in.
pub enum Put {
    /// It is where the pool's page was.
    Done,
    /// The pool's page is not there any more.
    Gone(Page),
    /// Somebody refers to the pool's page, for a moment.
    Held(Page),
}

impl<'a> PageFault<'a> {
    /// Of the fault that the calling task is in.
    pub(crate) fn new(raw: &'a mut raw::kpi_fault) -> Self {
        Self { raw }
    }

    fn raw(&self) -> *const raw::kpi_fault {
        &raw const *self.raw
    }

    /// What the page carries.
    pub fn tag(&self) -> u64 {
        self.raw.tag
    }

    /// Its user address.
    pub fn address(&self) -> u64 {
        self.raw.addr
    }

    /// A number of the address space, as [`crate::mm::evict::MmName::number`] has it.
    pub fn space(&self) -> u64 {
        self.raw.mm
    }

    /// The process that has the address space, or zeros if it has exited. If it is not the faulting
    /// process, this searches all tasks.
    pub fn owner(&self) -> Owner {
        let mut owner = Owner::default();
        // SAFETY: a writable structure.
        unsafe { raw::kpi_mm_find_owner(self.raw.mm, &raw mut owner) };
        owner
    }

    /// Whether the task may wait for the page. If not, `EAGAIN` has it try again later.
    pub fn may_wait(&self) -> bool {
        self.raw.nowait == 0
    }

    /// Whether the task ends: it must not wait for memory, perhaps for its own.
    pub fn is_ending(&self) -> bool {
        // SAFETY: no condition on the caller.
        unsafe { raw::kpi_fault_is_dying() }
    }

    /// A page for the content, near to where the mapping wants it. At the access's first try only
    /// if there is one at once.
    pub fn page(&self) -> Option<Page> {
        // SAFETY: by the invariant the mapping is there.
        Page::got(|| unsafe { raw::kpi_fault_alloc_page(self.raw()) })
    }

    /// Has a filled page take the place of the pool's.
    pub fn put(&self, page: Page) -> Put {
        let raw = page.into_raw();
        // SAFETY: by the invariant both locks are held; a filled page of ours, whose reference is
        // used up only if it is in place.
        let result = unsafe { raw::kpi_fault_install(self.raw(), raw) } as u32;
        if result == raw::KPI_INSTALL_DONE {
            return Put::Done;
        }
        // SAFETY: from `into_raw`, and not used up.
        match unsafe { Page::from_raw(raw) } {
            Some(page) if result == raw::KPI_INSTALL_BUSY => Put::Held(page),
            Some(page) => Put::Gone(page),
            None => Put::Done,
        }
    }

    /// Lets go of the locks that others may wait for: the task is going to wait. Of the address
    /// space's only where the access can be tried again with a new one.
    pub fn let_go(self) -> Apart {
        // SAFETY: by the invariant both locks are held, and nobody uses this value again.
        unsafe { raw::kpi_fault_unlock(self.raw) }
        Apart(())
    }

    /// What the pages of the pool at other addresses of the same mapping carry; 0: there is none.
    pub fn tags(&self, addresses: &[u64]) -> [u64; AROUND_MAX] {
        let mut tags = [0; AROUND_MAX];
        let count = addresses.len().min(AROUND_MAX) as u64;
        // SAFETY: by the invariant the address space is locked, as the function needs it; both
        // arrays have that many entries at least.
        unsafe { raw::kpi_fault_tags(self.raw(), addresses.as_ptr(), tags.as_mut_ptr(), count) };
        tags
    }

    /// Which pages of this address space are here, and which of these were touched since they were
    /// put in: a bit each.
    pub fn touched(&self, addresses: &[u64]) -> (u32, u32) {
        let (mut present, mut accessed) = (0, 0);
        let count = addresses.len().min(AROUND_MAX) as u64;
        // SAFETY: as above.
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

    /// Puts pages in where the pool's are. Gives how many; the others are left in `around`.
    pub fn place(&self, around: &mut FaultAround) -> Result<usize> {
        // SAFETY: by the invariant of `FaultAround` each entry is a filled page with our reference;
        // where it is used up it is replaced by null, which `FaultAround` heeds.
        Errno::check_len(unsafe { raw::kpi_fault_install_around(self.raw(), &raw mut around.raw) })
    }
}

/// Sleeps for a moment, but for who is to die: there is no memory now.
pub fn pause() {
    // SAFETY: no condition on the caller but to be allowed to sleep.
    unsafe { raw::kpi_fault_sleep_tick() }
}

/// Sleeps for some microseconds: others who have waited for the page are to let go of it.
pub fn give_way() {
    // SAFETY: as above.
    unsafe { raw::kpi_fault_backoff() }
}

/// Fault-around: pages that are put in beside one that was faulted on.
///
/// # Invariants
/// Each of the first `raw.pages` pages is null, or a page that we have the reference of a [`Page`]
/// to. There are at most [`AROUND_MAX`].
pub struct FaultAround {
    raw: raw::kpi_fault_around,
}

impl Default for FaultAround {
    fn default() -> Self {
        Self::new()
    }
}

impl FaultAround {
    /// None.
    pub fn new() -> Self {
        Self { raw: raw::kpi_fault_around::default() }
    }

    /// Adds one; it comes back if there are too many, or one with a higher address.
    pub fn push(&mut self, address: u64, tag: u64, page: Page) -> Option<Page> {
        let index = self.raw.pages as usize;
        if index >= AROUND_MAX || self.addresses().last().is_some_and(|last| *last >= address) {
            return Some(page);
        }
        (self.raw.addr[index], self.raw.tag[index]) = (address, tag);
        self.raw.page[index] = page.into_raw();
        self.raw.pages += 1;
        None
    }

    /// Takes one out again, by the order in which they were added; none if it was put in.
    pub fn take(&mut self, index: usize) -> Option<Page> {
        let pages = self.raw.page.get_mut(..self.raw.pages as usize)?;
        let raw = core::mem::replace(pages.get_mut(index)?, core::ptr::null_mut());
        // SAFETY: by the invariant.
        unsafe { Page::from_raw(raw) }
    }

    /// Where they belong.
    pub fn addresses(&self) -> &[u64] {
        &self.raw.addr[..self.raw.pages as usize]
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.raw.pages == 0
    }
}

impl Drop for FaultAround {
    fn drop(&mut self) {
        for page in &self.raw.page[..self.raw.pages as usize] {
            // SAFETY: by the invariant.
            drop(unsafe { Page::from_raw(*page) });
        }
    }
}
