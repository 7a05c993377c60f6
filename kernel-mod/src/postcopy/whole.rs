//! Fetches huge pages for the stream without splitting them.
//!
//! A transfer allocates a local huge page, and lends its base pages to a series of ordinary
//! requests. When all have finished, the huge page replaces the huge frame in one step.
//!
//! The frame is not locked in between, so a fault may split it or the process may unmap a part. In
//! that case, or if the source reports a part as gone, the data that has arrived is copied into
//! base pages and installed that way.

use alloc::vec::Vec;

use kapi::mm::{
    evict::MmName,
    page::{frame_kind, BackBatch, FrameKind, HugePage, Page},
};
use vm_remote::{fetch::Fetch, limits::HUGE_PAGES, stream::Chunk, tag::Tag, whole::Whole};

use super::{
    batch::Batch,
    fetch::{Fetches, PageSet},
    stats,
    stream::hold_back,
    target::TargetSpace,
};

/// Two transfers overlap, so that the window stays full while the last replies of one arrive.
const MOST: usize = 2;

/// The attempts to install a huge page. A concurrent fault can keep the frame busy for a moment.
const TRIES: u32 = 4;

struct Filling {
    whole: Whole,
    huge: HugePage,
    /// The base pages of `huge`. An entry is `None` while a request has it, or if it is gone.
    parts: Vec<Option<Page>>,
}

/// A worker's huge page transfers, which all belong to one address space.
#[derive(Default)]
pub(super) struct Wholes([Option<Filling>; MOST]);

/// How to fetch a remote page.
pub(super) enum Way {
    /// As a base page.
    Single,
    /// As part of a huge page, whose transfer has begun. The value is its last page number.
    Whole(u64),
    /// After one of the current transfers has finished.
    Full,
    /// In a later pass, because its huge page can be neither allocated nor split now. The value is
    /// the last page number to skip.
    Later(u64),
}

/// The outcome of a finished request.
#[derive(Default)]
pub(super) struct Came {
    /// The number of pages installed, which is zero until the huge page is complete.
    pub(super) moved: u64,
    /// Whether the source reported a page as gone.
    pub(super) gone: bool,
}

impl Filling {
    fn new(whole: Whole) -> Option<Self> {
        #[cfg(feature = "selftest")]
        if !super::selftest::has_huge() {
            return None;
        }
        let mut parts = Vec::new();
        parts.try_reserve_exact(HUGE_PAGES as usize).ok()?;
        let mut huge = HugePage::new()?;
        parts.extend(huge.parts().map(Some));
        Some(Self { whole, huge, parts })
    }

    fn places(&mut self, chunk: &Chunk) -> impl Iterator<Item = &mut Option<Page>> {
        let first = chunk.frame.saturating_sub(self.whole.frame());
        self.parts.iter_mut().skip(first as usize).take(chunk.pages as usize)
    }
}

impl Wholes {
    pub(super) fn is_empty(&self) -> bool {
        self.0.iter().all(Option::is_none)
    }

    /// Whether `frame` belongs to one of the transfers.
    pub(super) fn has(&self, frame: u64) -> bool {
        self.0.iter().flatten().any(|filling| filling.whole.has(frame))
    }

    /// Returns the next chunk to request, and the index of its transfer.
    pub(super) fn next(&mut self, most: u64) -> Option<(Chunk, usize)> {
        let mut all = self.0.iter_mut().enumerate();
        all.find_map(|(at, filling)| Some((filling.as_mut()?.whole.next(most)?, at)))
    }

    /// Takes the destination pages for `chunk` out of a transfer.
    pub(super) fn pages(&mut self, at: usize, chunk: &Chunk) -> PageSet {
        let mut set = PageSet::empty();
        if let Some(filling) = &mut self.0[at] {
            for (place, part) in set.pages.iter_mut().zip(filling.places(chunk)) {
                *place = part.take();
            }
        }
        set
    }

    fn give_back(&mut self, at: usize, chunk: &Chunk, set: PageSet) {
        if let Some(filling) = &mut self.0[at] {
            for (place, part) in set.pages.into_iter().zip(filling.places(chunk)) {
                *part = place;
            }
        }
    }

    /// Undoes [`Self::next`] and [`Self::take_pages`] for a request that could not be registered.
    pub(super) fn take_back(&mut self, at: usize, chunk: &Chunk, set: PageSet) {
        self.give_back(at, chunk, set);
        if let Some(filling) = &mut self.0[at] {
            filling.whole.take_back(chunk);
        }
    }

