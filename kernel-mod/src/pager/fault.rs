//! From a frame's tag to the area that answers for its page, and what such areas share.

use kapi::{
    mm::{
        page::{pool_stat, Page, Pager, PAGE_LEN},
        page_fault::{pause, PageFault},
    },
    Errno, Global, Result,
};
use netproto::{msg::page::HeldPage, Slot};
use vm_remote::tag::{swapped_entry, Tag};

/// Is shown a page's content. Must not sleep.
pub(crate) type ShowPage<'a> = &'a mut dyn FnMut(&[u8; PAGE_LEN]);

/// Who answers for pages that are elsewhere: for those of spaces, which a move left behind, and for
/// those of remote swap, which have an entry each.
pub(crate) struct Pagers {
    /// As [`Pager::page_fault`].
    pub(crate) space_fault: fn(PageFault<'_>, Tag) -> Result,
    /// As [`Pager::pages_freed`].
    pub(crate) space_freed: fn(Tag, u64),
    /// As [`Pager::page_fault`].
    pub(crate) swap_fault: fn(PageFault<'_>, u32) -> Result,
    /// As [`Pager::pages_freed`]: such a page is never part of a huge one.
    pub(crate) swap_freed: fn(u32),
    /// Frames that stand for pages of remote swap.
    pub(crate) swap_frames: fn() -> u64,
    /// Has a page go, for a task that finds none free. Waits for a moment.
    pub(crate) make_room: fn(),
    /// The generation and checksum of an entry's content, if it can be read at this node.
    pub(crate) kept_by: fn(u32, Slot) -> Option<(u64, u32)>,
    /// As [`with_held`].
    pub(crate) with_held: fn(Slot, (&HeldPage, u32), ShowPage<'_>) -> bool,
}

pub(super) static PAGERS: Global<&Pagers> = Global::new();

impl Pager for Pagers {
    fn page_fault(&self, fault: PageFault<'_>) -> Result {
        if let Some(entry) = swapped_entry(fault.tag()) {
            return (self.swap_fault)(fault, entry);
        }
        let tag = Tag::from_word(fault.tag()).ok_or(Errno::EIO)?;
        (self.space_fault)(fault, tag)
    }

    fn pages_freed(&self, tag: u64, pages: u64) {
        if let Some(entry) = swapped_entry(tag) {
            (self.swap_freed)(entry);
        } else if let Some(tag) = Tag::from_word(tag) {
            (self.space_freed)(tag, pages);
        }
    }
}

/// A page for the content that a task needs. Without one at once, others' pages go first: the
/// kernel's reclaim asks for these only beside files, and without swap takes files alone meanwhile.
/// The locks are let go for that, so the access is tried again: `Err` has what to answer.
pub(crate) fn page_for(
    fault: PageFault<'_>,
) -> core::result::Result<(PageFault<'_>, Page), Result> {
    if let Some(page) = fault.page() {
        return Ok((fault, page));
    }
    if !fault.may_wait() {
        return Err(Err(Errno::EAGAIN));
    }
    if fault.is_ending() {
        return match Page::new() {
            Ok(page) => Ok((fault, page)),
            Err(errno) => Err(Err(errno)),
        };
    }
    let _apart = fault.let_go();
    if let Some(pagers) = PAGERS.get() {
        (pagers.make_room)();
    }
    // It is given up at once, and found free by the next try.
    if Page::new().is_err() {
        pause();
    }
    Err(Ok(()))
}

/// Frames that stand for pages of spaces, whether there still is such a space or not.
pub(crate) fn space_frames() -> u64 {
    pool_stat().used.saturating_sub(PAGERS.get().map_or(0, |pagers| (pagers.swap_frames)()))
}

/// What a node has the content of a frame's page by, and its checksum, if that node keeps it.
pub(crate) fn kept_by(tag: u64, node: Slot) -> Option<(HeldPage, u32)> {
    let entry = swapped_entry(tag)?;
    let (generation, sum) = (PAGERS.get()?.kept_by)(entry, node)?;
    Some((HeldPage { entry, generation }, sum))
}

/// Shows a page that this node keeps for another, with this checksum of its content; false if it is
/// not here.
pub(crate) fn with_held(owner: Slot, page: (&HeldPage, u32), show: ShowPage<'_>) -> bool {
    PAGERS.get().is_some_and(|pagers| (pagers.with_held)(owner, page, show))
}
