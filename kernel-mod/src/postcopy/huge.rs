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
    evict::WeakMm,
    page::{frame_kind, FrameKind, HugePage, Page, SwapInBatch},
};
use vm_remote::{fetch::Fetch, huge::HugeFetch, limits::HUGE_PAGES, stream::Chunk, tag::Tag};

use super::{
    batch::Batch,
    fetch::{Fetches, PageSet},
    stats,
    stream::yield_to_faults,
    target::TargetSpace,
};

/// Two transfers overlap, so that the window stays full while the last replies of one arrive.
const TRANSFERS_MAX: usize = 2;

/// The attempts to install a huge page. A concurrent fault can keep the frame busy for a moment.
const TRIES: u32 = 4;

struct Transfer {
    progress: HugeFetch,
    huge: HugePage,
    /// The base pages of `huge`. An entry is `None` while a request has it, and once its page is
    /// gone or installed.
    parts: Vec<Option<Page>>,
}

/// A worker's huge page transfers, which all belong to one address space.
#[derive(Default)]
pub(super) struct HugeFetches([Option<Transfer>; TRANSFERS_MAX]);

/// How to fetch a remote page.
pub(super) enum FetchMode {
    /// As a base page.
    Single,
    /// As part of a huge page, whose transfer has begun. The value is its last page number.
    Huge(u64),
    /// After one of the current transfers has finished.
    Wait,
    /// In a later pass, because its huge page can be neither allocated nor split now. The value is
    /// the last page number to skip.
    Skip(u64),
}

/// The outcome of a finished request.
#[derive(Default)]
pub(super) struct Outcome {
    /// The number of pages installed, which is zero until the huge page is complete or split.
    pub(super) installed: u64,
    /// Whether the source reported a page as gone.
    pub(super) gone: bool,
}

impl Transfer {
    fn new(progress: HugeFetch) -> Option<Self> {
        #[cfg(feature = "selftest")]
        if !super::selftest::may_allocate_huge() {
            return None;
        }
        let mut parts = Vec::new();
        parts.try_reserve_exact(HUGE_PAGES as usize).ok()?;
        let mut huge = HugePage::new()?;
        parts.extend(huge.subpages().map(Some));
        Some(Self { progress, huge, parts })
    }

    fn parts_of(&mut self, chunk: &Chunk) -> impl Iterator<Item = &mut Option<Page>> {
        let first = chunk.frame.saturating_sub(self.progress.frame());
        self.parts.iter_mut().skip(first as usize).take(chunk.pages as usize)
    }
}

impl HugeFetches {
    pub(super) fn is_empty(&self) -> bool {
        self.0.iter().all(Option::is_none)
    }

    /// Whether `frame` belongs to one of the transfers.
    pub(super) fn contains(&self, frame: u64) -> bool {
        self.0.iter().flatten().any(|transfer| transfer.progress.contains(frame))
    }

    /// Returns the next chunk to request, and the index of its transfer.
    pub(super) fn next(&mut self, max: u64) -> Option<(Chunk, usize)> {
        let mut all = self.0.iter_mut().enumerate();
        all.find_map(|(at, transfer)| Some((transfer.as_mut()?.progress.next(max)?, at)))
    }

    /// Takes the destination pages for `chunk` out of a transfer.
    pub(super) fn take_pages(&mut self, at: usize, chunk: &Chunk) -> PageSet {
        let mut set = PageSet::empty();
        if let Some(transfer) = &mut self.0[at] {
            for (entry, part) in set.pages.iter_mut().zip(transfer.parts_of(chunk)) {
                *entry = part.take();
            }
        }
        set
    }

    fn return_pages(&mut self, at: usize, chunk: &Chunk, set: PageSet) {
        if let Some(transfer) = &mut self.0[at] {
            for (entry, part) in set.pages.into_iter().zip(transfer.parts_of(chunk)) {
                *part = entry;
            }
        }
    }

    /// Undoes [`Self::next`] and [`Self::take_pages`] for a request that could not be registered.
    pub(super) fn undo_next(&mut self, at: usize, chunk: &Chunk, set: PageSet) {
        self.return_pages(at, chunk, set);
        if let Some(transfer) = &mut self.0[at] {
            transfer.progress.undo_next(chunk);
        }
    }

