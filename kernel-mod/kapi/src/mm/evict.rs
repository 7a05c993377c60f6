//! Page eviction: eligible processes, sampling of accessed bits, batches and the OOM notifier.

use core::{mem::ManuallyDrop, ptr::NonNull};

use rust_alloc::{boxed::Box, vec::Vec};

use crate::{
    alloc::zeroed_vec,
    errno::{Errno, Result},
    mm::{page::PAGE_LEN, Mm},
    module::Unloading,
    raw,
    task::Task,
    Global,
};

/// The maximum number of pages in an [`EvictBatch`].
pub const EVICT_BATCH_MAX: usize = raw::KPI_SWAP_MAX as usize;

/// Bitmaps of the evictable and the recently accessed pages in an aligned range of 2 MiB.
pub type Region = raw::kpi_region;

/// A region without pages.
pub const EMPTY_REGION: Region = Region { start: 0, evictable: [0; 8], accessed: [0; 8] };

/// A weak reference to an address space, which does not keep its mappings alive.
///
/// # Invariants
/// This value owns one `mm_count` reference to `raw`.
pub struct WeakMm {
    raw: NonNull<raw::mm_struct>,
}

// SAFETY: any task may call `mmdrop`.
unsafe impl Send for WeakMm {}
// SAFETY: the methods only change atomic reference counts and the shim's locked table of pins.
unsafe impl Sync for WeakMm {}

impl WeakMm {
    /// Creates a weak reference to `mm`.
    pub fn of(mm: &Mm) -> Self {
        // SAFETY: `Mm` wraps a non-null pointer.
        let raw = unsafe { NonNull::new_unchecked(mm.as_raw()) };
        // SAFETY: `mm` keeps the `mm_struct` alive.
        unsafe { raw::kpi_mm_grab(raw.as_ptr()) };
        Self { raw }
    }

    /// Pins the mappings, or returns `None` if the address space has no users left.
    pub fn pin(&self) -> Option<MmPin> {
        // SAFETY: `self` holds an `mm_count` reference.
        let is_alive = unsafe { raw::kpi_mm_try_get(self.raw.as_ptr()) };
        let mm = if is_alive {
            // SAFETY: `kpi_mm_try_get` succeeded, so we own an `mm_users` reference.
            unsafe { Mm::from_raw(self.raw.as_ptr()) }
        } else {
            None
        };
        mm.map(|mm| MmPin(ManuallyDrop::new(mm)))
    }

    /// An identifier that is unique for as long as the address space is referenced.
    pub fn id(&self) -> u64 {
        self.raw.as_ptr() as u64
    }
}

impl Clone for WeakMm {
    fn clone(&self) -> Self {
        // SAFETY: `self` holds an `mm_count` reference.
        unsafe { raw::kpi_mm_grab(self.raw.as_ptr()) };
        Self { raw: self.raw }
    }
}

impl Drop for WeakMm {
    fn drop(&mut self) {
        // SAFETY: `self` owns the reference and is not used again.
        unsafe { raw::kpi_mm_drop(self.raw.as_ptr()) }
    }
}

/// A temporary [`Mm`] reference. If it is the last one, dropping it defers the teardown of the
/// address space to a workqueue, so that `exit_mmap` never runs on the eviction path.
pub struct MmPin(ManuallyDrop<Mm>);

impl core::ops::Deref for MmPin {
    type Target = Mm;

    fn deref(&self) -> &Mm {
        &self.0
    }
}

impl Drop for MmPin {
    fn drop(&mut self) {
        // SAFETY: the inner `Mm` is never dropped, so its reference is released only here.
        unsafe { raw::kpi_mm_put_async(self.0.as_raw()) }
    }
}

impl Mm {
    /// The NUMA node of the page at `addr`. `None` if there is no such page or the mmap lock is
    /// contended.
    pub fn numa_node_at(&self, addr: u64) -> Option<u32> {
        // SAFETY: `self` holds an `mm_users` reference.
        u32::try_from(unsafe { raw::kpi_mm_page_nid(self.as_raw(), addr) }).ok()
    }

    /// Fills `out` with regions that have evictable pages, from `start` on, and clears their
    /// accessed bits. Returns their number and, unless the scan is complete, the address at which
    /// to resume. Fails with `EAGAIN` if the mmap lock is contended.
    pub fn scan_regions(&self, start: u64, out: &mut [Region]) -> Result<(usize, Option<u64>)> {
        let mut next = u64::MAX;
        // SAFETY: `self` keeps the mm alive, and the shim writes at most `out.len()` entries.
        let count = Errno::check_len(unsafe {
            raw::kpi_mm_scan_regions(
                self.as_raw(),
                start,
                out.as_mut_ptr(),
                out.len() as u64,
                &raw mut next,
            )
        })?;
        Ok((count, (next != u64::MAX).then_some(next)))
    }
}

