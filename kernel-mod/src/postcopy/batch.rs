//! Installs the pages that the stream has fetched, in batches.

use kapi::mm::page::{Page, SwapInBatch};
use vm_remote::{limits::FETCH_PAGES_MAX, stream::Chunk, tag::Tag};

use super::{fetch::PageSet, stats, target::TargetSpace};

/// Fetched pages, each with the frame that it replaces and the tag that the frame must still have.
/// The tag guards against a frame that was freed and reused while the request was in flight.
pub(super) struct Batch {
    frames: [u64; FETCH_PAGES_MAX as usize],
    tags: [u64; FETCH_PAGES_MAX as usize],
    pages: PageSet,
    len: usize,
}

impl Default for Batch {
    fn default() -> Self {
        const LEN: usize = FETCH_PAGES_MAX as usize;
        Self { frames: [0; LEN], tags: [0; LEN], pages: PageSet::empty(), len: 0 }
    }
}

impl Batch {
    pub(super) fn is_full(&self) -> bool {
        self.len == self.frames.len()
    }

    /// Adds the page at `offset` in `chunk`. The page is dropped if the batch is full.
    pub(super) fn push(&mut self, space: &TargetSpace, chunk: &Chunk, offset: u64, page: Page) {
        let Some(tag) = Tag::new(space.handle, chunk.page + offset) else {
            return;
        };
        if self.len < self.frames.len() {
            self.frames[self.len] = chunk.frame + offset;
            self.tags[self.len] = tag.word();
            self.pages.pages[self.len] = Some(page);
            self.len += 1;
        }
    }

    /// Replaces the frames with their pages, and returns how many were installed.
    pub(super) fn install(&mut self, installer: &mut SwapInBatch) -> u64 {
        let (frames, tags) = (&self.frames[..self.len], &self.tags[..self.len]);
        let installed = match installer.swap_in(frames, tags, &mut self.pages.pages[..self.len]) {
            Ok(installed) => installed,
            Err(errno) => {
                log::error!("cannot install fetched pages: {errno}");
                0
            }
        };
        stats::PAGES_FETCHED_STREAM.add(installed as u64);
        stats::PAGES_NOT_NEEDED.add((self.len - installed) as u64);
        installed as u64
    }
}