    /// Decides how to fetch `page`, and begins a transfer if `frame` is part of a huge frame.
    #[inline(never)]
    pub(super) fn begin(
        &mut self,
        installer: &mut SwapInBatch,
        space: &TargetSpace,
        mm: Option<&WeakMm>,
        (frame, page): (u64, u64),
    ) -> FetchMode {
        let Some(progress) = HugeFetch::containing(frame, page) else { return FetchMode::Single };
        let last = progress.page() + (HUGE_PAGES - 1);
        let kind = frame_kind(progress.frame());
        if kind == FrameKind::Single {
            return FetchMode::Single;
        }
        let Some(free) = self.0.iter_mut().find(|transfer| transfer.is_none()) else {
            return FetchMode::Wait;
        };
        // Prefer to split a frame that is only partly mapped, and to fetch any other as a huge
        // page. Each method is the fallback for the other.
        let is_split = kind == FrameKind::PteMapped && split(installer, space, mm, &progress);
        if !is_split {
            *free = Transfer::new(progress);
        }
        if free.is_some() {
            FetchMode::Huge(last)
        } else if is_split || split(installer, space, mm, &progress) {
            FetchMode::Single
        } else {
            FetchMode::Skip(last)
        }
    }

    /// Takes back the pages of a finished request, and installs the huge page if it is complete.
    #[inline(never)]
    pub(super) fn handle_reply(
        &mut self,
        at: usize,
        (chunk, fetch, set): (&Chunk, &Fetch, PageSet),
        (installer, space, fetches): (&mut SwapInBatch, &TargetSpace, &Fetches),
    ) -> Outcome {
        let mut outcome = Outcome::default();
        let mut set = set;
        for (entry, offset) in set.pages.iter_mut().zip(0u16..) {
            if entry.is_some() && fetch.is_gone(offset) {
                *entry = None;
                outcome.gone = true;
            }
        }
        self.return_pages(at, chunk, set);
        let is_complete =
            self.0[at].as_mut().is_some_and(|transfer| transfer.progress.receive(chunk.pages));
        if let Some(transfer) = self.0[at].take_if(|_| is_complete) {
            outcome.installed = install(transfer, installer, space, fetches);
        } else if let Some(Transfer { progress, parts, .. }) = &mut self.0[at] {
            // The process is using a frame that has been split, so it must not wait for the rest.
            if frame_kind(progress.frame()) == FrameKind::Single {
                outcome.installed = install_base_pages(parts, progress, installer, space);
            }
        }
        outcome
    }
}

fn split(
    installer: &mut SwapInBatch,
    space: &TargetSpace,
    mm: Option<&WeakMm>,
    progress: &HugeFetch,
) -> bool {
    let tag = Tag::new(space.handle, progress.page());
    let mm = mm.and_then(WeakMm::pin);
    tag.zip(mm).is_some_and(|(tag, mm)| installer.split(&mm, progress.frame(), tag.word()).is_ok())
}

/// Installs a fetched huge page, as base pages if necessary. Returns the number of base pages that
/// became local.
#[inline(never)]
fn install(
    transfer: Transfer,
    installer: &mut SwapInBatch,
    space: &TargetSpace,
    fetches: &Fetches,
) -> u64 {
    let Transfer { progress, mut huge, mut parts } = transfer;
    let Some(tag) = Tag::new(space.handle, progress.page()) else { return 0 };
    for _ in 0..TRIES {
        if parts.iter().any(Option::is_none) || frame_kind(progress.frame()) != FrameKind::Huge {
            break;
        }
        parts.clear();
        huge = match installer.swap_in_huge(progress.frame(), tag.word(), huge) {
            Ok(()) => {
                stats::PAGES_FETCHED_STREAM.add(HUGE_PAGES);
                stats::HUGE_HOME.add(1);
                return HUGE_PAGES;
            }
            Err(huge) => huge,
        };
        parts.extend(huge.subpages().map(Some));
        yield_to_faults(fetches);
    }
    if frame_kind(progress.frame()) != FrameKind::Single {
        let mm = space.pages.lock().mm.clone();
        // If the split fails too, a later pass fetches the pages again.
        split(installer, space, mm.as_ref(), &progress);
    }
    install_base_pages(&mut parts, &progress, installer, space)
}

/// Takes the parts that have arrived, and installs copies of them.
#[inline(never)]
fn install_base_pages(
    parts: &mut [Option<Page>],
    progress: &HugeFetch,
    installer: &mut SwapInBatch,
    space: &TargetSpace,
) -> u64 {
    let chunk = Chunk { frame: progress.frame(), page: progress.page(), pages: HUGE_PAGES };
    let (mut batch, mut installed) = (Batch::default(), 0);
    // A part that has been requested is back in `parts` only if its data has arrived.
    for (part, offset) in parts.iter_mut().zip(0..progress.requested()) {
        let Some(part) = part.take() else { continue };
        let Ok(mut page) = Page::new() else { continue };
        page.bytes_mut().copy_from_slice(part.bytes());
        if batch.is_full() {
            installed += core::mem::take(&mut batch).install(installer);
        }
        batch.push(space, &chunk, offset, page);
    }
    installed + batch.install(installer)
}