/// A batch of pages to evict from one address space, with buffers for their data.
///
/// Add addresses with [`Self::push`] and copy the pages with [`Self::copy_out`]. Once the holders
/// have stored the copies, call [`Self::evict`] for the pages tagged with [`Self::set_tag`].
///
/// # Invariants
/// Each pointer in `raw.copy` refers to a distinct page-sized part of `_contents`.
pub struct EvictBatch {
    raw: Box<raw::kpi_evict>,
    _contents: Vec<u8>,
    numa_nodes: [u32; EVICT_BATCH_MAX],
}

// SAFETY: the batch owns the buffers that it points to. `raw.mm` is dereferenced only during calls
// that borrow the `Mm`.
unsafe impl Send for EvictBatch {}

/// The pages of a batch that were evicted.
pub struct EvictedPages<'a> {
    /// Bit `i` is set if page `i` was evicted.
    pub mask: u32,
    /// The frame of the device page that replaced each evicted page.
    pub frames: &'a [u64; EVICT_BATCH_MAX],
}

impl EvictBatch {
    /// Allocates an empty batch with buffers for [`EVICT_BATCH_MAX`] pages.
    pub fn new() -> Result<Self> {
        let mut contents = zeroed_vec(EVICT_BATCH_MAX * PAGE_LEN)?;
        let mut raw = Vec::new();
        raw.try_reserve_exact(1)?;
        raw.push(raw::kpi_evict {
            mm: core::ptr::null_mut(),
            pages: 0,
            addr: [0; EVICT_BATCH_MAX],
            copy: [core::ptr::null_mut(); EVICT_BATCH_MAX],
            tag: [0; EVICT_BATCH_MAX],
            drain: 0,
            evicted: 0,
            pfn: [0; EVICT_BATCH_MAX],
            src: [0; EVICT_BATCH_MAX],
            dst: [0; EVICT_BATCH_MAX],
        });
        let raw: Box<[raw::kpi_evict; 1]> =
            raw.into_boxed_slice().try_into().map_err(|_| Errno::EINVAL)?;
        let raw = Box::into_raw(raw).cast::<raw::kpi_evict>();
        // SAFETY: the pointer comes from a `Box<[T; 1]>`, and `[T; 1]` has the layout of `T`.
        let mut raw = unsafe { Box::from_raw(raw) };
        for (copy, page) in raw.copy.iter_mut().zip(contents.chunks_exact_mut(PAGE_LEN)) {
            *copy = page.as_mut_ptr().cast();
        }
        Ok(Self { raw, _contents: contents, numa_nodes: [0; EVICT_BATCH_MAX] })
    }

    /// The NUMA node of a page that the last call of [`Self::evict`] evicted.
    pub fn numa_node(&self, position: usize) -> u32 {
        self.numa_nodes[position]
    }

    /// Empties the batch.
    pub fn clear(&mut self) {
        self.raw.pages = 0;
    }

    /// Adds a page. Returns false if the batch is full or `addr` is not above the last address.
    pub fn push(&mut self, addr: u64) -> bool {
        let index = self.len();
        let fits = index < EVICT_BATCH_MAX && (index == 0 || self.raw.addr[index - 1] < addr);
        if fits {
            (self.raw.addr[index], self.raw.tag[index]) = (addr, 0);
            self.raw.pages += 1;
        }
        fits
    }

    /// The number of pages.
    pub fn len(&self) -> usize {
        self.raw.pages as usize
    }

    /// Whether the batch has no pages.
    pub fn is_empty(&self) -> bool {
        self.raw.pages == 0
    }

    /// Copies the pages while they stay mapped. Pages that are not evictable are removed, which
    /// changes the positions of the others. Fails with `EAGAIN` if the mmap lock is contended.
    pub fn copy_out(&mut self, mm: &Mm) -> Result {
        self.raw.mm = mm.as_raw();
        // SAFETY: `mm` is referenced, and the buffers are valid by the type invariant.
        let copied = Errno::check_len(unsafe { raw::kpi_mm_copy_out(&raw mut *self.raw) })?;
        let mut to = 0;
        for from in 0..self.len() {
            if copied & 1 << from != 0 {
                self.raw.addr.swap(from, to);
                self.raw.copy.swap(from, to);
                to += 1;
            }
        }
        self.raw.pages = to as u64;
        Ok(())
    }

    /// The address of a page.
    pub fn address(&self, position: usize) -> u64 {
        self.raw.addr[position]
    }

    /// The copy of a page that [`Self::copy_out`] made.
    pub fn content(&self, position: usize) -> &[u8; PAGE_LEN] {
        // SAFETY: the buffer is valid by the type invariant, and writing it needs `&mut self`.
        unsafe { &*self.raw.copy[position].cast() }
    }

    /// Sets the tag for a page's device page. Pages without a tag are not evicted.
    pub fn set_tag(&mut self, position: usize, tag: u64) {
        self.raw.tag[position] = tag;
    }

