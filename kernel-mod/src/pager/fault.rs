//! Dispatches faults and freed frames to post-copy or remote swap, according to the frame's tag.

use kapi::{
    mm::{
        page::{pool_stat, Page, Pager, PAGE_LEN},
        page_fault::{sleep_tick, PageFault},
    },
    Errno, Global, Result,
};
use netproto::{msg::page::HeldPage, Slot};
use vm_remote::tag::{swapped_entry, Tag};

/// A callback that reads the data of a page. It must not sleep.
pub(crate) type PageVisitor<'a> = &'a mut dyn FnMut(&[u8; PAGE_LEN]);

/// The upcalls into post-copy and remote swap.
pub(crate) struct Pagers {
    /// [`Pager::page_fault`] for a page that a move left behind.
    pub(crate) postcopy_fault: fn(PageFault<'_>, Tag) -> Result,
    /// [`Pager::pages_freed`] for pages that a move left behind.
    pub(crate) postcopy_freed: fn(Tag, u64),
    /// [`Pager::page_fault`] for a swap entry.
    pub(crate) swap_fault: fn(PageFault<'_>, u32) -> Result,
    /// [`Pager::pages_freed`] for a swap entry, which is always a single base page.
    pub(crate) swap_freed: fn(u32),
    /// Counts the frames that represent swapped-out pages.
    pub(crate) swap_frames: fn() -> u64,
    /// Requests an eviction on behalf of a task that found no free page, and waits briefly for it.
    pub(crate) reclaim: fn(),
    /// Returns the generation and checksum of a swap entry, if the given node holds a usable copy.
    pub(crate) held_by: fn(u32, Slot) -> Option<(u64, u32)>,
    /// Implements [`with_held`].
    pub(crate) with_held: fn(Slot, (&HeldPage, u32), PageVisitor<'_>) -> bool,
}

pub(super) static PAGERS: Global<&Pagers> = Global::new();

impl Pager for Pagers {
    fn page_fault(&self, fault: PageFault<'_>) -> Result {
        if let Some(entry) = swapped_entry(fault.tag()) {
            return (self.swap_fault)(fault, entry);
        }
        let tag = Tag::from_word(fault.tag()).ok_or(Errno::EIO)?;
        (self.postcopy_fault)(fault, tag)
    }

    fn pages_freed(&self, tag: u64, pages: u64) {
        if let Some(entry) = swapped_entry(tag) {
            (self.swap_freed)(entry);
        } else if let Some(tag) = Tag::from_word(tag) {
            (self.postcopy_freed)(tag, pages);
        }
    }
}

/// Allocates the page into which a fault's data will be fetched.
///
/// If no page is free, this asks remote swap to evict before it enters the kernel's reclaim, which
/// without a swap device would mostly drop file pages. Waiting requires releasing the fault's
/// locks, so the access has to be retried. An exiting task does not wait for an eviction.
///
/// `Err` contains the value that the fault handler must return.
pub(crate) fn alloc_fault_page(
    fault: PageFault<'_>,
) -> core::result::Result<(PageFault<'_>, Page), Result> {
    if let Some(page) = fault.alloc_page() {
        return Ok((fault, page));
    }
    if !fault.may_wait() {
        return Err(Err(Errno::EAGAIN));
    }
    if fault.is_dying() {
        return match Page::new() {
            Ok(page) => Ok((fault, page)),
            Err(errno) => Err(Err(errno)),
        };
    }
    let _unlocked = fault.unlock();
    if let Some(pagers) = PAGERS.get() {
        (pagers.reclaim)();
    }
    // This allocation only drives reclaim. The page is freed at once, for the retry to use.
    if Page::new().is_err() {
        sleep_tick();
    }
    Err(Ok(()))
}

/// Counts the frames in use by post-copy, including any that have outlived their address space.
pub(crate) fn postcopy_frames() -> u64 {
    pool_stat().used.saturating_sub(PAGERS.get().map_or(0, |pagers| (pagers.swap_frames)()))
}

/// If `tag` refers to a page that is swapped out to `node`, returns the key under which that node
/// holds it, and its checksum.
pub(crate) fn held_by(tag: u64, node: Slot) -> Option<(HeldPage, u32)> {
    let entry = swapped_entry(tag)?;
    let (generation, sum) = (PAGERS.get()?.held_by)(entry, node)?;
    Some((HeldPage { entry, generation }, sum))
}

/// Passes to `visit` a page that this node holds for `owner`, given its key and checksum. Returns
/// false if there is no matching copy.
pub(crate) fn with_held(owner: Slot, page: (&HeldPage, u32), visit: PageVisitor<'_>) -> bool {
    PAGERS.get().is_some_and(|pagers| (pagers.with_held)(owner, page, visit))
}
