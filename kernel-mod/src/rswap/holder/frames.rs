//! Maps the state machine's frame numbers to pages.

use alloc::vec::Vec;

use kapi::{
    mm::page::{Page, PAGE_LEN},
    Result,
};
use netproto::msg::rswap::PageCheck;
use vm_remote::rswap::holder::Frame;

/// The pages that this node lends. The table does not allocate after [`Frames::new`].
pub(super) struct Frames {
    pages: Vec<Option<Page>>,
    unused: Vec<u32>,
}

impl Frames {
    /// Allocates an empty table for `count` frames.
    pub(super) fn new(count: u32) -> Result<Self> {
        let (mut pages, mut unused) = (Vec::new(), Vec::new());
        pages.try_reserve_exact(count as usize)?;
        unused.try_reserve_exact(count as usize)?;
        pages.resize_with(count as usize, || None);
        unused.extend((0..count).rev());
        Ok(Self { pages, unused })
    }

    pub(super) fn capacity(&self) -> u32 {
        self.pages.len() as u32
    }

    /// Assigns a frame number to a page. Returns the page if the table is full.
    pub(super) fn insert(&mut self, page: Page) -> core::result::Result<Frame, Page> {
        let Some(number) = self.unused.pop() else { return Err(page) };
        self.pages[number as usize] = Some(page);
        Ok(Frame(number))
    }

    /// Removes a frame, and returns its page.
    pub(super) fn remove(&mut self, frame: Frame) -> Option<Page> {
        let page = self.pages.get_mut(frame.0 as usize)?.take()?;
        self.unused.push(frame.0);
        Some(page)
    }

    /// The data stored in a frame. Only the length of `check` is used; nothing is verified.
    pub(super) fn content(&self, frame: Frame, check: PageCheck) -> Option<&[u8]> {
        self.pages.get(frame.0 as usize)?.as_ref()?.bytes().get(..check.len.into())
    }

    /// Flips one bit in every frame.
    #[cfg(feature = "selftest")]
    pub(super) fn corrupt(&mut self) {
        for page in self.pages.iter_mut().flatten() {
            page.bytes_mut()[0] ^= 1;
        }
    }

    pub(super) fn bytes_mut(&mut self, frame: Frame) -> Option<&mut [u8; PAGE_LEN]> {
        self.pages.get_mut(frame.0 as usize)?.as_mut().map(Page::bytes_mut)
    }
}