    /// Evicts the tagged pages that are idle and still equal their copies, and returns their mask.
    /// `drain` includes pages in per-CPU LRU batches, at the cost of waiting for other CPUs while
    /// pages are unmapped.
    ///
    /// `on_evicted` runs before the new device pages can be faulted on or freed. It must be brief,
    /// because the mmap read lock and the page locks are held. If the mmap lock is contended, this
    /// fails with `EAGAIN` without calling it.
    pub fn evict(
        &mut self,
        mm: &Mm,
        drain: bool,
        on_evicted: impl FnOnce(EvictedPages<'_>),
    ) -> Result<u32> {
        self.raw.mm = mm.as_raw();
        self.raw.drain = u32::from(drain);
        // SAFETY: `mm` is referenced, and the buffers are valid by the type invariant.
        Errno::check(unsafe { raw::kpi_mm_evict_begin(&raw mut *self.raw) })?;
        for (index, node) in self.numa_nodes.iter_mut().enumerate().take(self.raw.pages as usize) {
            // SAFETY: `index` is within the batch, whose pages are referenced until the end call.
            *node = unsafe { raw::kpi_evict_nid(&raw const *self.raw, index as u64) };
        }
        on_evicted(EvictedPages { mask: self.raw.evicted, frames: &self.raw.pfn });
        // SAFETY: this task's `kpi_mm_evict_begin` succeeded, and `mm` is still borrowed.
        unsafe { raw::kpi_mm_evict_end(&raw mut *self.raw) };
        Ok(self.raw.evicted)
    }
}

/// A process whose pages may be swapped out.
#[derive(Clone)]
pub struct Process {
    /// Its address space.
    pub mm: WeakMm,
    /// Its PID in the initial namespace.
    pub pid: u32,
    /// The identifier of its [PID namespace](crate::task::PidNs).
    pub ns: u64,
}

impl Process {
    /// The process of `task`, unless [`Processes::for_each`] would skip it.
    pub fn of(task: &Task) -> Option<Self> {
        let mut process = NO_PROCESS;
        // SAFETY: the task is referenced, and the structure is writable.
        unsafe { raw::kpi_process_get(task.as_raw(), &raw mut process) };
        Self::adopt(process)
    }

    /// Takes over the address space reference in an entry that the shim has filled.
    fn adopt(process: raw::kpi_process) -> Option<Self> {
        let mm = WeakMm { raw: NonNull::new(process.mm)? };
        Some(Self { mm, pid: process.pid, ns: process.pid_ns as u64 })
    }
}

/// A preallocated buffer for listing the processes that are eligible for remote swap.
pub struct Processes(Vec<raw::kpi_process>);

const NO_PROCESS: raw::kpi_process =
    raw::kpi_process { mm: core::ptr::null_mut(), pid_ns: core::ptr::null_mut(), pid: 0, pad: 0 };

impl Processes {
    /// Allocates a buffer for `capacity` processes.
    pub fn new(capacity: usize) -> Result<Self> {
        let mut entries = Vec::new();
        entries.try_reserve_exact(capacity)?;
        entries.resize(capacity, NO_PROCESS);
        Ok(Self(entries))
    }

    /// Calls `visit` for as many processes as fit in the buffer, without allocating. Skips kernel
    /// threads, exiting tasks, init processes and processes that are exempt from the OOM killer.
    pub fn for_each(&mut self, mut visit: impl FnMut(Process)) -> Result {
        let capacity = self.0.len() as u64;
        // SAFETY: the buffer has `capacity` entries.
        let count = Errno::check_len(unsafe { raw::kpi_processes(self.0.as_mut_ptr(), capacity) })?;
        for process in self.0.iter_mut().take(count) {
            if let Some(process) = Process::adopt(core::mem::replace(process, NO_PROCESS)) {
                visit(process);
            }
        }
        Ok(())
    }
}

/// Tries to free memory before an OOM kill, and returns the number of pages freed. It runs in the
/// allocating task, and may sleep for a few seconds at most.
pub type OomHandler = fn() -> u64;

static OOM_HANDLER: Global<OomHandler> = Global::new();

/// The registration of the OOM notifier. Dropping it waits for running calls.
pub struct OomNotifier(());

impl OomNotifier {
    /// Registers `handler`. This can be done only once per load of the module.
    pub fn register(handler: OomHandler) -> Result<Self> {
        OOM_HANDLER.set(handler)?;
        // SAFETY: setting the handler succeeds only once, so the notifier is not yet registered.
        Errno::check(unsafe { raw::kpi_oom_register() }).map(|_| Self(()))
    }

    /// Clears the handler and releases the references that track pinned address spaces.
    pub fn clear(token: &Unloading) {
        OOM_HANDLER.clear(token);
        // SAFETY: the shim locks its table of pins.
        unsafe { raw::kpi_oom_clear_pins() }
    }

    /// Whether a process has exited while an [`MmPin`] existed, and its memory is yet to be freed.
    pub fn is_exit_pending() -> bool {
        // SAFETY: the shim locks its table of pins.
        unsafe { raw::kpi_oom_is_exit_pending() }
    }
}

impl Drop for OomNotifier {
    fn drop(&mut self) {
        // SAFETY: `self` exists only while the notifier is registered.
        unsafe { raw::kpi_oom_unregister() }
    }
}

#[no_mangle]
extern "C" fn kapi_mm_oom() -> u64 {
    OOM_HANDLER.get().map_or(0, |handler| handler())
}