    /// Decides how to fetch `page`, and begins a transfer if `frame` is part of a huge frame.
    #[inline(never)]
    pub(super) fn begin(
        &mut self,
        back: &mut BackBatch,
        space: &TargetSpace,
        mm: Option<&MmName>,
        (frame, page): (u64, u64),
    ) -> Way {
        let Some(whole) = Whole::around(frame, page) else { return Way::Single };
        let last = whole.page() + (HUGE_PAGES - 1);
        let kind = frame_kind(whole.frame());
        if kind == FrameKind::Single {
            return Way::Single;
        }
        let Some(free) = self.0.iter_mut().find(|filling| filling.is_none()) else {
            return Way::Full;
        };
        // Prefer to split a frame that is only partly mapped, and to fetch any other as a huge
        // page. Each method is the fallback for the other.
        let is_split = kind == FrameKind::Parts && split(back, space, mm, &whole);
        if !is_split {
            *free = Filling::new(whole);
        }
        if free.is_some() {
            Way::Whole(last)
        } else if is_split || split(back, space, mm, &whole) {
            Way::Single
        } else {
            Way::Later(last)
        }
    }

    /// Takes back the pages of a finished request, and installs the huge page if it is complete.
    #[inline(never)]
    pub(super) fn came(
        &mut self,
        at: usize,
        (chunk, fetch, set): (&Chunk, &Fetch, PageSet),
        (back, space, fetches): (&mut BackBatch, &TargetSpace, &Fetches),
    ) -> Came {
        let mut came = Came::default();
        let mut set = set;
        for (place, offset) in set.pages.iter_mut().zip(0u16..) {
            if place.is_some() && fetch.is_gone(offset) {
                *place = None;
                came.gone = true;
            }
        }
        self.give_back(at, chunk, set);
        let is_complete =
            self.0[at].as_mut().is_some_and(|filling| filling.whole.came(chunk.pages));
        if let Some(filling) = self.0[at].take_if(|_| is_complete) {
            came.moved = finish(filling, back, space, fetches);
        }
        came
    }
}

fn split(back: &mut BackBatch, space: &TargetSpace, mm: Option<&MmName>, whole: &Whole) -> bool {
    let tag = Tag::new(space.handle, whole.page());
    let mm = mm.and_then(MmName::get);
    tag.zip(mm).is_some_and(|(tag, mm)| back.split(&mm, whole.frame(), tag.word()).is_ok())
}

/// Installs a fetched huge page, as base pages if necessary. Returns the number of base pages that
/// became local.
#[inline(never)]
fn finish(filling: Filling, back: &mut BackBatch, space: &TargetSpace, fetches: &Fetches) -> u64 {
    let Filling { whole, mut huge, parts } = filling;
    let Some(tag) = Tag::new(space.handle, whole.page()) else { return 0 };
    let mut there = [false; HUGE_PAGES as usize];
    for (there, part) in there.iter_mut().zip(parts) {
        *there = part.is_some();
    }
    for _ in 0..TRIES {
        if there.contains(&false) || frame_kind(whole.frame()) != FrameKind::Huge {
            break;
        }
        huge = match back.run_huge(whole.frame(), tag.word(), huge) {
            Ok(()) => {
                stats::PAGES_FETCHED_STREAM.add(HUGE_PAGES);
                stats::HUGE_HOME.add(1);
                return HUGE_PAGES;
            }
            Err(back) => back,
        };
        hold_back(fetches);
    }
    if frame_kind(whole.frame()) != FrameKind::Single {
        let mm = space.places.lock().mm.clone();
        // If the split fails too, a later pass fetches the pages again.
        split(back, space, mm.as_ref(), &whole);
    }
    by_page(huge, &whole, &there, back, space)
}

#[inline(never)]
fn by_page(
    mut huge: HugePage,
    whole: &Whole,
    there: &[bool],
    back: &mut BackBatch,
    space: &TargetSpace,
) -> u64 {
    let chunk = Chunk { frame: whole.frame(), page: whole.page(), pages: HUGE_PAGES };
    let (mut batch, mut moved) = (Batch::default(), 0);
    for ((part, there), offset) in huge.parts().zip(there).zip(0..) {
        let Some(mut page) = there.then(Page::new).and_then(Result::ok) else { continue };
        page.bytes_mut().copy_from_slice(part.bytes());
        if batch.is_full() {
            moved += core::mem::take(&mut batch).bring_back(back);
        }
        batch.push(space, &chunk, offset, page);
    }
    moved + batch.bring_back(back)
}
